//! PostgreSQL's casts: numbers and times are rounded, texts have its forms, and instants are in the session's time zone.

use super::derived_types::PostgresType;
use super::types::{Context, is_instant, is_local};
use super::{JSON, JSONB, NUMERIC, STRING};
use crate::names::values::lambdas::transform;
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion_expr::expr::LambdaVariable;
use datafusion_expr::{Cast, Expr, TryCast, cast, lit, try_cast};
use datafusion_functions::math::round;
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::variant::is_variant;
use highwater_functions::json::constructors::{cast_to_json, cast_to_jsonb};
use highwater_functions::json::variant::SUBSCRIPT;
use highwater_functions::postgres::numbers::{round_as_numeric, round_half_even, significant_digits};
use highwater_functions::postgres::numeric::{decimal_type, is_wide, places_of};
use highwater_functions::postgres::texts::{elements_to_text, from_text, to_text};
use highwater_functions::postgres::times::{as_interval, instant, local_time, round_time};
use highwater_pgtext::Zone;
use std::sync::Arc;

/// The parameter of the lambda that casts the elements of an array.
const ELEMENT: &str = "cast element";

/// Refuses a cast whose result would be a time that nobody means.
pub(crate) fn check(value: &Expr, to: &DataType, context: Context) -> Result<()> {
    if (is_local(to) || is_instant(to)) && context.type_of(value).is_numeric() {
        return plan_err!(
            "a number cannot be cast to a date or a timestamp\nsay what it counts: to_timestamp(seconds), \
             to_timestamp_millis(n), to_timestamp_micros(n), or to_date(CAST(n AS STRING), 'YYYYMMDD')"
        );
    }
    Ok(())
}

/// The replacement for a cast of `operand` to `target`. `source` is its type in PostgreSQL. A cast that `is_lenient` gives NULL where it fails.
pub(crate) fn rewrite(
    operand: &Expr,
    target: &Field,
    is_lenient: bool,
    source: PostgresType,
    context: Context,
) -> Option<Expr> {
    let value = || operand.clone();
    let convert = if is_lenient { try_cast } else { cast };
    let from = context.type_of(operand);
    let to = target.data_type();
    let is_numeric = source == PostgresType::Numeric;
    let prepared = match target.name().as_str() {
        JSON | JSONB if is_lenient => value(),
        JSON => return Some(cast_to_json().call(vec![value()])),
        JSONB => return Some(cast_to_jsonb().call(vec![value()])),
        NUMERIC if let Some(decimal) = decimal_type(&from) => return Some(cast(value(), decimal)),
        // PostgreSQL has no such type, and pipelines read bytes and JSON strings with it
        STRING if is_variant(&from) || from.is_binary() => value(),
        STRING => as_text(operand, context).unwrap_or_else(value),
        name if let Ok(digits @ ..6) = name.parse::<u32>() => {
            return Some(round_time(convert(value(), to.clone()), 10_i64.pow(6 - digits)));
        }
        // A column may be an inferred one that stands for a STRING.
        _ if is_variant(&from) && !context.is_port && (!to.is_string() || is_path(operand)) => return None,
        _ if to.is_string() => return as_text(operand, context),
        _ if let (DataType::List(from), DataType::List(to)) = (&from, to)
            && (from.data_type().is_floating() || from.data_type().is_temporal())
            && to.data_type().is_string() =>
        {
            elements_to_text(value(), context.zone)
        }
        _ if let (DataType::List(given), DataType::List(wanted)) = (&from, to)
            && converts_differently(&from, to, context) =>
        {
            let element = LambdaVariable::new(ELEMENT.to_owned(), Some(Arc::clone(given)));
            let (element, target) = (Expr::LambdaVariable(element), Field::new("", wanted.data_type().clone(), true));
            let each = rewrite(&element, &target, is_lenient, source, context);
            transform(value(), ELEMENT, each.unwrap_or_else(|| convert(element, wanted.data_type().clone())))
        }
        _ if is_variant(&from) && to.is_integer() => {
            round().call(vec![convert(to_text(value(), context.zone), DataType::Decimal128(38, 16))])
        }
        _ if is_variant(&from) && !to.is_nested() => to_text(value(), context.zone),
        _ if places_of(&from).is_some_and(|(_, scale)| scale > 0) && to.is_integer() => round().call(vec![value()]),
        _ if from.is_floating() && to.is_integer() => {
            if is_numeric {
                round_as_numeric(value(), lit(0.0_f64))
            } else {
                round_half_even(value())
            }
        }
        _ if from.is_floating() && to.is_decimal() => {
            if is_numeric {
                to_text(value(), context.zone)
            } else {
                significant_digits(value())
            }
        }
        _ if matches!((&from, to), (DataType::Duration(_), DataType::Interval(_))) => as_interval(value()),
        _ => return None,
    };
    Some(convert(prepared, to.clone()))
}

/// The cast of `value` over `schema` to a column or a result of type `to`, if Arrow's would give another value.
pub(crate) fn assigned(value: &Expr, schema: &DFSchema, to: &DataType, source: PostgresType) -> Option<Expr> {
    let target = Some(Field::new("", to.clone(), true)).filter(|_| !to.is_nested())?;
    rewrite(value, &target, false, source, Context::new(schema, None))
}

/// True for a column reference, and for a field access or subscript such as `v.a` or `v['a']`.
fn is_path(value: &Expr) -> bool {
    match value {
        Expr::Alias(alias) => is_path(&alias.expr),
        Expr::ScalarFunction(call) => call.name() == SUBSCRIPT,
        other => matches!(other, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::LambdaVariable(_)),
    }
}

/// True for a cast between arrays whose elements Arrow would convert differently from PostgreSQL.
fn converts_differently(from: &DataType, to: &DataType, context: Context) -> bool {
    let (DataType::List(from), DataType::List(to)) = (from, to) else { return false };
    let (from, to) = (from.data_type(), to.data_type());
    let rounds = (from.is_floating() || from.is_decimal()) && to.is_integer();
    let needs_zone =
        context.zone != Zone::UTC && !from.is_null() && !to.is_string() && is_instant(from) != is_instant(to);
    rounds || needs_zone || is_wide(from) && !to.is_decimal() || converts_differently(from, to, context)
}

/// `value` as a text, if Arrow's cast would give another one than PostgreSQL's.
pub(crate) fn as_text(value: &Expr, context: Context) -> Option<Expr> {
    // a rounded `numeric` shows all of its places: 4.60
    if let Expr::ScalarFunction(call) = value
        && call.name() == "round_as_numeric"
        && let Some(ScalarValue::Int64(Some(places @ 1..=16))) = call.args.get(1).and_then(Expr::as_literal)
    {
        let exact = cast(to_text(value.clone(), context.zone), DataType::Decimal128(38, *places as i8));
        return Some(cast(exact, DataType::Utf8));
    }
    let from = context.type_of(value);
    let has_own_text = Opaque::within(&from).is_some() && !is_variant(&from);
    let differs = from.is_floating() || from.is_temporal() || from.is_binary() || from.is_nested() && !has_own_text;
    differs.then(|| to_text(value.clone(), context.zone))
}

/// Rewrites `whole` if it is a cast between an instant and a local time, of a text to a time, or of a wide decimal to a text or a float.
pub(crate) fn localize(mut whole: Expr, context: Context) -> Transformed<Expr> {
    let is_lenient = matches!(whole, Expr::TryCast(_));
    let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = &mut whole else {
        return Transformed::no(whole);
    };
    let from = context.type_of(expr);
    let to = field.data_type();
    let converted = if from.is_string() {
        from_text(expr, to, context.zone, is_lenient)
    } else if is_wide(&from) && (to.is_string() || to.is_floating()) {
        // Arrow would divide by a power of ten that no float has exactly
        Some(to_text(expr.as_ref().clone(), context.zone))
    } else if context.zone == Zone::UTC {
        None
    } else if is_instant(&from) && (is_local(to) || matches!(to, DataType::Time64(_))) {
        Some(local_time(expr.as_ref().clone(), context.zone_name()))
    } else if is_local(&from) && is_instant(to) {
        Some(instant(expr.as_ref().clone(), context.zone_name()))
    } else {
        None
    };
    let Some(converted) = converted else { return Transformed::no(whole) };
    **expr = converted;
    Transformed::yes(whole)
}
