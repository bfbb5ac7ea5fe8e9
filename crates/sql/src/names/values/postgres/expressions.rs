//! Rewrites one expression node to PostgreSQL's semantics. Logical plans and standalone expressions both apply it bottom-up.

use super::derived_types::PostgresType;
use super::types::Context;
use super::{calls, casts, operators};
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, plan_err};
use datafusion_expr::{BinaryExpr, Cast, Expr, Operator, TryCast};
use highwater_functions::postgres::numeric::is_rounded_mean;
use highwater_plan::expr::tree::Tree;

/// The functions that compute with wide decimals. In a pipeline all others get decimals of 38 digits.
const WIDE_FUNCTIONS: &str =
    "abs add ceil coalesce concat concat_ws divide floor greatest least multiply nullif round subtract to_text trunc";

/// Gives PostgreSQL's semantics to `value`, a standalone expression over `schema`, such as a computed column.
pub(crate) fn rewrite_value(value: Expr, schema: &DFSchema) -> Result<Expr> {
    let context = Context::new(schema, None);
    let mut value = rewrite_tree(value, context)?.0.data;
    // MATCH_RECOGNIZE needs its aggregates as bare calls, so the expression that reads one gets the cast to 128 bits.
    if !matches!(value, Expr::AggregateFunction(_)) {
        context.narrow(&mut value);
    }
    Ok(value)
}

fn rewrite_tree(expr: Expr, context: Context) -> Result<(Transformed<Expr>, PostgresType)> {
    let kept_type = calls::type_to_keep(&expr, context);
    let mut operands = Vec::new();
    let expr = expr.map_children(|operand| {
        let (operand, derived_type) = rewrite_tree(operand, context)?;
        operands.push(derived_type);
        Ok(operand)
    })?;
    rewrite_operation(expr, &operands, kept_type, context)
}

/// Rewrites `expr`, whose operands are rewritten already and have the types `operands`. The result has [`kept_type`](calls::type_to_keep).
pub(crate) fn rewrite_operation(
    expr: Transformed<Expr>,
    operands: &[PostgresType],
    kept_type: Option<DataType>,
    context: Context,
) -> Result<(Transformed<Expr>, PostgresType)> {
    let mut expr = expr.transform_data(|expr| narrow_arguments(expr, context))?;
    expr.transformed |= operators::coerce_operands(&mut expr.data, context);
    let derived_type = PostgresType::of_expr(&expr.data, &context.type_of(&expr.data), operands);
    let replacement = match &expr.data {
        Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field }) => {
            casts::check(value, field.data_type(), context)?;
            casts::rewrite(value, field, matches!(expr.data, Expr::TryCast(_)), operands[0], context)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::BitwiseXor, right })
            if [left, right].iter().any(|side| context.type_of(side).is_floating()) =>
        {
            return plan_err!("# is the exclusive or of integers\nfor a power, write ^");
        }
        other if let Some((left, op, right)) = operators::as_binary(other) => {
            operators::rewrite(left, op, right, derived_type, context)
        }
        Expr::ScalarFunction(call) => {
            calls::check(call, context)?;
            calls::rewrite(call, operands, derived_type, context)
        }
        Expr::IsNull(value) => calls::test_fields(value, Expr::is_null),
        Expr::IsNotNull(value) => calls::test_fields(value, Expr::is_not_null),
        _ => None,
    };
    if let Some(replacement) = replacement {
        expr = Transformed::yes(replacement);
    }
    if let Some(kept) = kept_type {
        expr.transformed |= context.convert(&mut expr.data, &kept);
    }
    Ok((expr, derived_type))
}

/// Casts the Decimal256 arguments of `expr` to Decimal128, if it keeps them in state or has no 256-bit kernel.
fn narrow_arguments(expr: Expr, context: Context) -> Result<Transformed<Expr>> {
    let takes_wide = match &expr {
        _ if is_rounded_mean(&expr) => true,
        Expr::ScalarFunction(call) => WIDE_FUNCTIONS.split(' ').any(|name| name == call.name()),
        Expr::AggregateFunction(_) | Expr::WindowFunction(_) | Expr::HigherOrderFunction(_) | Expr::Lambda(_) => false,
        _ => true,
    };
    if takes_wide || context.is_port {
        return Ok(Transformed::no(expr));
    }
    expr.map_children(|mut argument| {
        let is_narrowed = context.narrow(&mut argument);
        Ok(Transformed::new_transformed(argument, is_narrowed))
    })
}

/// Makes the temporal casts in `expr` use the session's time zone and PostgreSQL's parsers. It must run after type coercion.
pub(crate) fn localize_value(expr: Expr, context: Context) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| Ok(casts::localize(part, context)))
}
