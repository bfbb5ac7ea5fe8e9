//! The binary format of values.

use super::{Value, text};
use crate::error::{Result, SqlError, code};
use crate::types::Type;
use bytes::{Buf, BufMut};
use highwater_pgtext::datetime::DAY;

/// Days from 1970 to 2000, from which PostgreSQL counts.
const EPOCH_DAYS: i64 = 10_957;

/// The sign of a negative `numeric`.
const NEGATIVE: u16 = 0x4000;

const JSONB_VERSION: u8 = 1;

/// Appends the length of `value`, and its bytes.
pub fn write(value: &Value, data_type: Type, out: &mut Vec<u8>) {
    out.put_i32(-1);
    let start = out.len();
    match (value, data_type) {
        (Value::Null, _) => return,
        (Value::Bool(value), _) => out.put_u8((*value).into()),
        (Value::Int(days), Type::DATE) => out.put_i32((days - EPOCH_DAYS).max(i32::MIN.into()) as i32),
        (Value::Int(micros), Type::TIMESTAMP | Type::TIMESTAMPTZ) => {
            out.put_i64(micros.saturating_sub(EPOCH_DAYS * DAY))
        }
        (Value::Int(_) | Value::Alias(..), _) => out.put_int(value.int(), data_type.length().clamp(2, 8) as usize),
        (Value::Float(number), Type::FLOAT4) => out.put_f32(*number as f32),
        (Value::Float(number), _) => out.put_f64(*number),
        (Value::Numeric(digits), _) => write_numeric(digits, out),
        (Value::Text(text), Type::CHAR) => out.put_u8(text.bytes().next().unwrap_or(0)),
        (Value::Text(text), Type::JSONB) => out.extend([JSONB_VERSION].into_iter().chain(text.bytes())),
        (Value::Text(text), Type::UUID) => out.extend(hex::decode(text.replace('-', "")).unwrap_or_default()),
        (Value::Text(text), _) => out.put_slice(text.as_bytes()),
        (Value::Bytes(bytes), _) => out.put_slice(bytes),
        (Value::Interval { months, days, micros }, _) => {
            out.put_i64(*micros);
            out.put_i32(*days);
            out.put_i32(*months);
        }
        (Value::Array(elements), _) => write_array(elements, data_type.element().unwrap_or(Type::INT8), out),
    }
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

/// A `numeric` has digits to base 10,000, and the exponent of the first one as its weight.
fn write_numeric(number: &str, out: &mut Vec<u8>) {
    let unsigned = number.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let (before, after) = (whole.len().next_multiple_of(4), fraction.len().next_multiple_of(4));
    let padded = format!("{whole:0>before$}{fraction:0<after$}");
    let digit = |decimals: &[u8]| decimals.iter().fold(0, |sum, decimal| sum * 10 + u16::from(decimal & 0xf));
    let digits: Vec<u16> = padded.as_bytes().chunks(4).map(digit).collect();
    let first = digits.iter().position(|digit| *digit != 0).unwrap_or(0);
    let end = digits.iter().rposition(|digit| *digit != 0).map_or(0, |last| last + 1);
    out.put_u16((end - first) as u16);
    out.put_i16((before / 4) as i16 - 1 - first as i16);
    out.put_u16(if number.starts_with('-') { NEGATIVE } else { 0 });
    out.put_u16(fraction.len() as u16);
    digits[first..end].iter().for_each(|digit| out.put_u16(*digit));
}

fn write_array(elements: &[Value], element_type: Type, out: &mut Vec<u8>) {
    let (dimensions, lower_bound) = (u32::from(!elements.is_empty()), 1);
    out.put_u32(dimensions);
    out.put_u32(elements.iter().any(Value::is_null).into());
    out.put_u32(element_type.0);
    if dimensions > 0 {
        out.put_u32(elements.len() as u32);
        out.put_u32(lower_bound);
    }
    elements.iter().for_each(|element| write(element, element_type, out));
}

/// Reads the value that is all of `bytes`.
pub fn parse(mut bytes: &[u8], data_type: Type) -> Result<Value> {
    read(&mut bytes, data_type).filter(|_| bytes.is_empty()).ok_or_else(|| {
        SqlError::new(code::INVALID_BINARY_REPRESENTATION, format!("incorrect binary data format for type {data_type}"))
    })
}

fn read(bytes: &mut &[u8], data_type: Type) -> Option<Value> {
    Some(match data_type {
        Type::BOOL => (bytes.try_get_u8().ok()? != 0).into(),
        Type::INT2 => bytes.try_get_i16().ok()?.into(),
        Type::INT4 => bytes.try_get_i32().ok()?.into(),
        Type::INT8 | Type::TIME => bytes.try_get_i64().ok()?.into(),
        Type::FLOAT4 => f64::from(bytes.try_get_f32().ok()?).into(),
        Type::FLOAT8 => bytes.try_get_f64().ok()?.into(),
        Type::NUMERIC => read_numeric(bytes)?,
        Type::DATE => (i64::from(bytes.try_get_i32().ok()?) + EPOCH_DAYS).into(),
        Type::TIMESTAMP | Type::TIMESTAMPTZ => bytes.try_get_i64().ok()?.saturating_add(EPOCH_DAYS * DAY).into(),
        Type::INTERVAL => Value::Interval {
            micros: bytes.try_get_i64().ok()?,
            days: bytes.try_get_i32().ok()?,
            months: bytes.try_get_i32().ok()?,
        },
        Type::BYTEA => Value::Bytes(std::mem::take(bytes).into()),
        Type::UUID => {
            let groups = [4, 2, 2, 2, 6].into_iter().map(|length| bytes.split_off(..length).map(hex::encode));
            groups.collect::<Option<Vec<_>>>()?.join("-").into()
        }
        Type::JSONB if bytes.try_get_u8().ok()? == JSONB_VERSION => read(bytes, Type::JSON)?,
        _ if data_type == Type::OID || data_type.is_oid_alias() => bytes.try_get_u32().ok()?.into(),
        _ if data_type == Type::JSON || data_type.is_string() => str::from_utf8(std::mem::take(bytes)).ok()?.into(),
        _ => read_array(bytes, data_type.element()?)?,
    })
}

fn read_numeric(bytes: &mut &[u8]) -> Option<Value> {
    let mut next = || bytes.try_get_u16().ok();
    let (count, weight, sign, scale) = (next()?, next()? as i16, next()?, usize::from(next()?));
    if ![0, NEGATIVE].contains(&sign) || scale > text::DIGITS_MAX {
        return None;
    }
    let digits = (0..count).map(|_| next().filter(|digit| *digit < 10_000).map(|digit| format!("{digit:04}")));
    let (digits, sign) = (digits.collect::<Option<String>>()?, if sign == NEGATIVE { "-" } else { "" });
    let number = text::parse_numeric(&format!("{sign}0.{digits}e{}", (i32::from(weight) + 1) * 4))?;
    let (whole, fraction) = number.text().split_once('.').unwrap_or((number.text(), ""));
    text::parse_numeric(&format!("{whole}.{fraction:0<scale$.scale$}"))
}

fn read_array(bytes: &mut &[u8], element_type: Type) -> Option<Value> {
    let mut next = || bytes.try_get_u32().ok();
    let (dimensions, _has_nulls, _element_type) = (next()?, next()?, next()?);
    let (count, _lower_bound) = match dimensions {
        0 => (0, 1),
        1 => (next()?, next()?),
        _ => return None,
    };
    let element = |_| match usize::try_from(bytes.try_get_i32().ok()?) {
        Ok(length) => parse(bytes.split_off(..length)?, element_type).ok(),
        Err(_) => Some(Value::Null),
    };
    (0..count).map(element).collect()
}
