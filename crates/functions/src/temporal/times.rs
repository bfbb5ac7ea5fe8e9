//! Functions of times and intervals that DataFusion lacks, or whose results lose a part.

use super::patterns::{Pattern, Style};
use crate::numeric::templates::{Template, format_numbers};
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::timezone::Tz;
use arrow::array::{
    Array, ArrayRef, AsArray, Int32Array, Int64Array, IntervalMonthDayNanoArray, StringBuilder,
    TimestampMicrosecondArray,
};
use arrow::compute::binary;
use arrow::compute::kernels::cast_utils::IntervalUnit as Part;
use arrow::datatypes::{
    DataType, FieldRef, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, TimeUnit,
    TimestampMicrosecondType,
};
use chrono::format::{Item, StrftimeItems};
use chrono::{DateTime, Duration, FixedOffset, MappedLocalTime, NaiveDateTime, Offset, TimeZone};
use datafusion_common::types::logical_string;
use datafusion_common::{DataFusionError, Result, ScalarValue, exec_datafusion_err, exec_err};
use datafusion_expr::preimage::PreimageResult;
use datafusion_expr::simplify::SimplifyContext;
use datafusion_expr::{
    Coercion, ColumnarValue, Documentation, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, TypeSignature, TypeSignatureClass,
};
use datafusion_functions::utils::make_scalar_function;
use highwater_format::zones::exact_name;
use std::sync::Arc;

const DAY_NANOS: i128 = 86_400_000_000_000;
const MINUTE_NANOS: i64 = 60_000_000_000;

/// The length of a month where months are converted to days, as in PostgreSQL.
const MONTH_DAYS: i128 = 30;

/// The type of INTERVAL.
pub const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

/// Functions that replace those of DataFusion.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let to_char = datafusion_functions::datetime::to_char();
    let format = |style, aliases: &[&str]| {
        let aliases = aliases.iter().map(|alias| (*alias).to_owned()).collect();
        let mut signature = to_char.signature().clone();
        if style == Style::Template {
            let of_number = [TypeSignatureClass::Numeric, TypeSignatureClass::Native(logical_string())];
            let of_number = TypeSignature::Coercible(of_number.map(Coercion::new_exact).into());
            if let TypeSignature::OneOf(choices) = &mut signature.type_signature {
                choices.push(of_number);
            }
        }
        Arc::new(ScalarUDF::from(Format { style, aliases, signature, inner: Arc::clone(&to_char) }))
    };
    // both are called `to_char` in plans, also in those of existing checkpoints; in a text `to_char` means the last one
    vec![format(Style::Letters, &["date_format"]), format(Style::Template, &[]), date_part()]
}

/// `date_part`, which is also EXTRACT.
pub fn date_part() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(DatePart { inner: datafusion_functions::datetime::date_part() }))
}

/// The hidden function `name`, to which an expression that is no call is rewritten.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    match name {
        "at_time_zone" => Some(Rowwise::new("at_time_zone", at_time_zone_types, at_time_zone).planned()),
        "time_digits" => Some(
            Rowwise::new("time_digits", time_digits_types, |columns, _| fraction_cut(columns)).transparent().planned(),
        ),
        _ => None,
    }
}

fn time_digits_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments {
        [time @ (DataType::Timestamp(TimeUnit::Microsecond, _) | DataType::Time64(TimeUnit::Microsecond)), digits]
            if digits.is_integer() =>
        {
            Ok((vec![time.clone(), DataType::Int64], time.clone()))
        }
        _ => type_mismatch("time_digits", arguments),
    }
}

/// Truncates the fraction of a second to as many digits as the second column says.
fn fraction_cut(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let micros = arrow::compute::cast(&columns[0], &DataType::Int64)?;
    let cut = |micros: i64, digits: i64| {
        let unit = 10_i64.pow(6 - u32::try_from(digits).map_or(6, |digits| digits.min(6)));
        micros - micros.rem_euclid(unit)
    };
    let cut: Int64Array = binary(micros.as_primitive::<Int64Type>(), columns[1].as_primitive::<Int64Type>(), cut)?;
    Ok(arrow::compute::cast(&cut, columns[0].data_type())?)
}

/// `interval * number`. If the number is no whole one, the rest of a month is carried to the days and the rest of a day to the time.
pub fn interval_times() -> Arc<ScalarUDF> {
    let types = |arguments: &[DataType]| match arguments {
        [length, number] if is_length(length) && number.is_integer() => Ok((vec![INTERVAL, DataType::Int64], INTERVAL)),
        [length, number] if is_length(length) && number.is_numeric() => {
            Ok((vec![INTERVAL, DataType::Float64], INTERVAL))
        }
        _ => type_mismatch("interval_times", arguments),
    };
    Rowwise::new("interval_times", types, |columns, _| times(columns)).planned()
}

/// Normalises an interval to days and a time of less than a day, without months. Intervals of equal length then have equal parts.
pub fn justified() -> Arc<ScalarUDF> {
    let types = |arguments: &[DataType]| match arguments {
        [length] if is_length(length) => Ok((vec![INTERVAL], INTERVAL)),
        _ => type_mismatch("justified", arguments),
    };
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let intervals = columns[0].as_primitive::<IntervalMonthDayNanoType>();
        let justified: IntervalMonthDayNanoArray = intervals.try_unary(|interval| {
            interval_of(
                (i128::from(interval.months) * MONTH_DAYS + i128::from(interval.days)) * DAY_NANOS
                    + i128::from(interval.nanoseconds),
            )
        })?;
        Ok(Arc::new(justified) as ArrayRef)
    };
    Rowwise::new("justified", types, values).planned()
}

/// True for the types of INTERVAL and of `b - a` between two times.
pub fn is_length(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

fn interval_of(nanos: i128) -> Result<IntervalMonthDayNano, DataFusionError> {
    let days = i32::try_from(nanos.div_euclid(DAY_NANOS))
        .map_err(|_| exec_datafusion_err!("the number of days is out of range for an interval"))?;
    let rest = i64::try_from(nanos.rem_euclid(DAY_NANOS)).expect("it is less than a day");
    Ok(IntervalMonthDayNano::new(0, days, rest))
}

fn times(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let intervals = columns[0].as_primitive::<IntervalMonthDayNanoType>();
    let wide = || exec_datafusion_err!("the product is out of range for an interval");
    let whole = |interval: IntervalMonthDayNano, number: i64| {
        Ok::<_, DataFusionError>(IntervalMonthDayNano {
            months: i32::try_from(i64::from(interval.months).saturating_mul(number)).map_err(|_| wide())?,
            days: i32::try_from(i64::from(interval.days).saturating_mul(number)).map_err(|_| wide())?,
            nanoseconds: interval.nanoseconds.checked_mul(number).ok_or_else(wide)?,
        })
    };
    // the rest of a month is carried to the days, the rest of a day to the time
    let parts = |interval: IntervalMonthDayNano, number: f64| {
        // a rounding error must not turn a day into 24 hours
        let snap = |count: f64| if (count - count.round()).abs() < 1e-12 { count.round() } else { count };
        let months = snap(f64::from(interval.months) * number);
        let days = snap(f64::from(interval.days) * number + months.fract() * 30.0);
        let nanos = interval.nanoseconds as f64 * number + days.fract() * 86_400e9;
        let fits = |value: f64, most: f64| if value.abs() <= most { Ok(value) } else { Err(wide()) };
        Ok::<_, DataFusionError>(IntervalMonthDayNano {
            months: fits(months.trunc(), f64::from(i32::MAX))? as i32,
            days: fits(days.trunc(), f64::from(i32::MAX))? as i32,
            // times have a precision of microseconds
            nanoseconds: (fits(nanos / 1000.0, 9.2e15)?.round() as i64) * 1000,
        })
    };
    let product = |row: usize| match columns[1].data_type() {
        DataType::Int64 => whole(intervals.value(row), columns[1].as_primitive::<Int64Type>().value(row)),
        _ => parts(intervals.value(row), columns[1].as_primitive::<Float64Type>().value(row)),
    };
    let mut products = Vec::with_capacity(intervals.len());
    for row in 0..intervals.len() {
        let valid = intervals.is_valid(row) && columns[1].is_valid(row);
        products.push(if valid { Some(product(row)?) } else { None });
    }
    Ok(Arc::new(IntervalMonthDayNanoArray::from(products)))
}

fn at_time_zone_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let micros = |zone: Option<Arc<str>>| DataType::Timestamp(TimeUnit::Microsecond, zone);
    let utc: Arc<str> = "+00:00".into();
    match arguments {
        [DataType::Timestamp(_, Some(_)), _] => Ok((vec![micros(Some(utc)), DataType::Utf8], micros(None))),
        [time, _] if time.is_temporal() && !is_length(time) || time.is_string() || time.is_null() => {
            Ok((vec![micros(None), DataType::Utf8], micros(Some(utc))))
        }
        _ => type_mismatch("at_time_zone", arguments),
    }
}

/// Converts an instant to the local time in a zone, or a local time there to its instant.
fn at_time_zone(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let times = columns[0].as_primitive::<TimestampMicrosecondType>();
    let zones = columns[1].as_string::<i32>();
    let to_local = matches!(given, DataType::Timestamp(_, None));
    let mut known: Option<(&str, Tz)> = None;
    let mut moved = Vec::with_capacity(times.len());
    for row in 0..times.len() {
        if times.is_null(row) || zones.is_null(row) {
            moved.push(None);
            continue;
        }
        let name = zones.value(row);
        let zone = match known {
            Some((last, zone)) if last == name => zone,
            _ => {
                let unknown =
                    |_| exec_datafusion_err!("'{name}' is not a time zone: write a name such as 'Europe/Berlin'");
                let zone = exact_name(name).parse().map_err(unknown)?;
                known.insert((name, zone)).1
            }
        };
        let micros = times.value(row);
        let time = DateTime::from_timestamp_micros(micros)
            .ok_or_else(|| exec_datafusion_err!("a time is out of range"))?
            .naive_utc();
        let offset = if to_local { zone.offset_from_utc_datetime(&time).fix() } else { offset_of_local(zone, time) };
        let shift = i64::from(offset.local_minus_utc()) * 1_000_000;
        moved.push(Some(if to_local { micros + shift } else { micros - shift }));
    }
    let moved = TimestampMicrosecondArray::from(moved);
    Ok(Arc::new(if to_local { moved } else { moved.with_timezone("+00:00") }))
}

/// The offset from UTC of the local time `time` in `zone`. If clocks show it twice, the second time counts. If they skip it, the offset
/// from before the change applies.
pub(crate) fn offset_of_local(zone: Tz, time: NaiveDateTime) -> FixedOffset {
    match zone.offset_from_local_datetime(&time) {
        MappedLocalTime::Single(offset) | MappedLocalTime::Ambiguous(_, offset) => offset.fix(),
        MappedLocalTime::None => match zone.offset_from_local_datetime(&(time - Duration::hours(3))) {
            MappedLocalTime::Single(offset) | MappedLocalTime::Ambiguous(_, offset) => offset.fix(),
            MappedLocalTime::None => zone.offset_from_utc_datetime(&time).fix(),
        },
    }
}

/// DataFusion's `to_char` for patterns with `%`. Other patterns are read as in Flink or PostgreSQL, by `style`. The latter also takes numbers.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Format {
    style: Style,
    aliases: Vec<String>,
    signature: Signature,
    inner: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for Format {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arguments)
    }

    /// Checks a constant pattern while planning.
    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let pattern =
            args.scalar_arguments.get(1).copied().flatten().and_then(|pattern| pattern.try_as_str().flatten());
        if let Some(pattern) = pattern {
            match pattern.contains('%') {
                _ if args.arg_fields[0].data_type().is_numeric() => drop(Template::parse(pattern)?),
                true if StrftimeItems::new(pattern).any(|item| matches!(item, Item::Error)) => {
                    return exec_err!("the pattern '{pattern}' has an unknown % specifier: minutes are %M, seconds %S");
                }
                true => {}
                false => drop(Pattern::read(pattern, self.style)?),
            }
        }
        self.inner.return_field_from_args(args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // An untyped NULL passes for a number.
        if call.args[0].data_type().is_null() {
            return Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None)));
        }
        if call.args[0].data_type().is_numeric() {
            return make_scalar_function(format_numbers, Vec::new())(&call.args);
        }
        let has_percent = match &call.args[1] {
            ColumnarValue::Scalar(pattern) => {
                pattern.try_as_str().flatten().is_none_or(|pattern| pattern.contains('%'))
            }
            ColumnarValue::Array(patterns) => patterns.as_string::<i32>().iter().flatten().any(|p| p.contains('%')),
        };
        if has_percent || matches!(call.args[0].data_type(), DataType::Duration(_)) {
            return self.inner.invoke_with_args(call);
        }
        let texts = |columns: &[ArrayRef]| formatted(&columns[0], &columns[1], self.style);
        make_scalar_function(texts, Vec::new())(&call.args)
    }
}

/// Formats each time by the pattern in its row.
pub(crate) fn formatted(times: &ArrayRef, patterns: &ArrayRef, style: Style) -> Result<ArrayRef> {
    let zone: Option<Tz> = match times.data_type() {
        DataType::Timestamp(_, Some(zone)) => Some(zone.parse()?),
        _ => None,
    };
    // a time of day becomes an instant on 1 January 1970
    let plain = match times.data_type() {
        DataType::Time32(_) | DataType::Time64(_) => arrow::compute::cast(
            &arrow::compute::cast(times, &DataType::Time64(TimeUnit::Microsecond))?,
            &DataType::Int64,
        )?,
        DataType::Timestamp(unit, _) => arrow::compute::cast(times, &DataType::Timestamp(*unit, None))?,
        _ => Arc::clone(times),
    };
    let timestamps = arrow::compute::cast(&plain, &DataType::Timestamp(TimeUnit::Microsecond, None))?;
    let timestamps = timestamps.as_primitive::<TimestampMicrosecondType>();
    let patterns = patterns.as_string::<i32>();
    let mut texts = StringBuilder::with_capacity(timestamps.len(), timestamps.len() * 16);
    let mut known: Option<(&str, Pattern, i64)> = None;
    // neighbouring rows of a stream often have the same text: it holds for this range of times, at this offset
    let mut last_text = String::new();
    let mut last_period = 0..0;
    let mut last_offset = None;
    for row in 0..timestamps.len() {
        if timestamps.is_null(row) || patterns.is_null(row) {
            texts.append_null();
            continue;
        }
        let text = patterns.value(row);
        let (_, pattern, resolution) = match &known {
            Some(known) if known.0 == text => known,
            _ => {
                let pattern = Pattern::read(text, style)?;
                let resolution = pattern.resolution_micros();
                last_period = 0..0;
                &*known.insert((text, pattern, resolution))
            }
        };
        let micros = timestamps.value(row);
        let utc = || match DateTime::from_timestamp_micros(micros) {
            Some(time) => Ok(time.naive_utc()),
            None => exec_err!("a time is out of range"),
        };
        let offset = match zone {
            Some(zone) => Some(zone.offset_from_utc_datetime(&utc()?).fix()),
            None => None,
        };
        if !last_period.contains(&micros) || offset != last_offset {
            last_text.clear();
            pattern.write(&mut last_text, utc()?, offset);
            let local = micros + offset.map_or(0, |offset| i64::from(offset.local_minus_utc()) * 1_000_000);
            let start = micros - local.rem_euclid(*resolution);
            last_period = start..start + resolution;
            last_offset = offset;
        }
        texts.append_value(&last_text);
    }
    Ok(Arc::new(texts.finish()))
}

/// Corrects DataFusion's `date_part`, which for `b - a` gives all hours instead of those in excess of whole days.
#[derive(Debug, PartialEq, Eq, Hash)]
struct DatePart {
    inner: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for DatePart {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.inner.return_field_from_args(args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }

    fn preimage(&self, args: &[Expr], value: &Expr, info: &SimplifyContext) -> Result<PreimageResult> {
        self.inner.preimage(args, value, info)
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if matches!(call.args[1].data_type(), DataType::Duration(_)) {
            call.args[1] = match &call.args[1] {
                ColumnarValue::Array(lengths) => ColumnarValue::Array(with_days(lengths)?),
                ColumnarValue::Scalar(length) => {
                    ColumnarValue::Scalar(ScalarValue::try_from_array(&with_days(&length.to_array()?)?, 0)?)
                }
            };
        }
        if let Some(unit) = subsecond_unit(&call.args[0])
            && matches!(call.args[1].data_type(), DataType::Interval(_))
        {
            let constant = matches!(call.args[1], ColumnarValue::Scalar(_));
            let rows = if constant { 1 } else { call.number_rows };
            let intervals = call.args[1].cast_to(&INTERVAL, None)?.into_array(rows)?;
            let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>();
            let parts: Int32Array = intervals.unary(|interval| (interval.nanoseconds % MINUTE_NANOS / unit) as i32);
            return Ok(match constant {
                true => ColumnarValue::Scalar(ScalarValue::try_from_array(&parts, 0)?),
                false => ColumnarValue::Array(Arc::new(parts)),
            });
        }
        self.inner.invoke_with_args(call)
    }
}

/// The nanoseconds in the requested unit, if that is less than a second. DataFusion loses the fraction for these.
fn subsecond_unit(part: &ColumnarValue) -> Option<i64> {
    let ColumnarValue::Scalar(part) = part else { return None };
    match part.try_as_str().flatten()?.parse::<Part>().ok()? {
        Part::Millisecond => Some(1_000_000),
        Part::Microsecond => Some(1_000),
        _ => None,
    }
}

/// Converts durations such as `b - a` to intervals of days and the remaining time.
pub(crate) fn with_days(lengths: &ArrayRef) -> Result<ArrayRef> {
    const DAY_MICROS: i64 = (DAY_NANOS / 1000) as i64;
    let micros = arrow::compute::cast(lengths, &DataType::Duration(TimeUnit::Microsecond))?;
    let micros = arrow::compute::cast(&micros, &DataType::Int64)?;
    // cannot overflow: 64 bits of microseconds are fewer than 2^31 days
    let parts = |micros: i64| IntervalMonthDayNano::new(0, (micros / DAY_MICROS) as i32, micros % DAY_MICROS * 1000);
    let intervals: IntervalMonthDayNanoArray = micros.as_primitive::<Int64Type>().unary(parts);
    Ok(Arc::new(intervals))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::DurationMicrosecondArray;
    use arrow::datatypes::Field;
    use datafusion_common::config::ConfigOptions;

    #[test]
    fn datafusion_still_counts_all_hours_of_a_duration() {
        let length: ArrayRef = Arc::new(DurationMicrosecondArray::from(vec![25 * 3_600_000_000]));
        let field = |data_type| Arc::new(Field::new("x", data_type, true));
        let call = || ScalarFunctionArgs {
            args: vec![ColumnarValue::Scalar(ScalarValue::from("hour")), ColumnarValue::Array(Arc::clone(&length))],
            arg_fields: vec![field(DataType::Utf8), field(length.data_type().clone())],
            number_rows: 1,
            return_field: field(DataType::Int32),
            config_options: Arc::new(ConfigOptions::default()),
        };
        let upstream = datafusion_functions::datetime::date_part();
        let hours = |function: &ScalarUDF| {
            let hours = function.invoke_with_args(call()).unwrap().into_array(1).unwrap();
            arrow::compute::cast(&hours, &DataType::Float64).unwrap().as_primitive::<Float64Type>().value(0)
        };
        assert_eq!(hours(&ScalarUDF::from(DatePart { inner: Arc::clone(&upstream) })), 1.0);
        assert_eq!(hours(&upstream), 25.0, "it leaves out whole days now: `DatePart` can go");
    }
}
