//! Messages that stand for one value: decimals, dates and times of day, as Kafka Connect, ksqlDB and Google's services write them.

use arrow::array::{Array, ArrayRef, AsArray, Date32Array, Decimal128Array, Time64MicrosecondArray};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, Time64MicrosecondType, TimeUnit};
use chrono::{Datelike, NaiveDate};
use highwater_core::error::{Error, Result};
use prost_reflect::{DynamicMessage, MessageDescriptor, Value};
use std::sync::Arc;

pub(super) const DECIMAL: &str = "confluent.type.Decimal";
pub(super) const DATE: &str = "google.type.Date";
pub(super) const TIME: &str = "google.type.TimeOfDay";

const DAY_SECONDS: i64 = 24 * 60 * 60;

/// The column type of a `message` that stands for one value, if the table's column has that type. None for other messages, which are rows.
pub(super) fn value_type(message: &MessageDescriptor, wanted: Option<&DataType>) -> Option<DataType> {
    match (message.full_name(), wanted?) {
        (DECIMAL, wanted @ DataType::Decimal128(..))
        | (DATE, wanted @ DataType::Date32)
        | (TIME, wanted @ DataType::Time64(TimeUnit::Microsecond)) => Some(wanted.clone()),
        _ => None,
    }
}

/// Builds a column from messages for which [`value_type`] has returned `to`.
pub(super) fn array_of(values: &[Option<&Value>], to: &DataType) -> Result<ArrayRef, String> {
    let messages = || values.iter().map(|value| value.and_then(|value| value.as_message()));
    let number = |message: &DynamicMessage, field| {
        message.get_field_by_number(field).and_then(|value| value.as_i32()).map_or(0, i64::from)
    };
    let all = |value: &dyn Fn(&DynamicMessage) -> Result<i64, String>| {
        messages().map(|message| message.map(value).transpose()).collect::<Result<Vec<Option<i64>>, String>>()
    };
    Ok(match to {
        DataType::Decimal128(precision, scale) => {
            let one = |message: &DynamicMessage| {
                let digits = message.get_field_by_number(1);
                let digits = digits.as_ref().and_then(|value| value.as_bytes()).map_or(&[][..], |bytes| bytes);
                rescale(digits, number(message, 3), i64::from(*scale), u32::from(*precision))
            };
            let all = messages().map(|message| message.map(one).transpose()).collect::<Result<Decimal128Array, _>>()?;
            Arc::new(all.with_precision_and_scale(*precision, *scale).map_err(|error| error.to_string())?)
        }
        DataType::Date32 => {
            let day = |message: &DynamicMessage| {
                let (year, month, day) = (number(message, 1), number(message, 2), number(message, 3));
                let date = NaiveDate::from_ymd_opt(year as i32, month as u32, day as u32);
                let date = date.ok_or_else(|| format!("{year}-{month:0>2}-{day:0>2} is no date"))?;
                Ok(i64::from(Date32Type::from_naive_date(date)))
            };
            Arc::new(all(&day)?.into_iter().map(|day| day.map(|day| day as i32)).collect::<Date32Array>())
        }
        _ => {
            let micros = |message: &DynamicMessage| {
                let (hours, minutes, seconds) = (number(message, 1), number(message, 2), number(message, 3));
                let second = (hours * 60 + minutes) * 60 + seconds;
                match (0..DAY_SECONDS).contains(&second) {
                    true => Ok(second * 1_000_000 + number(message, 4) / 1000),
                    false => Err(format!("{hours:0>2}:{minutes:0>2}:{seconds:0>2} is no time of a day")),
                }
            };
            Arc::new(all(&micros)?.into_iter().collect::<Time64MicrosecondArray>())
        }
    })
}

/// Rescales a decimal number exactly. `digits` is its unscaled value, a signed big-endian integer, and `from` its scale. `to` and
/// `precision` are those of the column.
fn rescale(digits: &[u8], from: i64, to: i64, precision: u32) -> Result<i128, String> {
    let sign = if digits.first().is_some_and(|first| first & 0x80 != 0) { 0xff } else { 0 };
    let extra = digits.len().saturating_sub(16);
    let fits = digits[..extra].iter().all(|byte| *byte == sign);
    let mut bytes = [sign; 16];
    let kept = &digits[extra..];
    bytes[16 - kept.len()..].copy_from_slice(kept);
    let number = Some(i128::from_be_bytes(bytes)).filter(|number| fits && (*number < 0) == (sign != 0));
    let power = |places: i64| u32::try_from(places).ok().and_then(|places| 10_i128.checked_pow(places));
    let scaled = number.and_then(|number| match to >= from {
        _ if number == 0 => Some(0),
        true => number.checked_mul(power(to - from)?),
        false => power(from - to).filter(|power| number % power == 0).map(|power| number / power),
    });
    let most = 10_u128.pow(precision.min(38));
    scaled.filter(|scaled| scaled.unsigned_abs() < most).ok_or_else(|| {
        format!("a decimal with {from} digits behind the point does not fit into DECIMAL({precision}, {to}): declare the column with more digits")
    })
}

/// Makes the message that stands for the value in row `row` of `column`.
pub(super) fn message_of(message: &MessageDescriptor, column: &ArrayRef, row: usize) -> Result<DynamicMessage> {
    let fields: Vec<Value> = match column.data_type() {
        DataType::Decimal128(precision, scale) => {
            let bytes = column.as_primitive::<Decimal128Type>().value(row).to_be_bytes();
            // as few bytes as keep the sign, like Java's BigInteger
            let sign = if bytes[0] & 0x80 == 0 { 0 } else { 0xff };
            let redundant = bytes.windows(2).take_while(|pair| pair[0] == sign && (pair[1] ^ sign) & 0x80 == 0).count();
            let digits = bytes::Bytes::copy_from_slice(&bytes[redundant..]);
            vec![Value::Bytes(digits), Value::U32(u32::from(*precision)), Value::I32(i32::from(*scale))]
        }
        DataType::Date32 => {
            let days = column.as_primitive::<Date32Type>().value(row);
            let date = Date32Type::to_naive_date_opt(days);
            let date = date.ok_or_else(|| Error::data(format!("format 'protobuf': day {days} is in no calendar")))?;
            vec![Value::I32(date.year()), Value::I32(date.month() as i32), Value::I32(date.day() as i32)]
        }
        _ => {
            let micros = column.as_primitive::<Time64MicrosecondType>().value(row);
            let (seconds, part) = (micros / 1_000_000, micros % 1_000_000);
            [seconds / 3600, seconds / 60 % 60, seconds % 60, part * 1000].map(|part| Value::I32(part as i32)).into()
        }
    };
    let mut made = DynamicMessage::new(message.clone());
    fields.into_iter().zip(1..).for_each(|(value, number)| made.set_field_by_number(number, value));
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_exact_or_rejected() {
        let read = |digits: &[u8], from, to| rescale(digits, from, to, 5).ok();
        assert_eq!(read(&[0x30, 0x39], 2, 2), Some(12345));
        assert_eq!(read(&[0xff, 0xff, 0x85], 1, 2), Some(-1230));
        assert_eq!(read(&[0x04, 0xce], 2, 1), Some(123), "a zero at the end says nothing");
        assert_eq!(read(&[0x04, 0xcf], 2, 1), None);
        assert_eq!(read(&[0x30, 0x39], 2, 3), None, "too many digits");
        assert_eq!(read(&[], 0, 2), Some(0));
        assert_eq!(read(&[[0; 9], [1; 9]].concat(), 0, 0), None);
        assert_eq!(read(&[[0xff; 10], [0xff; 10]].concat(), 0, 0), Some(-1));
    }
}
