//! The forms of correlated subqueries that DataFusion decorrelates soundly. It accepts many others, and answers them wrongly.

use super::outer_columns::{of_nested_subqueries, outer_columns};
use crate::queries::plan_passes::aggregate_query::is_correlated;
use crate::queries::plan_passes::grouping_sets::has_grouping_sets;
use crate::queries::plan_passes::limited_queries::own_side;
use crate::queries::plan_passes::subquery_exprs::has_subquery;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Column, Result};
use datafusion_expr::logical_plan::{Distinct, FetchType, Filter, Join, LogicalPlan, SkipType};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{BinaryExpr, Expr, Operator};
use highwater_plan::expr::tree::Tree;

/// The use that is made of a subquery's rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// By EXISTS.
    Exists,
    /// As a scalar subquery, or after LATERAL.
    Joined,
    /// By IN, or by another node of the subquery.
    Other,
}

impl Usage {
    pub fn of(expr: &Expr) -> Usage {
        match expr {
            Expr::Exists(_) => Usage::Exists,
            Expr::ScalarSubquery(_) => Usage::Joined,
            _ => Usage::Other,
        }
    }
}

/// True if only filters in `plan` read the outer query, and their conditions commute with all nodes above them.
pub(super) fn is_sound(plan: &LogicalPlan, usage: Usage) -> Result<bool> {
    let outer = outer_columns(plan)?;
    if outer.is_empty() {
        return Ok(true);
    }
    // in a join, an outer column would be taken for the inner one of the same name
    if outer.iter().any(|column| plan.schema().has_column(column)) || !of_nested_subqueries(plan)?.is_empty() {
        return Ok(false);
    }
    let commutes = match plan {
        _ if has_subquery_above_condition(plan) => false,
        LogicalPlan::Filter(filter) => !correlated_parts(filter).any(|part| has_subquery(part) || equates_itself(part)),
        _ if plan.contains_outer_reference() => false,
        LogicalPlan::Projection(projection) => return is_sound(&projection.input, usage),
        LogicalPlan::Distinct(Distinct::All(_)) => true,
        LogicalPlan::Limit(limit) => {
            let bounds = (limit.get_skip_type()?, limit.get_fetch_type()?);
            usage == Usage::Exists && matches!(bounds, (SkipType::Literal(0), FetchType::Literal(None | Some(1..))))
        }
        LogicalPlan::Aggregate(aggregate) => {
            // the result over no rows is supplied only by the join itself
            (usage == Usage::Joined || !aggregate.group_expr.is_empty())
                && !has_grouping_sets(aggregate)
                && (aggregate.aggr_expr.is_empty() || conditions_in(plan)?.into_iter().all(equates_column))
        }
        _ => false,
    };
    Ok(commutes && is_sound(plan.inputs()[0], Usage::Other)?)
}

/// True if `node` has a subquery and a correlated input. That subquery becomes a join, which the conditions would have to pass.
pub(super) fn has_subquery_above_condition(node: &LogicalPlan) -> bool {
    node.expressions().iter().any(has_subquery) && node.inputs().into_iter().any(is_correlated)
}

/// True for `x = x`, which DataFusion drops although `x` may be NULL.
fn equates_itself(condition: &Expr) -> bool {
    matches!(condition, Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) if left == right)
}

/// True if `condition` has `=` between an outer expression and an inner column, which may be cast.
fn equates_column(condition: &Expr) -> bool {
    let is_column = |value: Expr| match value {
        Expr::Cast(cast) => cast.expr.try_as_col().is_some(),
        value => value.try_as_col().is_some(),
    };
    matches!(condition, Expr::BinaryExpr(BinaryExpr { op: Operator::Eq, .. }))
        && own_side(condition).is_some_and(is_column)
}

/// True if `plan` has a DISTINCT whose rows `are_counted`, above a condition that is no [key](is_key) and reads other columns than its
/// own. With that condition pulled up, the rows would be distinct only for each value of those.
pub(super) fn has_inexact_distinct(plan: &LogicalPlan, are_counted: bool) -> Result<bool> {
    let distinct = match plan {
        LogicalPlan::Subquery(_) => return Ok(false),
        LogicalPlan::Aggregate(groups) if groups.aggr_expr.is_empty() => Some(groups.group_expr.clone()),
        LogicalPlan::Distinct(Distinct::All(rows)) if let LogicalPlan::Projection(_) = rows.as_ref() => {
            Some(rows.expressions())
        }
        LogicalPlan::Distinct(_) => Some(Vec::new()),
        _ => None,
    };
    if let Some(values) = distinct.as_ref().filter(|_| are_counted) {
        let is_own = |column: &Column| values.iter().any(|value| value.clone().unalias().try_as_col() == Some(column));
        if !conditions_in(plan)?
            .into_iter()
            .all(|part| is_key(part) || (!has_subquery(part) && part.column_refs().into_iter().all(is_own)))
        {
            return Ok(true);
        }
    }
    let counts =
        distinct.is_none() && (are_counted || matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)));
    plan.inputs().into_iter().try_fold(false, |found, input| Ok(found || has_inexact_distinct(input, counts)?))
}

/// True if `condition` is an equality between an inner and an outer expression, or reads only outer columns.
pub(super) fn is_key(condition: &Expr) -> bool {
    !has_subquery(condition) && (own_side(condition).is_some() || !condition.any_column_refs())
}

pub(super) fn correlated_parts(filter: &Filter) -> impl Iterator<Item = &Expr> {
    split_conjunction(&filter.predicate).into_iter().filter(|part| part.contains_outer())
}

/// The correlated conditions in the filters and joins of `plan`. Those of nested subqueries are on rows of their own.
pub(crate) fn conditions_in(plan: &LogicalPlan) -> Result<Vec<&Expr>> {
    let mut conditions = Vec::new();
    plan.apply(|node| {
        if let LogicalPlan::Filter(Filter { predicate, .. }) | LogicalPlan::Join(Join { filter: Some(predicate), .. }) =
            node
        {
            conditions.extend(split_conjunction(predicate).into_iter().filter(|part| part.contains_outer()));
        }
        Ok(if matches!(node, LogicalPlan::Subquery(_)) { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
    })?;
    Ok(conditions)
}
