//! Refuses the forms of correlated subqueries that the optimiser would answer wrongly, or with an error that misleads.

use super::aggregate_query::is_correlated;
use super::limited_queries::own_side;
use crate::names::errors::to_datafusion;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Column, DataFusionError, NullEquality, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Distinct, Filter, LogicalPlan, SkipType};
use datafusion_expr::utils::split_conjunction;
use highwater_core::error::Error;
use highwater_plan::Revision;
use highwater_plan::expr::tree::Tree;

/// Refuses `node` if it is such a form. Earlier revisions keep the answers that they gave.
pub(super) fn refuse_unsupported(node: &LogicalPlan, revision: Revision) -> Result<()> {
    match node {
        // the optimiser may panic at it
        LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull && is_correlated(&join.right) => {
            Err(unsupported("the outer query's columns on the right of EXCEPT or INTERSECT"))
        }
        _ if revision < Revision::Third => Ok(()),
        // in EXISTS the optimiser would drop it
        LogicalPlan::Limit(limit) if is_correlated(node) && !matches!(limit.get_skip_type()?, SkipType::Literal(0)) => {
            Err(unsupported("an OFFSET"))
        }
        LogicalPlan::Subquery(subquery) => refuse_inexact_distinct(&subquery.subquery, false),
        LogicalPlan::Join(join) => {
            let side = if let LogicalPlan::SubqueryAlias(named) = &*join.right { &named.input } else { &join.right };
            let LogicalPlan::Subquery(lateral) = side.as_ref() else { return Ok(()) };
            refuse_inexact_distinct(&lateral.subquery, true)
        }
        _ => Ok(()),
    }
}

/// Refuses a DISTINCT whose rows `are_counted`, above a condition that is no [key](is_key) and reads other columns than its own. They would
/// be distinct only for each value of those.
fn refuse_inexact_distinct(plan: &LogicalPlan, are_counted: bool) -> Result<()> {
    let distinct = match plan {
        LogicalPlan::Subquery(_) => return Ok(()),
        LogicalPlan::Aggregate(groups) if groups.aggr_expr.is_empty() => Some(groups.group_expr.clone()),
        LogicalPlan::Distinct(Distinct::All(rows)) if let LogicalPlan::Projection(_) = rows.as_ref() => {
            Some(rows.expressions())
        }
        LogicalPlan::Distinct(_) => Some(Vec::new()),
        _ => None,
    };
    if let Some(values) = distinct.as_ref().filter(|_| are_counted) {
        let is_own = |column: &Column| values.iter().any(|value| value.clone().unalias().try_as_col() == Some(column));
        if !conditions_in(plan)?.into_iter().all(|part| is_key(part) || part.column_refs().into_iter().all(is_own)) {
            return Err(unsupported("DISTINCT or GROUP BY above a correlated condition other than ="));
        }
    }
    let counts =
        distinct.is_none() && (are_counted || matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)));
    plan.inputs().into_iter().try_for_each(|input| refuse_inexact_distinct(input, counts))
}

/// The `optimized` plan of a query with correlated subqueries. Names are resolved before, so a column is unknown only where the
/// optimiser has given up on such a subquery halfway.
pub(super) fn refuse_lost_columns(optimized: Result<LogicalPlan>) -> Result<LogicalPlan> {
    let plan = optimized.map_err(|error| match error.find_root() {
        DataFusionError::SchemaError(..) => unsupported("a form that cannot become a join"),
        _ => error,
    })?;
    let has_lost_column = |node: &LogicalPlan| {
        let is_lost =
            |column: &Column| node.inputs().iter().all(|input| input.schema().maybe_index_of_column(column).is_none());
        let is_condition = matches!(node, LogicalPlan::Join(_) | LogicalPlan::Filter(_));
        Ok(is_condition && node.expressions().iter().flat_map(Expr::column_refs).any(is_lost))
    };
    if plan.exists(has_lost_column)? {
        Err(unsupported("columns of a query that is two levels above it"))
    } else {
        Ok(plan)
    }
}

/// True if `condition` is an equality between an inner and an outer expression, or reads only outer columns.
pub(super) fn is_key(condition: &Expr) -> bool {
    own_side(condition).is_some() || !condition.any_column_refs()
}

pub(super) fn correlated_parts(filter: &Filter) -> impl Iterator<Item = &Expr> {
    split_conjunction(&filter.predicate).into_iter().filter(|part| part.contains_outer())
}

/// The correlated conditions in the filters of `plan`. Those of nested subqueries are on rows of their own.
pub(super) fn conditions_in(plan: &LogicalPlan) -> Result<Vec<&Expr>> {
    let mut conditions = Vec::new();
    plan.apply(|node| {
        if let LogicalPlan::Filter(filter) = node {
            conditions.extend(correlated_parts(filter));
        }
        Ok(if matches!(node, LogicalPlan::Subquery(_)) { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
    })?;
    Ok(conditions)
}

/// The error for a subquery that has `what`.
pub(super) fn unsupported(what: &str) -> DataFusionError {
    let error = Error::invalid(format!("this correlated subquery is not supported: it has {what}"));
    to_datafusion(error.help(
        "use the outer query's columns only in equalities in the subquery's outermost WHERE, or write it as a JOIN",
    ))
}
