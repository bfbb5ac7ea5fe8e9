//! With `expression_errors` = `null`, a division or a cast of text may be NULL although its operands are not: `10 / count(x)`.
//!
//! DataFusion would take such a result for NOT NULL, and drop a `coalesce` around it. Other operations stay as they are, because a column that
//! becomes nullable changes the identity of the steps that store it.

use crate::names::fallible::operation_can_fail;
use crate::names::simplifier::changed;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, ScalarUDF};
use highwater_functions::Rowwise;
use highwater_plan::expr::NULLABLE;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::{Arc, LazyLock};

static WRAPPER: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Rowwise::identity(NULLABLE).strict().partial().planned());

/// Wraps these operations in a call whose result is nullable.
pub(super) fn make_failures_nullable(plan: LogicalPlan) -> Result<LogicalPlan> {
    let wrap = |expr: Expr, schema: &DFSchema| {
        expr.transform_up(|part| {
            let is_wrapped = needs_wrapper(&part, schema).unwrap_or(false);
            Ok(if is_wrapped { Transformed::yes(WRAPPER.call(vec![part])) } else { Transformed::no(part) })
        })
    };
    Ok(rewrite_plan(plan, |node| changed(node, wrap)?.map_data(LogicalPlan::recompute_schema))?.data)
}

fn needs_wrapper(expr: &Expr, schema: &DFSchema) -> Result<bool> {
    let is_chosen = match expr {
        Expr::BinaryExpr(BinaryExpr { op, .. }) => matches!(op, Operator::Divide | Operator::Modulo),
        Expr::Cast(Cast { expr, .. }) => expr.get_type(schema)?.is_string(),
        _ => false,
    };
    Ok(is_chosen && expr.any_column_refs() && operation_can_fail(expr, schema)? && !expr.nullable(schema)?)
}
