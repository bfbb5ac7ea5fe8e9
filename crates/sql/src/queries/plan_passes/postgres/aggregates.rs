//! Aggregates that are computed in a wider type than the query sees. Each expression that reads such a column converts it.
//!
//! A `sum` of BIGINT is a `numeric` in PostgreSQL, so it can be divided although it exceeds a BIGINT, as that of six times in nanoseconds
//! does. Only a sum that is used in this way is computed as a decimal, because that is slower. A mean of wide decimals is rounded.

use crate::names::values::postgres::derived_types::PostgresType;
use crate::names::values::postgres::operators::as_binary;
use crate::names::values::postgres::types::Context;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Expr, Operator, cast};
use highwater_functions::postgres::numeric::{is_rounded_mean, is_wide, round_mean};
use highwater_plan::expr::tree::Tree;
use std::collections::HashSet;

/// The decimal whose sum has 38 digits.
const SUMMAND: DataType = DataType::Decimal128(28, 0);

/// True if `expr` gives the same for an operand that is a decimal as for an integer that stands for a `numeric`.
fn takes_decimals(expr: &Expr) -> bool {
    let is_decimal = |side: &Expr| side.as_literal().is_some_and(|value| value.data_type().is_decimal());
    match expr {
        _ if let Some((left, op, right)) = as_binary(expr) => {
            op == Operator::Divide || op == Operator::Multiply && (is_decimal(left) || is_decimal(right))
        }
        Expr::Cast(written) => written.field.data_type().is_decimal() || written.field.data_type().is_floating(),
        _ => false,
    }
}

/// The columns in `plan` that are divided, or cast to numbers with a fraction.
pub(super) fn divided_columns(plan: &LogicalPlan) -> Result<HashSet<Column>> {
    let mut columns = HashSet::new();
    let mut note_operands = |part: &Expr| {
        if !takes_decimals(part) {
            return Ok(TreeNodeRecursion::Continue);
        }
        datafusion_common::tree_node::TreeNode::apply_children(part, |operand| {
            columns.extend(operand.try_as_col().cloned());
            Ok(TreeNodeRecursion::Continue)
        })
    };
    plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut note_operands)))?;
    Ok(columns)
}

/// Makes `call` a sum of decimals if it is one of BIGINT that `is_divided`. Returns true if its column needs [`convert_columns`].
pub(super) fn widen(call: &mut Expr, derived_type: PostgresType, is_divided: bool, context: Context) -> bool {
    let (function, args) = match call {
        Expr::Alias(alias) => return widen(&mut alias.expr, derived_type, is_divided, context),
        Expr::AggregateFunction(call) => (call.func.name(), &mut call.params.args),
        Expr::WindowFunction(call) => {
            let call = call.as_mut();
            (call.fun.name(), &mut call.params.args)
        }
        _ => return false,
    };
    match (function, args.as_mut_slice()) {
        ("avg", [value]) => is_wide(&context.type_of(value)),
        ("sum", [value]) if is_divided && derived_type == PostgresType::Numeric => {
            context.type_of(value) == DataType::Int64 && context.convert(value, &SUMMAND)
        }
        _ => false,
    }
}

/// Converts the `widened` columns in `expr` to the types that the query sees.
pub(super) fn convert_columns(expr: Expr, widened: &[Column], context: Context) -> Result<Transformed<Expr>> {
    expr.transform_down(|part| {
        Ok(match &part {
            Expr::Column(column) if widened.contains(column) => {
                let is_mean = is_wide(&context.type_of(&part));
                let converted = if is_mean { round_mean(part) } else { cast(part, DataType::Int64) };
                Transformed::new(converted, true, TreeNodeRecursion::Jump)
            }
            _ if is_rounded_mean(&part) => Transformed::new(part, false, TreeNodeRecursion::Jump),
            _ => Transformed::no(part),
        })
    })
}

/// The sum of decimals in `expr`, if that is a cast from [`convert_columns`].
pub(super) fn wide_sum<'a>(expr: &'a Expr, widened: &[Column]) -> Option<&'a Expr> {
    let Expr::Cast(converted) = expr else { return None };
    converted.expr.try_as_col().is_some_and(|column| widened.contains(column)).then_some(converted.expr.as_ref())
}

/// Removes the casts of `widened` sums from the operands of `expr`, if it takes decimals.
pub(super) fn keep_sums_wide(expr: Expr, widened: &[Column]) -> Result<Transformed<Expr>> {
    if !takes_decimals(&expr) {
        return Ok(Transformed::no(expr));
    }
    expr.map_children(|operand| {
        Ok(wide_sum(&operand, widened).cloned().map_or(Transformed::no(operand), Transformed::yes))
    })
}
