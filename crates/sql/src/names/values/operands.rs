//! Wraps the operands that Arrow would misread: floating-point numbers that are compared, and texts that are cast to DECIMAL.
//! Also wraps the sums and products of decimals that may have more digits than their type.
//!
//! Plans do not show these calls, and the optimiser does not see them: only constants are wrapped before it runs, as it evaluates them.
//!
//! As in PostgreSQL, a NaN equals itself and is greater than all numbers. In Flink's dialect, as in Java, no comparison with a NaN holds but
//! `<>`: the side that would have to be the greater one gets the least NaN, and the other side the greatest.

use super::simplifier::{changed, map_expressions, may_exceed_precision};
use crate::text::settings::Dialect;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::{Between, Case, InList};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, ScalarUDF, TryCast};
use highwater_functions::cast::exponents::without_exponent;
use highwater_functions::numeric::decimals::within_precision;
use highwater_functions::numeric::floats::{nan_high, nan_low, needs_normalizing};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use highwater_plan::expr::{NULLABLE, UNSHOWN, WITHIN_PRECISION};
use std::sync::Arc;

/// Functions that compare their arguments, or the elements of these.
const COMPARING: &str = "array_contains array_distinct array_except array_has array_has_all array_has_any array_intersect array_max \
    array_min array_position array_positions array_remove array_remove_all array_sort array_union greatest least nullif";

/// Wraps the operands in those parts of `plan` that read no column. Its types must be coerced.
pub(crate) fn wrap_constants(plan: LogicalPlan, dialect: Dialect) -> Result<LogicalPlan> {
    map_expressions(plan, |expr, schema| wrap_where(expr, schema, dialect, &|part| !part.any_column_refs()))
}

/// Wraps the operands in `plan`, which must be optimised.
pub(crate) fn wrap_operands(plan: LogicalPlan, dialect: Dialect) -> Result<LogicalPlan> {
    let wrapped = rewrite_plan(plan, |node| {
        // the keys of a temporal join are still equalities in its condition
        let has_keys = matches!(node, LogicalPlan::Extension(_));
        let is_key = |part: &Expr| {
            has_keys
                && matches!(part, Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                    if left.any_column_refs() && right.any_column_refs())
        };
        changed(node, |expr, schema| wrap_where(expr, schema, dialect, &|part| !is_key(part)))
    });
    wrapped.map(|wrapped| wrapped.data)
}

/// Wraps the operands of those parts of `expr`, over `schema`, that are `chosen`.
pub(crate) fn wrap_where(
    expr: Expr,
    schema: &DFSchema,
    dialect: Dialect,
    chosen: &dyn Fn(&Expr) -> bool,
) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| {
        if may_exceed_precision(&part, schema) && chosen(&part) {
            return Ok(Transformed::yes(within_precision().call(vec![part])));
        }
        // an earlier pass has wrapped it already
        if let Some(inner) = checked_result(&part).filter(|inner| checked_result(inner).is_some()) {
            return Ok(Transformed::yes(inner.clone()));
        }
        let is_misread = !misread_operands(&mut part, schema, dialect).is_empty() && chosen(&part);
        if is_misread {
            for (operand, wrapper) in misread_operands(&mut part, schema, dialect) {
                *operand = wrapper().call(vec![std::mem::take(operand)]);
            }
        }
        Ok(Transformed::new_transformed(part, is_misread))
    })
}

/// The operation inside `expr`, if that checks its precision.
fn checked_result(expr: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.args.first().filter(|_| call.func.name() == WITHIN_PRECISION)
}

type Wrapper = fn() -> Arc<ScalarUDF>;

/// The operands of `expr` that need a wrapper, each with it.
fn misread_operands<'a>(expr: &'a mut Expr, schema: &DFSchema, dialect: Dialect) -> Vec<(&'a mut Expr, Wrapper)> {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    let (greater, others): (Option<&mut Expr>, Vec<&mut Expr>) = match expr {
        Expr::Cast(Cast { expr: text, field }) | Expr::TryCast(TryCast { expr: text, field }) => {
            let is_text = field.data_type().is_decimal() && text.get_type(schema).is_ok_and(|of| of.is_string());
            return if is_text && wrapped_operand(text).is_none() {
                vec![(text.as_mut(), without_exponent)]
            } else {
                Vec::new()
            };
        }
        // Flink's optimiser, too, takes an expression to equal itself
        Expr::BinaryExpr(BinaryExpr { left, right, .. }) if left == right => return Vec::new(),
        Expr::BinaryExpr(BinaryExpr { left, op: Eq | NotEq | Gt | GtEq, right }) => (Some(left), vec![right]),
        Expr::BinaryExpr(BinaryExpr { left, op: Lt | LtEq, right }) => (Some(right), vec![left]),
        Expr::BinaryExpr(BinaryExpr { left, op: IsDistinctFrom | IsNotDistinctFrom, right }) => {
            (None, vec![left, right])
        }
        Expr::Between(Between { expr, low, high, .. }) => (Some(expr), vec![low, high]),
        Expr::InList(InList { expr, list, .. }) => (Some(expr), list.iter_mut().collect()),
        Expr::Case(Case { expr: Some(expr), when_then_expr, .. }) => {
            (Some(expr), when_then_expr.iter_mut().map(|(when, _)| when.as_mut()).collect())
        }
        Expr::ScalarFunction(call) if COMPARING.split(' ').any(|name| name == call.func.name()) => {
            (None, call.args.iter_mut().collect())
        }
        _ => return Vec::new(),
    };
    let of_greater: Wrapper = if dialect == Dialect::Flink { nan_low } else { nan_high };
    let operands = greater.map(|operand| (operand, of_greater)).into_iter();
    let operands = operands.chain(others.into_iter().map(|operand| (operand, nan_high as Wrapper)));
    operands.filter(|(operand, _)| may_be_irregular(operand, schema)).collect()
}

/// True if `operand` may have a NaN, -0.0 or a VARIANT.
fn may_be_irregular(operand: &Expr, schema: &DFSchema) -> bool {
    let is_irregular = |number: f64| number.is_nan() || number == 0.0 && number.is_sign_negative();
    match operand {
        Expr::Literal(ScalarValue::Float32(number), _) => number.is_some_and(|number| is_irregular(number.into())),
        Expr::Literal(ScalarValue::Float64(number), _) => number.is_some_and(is_irregular),
        _ => wrapped_operand(operand).is_none() && operand.get_type(schema).is_ok_and(|of| needs_normalizing(&of)),
    }
}

/// The operand inside `expr`, if that is a wrapper.
pub(crate) fn wrapped_operand(expr: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.args.first().filter(|_| UNSHOWN.contains(&call.func.name()) && call.func.name() != NULLABLE)
}
