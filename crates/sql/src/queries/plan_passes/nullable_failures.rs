//! With `expression_errors` = `null`, an operation may be NULL although its operands are not: `10 / count(x)`.
//!
//! DataFusion would take such a result for NOT NULL, and drop a `coalesce` around it.

use crate::names::values::fallible::{nullable, nullable_operation, operation_can_fail};
use crate::names::values::simplifier::changed;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Expr, ExprSchemable};
use highwater_plan::expr::tree::{Tree, rewrite_plan};

/// Wraps these operations in a call whose result is nullable.
pub(super) fn make_failures_nullable(plan: LogicalPlan) -> Result<LogicalPlan> {
    let wrap = |expr: Expr, schema: &DFSchema| {
        expr.transform_up(|part| {
            if nullable_operation(&part).and_then(nullable_operation).is_some() {
                // an earlier call has wrapped it already
                return Ok(Transformed::yes(nullable_operation(&part).cloned().unwrap_or(part)));
            }
            let is_wrapped = needs_wrapper(&part, schema).unwrap_or(false);
            Ok(if is_wrapped { Transformed::yes(nullable(part)) } else { Transformed::no(part) })
        })
    };
    Ok(rewrite_plan(plan, |node| changed(node, wrap)?.map_data(LogicalPlan::recompute_schema))?.data)
}

fn needs_wrapper(expr: &Expr, schema: &DFSchema) -> Result<bool> {
    let can_fail = match expr {
        Expr::Negative(operand) => operand.get_type(schema)?.is_integer(),
        // later passes look for the markers in a plan, which are volatile
        _ => !expr.is_volatile_node() && operation_can_fail(expr, schema)?,
    };
    Ok(can_fail && expr.any_column_refs() && !expr.nullable(schema)?)
}
