//! Casts to and from PostgreSQL's text forms.

use crate::arguments::{by_row, texts, try_by_row, zones};
use crate::rowwise::Rowwise;
use crate::temporal::times::{INTERVAL, with_days};
use crate::temporal::units::{DAY, TIMESTAMP, instant_type, micros_of, moment, times_of};
use arrow::array::{Array, ArrayRef, AsArray, IntervalMonthDayNanoArray, ListArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType::{self, Utf8};
use arrow::datatypes::{Field, Float32Type, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType};
use datafusion_common::{DataFusionError, Result, exec_datafusion_err};
use datafusion_expr::{Expr, lit};
use highwater_pgtext::arrays::join_elements;
use highwater_pgtext::json::json_of;
use highwater_pgtext::numbers::{format_float, trim_places};
use highwater_pgtext::{Zone, datetime};
use std::sync::Arc;

/// The text that the port would send for `value`.
pub fn to_text(value: Expr, zone: Zone) -> Expr {
    let values =
        |columns: &[ArrayRef], _: &DataType| Ok(Arc::new(text_of(&columns[0], session_zone(columns)?)?) as ArrayRef);
    Rowwise::new("to_text", |given| Ok((given.to_vec(), Utf8)), values)
        .planned()
        .call(vec![value, lit(zone.to_string())])
}

/// An array of the texts of the elements of `array`.
pub fn elements_to_text(array: Expr, zone: Zone) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let (_, offsets, elements, nulls) = columns[0].as_list::<i32>().clone().into_parts();
        let texts = Arc::new(text_of(&elements, session_zone(columns)?)?);
        Ok(Arc::new(ListArray::try_new(Arc::new(Field::new_list_field(Utf8, true)), offsets, texts, nulls)?))
    };
    let function =
        Rowwise::new("elements_to_text", |given| Ok((given.to_vec(), DataType::new_list(Utf8, true))), values);
    function.planned().call(vec![array, lit(zone.to_string())])
}

/// The zone in the last argument, which is a constant.
pub(crate) fn session_zone(columns: &[ArrayRef]) -> Result<Zone> {
    if columns[0].is_empty() { Ok(Zone::UTC) } else { zones(columns)(0) }
}

pub(crate) fn text_of(values: &ArrayRef, zone: Zone) -> Result<StringArray> {
    let columns = std::slice::from_ref(values);
    let each = |text: &dyn Fn(usize) -> String| by_row(columns, |row| Some(text(row))).collect::<StringArray>();
    Ok(match values.data_type() {
        DataType::Boolean => each(&|row| if values.as_boolean().value(row) { "t" } else { "f" }.to_owned()),
        DataType::Float32 => each(&|row| format_float(values.as_primitive::<Float32Type>().value(row), f32::DIGITS)),
        DataType::Float64 => each(&|row| format_float(values.as_primitive::<Float64Type>().value(row), f64::DIGITS)),
        DataType::Decimal256(..) => {
            cast(values, &Utf8)?.as_string::<i32>().iter().map(|digits| digits.map(trim_places)).collect()
        }
        DataType::Binary => each(&|row| format!("\\x{}", hex::encode(values.as_binary::<i32>().value(row)))),
        DataType::Duration(_) => text_of(&with_days(values)?, zone)?,
        given if *given == INTERVAL => each(&|row| {
            let interval = values.as_primitive::<IntervalMonthDayNanoType>().value(row);
            datetime::format_interval(interval.months, interval.days, interval.nanoseconds / 1000)
        }),
        given if let Some(time) = moment(given) => {
            let micros = micros_of(&cast(values, &time)?)?;
            each(&|row| match time {
                DataType::Date32 => datetime::format_date(micros.value(row) / DAY, ""),
                DataType::Timestamp(_, None) => datetime::format_timestamp(micros.value(row), ""),
                DataType::Timestamp(..) => datetime::format_instant(micros.value(row), zone),
                _ => datetime::format_time(micros.value(row)),
            })
        }
        DataType::List(element) if !element.data_type().is_nested() => {
            StringArray::from(try_by_row(columns, &mut |row| {
                let elements = text_of(&values.as_list::<i32>().value(row), zone)?;
                Ok(format!("{{{}}}", join_elements(elements.iter().map(|text| text.map(str::to_owned)))))
            })?)
        }
        given if given.is_nested() => json_of(values).map_err(|error| exec_datafusion_err!("{error}"))?,
        _ => cast(values, &Utf8)?.as_string::<i32>().clone(),
    })
}

/// Reads `text` for a cast to `target`, if that is a date, a timestamp or an interval. The result may still need the cast. If that
/// `is_lenient`, an invalid text is NULL.
pub fn from_text(text: &Expr, target: &DataType, zone: Zone, is_lenient: bool) -> Option<Expr> {
    let local = |_: &[DataType]| Ok((vec![Utf8; 2], TIMESTAMP));
    let instant = |_: &[DataType]| Ok((vec![Utf8; 2], instant_type()));
    let interval = |_: &[DataType]| Ok((vec![Utf8; 2], INTERVAL));
    let function = match (target, is_lenient) {
        (DataType::Date32, false) => Rowwise::new("read_date", local, read_dates::<false>),
        (DataType::Date32, true) => Rowwise::new("try_read_date", local, read_dates::<true>).partial(),
        (DataType::Timestamp(_, None), false) => Rowwise::new("read_timestamp", local, read_times::<false>),
        (DataType::Timestamp(_, None), true) => Rowwise::new("try_read_timestamp", local, read_times::<true>).partial(),
        (DataType::Timestamp(..), false) => Rowwise::new("read_timestamptz", instant, read_times::<false>),
        (DataType::Timestamp(..), true) => Rowwise::new("try_read_timestamptz", instant, read_times::<true>).partial(),
        (DataType::Interval(_), false) => Rowwise::new("read_interval", interval, read_intervals::<false>),
        (DataType::Interval(_), true) => Rowwise::new("try_read_interval", interval, read_intervals::<true>).partial(),
        _ => return None,
    };
    let text = datafusion_expr::cast(text.clone(), Utf8);
    Some(function.transparent().planned().call(vec![text, lit(zone.to_string())]))
}

fn read_dates<const IS_LENIENT: bool>(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let dates = texts(columns, 0).iter().map(|text| {
        let Some(text) = text else { return Ok(None) };
        let date = datetime::parse_date(text.trim());
        if date.is_some() || IS_LENIENT { Ok(date) } else { Err(invalid(text, "a date", "2026-01-01")) }
    });
    times_of(dates.collect::<Result<_>>()?, result)
}

fn read_times<const IS_LENIENT: bool>(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let zone = session_zone(columns)?;
    let is_local = *result == TIMESTAMP;
    let times = texts(columns, 0).iter().map(|text| {
        let Some(text) = text else { return Ok(None) };
        let time =
            datetime::parse_timestamp(text.trim(), zone).map(|(local, instant)| if is_local { local } else { instant });
        if time.is_some() || IS_LENIENT { Ok(time) } else { Err(invalid(text, "a time", "2026-01-01 00:00:00")) }
    });
    times_of(times.collect::<Result<_>>()?, result)
}

fn read_intervals<const IS_LENIENT: bool>(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let intervals = texts(columns, 0).iter().map(|text| {
        let Some(text) = text else { return Ok(None) };
        let interval = datetime::parse_interval(text.trim()).and_then(|(months, days, micros)| {
            Some(IntervalMonthDayNano::new(months, days, micros.checked_mul(1000)?))
        });
        if interval.is_some() || IS_LENIENT {
            Ok(interval)
        } else {
            Err(invalid(text, "an interval", "1 day 02:30:00"))
        }
    });
    Ok(Arc::new(intervals.collect::<Result<IntervalMonthDayNanoArray>>()?))
}

fn invalid(text: &str, wanted: &str, example: &str) -> DataFusionError {
    exec_datafusion_err!("'{text:.100}' is not {wanted}: write one such as '{example}'")
}
