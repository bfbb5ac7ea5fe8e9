//! Single values outside of data files: those of partitions, bounds, and defaults of columns.

use super::schema::Type;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringArray,
    new_null_array,
};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, Int64Type};
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;

/// A value whose type is known from elsewhere. It stays the same when its column is promoted to a wider type.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Literal {
    Boolean(bool),
    /// Also dates, times and timestamps, in their units.
    Integer(i64),
    /// The bits of an `f64`, so not in the order of the numbers.
    Float(u64),
    /// The unscaled value.
    Decimal(i128),
    Text(String),
    Bytes(Vec<u8>),
}

impl Literal {
    /// The value in `row` of a `column` of a primitive type.
    pub fn of(column: &ArrayRef, row: usize) -> Result<Option<Literal>> {
        if column.is_null(row) {
            return Ok(None);
        }
        let value = column.slice(row, 1);
        let widened = |to| cast(&value, &to).map_err(from_arrow);
        Ok(Some(match value.data_type() {
            DataType::Boolean => Literal::Boolean(value.as_boolean().value(0)),
            DataType::Utf8 => Literal::Text(value.as_string::<i32>().value(0).to_owned()),
            DataType::Binary => Literal::Bytes(value.as_binary::<i32>().value(0).to_vec()),
            DataType::Decimal128(..) => Literal::Decimal(value.as_primitive::<Decimal128Type>().value(0)),
            kind if kind.is_floating() => {
                Literal::Float(widened(DataType::Float64)?.as_primitive::<Float64Type>().value(0).to_bits())
            }
            _ => Literal::Integer(widened(DataType::Int64)?.as_primitive::<Int64Type>().value(0)),
        }))
    }

    /// The value in Iceberg's binary form for type `kind`, as bounds have it.
    pub fn to_bytes(&self, kind: &Type) -> Vec<u8> {
        match (self, kind.name()) {
            (Literal::Boolean(value), _) => vec![u8::from(*value)],
            (Literal::Integer(value), "int" | "date") => (*value as i32).to_le_bytes().to_vec(),
            (Literal::Integer(value), _) => value.to_le_bytes().to_vec(),
            (Literal::Float(bits), "float") => (f64::from_bits(*bits) as f32).to_le_bytes().to_vec(),
            (Literal::Float(bits), _) => bits.to_le_bytes().to_vec(),
            (Literal::Decimal(value), _) => shortest_bytes(*value),
            (Literal::Text(text), _) => text.as_bytes().to_vec(),
            (Literal::Bytes(bytes), _) => bytes.clone(),
        }
    }
}

/// An array of the one `value`, in the Arrow type of `kind`.
pub(super) fn to_array(value: Option<&Literal>, kind: &Type) -> Result<ArrayRef> {
    let data_type = kind.to_arrow()?;
    let array: ArrayRef = match value {
        None => return Ok(new_null_array(&data_type, 1)),
        Some(Literal::Boolean(value)) => Arc::new(BooleanArray::from(vec![*value])),
        Some(Literal::Integer(value)) => Arc::new(Int64Array::from(vec![*value])),
        Some(Literal::Float(bits)) => Arc::new(Float64Array::from(vec![f64::from_bits(*bits)])),
        Some(Literal::Decimal(value)) if data_type.is_decimal() => {
            Arc::new(Decimal128Array::from(vec![*value]).with_data_type(data_type.clone()))
        }
        Some(Literal::Decimal(value)) => Arc::new(Decimal128Array::from(vec![*value])),
        Some(Literal::Text(text)) => Arc::new(StringArray::from(vec![text.as_str()])),
        Some(Literal::Bytes(bytes)) => match uuid::Uuid::from_slice(bytes).ok().filter(|_| kind.name() == "uuid") {
            Some(id) => Arc::new(StringArray::from(vec![id.to_string()])),
            None => Arc::new(BinaryArray::from_vec(vec![bytes])),
        },
    };
    cast_exactly(&array, &data_type)
}

/// An array of the one `default` of a column, which is in Iceberg's JSON form.
pub(super) fn default_to_array(default: &Value, kind: &Type) -> Result<ArrayRef> {
    let text = match default {
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => default.to_string(),
        _ => {
            return Err(Error::invalid("a column's initial default is not supported for a ROW, an ARRAY or a MAP")
                .help("leave the column out, or rewrite the table's older files so that they have it"));
        }
    };
    let data_type = kind.to_arrow()?;
    if data_type != DataType::Binary {
        return cast_exactly(&(Arc::new(StringArray::from(vec![text])) as _), &data_type);
    }
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
    to_array(Some(&Literal::Bytes(bytes.ok_or_else(|| Error::invalid("its default is not hexadecimal"))?)), kind)
}

fn cast_exactly(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() }).map_err(from_arrow)
}

/// `value` in two's complement, big-endian, in as few bytes as it needs.
pub(super) fn shortest_bytes(value: i128) -> Vec<u8> {
    let sign_bits = if value < 0 { value.leading_ones() } else { value.leading_zeros() };
    value.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec()
}

/// The number that `bytes` have in two's complement, big-endian.
pub(super) fn decimal_of(bytes: &[u8]) -> i128 {
    let sign = if bytes.first().is_some_and(|first| *first >= 0x80) { -1 } else { 0 };
    bytes.iter().fold(sign, |value, byte| (value << 8) | i128::from(*byte))
}
