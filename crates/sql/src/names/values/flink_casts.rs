//! Casts in Flink's dialect: the text of an integer may have a fraction, that of a time may lack zeros, and a number that does not fit is no error.

use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::{Cast, Expr, ExprSchemable, ScalarUDF, TryCast};
use highwater_functions::cast::loose_times::{date_of_text, padded_time};
use highwater_functions::cast::narrowing::{always_fits, to_decimal, to_integer, without_fraction};
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;

/// The name of a function that a catalog has only if casts are Flink's. Planners of relations can ask it for nothing but names.
pub(crate) const MARKER: &str = "\0casts of Flink";

/// True if the casts of queries over `catalog` are to be rewritten.
pub(super) fn apply_in(catalog: &dyn ContextProvider) -> bool {
    catalog.get_function_meta(MARKER).is_some()
}

/// Rewrites these casts in `expr`, over `schema`. Its types must not be coerced yet: implicit casts stay as they are.
pub(crate) fn rewrite_casts(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| {
        let tries = matches!(part, Expr::TryCast(_));
        let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) = &mut part
        else {
            return Ok(Transformed::no(part));
        };
        let to = field.data_type().clone();
        if let Some(function) = reader_of_time(value, &to, schema) {
            **value = function.call(vec![std::mem::take(value.as_mut())]);
            return Ok(Transformed::yes(part));
        }
        let Some(from) = type_that_may_not_fit(value, &to, schema) else { return Ok(Transformed::no(part)) };
        let function = match (to.is_decimal(), from.is_string()) {
            (false, true) => {
                **value = without_fraction().call(vec![std::mem::take(value.as_mut())]);
                return Ok(Transformed::yes(part));
            }
            (false, false) => to_integer(),
            (true, is_text) if tries || is_text => return Ok(Transformed::no(part)),
            (true, _) => to_decimal(),
        };
        // a zero rather than a NULL carries the type, so that the result is nullable only where it has to be
        let zero = Expr::Literal(ScalarValue::new_zero(&to)?, None);
        Ok(Transformed::yes(function.call(vec![std::mem::take(value.as_mut()), zero])))
    })
}

/// The value that `expr` converts, if it is a call that [`rewrite_casts`] has written.
pub(crate) fn operand(expr: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.args
        .first()
        .filter(|_| is_prepared_text(expr) || [to_integer, to_decimal].iter().any(|cast| cast() == call.func))
}

/// True for a call that [`rewrite_casts`] has put around the text in a cast.
fn is_prepared_text(value: &Expr) -> bool {
    let functions = [without_fraction, padded_time, date_of_text];
    matches!(value, Expr::ScalarFunction(call) if functions.iter().any(|function| function() == call.func))
}

/// The function that prepares `value` for its cast, if it is a text and `to` a date or a timestamp.
fn reader_of_time(value: &Expr, to: &DataType, schema: &DFSchema) -> Option<Arc<ScalarUDF>> {
    let function = match to {
        DataType::Date32 => date_of_text,
        DataType::Timestamp(..) => padded_time,
        _ => return None,
    };
    let fits = value.as_literal().is_some_and(|constant| constant.cast_to(to).is_ok());
    (!fits && !is_prepared_text(value) && value.get_type(schema).is_ok_and(|from| from.is_string())).then(function)
}

/// The type of `value`, if it is a text or a number that may not fit into the integer or decimal type `to`.
fn type_that_may_not_fit(value: &Expr, to: &DataType, schema: &DFSchema) -> Option<DataType> {
    let is_rounded = |constant: &ScalarValue| to.is_decimal() && constant.data_type().is_floating();
    let fits = || value.as_literal().is_some_and(|constant| !is_rounded(constant) && constant.cast_to(to).is_ok());
    if !(to.is_signed_integer() || to.is_decimal()) || is_prepared_text(value) || fits() {
        return None;
    }
    // Flink has no unsigned types: they are those of row numbers, whose bounds the planner must find
    let from = value.get_type(schema).ok().filter(|from| !from.is_unsigned_integer())?;
    (from.is_string() || from.is_numeric() && !always_fits(&from, to)).then_some(from)
}
