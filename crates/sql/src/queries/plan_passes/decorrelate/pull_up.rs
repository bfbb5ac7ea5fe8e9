//! Correlated predicate pull-up, for the cases in which DataFusion's decorrelation is unsound.
//!
//! DataFusion pulls a correlated predicate above any node, including window functions and outer joins. It groups by the predicate's
//! columns rather than by the compared expression, and resolves them by unqualified name. Where any of this matters, the inner operands are
//! projected as uniquely named *correlation columns*, and the predicate is pulled up here.

use super::domain::Names;
use super::forms::{conditions_in, correlated_parts, has_subquery_above_condition, is_key};
use crate::queries::plan_passes::aggregate_query::is_correlated;
use crate::queries::plan_passes::limited_queries::own_side;
use crate::queries::plan_passes::subquery_exprs::{has_subquery, subquery_of};
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, JoinType, Result};
use datafusion_expr::logical_plan::{Distinct, Filter, Join, LogicalPlan, LogicalPlanBuilder, Unnest};
use datafusion_expr::simplify::SimplifyContext;
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{BinaryExpr, Expr, ExprSchemable, Operator};
use datafusion_optimizer::simplify_expressions::ExprSimplifier;
use highwater_functions::volatile::has_part;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::collections::HashSet;
use std::sync::Arc;

/// Pulls the correlated predicates of `subquery` up, as far as needed and possible.
pub(super) fn pull_up_conditions(subquery: &LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    Puller { ambiguous: ambiguous_columns(subquery)?, names }.settle(subquery, false)
}

/// Factors common equalities out of correlated disjunctions, and turns single-element IN lists into equalities.
pub(super) fn factor_out_equalities(plan: LogicalPlan) -> Result<LogicalPlan> {
    Ok(rewrite_plan(plan, with_common_equalities)?.data)
}

fn with_common_equalities(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let may_hide_key = |part: &Expr| {
        part.contains_outer() && matches!(part, Expr::InList(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }))
    };
    let LogicalPlan::Filter(filter) = &node else { return Ok(Transformed::no(node)) };
    if !split_conjunction(&filter.predicate).into_iter().any(may_hide_key) {
        return Ok(Transformed::no(node));
    }
    let simplifier = ExprSimplifier::new(SimplifyContext::builder().with_schema(Arc::clone(node.schema())).build());
    let parts = split_conjunction(&filter.predicate).into_iter().map(|part| {
        may_hide_key(part).then(|| simplifier.simplify(part.clone()).ok()).flatten().unwrap_or_else(|| part.clone())
    });
    let predicate = conjunction(parts).expect("a filter has a condition");
    Filter::try_new(predicate, Arc::clone(&filter.input)).map(LogicalPlan::Filter).map(Transformed::yes)
}

/// A subplan with its correlated predicates pulled out and their correlation columns appended.
struct Pulled {
    rows: LogicalPlan,
    conditions: Vec<Condition>,
}

struct Condition {
    /// The predicate, over unqualified correlation columns.
    expr: Expr,
    /// See [`is_key`].
    is_key: bool,
}

impl Pulled {
    /// `plan` with its predicates left in place.
    fn unchanged(plan: &LogicalPlan) -> Pulled {
        Pulled { rows: plan.clone(), conditions: Vec::new() }
    }

    /// The correlation columns.
    fn copies(&self) -> Result<Vec<Expr>> {
        let mut names: Vec<&Column> = self.conditions.iter().flat_map(|part| part.expr.column_refs()).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(|name| self.qualified(name)).collect()
    }

    fn qualified(&self, copy: &Column) -> Result<Expr> {
        Ok(Expr::Column(self.rows.schema().qualified_field_with_unqualified_name(&copy.name)?.into()))
    }

    fn has_only_keys(&self) -> bool {
        self.conditions.iter().all(|condition| condition.is_key)
    }

    /// Applies the predicates as a filter, and projects back to the schema of `plan`.
    fn filtered(self, plan: &LogicalPlan) -> Result<LogicalPlan> {
        let Some(condition) = conjunction(self.conditions.iter().map(|part| part.expr.clone())) else {
            return Ok(self.rows);
        };
        let condition = condition.transform_up(|part| match &part {
            Expr::Column(copy) => self.qualified(copy).map(Transformed::yes),
            _ => Ok(Transformed::no(part)),
        })?;
        let rows = LogicalPlan::Filter(Filter::try_new(condition.data, Arc::new(self.rows))?);
        project(rows, columns_of(plan).map(Expr::Column).collect())
    }
}

/// Rewrites one subquery.
struct Puller<'a> {
    ambiguous: HashSet<Column>,
    names: &'a Names,
}

impl Puller<'_> {
    /// Pulls predicates up until DataFusion can decorrelate `plan` soundly. `is_grouped` is true below an aggregate.
    fn settle(&self, plan: &LogicalPlan, is_grouped: bool) -> Result<LogicalPlan> {
        let needs_pulling = match plan {
            _ if !is_correlated(plan) => return Ok(plan.clone()),
            LogicalPlan::Window(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Join(_) | LogicalPlan::Unnest(_) => {
                true
            }
            _ if has_subquery_above_condition(plan) => true,
            LogicalPlan::Filter(filter) => correlated_parts(filter).any(|part| {
                has_subquery(part)
                    || part.column_refs().into_iter().any(|column| self.ambiguous.contains(column))
                    || (is_grouped && own_side(part).is_some_and(|key| !has_value_of_column(&key, &filter.input)))
            }),
            _ => false,
        };
        if needs_pulling { self.pull(plan)?.filtered(plan) } else { self.settle_inputs(plan, is_grouped) }
    }

    fn settle_inputs(&self, plan: &LogicalPlan, is_grouped: bool) -> Result<LogicalPlan> {
        let is_grouped = is_grouped || matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_));
        Ok(plan.clone().map_children(|input| self.settle(&input, is_grouped).map(Transformed::yes))?.data)
    }

    /// Pulls the correlated predicates out of `plan`. Those below a node that they cannot pass stay.
    fn pull(&self, plan: &LogicalPlan) -> Result<Pulled> {
        let input = match plan {
            _ if !is_correlated(plan) => return Ok(Pulled::unchanged(plan)),
            LogicalPlan::Filter(filter) if correlated_parts(filter).any(searches_outer_value) => {
                return Ok(Pulled::unchanged(plan));
            }
            LogicalPlan::Filter(filter) => {
                let input = self.pull(&filter.input)?;
                return self.with_conditions(input, &filter.predicate);
            }
            LogicalPlan::Join(join) => {
                return Ok(self.pull_from_join(join)?.unwrap_or_else(|| Pulled::unchanged(plan)));
            }
            _ if !passes_conditions(plan) => return Ok(Pulled::unchanged(plan)),
            _ => self.pull(plan.inputs()[0])?,
        };
        let (copies, is_exact) = (input.copies()?, input.has_only_keys());
        let builder = LogicalPlanBuilder::from(input.rows);
        let rows = match plan {
            LogicalPlan::Projection(projection) => {
                builder.project([projection.expr.clone(), copies].concat())?.build()?
            }
            LogicalPlan::SubqueryAlias(derived) => builder.alias(derived.alias.clone())?.build()?,
            LogicalPlan::Unnest(unnest) => LogicalPlan::Unnest(Unnest::try_new(
                Arc::new(builder.build()?),
                unnest.exec_columns.clone(),
                unnest.options.clone(),
            )?),
            LogicalPlan::Distinct(_) => builder.distinct()?.build()?,
            LogicalPlan::Aggregate(groups) if is_exact || groups.aggr_expr.is_empty() => {
                builder.aggregate([groups.group_expr.clone(), copies].concat(), groups.aggr_expr.clone())?.build()?
            }
            LogicalPlan::Window(window) if is_exact => {
                let calls = window.window_expr.iter().map(|call| partitioned(call, &copies));
                builder.window(calls.collect::<Result<Vec<_>>>()?)?.build()?
            }
            _ => return Ok(Pulled::unchanged(plan)),
        };
        Ok(Pulled { rows, conditions: input.conditions })
    }

    /// None if a predicate cannot pass `join`.
    fn pull_from_join(&self, join: &Join) -> Result<Option<Pulled>> {
        let (left, right) = (self.pull(&join.left)?, self.pull(&join.right)?);
        // a filter commutes with the join only on a preserved side
        let (passes_left, passes_right) = match join.join_type {
            JoinType::Inner => (true, true),
            JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => (true, false),
            JoinType::Right | JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => (false, true),
            JoinType::Full => (false, false),
        };
        let is_stuck =
            |side: &Pulled, passes: bool| is_correlated(&side.rows) || !(passes || side.conditions.is_empty());
        let (outer, own): (Vec<Expr>, Vec<Expr>) =
            join.filter.iter().flat_map(split_conjunction).cloned().partition(Expr::contains_outer);
        if is_stuck(&left, passes_left)
            || is_stuck(&right, passes_right)
            || outer.iter().any(searches_outer_value)
            || !(outer.is_empty() || join.join_type == JoinType::Inner)
        {
            return Ok(None);
        }
        let sides =
            Join { left: Arc::new(left.rows), right: Arc::new(right.rows), filter: conjunction(own), ..join.clone() };
        let conditions = left.conditions.into_iter().chain(right.conditions).collect();
        let joined = Pulled { rows: LogicalPlan::Join(sides).recompute_schema()?, conditions };
        match conjunction(outer) {
            Some(condition) => self.with_conditions(joined, &condition).map(Some),
            None => Ok(Some(joined)),
        }
    }

    /// Applies the uncorrelated conjuncts of `predicate` to `input` as a filter, and pulls the correlated ones out.
    fn with_conditions(&self, input: Pulled, predicate: &Expr) -> Result<Pulled> {
        let Pulled { mut rows, mut conditions } = input;
        let (outer, own): (Vec<Expr>, Vec<Expr>) =
            split_conjunction(predicate).into_iter().cloned().partition(Expr::contains_outer);
        if let Some(own) = conjunction(own) {
            rows = LogicalPlan::Filter(Filter::try_new(own, Arc::new(rows))?);
        }
        let mut copies = Vec::new();
        for part in outer {
            let (is_key, key) = (is_key(&part), own_side(&part).filter(Expr::any_column_refs));
            let copied = part.transform_down(|value| {
                if key.as_ref() != Some(&value) && value.try_as_col().is_none() && subquery_of(&value).is_none() {
                    return Ok(Transformed::no(value));
                }
                let name = self.names.unique("correlated value");
                copies.push(value.alias(&name));
                Ok(Transformed::yes(Expr::Column(Column::from_name(name))))
            });
            conditions.push(Condition { expr: copied?.data, is_key });
        }
        if !copies.is_empty() {
            let columns = columns_of(&rows).map(Expr::Column).chain(copies).collect();
            rows = project(rows, columns)?;
        }
        Ok(Pulled { rows, conditions })
    }
}

/// True if `condition` has an IN whose operand reads the outer query. Any other subquery can become a correlation column.
fn searches_outer_value(condition: &Expr) -> bool {
    has_part(condition, |part| subquery_of(part).is_some() && part.contains_outer())
}

/// True for the nodes with one input above which [`Puller::pull`] may move conditions.
fn passes_conditions(plan: &LogicalPlan) -> bool {
    match plan {
        _ if plan.contains_outer_reference() => false,
        // an ungrouped aggregate would lose its row for empty input (the count bug)
        LogicalPlan::Aggregate(groups) => !matches!(groups.group_expr[..], [] | [Expr::GroupingSet(_)]),
        LogicalPlan::Projection(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Distinct(Distinct::All(_)) => true,
        _ => false,
    }
}

/// Adds `keys` to the PARTITION BY of `call`, and keeps its output name.
pub(super) fn partitioned(call: &Expr, keys: &[Expr]) -> Result<Expr> {
    let rewritten = call.clone().unalias().transform_up(|mut part| {
        let Expr::WindowFunction(function) = &mut part else { return Ok(Transformed::no(part)) };
        function.params.partition_by.extend_from_slice(keys);
        Ok(Transformed::yes(part))
    });
    Ok(rewritten?.data.alias(call.schema_name().to_string()))
}

/// True if `key` is a column of `rows`, or a widening cast of an integer column.
fn has_value_of_column(key: &Expr, rows: &LogicalPlan) -> bool {
    let width = |value: &Expr| value.get_type(rows.schema()).ok().filter(|of| of.is_integer())?.primitive_width();
    match key {
        Expr::Cast(cast) => {
            cast.expr.try_as_col().is_some() && width(&cast.expr).is_some_and(|from| Some(from) <= width(key))
        }
        _ => key.try_as_col().is_some(),
    }
}

/// The inner columns of the correlated conditions in `subquery` that are named like another of these, or like a value that is computed
/// above them. A cast has the name of its column.
fn ambiguous_columns(subquery: &LogicalPlan) -> Result<HashSet<Column>> {
    let compared: Vec<Column> = conditions_in(subquery)?.into_iter().flat_map(Expr::column_refs).cloned().collect();
    let mut all: Vec<Column> = columns_of(subquery).chain(compared.clone()).collect();
    subquery.apply(|node| {
        if matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_)) && is_correlated(node) {
            all.extend(columns_of(node));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let is_ambiguous = |column: &Column| {
        all.iter().any(|other| other != column && (other.name == column.name || other.name == column.flat_name()))
    };
    Ok(compared.into_iter().filter(is_ambiguous).collect())
}
