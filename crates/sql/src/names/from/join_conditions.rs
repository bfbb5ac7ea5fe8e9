//! Subqueries in the ON of a join, where DataFusion does not look for them.

use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{JoinType, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Filter, Join, LogicalPlan};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use highwater_functions::volatile::has_part;
use std::sync::Arc;

/// If `node` is an inner join, moves those of its conditions that are `chosen` to a filter above it.
pub(crate) fn move_above_join(node: LogicalPlan, chosen: impl Fn(&Expr) -> bool) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join @ Join { join_type: JoinType::Inner, filter: Some(filter), .. }) = &node else {
        return Ok(Transformed::no(node));
    };
    let (moved, kept): (Vec<Expr>, Vec<Expr>) = split_conjunction_owned(filter.clone()).into_iter().partition(chosen);
    let Some(predicate) = conjunction(moved) else { return Ok(Transformed::no(node)) };
    let rows = LogicalPlan::Join(Join { filter: conjunction(kept), ..join.clone() });
    Filter::try_new(predicate, Arc::new(rows)).map(LogicalPlan::Filter).map(Transformed::yes)
}

/// True if `expr` is a scalar subquery that reads a column of `rows`.
pub(crate) fn is_correlated_with(expr: &Expr, rows: &LogicalPlan) -> bool {
    let is_of_rows =
        |outer: &Expr| matches!(outer, Expr::OuterReferenceColumn(_, column) if rows.schema().has_column(column));
    let Expr::ScalarSubquery(query) = expr else { return false };
    let mut is_found = false;
    let _ = query.subquery.apply_with_subqueries(|node| {
        is_found |= node.expressions().iter().any(|expr| has_part(expr, is_of_rows));
        Ok(TreeNodeRecursion::Continue)
    });
    is_found
}
