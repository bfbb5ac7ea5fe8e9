//! PostgreSQL's operators, and the types that it gives to operands.

use super::casts::as_text;
use super::derived_types::PostgresType;
use super::types::{Context, TIMESTAMP, common_type, is_instant};
use super::{needs_more_digits, set_parameter_type, string_of};
use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use datafusion_expr::Operator::{self, Divide, Minus, Multiply, Plus, StringConcat};
use datafusion_expr::{BinaryExpr, Expr, binary_expr, cast, lit};
use highwater_functions::Rowwise;
use highwater_functions::postgres::numbers::arithmetic;
use highwater_functions::postgres::numeric::{DIGITS_MAX, QUOTIENT_DIGITS, is_wide, places_of, wide_type};
use highwater_functions::postgres::times::{add_interval, as_interval};
use highwater_functions::temporal::times::{INTERVAL, interval_times, is_length};
use highwater_pgtext::Zone;

/// Gives the operands of `expr` the types that they have in PostgreSQL, where that matters. Returns true if it has added a cast.
pub(crate) fn coerce_operands(expr: &mut Expr, context: Context) -> bool {
    match expr {
        // until types are coerced, a CASE would report that of its first branch
        Expr::Case(case) => {
            let results = case.when_then_expr.iter_mut().map(|(_, then)| then.as_mut());
            unify(results.chain(case.else_expr.as_deref_mut()).collect(), |_| true, context)
        }
        Expr::Between(range) if is_length(&context.type_of(&range.expr)) => {
            read_intervals(vec![range.low.as_mut(), range.high.as_mut()], context)
        }
        Expr::InList(test) if is_length(&context.type_of(&test.expr)) => {
            read_intervals(test.list.iter_mut().collect(), context)
        }
        Expr::Between(range) => {
            let mut values = vec![range.expr.as_mut(), range.low.as_mut(), range.high.as_mut()];
            read_decimals(&mut values, context) || unify(values, is_wide, context)
        }
        Expr::InList(test) => {
            let mut values = Vec::from_iter(test.list.iter_mut().chain([test.expr.as_mut()]));
            read_decimals(&mut values, context) || unify(values, is_wide, context)
        }
        Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or | StringConcat, .. }) => false,
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            // the parameter has the type that the other side had before this pass
            if matches!(**right, Expr::Placeholder(_)) && context.type_of(right).is_integer() {
                set_parameter_type(right, &context.type_of(left));
            }
            // the scale of a sum, a product or a quotient follows from those of its operands
            let is_wanted: fn(&DataType) -> bool = match op {
                Plus | Minus | Multiply | Divide => is_instant,
                _ => |common| is_instant(common) || is_wide(common),
            };
            let mut values = vec![left.as_mut(), right.as_mut()];
            (op.negate().is_some() && read_decimals(&mut values, context)) || unify(values, is_wanted, context)
        }
        Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "greatest" | "least" | "nullif") => {
            let is_wanted = |common: &DataType| common.is_floating() || is_instant(common) || is_wide(common);
            unify(call.args.iter_mut().collect(), is_wanted, context)
        }
        Expr::ScalarFunction(call) if call.name() == "make_array" => {
            unify(call.args.iter_mut().collect(), |common| common.is_floating() || is_wide(common), context)
        }
        Expr::ScalarFunction(call) => {
            type_parameters(call.func.name(), &mut call.args, context);
            false
        }
        Expr::AggregateFunction(call) => coerce_aggregated(call.func.name(), &mut call.params.args, context),
        Expr::WindowFunction(call) => coerce_aggregated(call.fun.name(), &mut call.params.args, context),
        _ => false,
    }
}

/// Casts the string literals among `values` to intervals. Returns true if there are any.
fn read_intervals(values: Vec<&mut Expr>, context: Context) -> bool {
    let mut has_changed = false;
    for value in values {
        has_changed |= string_of(value).is_some() && context.convert(value, &INTERVAL);
    }
    has_changed
}

/// Makes all compared `values` exact numbers, if they are texts and decimals. DataFusion would round a text to the decimal's type.
fn read_decimals(values: &mut [&mut Expr], context: Context) -> bool {
    let types = Vec::from_iter(values.iter().map(|value| context.type_of(value)));
    let is_mixed = types.iter().any(DataType::is_string) && types.iter().any(DataType::is_decimal);
    if !is_mixed || types.iter().any(DataType::is_floating) {
        return false;
    }
    for value in values {
        context.convert(value, &wide_type(DIGITS_MAX));
    }
    true
}

/// Casts `values` to their common type, if they have one that `is_wanted`.
fn unify(mut values: Vec<&mut Expr>, is_wanted: fn(&DataType) -> bool, context: Context) -> bool {
    let types: Vec<DataType> = values.iter().map(|value| context.type_of(value)).collect();
    let Some(common) = common_type(&types).filter(is_wanted) else { return false };
    for value in &mut values {
        context.convert(value, &common);
    }
    true
}

/// Coerces the arguments of an aggregate. A decimal in `avg` is widened to the scale of PostgreSQL's division. Returns true if it adds a cast.
fn coerce_aggregated(function: &str, args: &mut [Expr], context: Context) -> bool {
    type_parameters(function, args, context);
    let ("avg", [value]) = (function, args) else { return false };
    let given = context.type_of(value);
    let Some((whole, 0..QUOTIENT_DIGITS)) = places_of(&given).filter(|_| given.is_decimal()) else { return false };
    let fits = whole + QUOTIENT_DIGITS <= DIGITS_MAX;
    context.convert(value, &if fits { DataType::Decimal128(38, QUOTIENT_DIGITS) } else { wide_type(QUOTIENT_DIGITS) })
}

/// Gives types to the parameters among the arguments of `function`. Others are texts.
fn type_parameters(function: &str, args: &mut [Expr], context: Context) {
    use DataType::{Float64, Int32};
    for index in 0..args.len() {
        if !matches!(args[index], Expr::Placeholder(_)) {
            continue;
        }
        let wanted = match (function, index) {
            ("round" | "trunc" | "left" | "right" | "lpad" | "rpad" | "repeat" | "lag" | "lead" | "nth_value", 1)
            | ("substr", 1..)
            | ("split_part", 2)
            | ("width_bucket", 3)
            | ("ntile" | "make_date" | "chr", _) => Int32,
            (
                "abs" | "ceil" | "exp" | "floor" | "ln" | "log" | "power" | "round" | "sqrt" | "trunc" | "width_bucket",
                _,
            )
            | ("percentile" | "percentile_disc", 1) => Float64,
            ("date_bin", 0) => INTERVAL,
            ("generate_series", _) => {
                match args.iter().map(|arg| context.type_of(arg)).find(|known| !known.is_null()) {
                    Some(known) if known.is_temporal() && index == 2 => INTERVAL,
                    Some(known) if known.is_temporal() => {
                        if is_length(&known) {
                            timestamp_ltz_type()
                        } else {
                            known
                        }
                    }
                    _ => Int32,
                }
            }
            _ => continue,
        };
        set_parameter_type(&mut args[index], &wanted);
    }
}

/// The parts of a binary operation. Some of those of decimals are calls.
pub(crate) fn as_binary(expr: &Expr) -> Option<(&Expr, Operator, &Expr)> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => Some((left, *op, right)),
        Expr::ScalarFunction(call) if call.func.inner().is::<Rowwise>() => {
            let operators = [("add", Plus), ("subtract", Minus), ("multiply", Multiply), ("divide", Divide)];
            let (_, op) = operators.into_iter().find(|(name, _)| *name == call.name())?;
            Some((call.args.first()?, op, call.args.get(1)?))
        }
        _ => None,
    }
}

/// The replacement for `left op right`, whose type in PostgreSQL is `result`.
pub(crate) fn rewrite(left: &Expr, op: Operator, right: &Expr, result: PostgresType, context: Context) -> Option<Expr> {
    if !matches!(op, Plus | Minus | Multiply | Divide | StringConcat) {
        return None;
    }
    let types = [left, right].map(|side| context.type_of(side));
    match (op, &types) {
        (StringConcat, _) if types.iter().any(|side| side.is_nested() || side.is_binary()) => None,
        (StringConcat, _) => {
            let texts = [left, right].map(|side| as_text(side, context));
            let [first, second] = Some(texts).filter(|texts| texts.iter().any(Option::is_some))?;
            Some(binary_expr(first.unwrap_or_else(|| left.clone()), op, second.unwrap_or_else(|| right.clone())))
        }
        _ if types.iter().all(DataType::is_numeric) => compute(left, op, right, &types, result, context),
        (Plus | Minus, [_, length]) if is_length(length) => shift(left, op, right, context),
        (Plus, [length, _]) if is_length(length) => shift(right, op, left, context),
        _ => None,
    }
}

/// The replacement for arithmetic on two numbers that have `types`.
fn compute(
    left: &Expr,
    op: Operator,
    right: &Expr,
    types: &[DataType; 2],
    result: PostgresType,
    context: Context,
) -> Option<Expr> {
    use DataType::{Float32, Float64, Int64};
    let has_floats = types.iter().any(DataType::is_floating);
    if has_floats || op == Divide && result == PostgresType::Float {
        let is_nonzero = right
            .as_literal()
            .is_some_and(|divisor| ScalarValue::new_zero(&types[1]).is_ok_and(|zero| zero != *divisor));
        // FLOAT stays only beside another FLOAT
        let is_wide_enough = types.contains(&Float64) || *types == [Float32, Float32];
        let left = || if is_wide_enough { left.clone() } else { cast(left.clone(), Float64) };
        return if op == Divide && !is_nonzero {
            Some(arithmetic(op).call(vec![left(), right.clone()]))
        } else {
            (!is_wide_enough).then(|| binary_expr(left(), op, right.clone()))
        };
    }
    if op == Divide && result <= PostgresType::BigInt {
        // row numbers and sizes are unsigned here, and would be divided as decimals
        let needs_cast = types.iter().any(|side| PostgresType::of(side) == PostgresType::Numeric);
        return needs_cast.then(|| cast(left.clone(), Int64) / cast(right.clone(), Int64));
    }
    let is_inexact = op == Divide || needs_more_digits(op, &types[0], &types[1], context.is_port);
    is_inexact.then(|| arithmetic(op).call(vec![left.clone(), right.clone()]))
}

/// Adds `length` to a time or an interval, or subtracts it.
fn shift(time: &Expr, op: Operator, length: &Expr, context: Context) -> Option<Expr> {
    let is_exact = matches!(length, Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(length)), _) if length.months == 0 && length.days == 0);
    let interval = with_days(length, context);
    match context.type_of(time) {
        DataType::Date32 => Some(binary_expr(cast(time.clone(), TIMESTAMP), op, interval)),
        instant if is_instant(&instant) && context.zone != Zone::UTC && !is_exact => {
            let interval = if op == Minus { interval_times().call(vec![interval, lit(-1_i64)]) } else { interval };
            Some(add_interval(time.clone(), interval, context.zone_name()))
        }
        other if is_length(&other) && other != context.type_of(length) => {
            Some(binary_expr(with_days(time, context), op, interval))
        }
        _ => None,
    }
}

/// `length` as an interval. In PostgreSQL the difference of two times has days, and less than 24 hours.
pub(crate) fn with_days(length: &Expr, context: Context) -> Expr {
    if matches!(context.type_of(length), DataType::Duration(_)) { as_interval(length.clone()) } else { length.clone() }
}
