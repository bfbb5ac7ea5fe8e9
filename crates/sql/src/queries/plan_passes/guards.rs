//! Keeps the optimiser from evaluating an expression that can fail for rows that the query excludes before it.
//!
//! Within one condition the order of operands does not matter: `highwater_plan::expr` sees to that. What is left are the rewrites that take
//! an expression out of its condition: pushed filters, common subexpressions and join keys. Expressions that cannot fail pass unchanged.

use super::guarded_subqueries::{Role, map_subqueries};
use super::opaque_calls::Sharing;
use super::subquery_exprs::has_subquery;
use super::temporal_filters::stays_above;
use crate::names::from::temporal::TemporalJoin;
use crate::names::from::windows::WindowAssign;
use crate::names::nodes::with_filter;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::values::fallible::{can_fail, lenient, lenient_condition, only_where, without_failure};
use crate::names::values::simplifier::{changed, keep, kept_value, map_expressions};
use crate::queries::SINGLE_ROW;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, JoinType, Result};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Extension, Filter, Join, LogicalPlan, Projection, Subquery, SubqueryAlias};
use datafusion_expr::utils::{conjunction, merge_schema, split_conjunction, split_conjunction_owned};
use datafusion_expr::{BinaryExpr, Expr, Operator, ScalarUDF};
use datafusion_optimizer::push_down_filter::PushDownFilter;
use datafusion_optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use highwater_functions::Rowwise;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

/// DataFusion's rule that pushes filters down, but a condition that can fail overtakes no other condition, no join and no unnest.
#[derive(Debug)]
pub(super) struct GuardedPushDown;

impl OptimizerRule for GuardedPushDown {
    fn name(&self) -> &str {
        "push_down_filter"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let (conditions, input) = split_filters(plan.clone());
        let schema = Arc::clone(input.schema());
        let fails = |condition: &Expr| can_fail(condition, &schema);
        let failing = conditions.iter().filter(|condition| fails(condition)).count();
        let temporal: Vec<Expr> =
            conditions.iter().filter(|part| stays_above(part, &conditions, &input)).cloned().collect();
        if let LogicalPlan::Join(_) = &input
            && !temporal.is_empty()
        {
            let waits = |part: &Expr| temporal.contains(part) || (fails(part) && !equates_tables(part));
            let (pinned, free): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().partition(waits);
            let (stayed, input) = split_filters(self.rewrite(with_filter(free, input), config)?.data);
            return Ok(Transformed::yes(with_filter([stayed, pinned].concat(), input)));
        }
        if let LogicalPlan::Join(join) = &input
            && (failing > 0 || join.filter.as_ref().is_some_and(|filter| can_fail(filter, &schema_of_sides(join))))
        {
            return push_into_join(conditions, join.clone(), config).map(Transformed::yes);
        }
        let must_stay = |condition: &Expr| match &input {
            _ if temporal.contains(condition) => true,
            LogicalPlan::Projection(projection) => duplicates_expressions(condition, projection),
            LogicalPlan::SubqueryAlias(alias) => alias.alias.table() == SINGLE_ROW,
            LogicalPlan::Aggregate(aggregate) => {
                condition.column_refs().iter().any(|column| is_blocked_by_windows(column, &aggregate.input))
            }
            _ => false,
        };
        if conditions.iter().any(must_stay) {
            let (pinned, free): (Vec<Expr>, Vec<Expr>) =
                conditions.into_iter().partition(|condition| fails(condition) || must_stay(condition));
            if free.is_empty() {
                return Ok(Transformed::no(plan));
            }
            let (stayed, input) = push_down(free, input, config)?;
            return Ok(Transformed::yes(with_filter([stayed, pinned].concat(), input)));
        }
        let pushed = PushDownFilter::new().rewrite(plan, config)?;
        if failing == 0 {
            return Ok(pushed);
        }
        let (stayed, _) = split_filters(pushed.data.clone());
        let all_moved = stayed.is_empty() && !matches!(input, LogicalPlan::Unnest(_));
        if all_moved || stayed.iter().filter(|condition| fails(condition)).count() == failing {
            return Ok(pushed);
        }
        let (failing, total): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().partition(fails);
        let (stayed, input) = if total.is_empty() { (total, input) } else { push_down(total, input, config)? };
        Ok(Transformed::yes(with_filter([stayed, failing].concat(), input)))
    }
}

/// True if a filter on `column` of `plan` would end up right behind windows whose rows have to be grouped first.
fn is_blocked_by_windows(column: &Column, plan: &LogicalPlan) -> bool {
    let Some(index) = plan.schema().maybe_index_of_column(column) else { return false };
    match plan {
        LogicalPlan::Projection(Projection { expr, input, .. }) => {
            expr[index].column_refs().iter().any(|read| is_blocked_by_windows(read, input))
        }
        LogicalPlan::Filter(Filter { input, .. }) | LogicalPlan::SubqueryAlias(SubqueryAlias { input, .. }) => {
            is_blocked_by_windows(&input.schema().qualified_field(index).into(), input)
        }
        LogicalPlan::Extension(Extension { node }) => {
            node.prevent_predicate_push_down_columns().contains(column.name())
                && node
                    .as_any()
                    .downcast_ref::<WindowAssign>()
                    .is_some_and(|assign| assign.emits_changes || assign.windows.needs_grouping())
        }
        _ => false,
    }
}

/// True if pushing `condition` below `projection` would duplicate large expressions. Through nested views it would grow exponentially.
fn duplicates_expressions(condition: &Expr, projection: &Projection) -> bool {
    const REPEATED_NODES_MAX: usize = 100;
    let repeated = condition.column_refs_counts().into_iter().filter_map(|(column, uses)| {
        let mut nodes = 0;
        let count = |part: &Expr| {
            nodes += usize::from(!matches!(part, Expr::Alias(_)));
            Ok(TreeNodeRecursion::Continue)
        };
        projection.expr[projection.schema.maybe_index_of_column(column)?].apply(count).ok()?;
        Some((uses - 1) * (nodes - 1))
    });
    repeated.sum::<usize>() > REPEATED_NODES_MAX
}

/// Pushes `conditions` into `input`. Returns those that stay above it, and the new input.
fn push_down(
    conditions: Vec<Expr>,
    input: LogicalPlan,
    config: &dyn OptimizerConfig,
) -> Result<(Vec<Expr>, LogicalPlan)> {
    Ok(split_filters(PushDownFilter::new().rewrite(with_filter(conditions, input), config)?.data))
}

/// Pushes the `conditions` above `join`, and its own, towards its inputs. Those that can fail go no further than into the join.
fn push_into_join(conditions: Vec<Expr>, mut join: Join, config: &dyn OptimizerConfig) -> Result<LogicalPlan> {
    // null-safe equalities stay unwrapped, so that `extract_remaining_keys` finds them
    let is_key = |part: &Expr| {
        join.on.is_empty()
            && matches!(part, Expr::BinaryExpr(BinaryExpr { op: Operator::IsNotDistinctFrom, .. }))
            && equates_tables(part)
    };
    let (keys, own): (Vec<Expr>, Vec<Expr>) = join.filter.iter().flat_map(split_conjunction).cloned().partition(is_key);
    let (mut own_pinned, own_free) = pin_conditions(own, &join, &schema_of_sides(&join));
    let (pinned, free) = pin_conditions(conditions, &join, &join.schema);
    join.filter = conjunction([keys, own_free].concat());
    let (mut above, mut plan) = push_down(free, LogicalPlan::Join(join), config)?;
    if let LogicalPlan::Join(join) = &mut plan {
        for condition in pinned {
            let fits_into_join = join.join_type == JoinType::Inner && !reads_other_query(&condition);
            if fits_into_join { own_pinned.push(condition) } else { above.push(condition) }
        }
        join.filter = conjunction(join.filter.take().into_iter().chain(own_pinned));
    }
    Ok(with_filter(above, plan))
}

/// Splits `conditions`, over `schema`, into those that must wait for the pairs of `join` and those that are free to move. The former are
/// wrapped, so that they do not become keys, and a lenient copy of each is free, so that the join keeps as few rows as it would otherwise.
fn pin_conditions(conditions: Vec<Expr>, join: &Join, schema: &DFSchema) -> (Vec<Expr>, Vec<Expr>) {
    let mut pinned = Vec::new();
    let mut free = Vec::new();
    for condition in conditions {
        if !can_fail(&condition, schema) || equates_tables(&condition) && lacks_keys(join) {
            free.push(condition);
        } else if kept_value(&condition).is_some() || reads_other_query(&condition) {
            pinned.push(condition);
        } else {
            free.push(lenient(condition.clone()));
            pinned.push(keep(condition));
        }
    }
    (pinned, free)
}

/// Pins the conditions of each WHERE above a join, before DataFusion's rules make keys of its equalities.
pub(super) fn pin_equalities(plan: LogicalPlan) -> Result<LogicalPlan> {
    let pinned = rewrite_plan(plan, |node| {
        let LogicalPlan::Filter(filter) = &node else { return Ok(Transformed::no(node)) };
        let LogicalPlan::Join(join) = filter.input.as_ref() else { return Ok(Transformed::no(node)) };
        let conditions = split_conjunction(&filter.predicate).into_iter().cloned();
        let (equalities, others): (Vec<Expr>, Vec<Expr>) = conditions.partition(equates_tables);
        let (pinned, free) = pin_conditions(equalities, join, &join.schema);
        if pinned.is_empty() {
            return Ok(Transformed::no(node));
        }
        Ok(Transformed::yes(with_filter([others, free, pinned].concat(), filter.input.as_ref().clone())))
    });
    pinned.map(|pinned| pinned.data)
}

/// True for an equality between values of different tables.
pub(super) fn equates_tables(condition: &Expr) -> bool {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq | Operator::IsNotDistinctFrom, right }) = condition else {
        return false;
    };
    let [left, right] =
        [left, right].map(|side| side.column_refs().into_iter().map(|column| &column.relation).collect::<HashSet<_>>());
    !left.is_empty() && !right.is_empty() && left.is_disjoint(&right)
}

/// True if `join`, or one that it reads, has no equality of its own, as after `FROM a, b`.
fn lacks_keys(join: &Join) -> bool {
    let below = |node: &LogicalPlan| Ok(matches!(node, LogicalPlan::Join(inner) if lacks_own_keys(inner)));
    lacks_own_keys(join) || [&join.left, &join.right].iter().any(|side| side.as_ref().exists(below).unwrap_or_default())
}

fn lacks_own_keys(join: &Join) -> bool {
    join.on.is_empty() && !join.filter.iter().flat_map(split_conjunction).any(equates_tables)
}

/// True if `condition` has a subquery, or is part of one and reads the query around it.
pub(super) fn reads_other_query(condition: &Expr) -> bool {
    condition.contains_outer() || has_subquery(condition)
}

fn schema_of_sides(join: &Join) -> DFSchema {
    merge_schema(&[&join.left, &join.right])
}

/// The conditions of the filters at the top of `plan`, the lowest first and each once, and the plan below them.
fn split_filters(plan: LogicalPlan) -> (Vec<Expr>, LogicalPlan) {
    let LogicalPlan::Filter(filter) = plan else { return (Vec::new(), plan) };
    let (mut conditions, input) = split_filters(Arc::unwrap_or_clone(filter.input));
    conditions.extend(split_conjunction_owned(filter.predicate));
    let mut seen = HashSet::new();
    conditions.retain(|condition| seen.insert(condition.clone()));
    (conditions, input)
}

/// DataFusion's rule that computes common subexpressions once and for all rows, but not those that can fail and have a guard.
#[derive(Debug)]
pub(super) struct GuardedSharing;

/// A function whose argument the rule does not share.
static UNSHARED: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Rowwise::identity("unshared").volatile().lazy().planned());

impl OptimizerRule for GuardedSharing {
    fn name(&self) -> &str {
        "common_sub_expression_eliminate"
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let shared = Sharing.rewrite(map_expressions(plan, hide_guarded)?, config)?;
        let reveal = |part| match part {
            Expr::ScalarFunction(mut call) if call.func == *UNSHARED => Ok(Transformed::yes(call.args.remove(0))),
            other => Ok(Transformed::no(other)),
        };
        shared.map_data(|plan| map_expressions(plan, |expr, _| expr.transform_up(reveal)))
    }
}

/// Wraps the conditions in `expr` that can fail, and such arguments of functions with a FILTER.
fn hide_guarded(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let hide = |value: &mut Expr| {
        let is_lenient = |part: &Expr| Ok(lenient_condition(part).is_some());
        let fails = can_fail(value, schema) || value.exists(is_lenient).unwrap_or(true);
        if fails {
            *value = UNSHARED.call(vec![std::mem::take(value)]);
        }
        fails
    };
    expr.transform_down(|mut part| {
        let is_guarded = match &part {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) => {
                !compare_one_value(left, right)
            }
            other => lenient_condition(other).is_some(),
        };
        if is_guarded {
            let hidden = hide(&mut part);
            return Ok(Transformed::new(part, hidden, TreeNodeRecursion::Jump));
        }
        let hidden = match &mut part {
            Expr::AggregateFunction(call) if call.params.filter.is_some() => {
                let order = call.params.order_by.iter_mut().map(|sort| &mut sort.expr);
                call.params.args.iter_mut().chain(order).map(hide).filter(|hidden| *hidden).count()
            }
            Expr::WindowFunction(call) if call.params.filter.is_some() => {
                call.params.args.iter_mut().map(hide).filter(|hidden| *hidden).count()
            }
            _ => 0,
        };
        Ok(Transformed::new_transformed(part, hidden > 0))
    })
}

/// True for two comparisons of the same value, as BETWEEN has them: neither guards that value.
fn compare_one_value(one: &Expr, other: &Expr) -> bool {
    let (Expr::BinaryExpr(one), Expr::BinaryExpr(other)) = (one, other) else { return false };
    !one.op.is_logic_operator() && !other.op.is_logic_operator() && one.left == other.left
}

/// Guards the left side of each `x IN (query)`, and the correlated conditions of each IN and EXISTS, and `of_scalars` those of scalar
/// subqueries. They will be the keys and the condition of a join.
pub(super) fn guard_searched_values(plan: LogicalPlan, of_scalars: bool) -> Result<LogicalPlan> {
    let guard = |mut expr: Expr, guards: &[Expr], schema: &DFSchema| {
        let usable = guards.iter().filter(|guard| !reads_other_query(guard));
        // a temporal filter is a step of its own, and cannot be part of an expression
        let usable = usable
            .flat_map(|guard| if has_temporal_filter(guard) { split_conjunction(guard) } else { vec![guard] })
            .filter(|guard| !has_temporal_filter(guard));
        let guards: Vec<Expr> = usable.map(|guard| without_failure(guard.clone(), schema)).collect();
        match &mut expr {
            Expr::InSubquery(search) => {
                *search.expr = only_where(&guards, std::mem::take(search.expr.as_mut()), schema)?;
                guard_correlated(&mut search.subquery, &guards, schema)?;
            }
            Expr::Exists(search) => guard_correlated(&mut search.subquery, &guards, schema)?,
            Expr::ScalarSubquery(query) if of_scalars => guard_correlated(query, &guards, schema)?,
            _ => {}
        }
        Ok(expr)
    };
    let guarded = rewrite_plan(plan, |node| {
        let role = Role::in_node(&node);
        changed(node, |expr, schema| map_subqueries(expr, role, &mut |query, guards| guard(query, guards, schema)))
    });
    guarded.map(|guarded| guarded.data)
}

/// Guards the conditions in `query` that read the rows around it. `guards` are over these rows, which have the columns `outer`.
fn guard_correlated(query: &mut Subquery, guards: &[Expr], outer: &DFSchema) -> Result<()> {
    // DataFusion would take an outer column for the inner one of the same name
    let is_hidden = |column| query.subquery.exists(|node| Ok(node.schema().has_column(column))).unwrap_or(true);
    let visible =
        guards.iter().flat_map(split_conjunction).filter(|guard| !guard.column_refs().into_iter().any(is_hidden));
    let Some(guard) = conjunction(visible.cloned()) else { return Ok(()) };
    let correlate = |part: Expr| {
        let Expr::Column(column) = part else { return Ok(Transformed::no(part)) };
        let field = Arc::clone(outer.qualified_field_from_column(&column)?.1);
        Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
    };
    let guard = [guard.transform_up(correlate)?.data];
    let guarded = query.subquery.as_ref().clone().transform_up(|mut node| {
        let LogicalPlan::Filter(Filter { predicate, input, .. }) = &mut node else { return Ok(Transformed::no(node)) };
        let fails = |value: &Expr| value.contains_outer() && can_fail(value, input.schema());
        let mut conditions = split_conjunction_owned(predicate.clone());
        if !conditions.iter().any(fails) {
            return Ok(Transformed::no(node));
        }
        for condition in &mut conditions {
            let values = match condition {
                Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq | Operator::IsNotDistinctFrom, right }) => {
                    vec![left.as_mut(), right.as_mut()]
                }
                other => vec![other],
            };
            for value in values.into_iter().filter(|value| fails(value)) {
                *value = only_where(&guard, std::mem::take(value), input.schema())?;
            }
        }
        *predicate = conjunction(conditions).expect("a filter has a condition");
        Ok(Transformed::yes(node))
    })?;
    if guarded.transformed {
        query.outer_ref_columns = guarded.data.all_out_ref_exprs();
        query.subquery = Arc::new(guarded.data);
    }
    Ok(())
}

/// Guards values that are computed before their conditions are checked: keys of joins, and arguments of DISTINCT with a FILTER. Removes the
/// lenient copies that have not moved.
pub(super) fn guard_keys(plan: LogicalPlan) -> Result<LogicalPlan> {
    let guarded = rewrite_plan(plan, |mut node| {
        let names = NamePreserver::new(&node);
        match &mut node {
            LogicalPlan::Filter(filter) => remove_idle_copies(&mut filter.predicate),
            // a NULL key has a meaning of its own in NOT IN
            LogicalPlan::Join(Join { filter: Some(filter), on, left, right, null_aware: false, .. }) => {
                let guards = [&*left, &*right].map(|side| guards_of_side(filter, side.schema()));
                for (left_key, right_key) in on {
                    *left_key = only_where(&guards[0], std::mem::take(left_key), left.schema())?;
                    *right_key = only_where(&guards[1], std::mem::take(right_key), right.schema())?;
                }
                remove_idle_copies(filter);
            }
            LogicalPlan::Extension(Extension { node }) => {
                if let Some(join) = node.as_any().downcast_ref::<TemporalJoin>() {
                    let mut join = guard_temporal_keys(join.clone())?;
                    join.right = Arc::new(guard_versions(join.right.as_ref().clone())?);
                    *node = Arc::new(join);
                }
            }
            LogicalPlan::Aggregate(aggregate) => {
                for call in &mut aggregate.aggr_expr {
                    let name = names.save(call);
                    *call = name.restore(guard_distinct_values(std::mem::take(call), aggregate.input.schema())?);
                }
            }
            _ => {}
        }
        Ok(Transformed::yes(node))
    });
    guarded.map(|guarded| guarded.data)
}

/// The parts of a join's `condition` that read only the input with the columns of `side`, in a form that cannot fail.
fn guards_of_side(condition: &Expr, side: &DFSchema) -> Vec<Expr> {
    let own = split_conjunction(condition).into_iter().filter(|part| reads_only(part, side));
    let own = own.filter(|part| lenient_condition(part).is_none());
    own.map(|part| without_failure(part.clone(), side)).collect()
}

/// True if `side` has all columns of `expr`.
pub(super) fn reads_only(expr: &Expr, side: &DFSchema) -> bool {
    expr.column_refs().iter().all(|column| side.has_column(column))
}

/// Guards the left keys of `join`, which its planner takes from the equalities of its condition.
fn guard_temporal_keys(mut join: TemporalJoin) -> Result<TemporalJoin> {
    let Some(condition) = &join.condition else { return Ok(join) };
    let side = join.left.schema();
    let guards = guards_of_side(condition, side);
    let mut parts = split_conjunction_owned(condition.clone());
    for part in parts.iter_mut().filter(|part| !reads_only(part, side)) {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = part else { continue };
        for key in [left, right].into_iter().filter(|key| reads_only(key, side)) {
            **key = only_where(&guards, std::mem::take(key.as_mut()), side)?;
        }
    }
    if !parts.iter().eq(split_conjunction(condition)) {
        join.condition = conjunction(parts);
    }
    Ok(join)
}

/// Guards the values that `view`, the right input of a temporal join, computes behind a filter. The planner checks that filter after the join.
fn guard_versions(view: LogicalPlan) -> Result<LogicalPlan> {
    let guarded = view.transform_up(|node| {
        let LogicalPlan::Projection(projection) = &node else { return Ok(Transformed::no(node)) };
        let (conditions, input) = split_filters(projection.input.as_ref().clone());
        // the filter that keeps the newest row of each key is not planned at all
        if input.exists(|node| Ok(matches!(node, LogicalPlan::Window(_))))? {
            return Ok(Transformed::no(node));
        }
        changed(node, |value, schema| {
            if conditions.is_empty() || !can_fail(&value, schema) {
                return Ok(Transformed::no(value));
            }
            only_where(&conditions, value.unalias(), schema).map(Transformed::yes)
        })?
        .map_data(LogicalPlan::recompute_schema)
    });
    guarded.map(|guarded| guarded.data)
}

fn guard_distinct_values(call: Expr, schema: &DFSchema) -> Result<Expr> {
    let guarded = call.transform_up(|mut part| {
        if let Expr::AggregateFunction(call) = &mut part
            && let (true, Some(filter), [value]) =
                (call.params.distinct, &call.params.filter, call.params.args.as_mut_slice())
        {
            *value = only_where(std::slice::from_ref(filter.as_ref()), std::mem::take(value), schema)?;
        }
        Ok(Transformed::yes(part))
    });
    guarded.map(|guarded| guarded.data)
}

/// Removes the lenient copies from `condition` whose originals are beside them.
fn remove_idle_copies(condition: &mut Expr) {
    let parts = split_conjunction(condition);
    let is_idle = |part: &Expr| {
        lenient_condition(part).is_some_and(|copy| parts.iter().any(|other| kept_value(other) == Some(copy)))
    };
    if parts.iter().any(|part| is_idle(part))
        && let Some(rest) = conjunction(parts.iter().filter(|part| !is_idle(part)).map(|part| (*part).clone()))
    {
        *condition = rest;
    }
}
