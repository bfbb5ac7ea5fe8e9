//! `(SELECT x FROM b WHERE b.k = a.k ORDER BY y LIMIT n)`: the first rows of a correlated subquery.
//!
//! The optimiser can make a join of such a query only without its LIMIT. So the rows of each `b.k` are numbered in that order, and a filter
//! keeps the first ones.

use super::subquery_exprs::subquery_of;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result};
use datafusion_expr::expr::Sort;
use datafusion_expr::logical_plan::{FetchType, Limit, LogicalPlan, LogicalPlanBuilder, Projection, SkipType};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{BinaryExpr, Expr, ExprFunctionExt, Operator, lit};
use datafusion_functions_window::expr_fn::row_number;
use highwater_functions::volatile::has_part;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::collections::HashMap;
use std::sync::Arc;

/// The column with the numbers.
const NUMBER: &str = "number of the row";

/// Replaces the LIMIT of all such queries in `plan`.
pub(super) fn replace_correlated_limits(plan: LogicalPlan) -> Result<LogicalPlan> {
    let numbered = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Limit(limit) => Ok(match numbered(limit)? {
            Some(plan) => Transformed::yes(plan),
            None => Transformed::no(node),
        }),
        _ => Ok(Transformed::no(node)),
    });
    numbered.map(|numbered| numbered.data)
}

fn numbered(limit: &Limit) -> Result<Option<LogicalPlan>> {
    let (SkipType::Literal(0), FetchType::Literal(Some(most))) = (limit.get_skip_type()?, limit.get_fetch_type()?)
    else {
        return Ok(None);
    };
    let (above, plan) = projections(&limit.input);
    let (order, plan) = match plan {
        LogicalPlan::Sort(sort) => (sort.expr.clone(), sort.input.as_ref()),
        unsorted => (Vec::new(), unsorted),
    };
    let (below, plan) = projections(plan);
    let LogicalPlan::Filter(filter) = plan else { return Ok(None) };
    let (outer, own): (Vec<&Expr>, Vec<&Expr>) =
        split_conjunction(&filter.predicate).into_iter().partition(|part| part.contains_outer());
    let keys: Option<Vec<Expr>> = outer.iter().map(|part| own_side(part)).collect();
    let Some(keys) = keys.filter(|keys| !keys.is_empty()) else { return Ok(None) };
    let order = order.into_iter().map(|sort| Ok(Sort { expr: before(sort.expr, &below)?, ..sort }));
    let order = order.collect::<Result<Vec<_>>>()?;
    let mut rows = LogicalPlanBuilder::new_from_arc(Arc::clone(&filter.input));
    if let Some(own) = conjunction(own.into_iter().cloned()) {
        rows = rows.filter(own)?;
    }
    let number = row_number().partition_by(keys).order_by(order).build()?.alias(NUMBER);
    let first = Expr::Column(Column::from_name(NUMBER)).lt_eq(lit(most as u64));
    let mut rows = rows.window([number])?.filter(outer.into_iter().cloned().fold(first, Expr::and))?;
    for projection in below.iter().rev().chain(above.iter().rev()) {
        rows = rows.project(projection.expr.clone())?;
    }
    rows.build().map(Some)
}

/// The projections at the top of `plan`, the highest first, and what is below them.
fn projections(mut plan: &LogicalPlan) -> (Vec<&Projection>, &LogicalPlan) {
    let mut found = Vec::new();
    while let LogicalPlan::Projection(projection) = plan {
        found.push(projection);
        plan = &projection.input;
    }
    (found, plan)
}

/// The side of an equality that has no outer references. None if `part` is no such equality.
pub(super) fn own_side(part: &Expr) -> Option<Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq | Operator::IsNotDistinctFrom, right }) = part else {
        return None;
    };
    let is_outer = |side: &Expr| {
        !side.any_column_refs()
            && !has_part(side, |part| subquery_of(part).is_some_and(|query| !query.outer_ref_columns.is_empty()))
    };
    match (left.contains_outer(), right.contains_outer()) {
        (true, false) if is_outer(left) => Some(right.as_ref().clone()),
        (false, true) if is_outer(right) => Some(left.as_ref().clone()),
        _ => None,
    }
}

/// `expr`, over the results of `projections`, as an expression over their input.
fn before(expr: Expr, projections: &[&Projection]) -> Result<Expr> {
    projections.iter().try_fold(expr, |expr, projection| {
        let columns: Vec<Column> = projection.schema.columns();
        let values: Vec<Expr> = projection.expr.iter().cloned().map(Expr::unalias).collect();
        let known: HashMap<&Column, &Expr> = columns.iter().zip(&values).collect();
        replaced(expr, &known)
    })
}

fn replaced(expr: Expr, known: &HashMap<&Column, &Expr>) -> Result<Expr> {
    let replaced = expr.transform_up(|part| match &part {
        Expr::Column(column) => Ok(match known.get(column) {
            Some(value) => Transformed::yes((*value).clone()),
            None => Transformed::no(part),
        }),
        _ => Ok(Transformed::no(part)),
    });
    replaced.map(|replaced| replaced.data)
}
