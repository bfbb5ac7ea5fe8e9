//! Prepares correlated subqueries for the optimiser, which turns them into joins (ADR 40).
//!
//! DataFusion does that soundly for a few [`forms`]. [`pull_up`] brings most subqueries into one of them, at no cost in state. Any
//! other is computed once for each row of its [`domain`], and joined back to the outer rows by that.

mod barrier;
mod domain;
mod forms;
mod outer_columns;
mod outer_filters;
mod outer_types;
mod pull_up;
mod push_down;
pub(crate) mod refusals;
mod sort_keys;

use super::deferred_columns::is_deferred;
use super::guarded_subqueries::{Role, map_subqueries, query_can_fail};
use super::guards;
use super::subquery_exprs::{has_subquery, subquery_mut, subquery_of};
use crate::names::values::fallible::{division, without_failure};
use crate::names::values::row_key::row_key;
use crate::queries::{columns_of, filtered, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{JoinConstraint, JoinType, Result};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Filter, Join, LogicalPlan, Subquery};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{Expr, LogicalPlanBuilder};
use datafusion_optimizer::decorrelate_lateral_join::DecorrelateLateralJoin;
use datafusion_optimizer::{OptimizerContext, OptimizerRule};
use domain::{Domain, Names};
use forms::Usage;
use highwater_functions::volatile::{calls_external, has_part, has_random_values};
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use outer_columns::is_lateral;
use push_down::{copies_of_rows, named_as, push_down};
use std::sync::Arc;

pub(super) use barrier::remove_barriers;
pub(super) use forms::conditions_in;
pub(super) use outer_columns::outer_columns;
pub(crate) use outer_columns::{sees_left_side, substitute};
pub(super) use outer_types::retype_outer_references;
pub(super) use refusals::{refuse_lost_columns, refuse_unsupported, skip_row_count_check};
pub(super) use sort_keys::select_columns_of_sort_keys;

/// Rewrites each correlated subquery of `plan` into one of the [`forms`] that DataFusion decorrelates soundly.
pub(super) fn decorrelate(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = outer_filters::filter_outer_rows(pull_up::factor_out_equalities(plan)?)?;
    let plan = rewrite_all(plan, &Names::default())?;
    if let Some(column) = outer_columns(&plan)?.first() {
        return Err(refusals::unavailable_column(column));
    }
    Ok(rewrite_plan(plan, join_nested_laterals)?.data)
}

/// If `node` is a subquery with a set operation, a sort or a LIMIT, turns the LATERALs in it into joins. Below these nodes DataFusion would
/// take their outer columns for those of the subquery.
fn join_nested_laterals(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    use LogicalPlan as P;
    let is_opaque = |node: &P| Ok(matches!(node, P::Union(_) | P::Extension(_) | P::Sort(_) | P::Limit(_)));
    if !matches!(node, P::Subquery(_)) || !node.exists(is_opaque)? {
        return Ok(Transformed::no(node));
    }
    node.transform_up(without_lateral)
}

/// `node` as a plain join, if it is a lateral one in one of the [`forms`].
fn without_lateral(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    Ok(Transformed::yes(DecorrelateLateralJoin::new().rewrite(node, &OptimizerContext::new())?.data))
}

fn has_deferred_column(node: &LogicalPlan) -> bool {
    let LogicalPlan::Projection(selected) = node else { return false };
    selected.expr.iter().any(|value| is_deferred(value, selected.input.schema()))
}

/// Rewrites the innermost subqueries first. One that reads a query further out waits until that query has pushed its domain down.
fn rewrite_all(plan: LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    let rewritten = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Join(join) if is_lateral(join)? && reads_only(&join.right, &join.left)? => {
            rewrite_lateral(join, names).map(Transformed::yes)
        }
        _ if node.inputs().len() == 1 && node.expressions().iter().any(has_subquery) => {
            rewrite_subqueries(node, names).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(rewritten?.data)
}

/// True if `query` is correlated with `outer`, and with no query further out.
fn reads_only(query: &LogicalPlan, outer: &LogicalPlan) -> Result<bool> {
    let columns = outer_columns(query)?;
    Ok(!columns.is_empty() && columns.iter().all(|column| outer.schema().has_column(column)))
}

/// `query` in one of the [`forms`], if pulling its conditions up is enough.
fn without_domain(query: &Subquery, usage: Usage, names: &Names) -> Result<Option<Subquery>> {
    if forms::has_inexact_distinct(&query.subquery, usage == Usage::Joined)? {
        return Ok(None);
    }
    let rows = match query.subquery.as_ref() {
        // EXISTS ignores the columns
        rows @ LogicalPlan::Projection(columns) if usage == Usage::Exists && rows.contains_outer_reference() => {
            &columns.input
        }
        rows => rows,
    };
    let rows = pull_up::pull_up_conditions(rows, names)?;
    Ok(forms::is_sound(&rows, usage)?.then(|| query.with_plan(Arc::new(rows))))
}

/// Rewrites the subqueries in the expressions of `node`.
fn rewrite_subqueries(node: LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    let outer = barrier::with_barrier(rows_for_subqueries(&node)?)?;
    let role = Role::in_node(&node);
    let mut has_domain = false;
    let mut rewrite = |mut expr: Expr, guards: &[Expr]| {
        let usage = Usage::of(&expr);
        let Some(query) = subquery_mut(&mut expr) else { return Ok(expr) };
        if !reads_only(&query.subquery, &outer)? {
            return Ok(expr);
        }
        // the key of a join cannot wait for another subquery; those of a filter are joined one after the other
        let waits = role != Role::Filter && guards.iter().any(has_subquery) && parses_or_divides_outer_value(query);
        let pulled = if waits { None } else { without_domain(query, usage, names)? };
        has_domain |= pulled.is_none();
        *query = match pulled {
            Some(pulled) => pulled,
            None => with_domain(query, &rows_that_reach(&query.subquery, &outer, guards)?, names)?,
        };
        Ok(expr)
    };
    let preserver = NamePreserver::new(&node);
    let rewritten = rewrite_expressions(node, |expr| {
        let name = preserver.save(&expr);
        Ok(map_subqueries(expr, role, &mut rewrite)?.update_data(|expr| name.restore(expr)))
    })?;
    match rewritten.data {
        node if !has_domain => Ok(node),
        LogicalPlan::Filter(filter) => filtered(outer, conjuncts(&filter, has_subquery)),
        node => Ok(node.map_children(|_| Ok(Transformed::yes(outer.clone())))?.data),
    }
}

/// True if `query` casts a text of the outer row, or divides by one of its values.
fn parses_or_divides_outer_value(query: &Subquery) -> bool {
    let is_such = |part: &Expr| match part {
        _ if let Some([_, divisor]) = division(part) => divisor.contains_outer(),
        Expr::Cast(cast) => {
            matches!(&*cast.expr, Expr::OuterReferenceColumn(field, _) if field.data_type().is_string())
        }
        _ => false,
    };
    let has_such = |node: &LogicalPlan| Ok(node.expressions().iter().any(|expr| has_part(expr, is_such)));
    query.subquery.as_ref().exists(has_such).unwrap_or_default()
}

/// The rows for which `node` evaluates its subqueries: its input, after the other conditions of a filter.
fn rows_for_subqueries(node: &LogicalPlan) -> Result<LogicalPlan> {
    let input = node.inputs()[0].clone();
    let LogicalPlan::Filter(filter) = node else { return Ok(input) };
    filtered(input, conjuncts(filter, |part| !has_subquery(part)))
}

/// The `outer` rows that pass `guards`, if `query` can fail. Otherwise all of them, so that subqueries can share their domain.
fn rows_that_reach(query: &LogicalPlan, outer: &LogicalPlan, guards: &[Expr]) -> Result<LogicalPlan> {
    // such a subquery would bring its own guards, and a chain of them would double the plan with each
    let is_failing = |part: &Expr| subquery_of(part).is_some_and(|guard| query_can_fail(&guard.subquery));
    let fails = query_can_fail(query);
    let usable = guards.iter().filter(|guard| fails && !has_part(guard, is_failing));
    filtered(outer.clone(), usable.map(|guard| without_failure(guard.clone(), outer.schema())))
}

fn conjuncts(filter: &Filter, is_wanted: fn(&Expr) -> bool) -> Option<Expr> {
    conjunction(split_conjunction(&filter.predicate).into_iter().filter(|part| is_wanted(part)).cloned())
}

/// Evaluates `query` over its domain in `outer`. The only correlated predicate left is an equality on the domain key.
fn with_domain(query: &Subquery, outer: &LogicalPlan, names: &Names) -> Result<Subquery> {
    let domain = Domain::new(outer, &query.subquery, names)?;
    let results = push_down(&query.subquery, &domain)?;
    let values: Vec<Expr> = results.own().map(|column| names.alias(column)).collect();
    let width = values.len();
    let key = results.key();
    let rows = rewrite_all(project(results.rows, [values, vec![names.alias(key)]].concat())?, names)?;
    let columns: Vec<Expr> = columns_of(&rows).map(Expr::Column).collect();
    let outer_ref_columns = domain.outer_references()?;
    let rows = filtered(rows, [columns[width].clone().eq(row_key(outer_ref_columns.clone()))])?;
    Ok(Subquery { outer_ref_columns, ..query.with_plan(Arc::new(project(rows, columns[..width].to_vec())?)) })
}

/// Rewrites `join`, whose right side reads its left one.
fn rewrite_lateral(join: &Join, names: &Names) -> Result<LogicalPlan> {
    if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
        return Err(refusals::lateral_in_outer_join());
    }
    // DataFusion's rule ignores the equalities of USING unless they are part of the filter
    let equalities = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let filter = conjunction(equalities.chain(join.filter.clone()));
    let join = &Join { on: Vec::new(), filter, join_constraint: JoinConstraint::On, ..join.clone() };
    let pulled = lateral_without_domain(&join.right, names)?;
    // below a plain join, the partners of a row would share its random values
    if (pulled.is_none() || has_random_values(&join.right))
        && let Some(rows) = join_row_by_row(join, names)?
    {
        return Ok(rows);
    }
    if let Some(right) = pulled {
        let defers = right.exists(|node| Ok(has_deferred_column(node)))?;
        let join = LogicalPlan::Join(Join { right: Arc::new(right), ..join.clone() });
        // divisions are moved above plain joins only
        return if defers { without_lateral(join).map(|join| join.data) } else { Ok(join) };
    }
    let left = barrier::with_barrier(LogicalPlan::clone(&join.left))?;
    // `filter_outer_rows` has already pushed down the ON predicates of an inner join
    let on = join.filter.iter().filter(|_| join.join_type == JoinType::Left).flat_map(split_conjunction);
    let of_left = on.filter(|part| part.any_column_refs() && guards::reads_only(part, left.schema()));
    let guards: Vec<Expr> = of_left.filter(|part| !has_subquery(part)).cloned().collect();
    let outer = rows_that_reach(&join.right, &left, &guards)?;
    let domain = Domain::new(&outer, &join.right, names)?;
    let results = push_down(&join.right, &domain)?;
    let same_key = row_key(domain.columns.iter().cloned().map(Expr::Column).collect()).eq(results.key());
    let on = [same_key].into_iter().chain(join.filter.clone());
    let rows = LogicalPlanBuilder::from(left.clone()).join_on(rewrite_all(results.rows, names)?, join.join_type, on)?;
    project(rows.build()?, join.schema.columns().into_iter().map(Expr::Column).collect())
}

/// If the right side of the inner `join` treats each row by itself, computes it over the left rows themselves. That needs no DISTINCT and no
/// join back, so it keeps no more state than the query would without LATERAL.
fn join_row_by_row(join: &Join, names: &Names) -> Result<Option<LogicalPlan>> {
    let left = LogicalPlan::clone(&join.left);
    let left = match copies_of_rows(&join.right)?.filter(|_| join.join_type == JoinType::Inner) {
        Some(1) => left,
        // equal branches would share their random values
        Some(_) if !has_random_values(&left) && !has_random_values(&join.right) && !calls_external(&left) => {
            barrier::with_barrier(left)?
        }
        _ => return Ok(None),
    };
    let domain = Domain::of_all_rows(&left, &join.right, names)?;
    let results = push_down(&join.right, &domain)?;
    let values = results.of_domain().into_iter().skip(1).take(left.schema().fields().len()).chain(results.own());
    let values = named_as(&LogicalPlan::Join(join.clone()), values);
    let rows = filtered(project(results.rows, values)?, join.filter.clone())?;
    rewrite_all(rows, names).map(Some)
}

/// As [`without_domain`], for the right `side` of a join.
fn lateral_without_domain(side: &LogicalPlan, names: &Names) -> Result<Option<LogicalPlan>> {
    match side {
        LogicalPlan::Subquery(query) => Ok(without_domain(query, Usage::Joined, names)?.map(LogicalPlan::Subquery)),
        LogicalPlan::SubqueryAlias(named) if matches!(*named.input, LogicalPlan::Subquery(_)) => {
            let query = lateral_without_domain(&named.input, names)?;
            query.map(|query| side.with_new_exprs(Vec::new(), vec![query])).transpose()
        }
        _ => Ok(None),
    }
}
