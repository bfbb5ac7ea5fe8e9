//! Converts between a VARIANT, JSON text in a string, and Parquet's binary encoding.

use crate::BadRecord;
use crate::variant::binary::{Encoded, encode, encoded_column, encoded_type, is_encoded};
use crate::variant::shredded::{decode, unshred};
use crate::variant::text::append_parsed;
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use highwater_core::batch::opaque::Opaque::Variant;
use highwater_core::batch::variant::{is_variant, json_texts};
use std::sync::Arc;

/// A conversion with a VARIANT on one side.
#[derive(Debug, Clone, Copy)]
pub(super) enum VariantConversion {
    Copy,
    Parse,
    Print,
    Encode,
    Decode,
    Unshred,
}

impl VariantConversion {
    pub(super) fn between(from: &DataType, to: &DataType) -> Option<Self> {
        let is_shredded = matches!(from, DataType::Struct(parts) if parts.find("typed_value").is_some());
        Some(match (is_variant(from), is_variant(to)) {
            (true, true) => Self::Copy,
            (_, true) if from.is_string() => Self::Parse,
            (_, true) if is_encoded(from) => Self::Decode,
            (true, _) if *to == DataType::Utf8 => Self::Print,
            (true, _) if *to == encoded_type() => Self::Encode,
            _ if is_shredded && is_encoded(from) && *to == encoded_type() => Self::Unshred,
            _ => return None,
        })
    }

    /// Converts `column`. A value that does not fit is an error if it `is_used`, and NULL otherwise.
    pub(super) fn apply(self, column: &ArrayRef, is_used: &dyn Fn(usize) -> bool) -> Result<ArrayRef, BadRecord> {
        let texts = match self {
            Self::Copy => return Ok(Variant.wrap(json_texts(column))),
            Self::Print => return Ok(Arc::new(json_texts(column))),
            Self::Encode => {
                let texts = json_texts(column);
                return Ok(encoded_column(&convert_rows(
                    column,
                    is_used,
                    &|row| encode(texts.value(row)),
                    encoded_size,
                )?));
            }
            Self::Unshred => {
                return Ok(encoded_column(&convert_rows(
                    column,
                    is_used,
                    &|row| unshred(column.as_struct(), row),
                    encoded_size,
                )?));
            }
            Self::Decode => convert_rows(column, is_used, &|row| decode(column.as_struct(), row), String::len)?,
            Self::Parse => {
                let texts =
                    cast(column, &DataType::Utf8).map_err(|error| BadRecord { index: 0, reason: error.to_string() })?;
                // Protobuf has an empty string for a field that is not set
                let texts = texts.as_string::<i32>().iter().map(|text| text.filter(|text| !text.is_empty()));
                let texts: ArrayRef = Arc::new(texts.collect::<StringArray>());
                let parse = |row| {
                    let mut json = String::new();
                    append_parsed(texts.as_string::<i32>().value(row), &mut json).map(|()| json)
                };
                convert_rows(&texts, is_used, &parse, String::len)?
            }
        };
        Ok(Variant.wrap(StringArray::from(texts)))
    }
}

fn convert_rows<T>(
    column: &ArrayRef,
    is_used: &dyn Fn(usize) -> bool,
    convert: &dyn Fn(usize) -> Result<T, String>,
    size_of: fn(&T) -> usize,
) -> Result<Vec<Option<T>>, BadRecord> {
    let mut values = Vec::with_capacity(column.len());
    let mut bytes = 0;
    for index in 0..column.len() {
        let value = match column.is_valid(index).then(|| convert(index)) {
            Some(Err(reason)) if is_used(index) => return Err(BadRecord { index, reason }),
            other => other.and_then(Result::ok),
        };
        bytes += value.as_ref().map_or(0, size_of);
        if i32::try_from(bytes).is_err() {
            return Err(BadRecord { index, reason: "the values of one batch have more than 2 GiB".into() });
        }
        values.push(value);
    }
    Ok(values)
}

fn encoded_size((metadata, value): &Encoded) -> usize {
    metadata.len() + value.len()
}
