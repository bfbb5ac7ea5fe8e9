//! The correlated subqueries that cannot be computed, and the errors for them.

use super::outer_columns::{for_each_part, is_lateral, outer_columns};
use crate::names::errors::to_datafusion;
use crate::names::values::simplifier::map_expressions;
use crate::queries::plan_passes::optimizer::has_lost_column;
use crate::queries::plan_passes::subquery_exprs::subquery_of;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, DataFusionError, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::Error;
use highwater_plan::expr::tree::Tree;

/// Refuses such subqueries in `plan`.
pub(crate) fn refuse_unsupported(plan: &LogicalPlan) -> Result<()> {
    refuse_captured_columns(plan, &[])?;
    let check = |node: &LogicalPlan| for_each_part(node, &mut refuse_expression);
    plan.apply_with_subqueries(|node| check(node).map(|()| TreeNodeRecursion::Continue)).map(drop)
}

/// Refuses an outer reference in a named query if several `enclosing` queries have its column. A query of WITH is inlined where it is
/// read, so the nearest of them may not be the one that it means.
fn refuse_captured_columns(plan: &LogicalPlan, enclosing: &[&LogicalPlan]) -> Result<()> {
    let is_ambiguous = |column: &Column| enclosing.iter().filter(|rows| rows.schema().has_column(column)).count() > 1;
    if let LogicalPlan::SubqueryAlias(named) = plan
        && enclosing.len() > 1
        && !matches!(*named.input, LogicalPlan::Subquery(_))
        && let Some(column) = outer_columns(plan)?.into_iter().find(is_ambiguous)
    {
        let message = format!("'{}' reads column '{column}', which several queries around it have", named.alias);
        return Err(refusal(message, "give their tables different aliases"));
    }
    let inputs = plan.inputs();
    let nested = [enclosing, &inputs].concat();
    for_each_part(plan, &mut |part| {
        subquery_of(part).map_or(Ok(()), |query| refuse_captured_columns(&query.subquery, &nested))
    })?;
    match plan {
        LogicalPlan::Join(join) if is_lateral(join)? => {
            refuse_captured_columns(&join.left, enclosing)?;
            refuse_captured_columns(&join.right, &nested[..=enclosing.len()])
        }
        _ => inputs.iter().try_for_each(|input| refuse_captured_columns(input, enclosing)),
    }
}

fn refuse_expression(expr: &Expr) -> Result<()> {
    match expr {
        // by SQL's rules it aggregates the rows of the outer query
        Expr::AggregateFunction(call) if expr.contains_outer() && !expr.any_column_refs() => Err(refusal(
            format!(
                "{}() in a subquery reads only columns of the outer query, which is not supported",
                call.func.name()
            ),
            "compute the aggregate in a subquery in FROM, and use that column here",
        )),
        _ => Ok(()),
    }
}

/// Clears `outer_ref_columns` of scalar subqueries, which skips DataFusion's cardinality check. It cannot prove that a rewritten one has at
/// most one row; `check_row_counts` has made sure of that.
pub(crate) fn skip_row_count_check(plan: LogicalPlan) -> Result<LogicalPlan> {
    map_expressions(plan, |expr, _| {
        expr.transform_up(|mut part| {
            let Expr::ScalarSubquery(query) = &mut part else { return Ok(Transformed::no(part)) };
            query.outer_ref_columns.clear();
            Ok(Transformed::yes(part))
        })
    })
}

/// The `optimized` plan of a query with correlated subqueries. Names are resolved before, so a column is unknown only where the
/// optimiser has given up on such a subquery halfway.
pub(crate) fn refuse_lost_columns(optimized: Result<LogicalPlan>) -> Result<LogicalPlan> {
    if has_lost_column(&optimized) {
        Err(unsupported("in a place from which it cannot become a join"))
    } else {
        optimized
    }
}

/// The error for a subquery that reads the outer query's columns at `place`.
pub(crate) fn unsupported(place: &str) -> DataFusionError {
    refusal(
        format!("this correlated subquery is not supported: it reads the outer query's columns {place}"),
        "use those columns only in the subquery's outermost WHERE, or write it as a JOIN",
    )
}

pub(super) fn unavailable_column(column: &Column) -> DataFusionError {
    refusal(
        format!("a subquery reads column '{column}', which the outer query does not have at that place"),
        "after GROUP BY it can read only the keys, in the ORDER BY of a DISTINCT or UNION only selected columns, and in the ON of an outer join only one side: make it a column of a subquery in FROM",
    )
}

pub(super) fn mixed_type_in_values(column: &Column) -> DataFusionError {
    refusal(
        format!(
            "VALUES cannot read column '{column}' of the outer query, whose CASE or UNION has parts of different types"
        ),
        "CAST those parts to one type, or write SELECT … UNION ALL SELECT … in place of VALUES",
    )
}

pub(super) fn lateral_in_outer_join() -> DataFusionError {
    refusal(
        "the right side of a RIGHT or FULL JOIN cannot read columns of the left one",
        "use JOIN or LEFT JOIN with LATERAL",
    )
}

pub(super) fn volatile_rows() -> DataFusionError {
    refusal(
        "random(), uuid() and functions in Python cannot be called in a correlated subquery of this form, nor in the rows that it is computed for",
        "call the function in a query around this one, or use the outer columns only in equalities in the subquery's WHERE",
    )
}

fn refusal(message: impl Into<String>, help: &str) -> DataFusionError {
    to_datafusion(Error::unsupported(message.into()).help(help))
}
