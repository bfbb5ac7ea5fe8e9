//! Functions that PostgreSQL has, too, but with other results.

use super::casts::as_text;
use super::derived_types::PostgresType;
use super::operators::with_days;
use super::string_of;
use super::types::{Context, TIMESTAMP, is_instant, is_local};
use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::DataType::{self, Boolean, Date32, Float64, Int32, Int64, Timestamp};
use arrow::datatypes::TimeUnit;
use datafusion_common::{Result, ScalarValue, plan_err};
use datafusion_expr::expr::{Case, ScalarFunction};
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Expr, bitwise_and, cast, lit};
use datafusion_functions::core::nullif;
use datafusion_functions::math::round;
use datafusion_functions::regex::regexp_replace;
use datafusion_functions::string::replace;
use datafusion_functions_nested::expr_fn::{array_compact, array_element, array_remove_all, array_replace_all};
use highwater_functions::json::constructors::{is_constructor, localize_instants};
use highwater_functions::postgres::numbers::{at_least_zero, checked, round_as_numeric, round_half_even};
use highwater_functions::postgres::numeric::{DIGITS_MAX, is_wide, result_type, wide_type};
use highwater_functions::postgres::regexes::{REPLACEMENT, matches, replacement};
use highwater_functions::postgres::texts::{elements_to_text, to_text};
use highwater_functions::postgres::times::{
    date_trunc, instant, instant_of_seconds, interval_seconds, local_time, overlaps,
};
use highwater_functions::templates::{format_interval, format_time};
use highwater_functions::temporal::times::{date_part, is_length};
use highwater_pgtext::Zone;
use highwater_plan::expr::ScalarFunction as UserFunction;

/// The functions besides `EXTRACT` that read the date or the time of day of their one argument.
const CALENDAR: [&str; 12] = [
    "date",
    "dayofmonth",
    "dayofweek",
    "dayofyear",
    "hour",
    "minute",
    "month",
    "quarter",
    "second",
    "to_date",
    "week",
    "year",
];

/// The type of `expr` before its operands are rewritten, if it is to stay: `floor(sum(n) / 5)` is as right with an integer division.
pub(crate) fn type_to_keep(expr: &Expr, context: Context) -> Option<DataType> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let drops_fraction = matches!(call.name(), "floor" | "trunc") && call.args.len() == 1;
    drops_fraction.then(|| context.type_of(expr)).filter(|kept| matches!(kept, Float64 | Int64))
}

/// Refuses a time zone such as `'+02:00'` outside the port, because PostgreSQL and everyone else disagree about its sign.
pub(crate) fn check(call: &ScalarFunction, context: Context) -> Result<()> {
    if let ("at_time_zone", [_, zone]) = (call.name(), call.args.as_slice())
        && let Some(offset) = string_of(zone).filter(|zone| zone.starts_with(['+', '-']) && !context.is_port)
        && Zone::named(offset).is_some_and(|zone| zone.offset_at(0) != 0)
    {
        return plan_err!(
            "the time zone '{offset}' has opposite signs in PostgreSQL and in ISO 8601\nname a region such as 'Europe/Berlin', or \
             write 'UTC-02:00' for two hours east of Greenwich"
        );
    }
    Ok(())
}

/// The replacement for `call`, whose arguments have the types `operands` in PostgreSQL, and whose own is `result`.
pub(crate) fn rewrite(
    call: &ScalarFunction,
    operands: &[PostgresType],
    result: PostgresType,
    context: Context,
) -> Option<Expr> {
    let ScalarFunction { func, args } = call;
    if func.inner().is::<UserFunction>() {
        return None;
    }
    let types: Vec<DataType> = args.iter().map(|arg| context.type_of(arg)).collect();
    let arg = |index: usize| args[index].clone();
    let with_each = |change: &dyn Fn(&Expr, &DataType) -> Option<Expr>| {
        func.call(
            args.iter().zip(&types).map(|(arg, given)| change(arg, given).unwrap_or_else(|| arg.clone())).collect(),
        )
    };
    Some(match (func.name(), types.as_slice()) {
        (name, _) if let Some(function) = checked(name, args.len()) => function.call(args.clone()),
        ("round", [Float64, ..]) if result == PostgresType::Numeric => {
            round_as_numeric(arg(0), args.get(1).cloned().unwrap_or(lit(0_i64)))
        }
        ("round", [value]) if value.is_floating() => round_half_even(arg(0)),
        // the scale of the result follows only from a literal, and a parameter is a cast of one
        ("round", [_, _])
            if let Expr::Cast(digits) = &args[1]
                && let Some(Ok(digits)) = string_of(&digits.expr).map(str::parse::<i32>) =>
        {
            func.call(vec![arg(0), lit(digits)])
        }
        // the places that these drop are not shown as zeros
        ("floor" | "ceil", [DataType::Decimal128(precision, scale @ 1..)]) => {
            // they keep the type of their argument, which has no room for the 10 of 9.5
            let has_room = (*precision as i8) < DIGITS_MAX;
            let roomy = if has_room { DataType::Decimal128(precision + 1, *scale) } else { wide_type(*scale) };
            cast(func.call(vec![cast(arg(0), roomy)]), DataType::Decimal128(*precision, 0))
        }
        ("floor" | "ceil" | "round" | "trunc", [DataType::Decimal256(..)]) => {
            cast(func.call(args.clone()), result_type(0))
        }
        ("round" | "trunc", [DataType::Decimal256(_, scale), _])
            if let Some(ScalarValue::Int64(Some(places))) = args[1].as_literal() =>
        {
            cast(func.call(args.clone()), result_type((*places).clamp(0, i64::from(*scale)) as i8))
        }
        // it is exact only for decimals of 128 bits, and these hold any BIGINT
        ("width_bucket", [_, _, _, _]) if types.iter().any(is_wide) => {
            with_each(&|arg, given| is_wide(given).then(|| cast(arg.clone(), DataType::Decimal128(38, 19))))
        }
        ("round" | "trunc", [DataType::Decimal128(precision, 1..)]) => {
            cast(func.call(args.clone()), DataType::Decimal128(*precision, 0))
        }
        ("trunc", [DataType::Decimal128(precision, scale @ 1..), _])
            if let Some(ScalarValue::Int64(Some(places))) = args[1].as_literal() =>
        {
            cast(func.call(args.clone()), DataType::Decimal128(*precision, (*places).clamp(0, i64::from(*scale)) as i8))
        }
        ("array_to_string", [DataType::List(element), ..])
            if !element.data_type().is_string() && !element.data_type().is_nested() =>
        {
            with_each(&|arg, given| given.is_nested().then(|| elements_to_text(arg.clone(), context.zone)))
        }
        ("to_hex", [Int32]) => func.call(vec![bitwise_and(cast(arg(0), Int64), lit(i64::from(u32::MAX)))]),
        ("concat" | "concat_ws", _) => with_each(&|arg, given| {
            if *given == Boolean { Some(to_text(arg.clone(), context.zone)) } else { as_text(arg, context) }
        }),
        ("regexp_replace", [_, _, _, ..]) if !is_call(&args[2], REPLACEMENT) => {
            let mut args = args.clone();
            args[2] = replacement(arg(2), arg(1));
            func.call(args)
        }
        // DataFusion leaves out a group that takes no part in the match
        ("regexp_match", [_, _, ..]) if string_of(&args[1]).is_none_or(has_optional_groups) => {
            array_element(matches().call(args.clone()), lit(1_i64))
        }
        // DataFusion reserves memory for a negative length as for a huge one
        ("lpad" | "rpad", [_, length, ..])
            if length.is_integer() && args[1].any_column_refs() && !is_call(&args[1], "at_least_zero") =>
        {
            let mut args = args.clone();
            args[1] = at_least_zero(arg(1));
            func.call(args)
        }
        ("array_remove", [_, _]) => array_without(arg(0), arg(1)),
        ("array_replace", [_, _, _]) => array_replace_all(arg(0), arg(1), arg(2)),
        ("encode", [_, _]) if string_of(&args[1]) == Some("base64") => {
            let padded = func.call(vec![arg(0), lit("base64pad")]);
            regexp_replace().call(vec![padded, lit("([^=]{76})"), replacement(lit("\\1\n"), lit("(.)")), lit("g")])
        }
        ("decode", [text, _]) if text.is_string() && string_of(&args[1]) == Some("base64") => {
            func.call(vec![replace().call(vec![arg(0), lit("\n"), lit("")]), arg(1)])
        }
        // With UTC, the time stays an instant. So `… AT TIME ZONE 'UTC' AT TIME ZONE 'Asia/Tokyo'` is right, too.
        ("at_time_zone", [Timestamp(_, None), _])
            if operands[0] == PostgresType::Instant
                && string_of(&args[1]).is_none_or(|zone| Zone::named(zone) != Some(Zone::UTC)) =>
        {
            local_time(instant(arg(0), lit("UTC")), arg(1))
        }
        // A subscript is rounded, as in a cast. A quotient of `extract` has a fraction.
        ("array_element" | "array_slice", [_, bounds @ ..]) if bounds.iter().any(DataType::is_decimal) => {
            with_each(&|arg, given| given.is_decimal().then(|| cast(round().call(vec![arg.clone()]), Int64)))
        }
        // an empty array has no dimension
        ("array_length", [_, _]) => nullif().call(vec![func.call(args.clone()), lit(0_u64)]),
        _ if is_constructor(func) => with_each(&|arg, given| {
            let element = if let DataType::List(element) = given { element.data_type() } else { given };
            is_instant(element).then(|| localize_instants(arg.clone(), context.zone))
        }),
        _ => return rewrite_temporal(call, &types, context),
    })
}

fn is_call(expr: &Expr, name: &str) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == name)
}

fn has_optional_groups(pattern: &str) -> bool {
    ["|", ")?", ")*", "){"].iter().any(|sign| pattern.contains(sign))
}

/// `array_remove`. PostgreSQL's removes all equal elements, and can remove NULL.
fn array_without(array: Expr, element: Expr) -> Expr {
    match element.as_literal() {
        Some(value) if value.is_null() => array_compact(array),
        Some(_) => array_remove_all(array, element),
        None => {
            let of_null = vec![(Box::new(element.clone().is_null()), Box::new(array_compact(array.clone())))];
            Expr::Case(Case::new(None, of_null, Some(Box::new(array_remove_all(array, element)))))
        }
    }
}

/// `value IS NULL` or its opposite for a row that is written out, which tests each of its fields.
pub(crate) fn test_fields(value: &Expr, test: fn(Expr) -> Expr) -> Option<Expr> {
    match value {
        Expr::Alias(alias) => test_fields(&alias.expr, test),
        Expr::ScalarFunction(row) if row.name() == "struct" => conjunction(row.args.iter().cloned().map(test)),
        _ => None,
    }
}

/// As [`rewrite`] for functions of times. The casts that it adds get the session's zone later, with all others.
fn rewrite_temporal(call: &ScalarFunction, types: &[DataType], context: Context) -> Option<Expr> {
    let ScalarFunction { func, args } = call;
    let arg = |index: usize| args[index].clone();
    // where a function takes both kinds of timestamps, PostgreSQL makes a date an instant
    let as_instant = |index: usize| cast(arg(index), timestamp_ltz_type());
    let is_elsewhere = |time: &DataType| is_instant(time) && context.zone != Zone::UTC;
    let needs_zone = |time: &DataType| *time == Date32 || is_elsewhere(time);
    Some(match (func.name(), types) {
        ("at_time_zone", [Timestamp(_, None), _]) => instant(arg(0), arg(1)),
        ("at_time_zone", [_, _]) => local_time(arg(0), arg(1)),
        ("date_part", [_, time]) if let Some(unit) = string_of(&args[0]) => {
            return extract(unit, arg(1), time, context);
        }
        ("date_trunc", [_, time]) if needs_zone(time) && string_of(&args[0]).is_some() => {
            date_trunc().call(vec![arg(0), as_instant(1), context.zone_name()])
        }
        // the unit is computed, or is a parameter that has no value yet
        ("date_trunc", [_, time]) if needs_zone(time) => {
            cast(func.call(vec![arg(0), cast(arg(1), TIMESTAMP)]), timestamp_ltz_type())
        }
        ("date_bin", [_, time, origin]) if is_instant(time) || is_instant(origin) => {
            func.call(vec![arg(0), as_instant(1), as_instant(2)])
        }
        ("overlaps", _) => {
            let has_instants = types.iter().any(is_instant);
            let ends = types
                .iter()
                .enumerate()
                .map(|(index, end)| if has_instants && is_local(end) { as_instant(index) } else { arg(index) });
            overlaps(ends.collect())
        }
        ("interval_times", [DataType::Duration(_), _]) => func.call(vec![with_days(&args[0], context), arg(1)]),
        ("to_timestamp", [seconds]) if seconds.is_numeric() => instant_of_seconds(arg(0)),
        (name, [time]) if CALENDAR.contains(&name) && is_elsewhere(time) => func.call(vec![cast(arg(0), TIMESTAMP)]),
        ("floor_time" | "ceil_time", [time, _]) if is_elsewhere(time) => {
            cast(func.call(vec![cast(arg(0), TIMESTAMP), arg(1)]), timestamp_ltz_type())
        }
        // `date_format` is a `to_char` with an alias
        ("to_char", [time, _])
            if func.aliases().is_empty() && !string_of(&args[1]).is_some_and(|text| text.contains('%')) =>
        {
            match time {
                Timestamp(_, None) => format_time(cast(arg(0), TIMESTAMP), arg(1), context.zone),
                Timestamp(..) | Date32 => format_time(as_instant(0), arg(1), context.zone),
                _ if is_length(time) => format_interval(with_days(&args[0], context), arg(1)),
                _ => return None,
            }
        }
        // these take the zone from the type
        ("to_char" | "date_format", [time, _]) if is_elsewhere(time) => {
            let zoned = Timestamp(TimeUnit::Microsecond, Some(context.zone.arrow_name().into()));
            func.call(vec![cast(arg(0), zoned), arg(1)])
        }
        ("generate_series", [first, last, _])
            if is_instant(first) || is_instant(last) || *first == Date32 && *last == Date32 =>
        {
            // the function takes the length of days and months from the zone in the type
            let zoned = Timestamp(TimeUnit::Nanosecond, Some(context.zone.arrow_name().into()));
            let series = func.call(vec![cast(as_instant(0), zoned.clone()), cast(as_instant(1), zoned), arg(2)]);
            cast(series, DataType::new_list(timestamp_ltz_type(), true))
        }
        _ => return None,
    })
}

/// `EXTRACT(unit FROM time)`, for a time of type `given`.
fn extract(unit: &str, time: Expr, given: &DataType, context: Context) -> Option<Expr> {
    let part = |unit: &str, time| date_part().call(vec![lit(unit), time]);
    let with_fraction = |time, micros: f64| cast(part("microsecond", time), Float64) / lit(micros);
    match unit.trim_matches('\'').to_lowercase().as_str() {
        "epoch" => matches!(given, DataType::Interval(_)).then(|| interval_seconds(time)),
        "second" | "seconds" | "sec" | "secs" | "s" => Some(with_fraction(time, 1e6)),
        "millisecond" | "milliseconds" | "msec" | "msecs" | "ms" => Some(with_fraction(time, 1e3)),
        _ => (is_instant(given) && context.zone != Zone::UTC).then(|| part(unit, cast(time, TIMESTAMP))),
    }
}
