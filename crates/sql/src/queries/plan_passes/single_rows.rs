//! Subqueries that have one row where the optimiser's join would find none, and scalar subqueries that may have none.
//!
//! An aggregate without GROUP BY has a row for each outer row, also where no row of its input matches. The optimiser supplies that row
//! only for scalar subqueries, so `IN`, `EXISTS`, `ANY` and `ALL` over such an aggregate become comparisons with scalar subqueries.
//! Of those it gets only the aggregates right, so HAVING moves to the outer query.

use super::aggregate_query::AggregateQuery;
use super::deferred_columns::is_deferred;
use super::subquery_exprs::{has_subquery, rows_of};
use crate::names::values::fallible::{nullable, nullable_operation};
use crate::names::values::simplifier::changed;
use crate::text::settings::Dialect;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::expr::{InSubquery, SetComparison, SetQuantifier};
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, Subquery};
use datafusion_expr::{Expr, Operator, binary_expr, lit, when};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// `subquery` as a query over an aggregate without GROUP BY, if that aggregate is correlated and no subquery above it is.
fn liftable<'a>(subquery: &'a Subquery, outer: &DFSchema) -> Result<Option<AggregateQuery<'a>>> {
    Ok(AggregateQuery::of(&subquery.subquery)?.filter(|query| {
        let is_correlated = query.can_move_to(outer) || !query.base.all_out_ref_exprs().is_empty();
        query.has_single_row() && is_correlated && !query.has_correlated_subquery()
    }))
}

/// `expr`, over the aggregate `base` of `subquery`, for the query around that, whose columns are `outer`. Each aggregate becomes a scalar subquery.
fn lift(expr: &Expr, base: &LogicalPlan, subquery: &Subquery, outer: &DFSchema) -> Result<Expr> {
    let lifted = expr.clone().transform_up(|part| match part {
        Expr::Column(_) => {
            // the outer query may have an aggregate of the same name
            let plan = LogicalPlanBuilder::from(base.clone()).project([part.alias("__result")])?.build()?;
            let outer_ref_columns = plan.all_out_ref_exprs();
            Ok(Transformed::yes(Expr::ScalarSubquery(Subquery {
                outer_ref_columns,
                ..subquery.with_plan(Arc::new(plan))
            })))
        }
        Expr::OuterReferenceColumn(_, column) if outer.has_column(&column) => {
            Ok(Transformed::yes(Expr::Column(column)))
        }
        part => Ok(Transformed::no(part)),
    });
    Ok(lifted?.data)
}

/// Replaces `IN`, `EXISTS`, `ANY` and `ALL` over correlated aggregates without GROUP BY, and scalar subqueries that do more than the
/// optimiser can. Types must be coerced.
pub(super) fn compare_with_single_rows(plan: LogicalPlan) -> Result<LogicalPlan> {
    let compare = |expr: Expr, outer: &DFSchema| {
        expr.transform_up(|part| {
            Ok(comparison_for(&part, outer)?.map_or_else(|| Transformed::no(part), Transformed::yes))
        })
    };
    let rewrite = |node: LogicalPlan| match node.expressions().iter().any(has_subquery) {
        true => changed(node, compare),
        false => Ok(Transformed::no(node)),
    };
    Ok(rewrite_plan(plan, rewrite)?.data)
}

/// The value of the scalar `subquery` from its plain aggregates, if it has conditions, subqueries, outer columns or divisions above them.
fn value_for(subquery: &Subquery, outer: &DFSchema) -> Result<Option<Expr>> {
    let Some(AggregateQuery { base, values, conditions }) = liftable(subquery, outer)? else { return Ok(None) };
    let lift = |expr: &Expr| lift(expr, base, subquery, outer);
    // DataFusion's fix for the count bug constant-folds the value over empty input, so `1 / count(*)` would fail in planning
    let needs_lifting = |value: &&Expr| {
        !conditions.is_empty() || value.contains_outer() || has_subquery(value) || is_deferred(value, base.schema())
    };
    let Some(value) = values.first().filter(needs_lifting) else { return Ok(None) };
    let guard = |result: Expr, condition: &Expr| when(lift(condition)?, result).end();
    conditions.iter().rev().try_fold(lift(value)?, guard).map(Some)
}

fn comparison_for(expr: &Expr, outer: &DFSchema) -> Result<Option<Expr>> {
    if let Expr::ScalarSubquery(subquery) = expr {
        return value_for(subquery, outer);
    }
    let Some(subquery) = rows_of(expr) else { return Ok(None) };
    let Some(AggregateQuery { base, values, conditions }) = liftable(subquery, outer)? else { return Ok(None) };
    let lift = |expr: &Expr| lift(expr, base, subquery, outer);
    let (with_row, without_row) = match (expr, &values[..]) {
        (Expr::Exists(exists), _) => (lit(!exists.negated), exists.negated),
        (Expr::InSubquery(InSubquery { expr, negated, .. }), [value]) => {
            (binary_expr(*expr.clone(), if *negated { Operator::NotEq } else { Operator::Eq }, lift(value)?), *negated)
        }
        (Expr::SetComparison(SetComparison { expr, op, quantifier, .. }), [value]) => {
            (binary_expr(*expr.clone(), *op, lift(value)?), *quantifier == SetQuantifier::All)
        }
        _ => return Ok(None),
    };
    // nested, so that a filter guards what is computed after it
    let guard = |result: Expr, condition: &Expr| when(lift(condition)?, result).otherwise(lit(without_row));
    conditions.iter().rev().try_fold(with_row, guard).map(Some)
}

/// Makes scalar subqueries nullable that may have no row. DataFusion types them as their column, and folds `IS NULL` and `coalesce` by that.
/// In Flink's dialect all of them may: an aggregate has no row before its first input.
pub(super) fn make_missing_rows_nullable(plan: LogicalPlan, dialect: Dialect) -> Result<LogicalPlan> {
    let is_wrongly_not_null = |expr: &Expr| is_wrongly_not_null(expr, dialect);
    let wrap = |expr: Expr, _: &DFSchema| {
        expr.transform_up(|part| {
            if let Some(wrapped) = nullable_operation(&part).filter(|inner| nullable_operation(inner).is_some()) {
                // a view's plan has it wrapped already
                return Ok(Transformed::yes(wrapped.clone()));
            }
            Ok(if is_wrongly_not_null(&part)? { Transformed::yes(nullable(part)) } else { Transformed::no(part) })
        })
    };
    let mut is_changed = false;
    let rewrite = |node: LogicalPlan| {
        is_changed |= node.expressions().iter().any(|expr| expr.exists(is_wrongly_not_null).unwrap_or_default());
        if is_changed {
            changed(node, wrap)?.map_data(LogicalPlan::recompute_schema)
        } else {
            Ok(Transformed::no(node))
        }
    };
    Ok(rewrite_plan(plan, rewrite)?.data)
}

fn is_wrongly_not_null(expr: &Expr, dialect: Dialect) -> Result<bool> {
    let Expr::ScalarSubquery(Subquery { subquery, .. }) = expr else { return Ok(false) };
    let is_not_null = subquery.schema().fields().first().is_some_and(|field| !field.is_nullable());
    let may_lack_row = dialect == Dialect::Flink
        || AggregateQuery::of(subquery)?
            .is_none_or(|query| !query.has_single_row() || !query.has_aggregate() || !query.conditions.is_empty());
    Ok(is_not_null && may_lack_row)
}
