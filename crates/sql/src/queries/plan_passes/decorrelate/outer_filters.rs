//! Copies the conditions of a later WHERE, HAVING or ON to the outer rows of subqueries with a domain, if these or their outer rows can fail.
//!
//! The optimiser pushes such a condition down to the outer rows, too, but by then the domain is a copy of them that it does not reach.

use super::barrier::breaks_ties;
use super::domain::Names;
use super::forms::Usage;
use super::outer_columns::{is_lateral, outer_columns};
use super::{lateral_without_domain, parses_or_divides_outer_value, without_domain};
use crate::names::time::clock::reads_step_clock;
use crate::names::values::fallible::{can_fail, without_failure};
use crate::queries::plan_passes::grouping_sets::has_grouping_sets;
use crate::queries::plan_passes::guarded_subqueries::query_can_fail;
use crate::queries::plan_passes::guards::{equates_tables, reads_only};
use crate::queries::plan_passes::subquery_exprs::subquery_of;
use crate::queries::{columns_of, filtered};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{JoinType, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Distinct, Filter, Join, LogicalPlan};
use datafusion_expr::utils::split_conjunction;
use datafusion_optimizer::utils::is_restrict_null_predicate;
use highwater_functions::volatile::{has_expression, has_external_call, has_part};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Pushes down copies of the predicates of each filter, inner join and left join in `plan`.
pub(super) fn filter_outer_rows(plan: LogicalPlan) -> Result<LogicalPlan> {
    let restricted = rewrite_plan(plan, |node| {
        let parts = |condition| split_conjunction(condition).into_iter().cloned().collect::<Vec<_>>();
        match &node {
            LogicalPlan::Filter(Filter { predicate, .. }) => {
                let conditions = parts(predicate);
                node.map_children(|input| push_down_copies(input, &conditions))
            }
            LogicalPlan::Join(Join { join_type: JoinType::Inner, filter: Some(on), .. }) => {
                let conditions = parts(on);
                push_down_copies(node, &conditions)
            }
            LogicalPlan::Join(join @ Join { join_type: JoinType::Left, filter: Some(on), right, .. }) => {
                let mut conditions = parts(on);
                conditions.retain(|condition| reads_only(condition, right.schema()));
                let right = Arc::new(push_down_copies(LogicalPlan::clone(right), &conditions)?.data);
                Ok(Transformed::yes(LogicalPlan::Join(Join { right, ..join.clone() })))
            }
            _ => Ok(Transformed::no(node)),
        }
    });
    Ok(restricted?.data)
}

/// Pushes copies of `conditions`, which filter the output of `plan`, down to the outer input of each fallible subquery in it.
fn push_down_copies(plan: LogicalPlan, conditions: &[Expr]) -> Result<Transformed<LogicalPlan>> {
    if conditions.is_empty() || !plan.exists(has_failing_subquery)? {
        return Ok(Transformed::no(plan));
    }
    let mut number = 0;
    plan.clone().map_children(|input| {
        let below = conditions.iter().filter_map(|condition| over_input(condition, &plan, number));
        let below: Vec<Expr> = below.filter(can_be_copied).collect();
        let is_outer = number == 0 && has_failing_subquery(&plan)?;
        number += 1;
        let input = push_down_copies(input, &below)?.data;
        Ok(Transformed::yes(if is_outer { with_conditions(input, below)? } else { input }))
    })
}

/// True if `node` computes a subquery over the domain of its first input, and one of the two can fail.
fn has_failing_subquery(node: &LogicalPlan) -> Result<bool> {
    let fails = |query: &LogicalPlan| query_can_fail(query) || query_can_fail(node.inputs()[0]);
    let names = Names::default();
    if let LogicalPlan::Join(join) = node {
        return Ok(is_lateral(join)? && fails(&join.right) && lateral_without_domain(&join.right, &names)?.is_none());
    }
    let is_failing = |part: &Expr| {
        let Some(query) = subquery_of(part).filter(|_| node.inputs().len() == 1) else { return Ok(false) };
        if outer_columns(&query.subquery)?.is_empty() || !fails(&query.subquery) {
            return Ok(false);
        }
        // a subquery that divides by an outer value gets a domain if another subquery guards it
        Ok(parses_or_divides_outer_value(query) || without_domain(query, Usage::of(part), &names)?.is_none())
    };
    node.expressions().iter().try_fold(false, |found, expr| Ok(found || expr.exists(is_failing)?))
}

fn can_be_copied(condition: &Expr) -> bool {
    let is_bound = |rows: &LogicalPlan| {
        !outer_columns(rows).is_ok_and(|outer| outer.is_empty())
            || query_can_fail(rows)
            || has_expression(rows, is_nondeterministic)
            || rows.exists(|node| Ok(breaks_ties(node))).unwrap_or(true)
    };
    condition.any_column_refs()
        && !condition.contains_outer()
        && !is_nondeterministic(condition)
        && !has_part(condition, |part| subquery_of(part).is_some_and(|query| is_bound(&query.subquery)))
}

fn is_nondeterministic(expr: &Expr) -> bool {
    expr.is_volatile() || has_external_call(expr) || reads_step_clock(expr)
}

/// Rewrites `condition` from the output columns of `node` to those of its input `number`. None if it does not commute with `node`.
fn over_input(condition: &Expr, node: &LogicalPlan, number: usize) -> Option<Expr> {
    use LogicalPlan as P;
    let input = node.inputs()[number];
    let values: Vec<Expr> = match node {
        P::Projection(projection) => projection.expr.clone(),
        P::Aggregate(aggregate) if !has_grouping_sets(aggregate) => aggregate.group_expr.clone(),
        P::Filter(_) | P::SubqueryAlias(_) | P::Union(_) | P::Distinct(Distinct::All(_)) => {
            columns_of(input).map(Expr::Column).collect()
        }
        P::Sort(sort) if sort.fetch.is_none() => columns_of(input).map(Expr::Column).collect(),
        P::Join(join) => {
            let is_preserved =
                matches!((join.join_type, number), (JoinType::Inner, _) | (JoinType::Left, 0) | (JoinType::Right, 1));
            // on the null-supplying side the predicate has to be null-rejecting
            let rejects_null =
                || is_restrict_null_predicate(condition.clone(), condition.column_refs()).unwrap_or_default();
            let commutes = reads_only(condition, input.schema()) && (is_preserved || rejects_null());
            return commutes.then(|| condition.clone());
        }
        _ => return None,
    };
    let value_of = |column| values.get(node.schema().maybe_index_of_column(column)?);
    let known = condition.column_refs().into_iter().map(|column| Some((column, value_of(column)?)));
    let known: Vec<_> = known.collect::<Option<_>>()?;
    let substituted = condition.clone().transform_up(|part| {
        let value = known.iter().find(|(column, _)| part.try_as_col() == Some(column));
        Ok(value.map_or(Transformed::no(part), |(_, value)| Transformed::yes(Expr::clone(value).unalias())))
    });
    substituted.ok().map(|substituted| substituted.data)
}

/// The `rows` that meet `conditions`, or fail at one. A cross join stays on top where it can, so that a domain needs only one of its sides.
fn with_conditions(rows: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    let schema = Arc::clone(rows.schema());
    let lenient = |condition| without_failure(condition, &schema);
    let LogicalPlan::Join(Join { join_type: JoinType::Inner, filter: None, .. }) = rows else {
        return filtered(rows, conditions.into_iter().map(lenient));
    };
    let mut of_both = conditions;
    let rows = rows.map_children(|side| {
        let own = of_both.extract_if(.., |condition| reads_only(condition, side.schema())).collect();
        with_conditions(side, own).map(Transformed::yes)
    })?;
    // a lenient equality is no key
    of_both.retain(|condition| !(equates_tables(condition) && can_fail(condition, &schema)));
    filtered(rows.data, of_both.into_iter().map(lenient))
}
