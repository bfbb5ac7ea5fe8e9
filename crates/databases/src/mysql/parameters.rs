//! The values of a column as parameters of a prepared statement.

use crate::database::convert::{Misfit, for_writing, json_texts};
use crate::database::mapping::{Column, Storage};
use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray};
use arrow::datatypes::{
    DataType, Date32Type, Field, Float32Type, Float64Type, Int64Type, Time64MicrosecondType, TimestampMicrosecondType,
    UInt64Type,
};
use arrow::temporal_conversions::{date32_to_datetime, time64us_to_time, timestamp_us_to_datetime};
use chrono::{Datelike, NaiveDateTime, Timelike};
use highwater_core::error::Result;
use highwater_format::display_value;
use mysql::Value;

/// The digits of a second that declared times have.
pub(super) const DIGITS: u32 = 6;

/// The parameters for `values` of `field`, in `column`; NULL for those that it cannot hold. Times are cut to `digits` digits of a second.
pub(super) fn parameters(values: &ArrayRef, field: &Field, column: &Column, digits: u32) -> Result<Vec<Value>> {
    let step = 10_i64.pow(DIGITS.saturating_sub(digits));
    let cut = |micros: i64| micros.saturating_sub(micros.rem_euclid(step));
    let converted = |to| for_writing(values, &to, None);
    Ok(match (values.data_type(), &column.storage) {
        (DataType::Utf8, _) => texts(values),
        (DataType::Binary, _) => values.as_binary::<i32>().iter().map(Value::from).collect(),
        (DataType::Boolean, _) => values.as_boolean().iter().map(Value::from).collect(),
        (DataType::Date32, _) => each::<Date32Type>(values, |days| date(date32_to_datetime(days)?)),
        (DataType::Timestamp(..), _) => {
            each::<TimestampMicrosecondType>(values, |micros| date(timestamp_us_to_datetime(cut(micros))?))
        }
        (DataType::Time64(_), _) => each::<Time64MicrosecondType>(values, |micros| {
            let at = time64us_to_time(cut(micros))?;
            Some(Value::Time(false, 0, at.hour() as u8, at.minute() as u8, at.second() as u8, at.nanosecond() / 1000))
        }),
        (nested, _) if nested.is_nested() => json_texts(values, field)?.iter().map(Value::from).collect(),
        (_, Storage::Scalar(DataType::UInt64)) => {
            each::<UInt64Type>(&converted(DataType::UInt64)?, |number| Some(Value::UInt(number)))
        }
        (_, Storage::Scalar(to)) if to.is_integer() => {
            each::<Int64Type>(&converted(DataType::Int64)?, |number| Some(Value::Int(number)))
        }
        (_, Storage::Scalar(DataType::Float32)) => {
            each::<Float32Type>(&converted(DataType::Float32)?, |number| number.is_finite().then_some(number.into()))
        }
        (_, Storage::Scalar(DataType::Float64)) => {
            each::<Float64Type>(&converted(DataType::Float64)?, |number| number.is_finite().then_some(number.into()))
        }
        // numbers for a DECIMAL or a text
        _ => texts(&converted(DataType::Utf8)?),
    })
}

fn texts(values: &ArrayRef) -> Vec<Value> {
    values.as_string::<i32>().iter().map(Value::from).collect()
}

fn each<T: ArrowPrimitiveType>(values: &ArrayRef, value: impl Fn(T::Native) -> Option<Value>) -> Vec<Value> {
    values.as_primitive::<T>().iter().map(|own| own.and_then(&value).unwrap_or(Value::NULL)).collect()
}

/// None for a year that the server does not have.
fn date(at: NaiveDateTime) -> Option<Value> {
    let year = u16::try_from(at.year()).ok().filter(|year| *year <= 9999)?;
    let [month, day, hour, minute, second] =
        [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|part| part as u8);
    Some(Value::Date(year, month, day, hour, minute, second, at.nanosecond() / 1000))
}

/// The first of `values` that is NaN, infinite, or outside the years 0 to 9999.
pub(super) fn first_unsupported(values: &ArrayRef) -> Option<Misfit> {
    fn first<T: ArrowPrimitiveType>(values: &dyn Array, is_supported: impl Fn(T::Native) -> bool) -> Option<usize> {
        values.as_primitive::<T>().iter().position(|value| value.is_some_and(|value| !is_supported(value)))
    }
    let row = match values.data_type() {
        DataType::Float32 => first::<Float32Type>(values, f32::is_finite),
        DataType::Float64 => first::<Float64Type>(values, f64::is_finite),
        DataType::Date32 => first::<Date32Type>(values, |days| date32_to_datetime(days).and_then(date).is_some()),
        DataType::Timestamp(..) => first::<TimestampMicrosecondType>(values, |micros| {
            timestamp_us_to_datetime(micros).and_then(date).is_some()
        }),
        _ => None,
    }?;
    Some((row, format!("MySQL cannot store {}", display_value(values, row))))
}
