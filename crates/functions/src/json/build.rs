//! Functions that make JSON of SQL values: `JSON_STRING`, `JSON_OBJECT` and `JSON_ARRAY`.

use super::casts::convert;
use crate::json_text::{canonical, is_valid, quoted};
use crate::nested::objects::attribute_names;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, Decimal256Array, StringArray, StringBuilder};
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use arrow::json::EncoderOptions;
use arrow::json::writer::{Encoder, EncoderFactory, NullableEncoder, make_encoder};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use datafusion_common::{Result, exec_err, plan_err};
use highwater_core::batch::opaque::Opaque;
use highwater_pgtext::numbers::trim_places;
use std::sync::Arc;

pub(super) fn all() -> [Rowwise; 3] {
    [
        Rowwise::new(
            "json_string",
            |arguments| match arguments {
                [value] => Ok((vec![value.clone()], DataType::Utf8)),
                _ => type_mismatch("json_string", arguments),
            },
            |columns, _| Ok(Arc::new(written(&columns[0])?)),
        )
        .documented("JSON_STRING(value)", "Returns a value as JSON.", "JSON_STRING(ARRAY[1, 2]) -- [1,2]"),
        Rowwise::new(
            "json_object",
            |arguments| match arguments.len() % 2 {
                0 => Ok((arguments.to_vec(), DataType::Utf8)),
                _ => plan_err!("JSON_OBJECT takes a value for each key: JSON_OBJECT('a' VALUE 1, 'b' VALUE 2)"),
            },
            |columns, _| {
                let members = columns.as_chunks().0.iter().map(|[key, value]| Ok((Some(key), written(value)?)));
                joined(&members.collect::<Result<Vec<_>>>()?, rows_of(columns), true, false)
            },
        )
        .partial()
        .documented(
            "JSON_OBJECT([[KEY] key VALUE value, …] [{NULL | ABSENT} ON NULL])",
            "Returns a JSON object of keys and values.",
            "JSON_OBJECT('a' VALUE 1, 'b' VALUE 'x') -- {\"a\":1,\"b\":\"x\"}",
        ),
        Rowwise::new(
            "json_array",
            |arguments| Ok((arguments.to_vec(), DataType::Utf8)),
            |columns, _| {
                let values = columns.iter().map(|value| Ok((None, written(value)?)));
                joined(&values.collect::<Result<Vec<_>>>()?, rows_of(columns), false, true)
            },
        )
        .documented(
            "JSON_ARRAY([value, …] [{NULL | ABSENT} ON NULL])",
            "Returns a JSON array of values.",
            "JSON_ARRAY(1, 'x') -- [1,\"x\"]",
        ),
    ]
}

/// Functions with options: first whether NULLs are left out, then for each value the value itself and whether it is JSON already. In an
/// object, the key precedes these two.
pub(super) fn hidden(name: &str) -> Option<Rowwise> {
    Some(match name {
        "json_object" => Rowwise::new(
            "json_object",
            |given| Ok((given.to_vec(), DataType::Utf8)),
            |columns, _| {
                let members = columns[1..].as_chunks::<3>().0.iter();
                let members = members.map(|member| Ok((Some(&member[0]), item(&member[1], &member[2])?)));
                joined(&members.collect::<Result<Vec<_>>>()?, rows_of(columns), true, is_true(&columns[0]))
            },
        )
        .partial(),
        "json_array" => Rowwise::new(
            "json_array",
            |given| Ok((given.to_vec(), DataType::Utf8)),
            |columns, _| {
                let values =
                    columns[1..].as_chunks::<2>().0.iter().map(|value| Ok((None, item(&value[0], &value[1])?)));
                joined(&values.collect::<Result<Vec<_>>>()?, rows_of(columns), false, is_true(&columns[0]))
            },
        )
        .partial(),
        // the input of an aggregate function: NULL only where the value is left out
        "json_item" => Rowwise::new(
            "json_item",
            |given| Ok((given.to_vec(), DataType::Utf8)),
            |columns, _| {
                let items = item(&columns[1], &columns[2])?;
                Ok(match is_true(&columns[0]) {
                    true => Arc::new(items),
                    false => Arc::new(items.iter().map(|item| item.or(Some("null"))).collect::<StringArray>()),
                })
            },
        )
        .partial(),
        _ => return None,
    })
}

fn rows_of(columns: &[ArrayRef]) -> usize {
    // without arguments, the result is a constant
    columns.first().map_or(1, |column| column.len())
}

/// The value of a constant argument.
fn is_true(option: &ArrayRef) -> bool {
    option.as_boolean().iter().next().flatten() == Some(true)
}

/// The JSON of `values`, which are JSON texts if `json` is true.
fn item(values: &ArrayRef, json: &ArrayRef) -> Result<StringArray> {
    if !is_true(json) {
        return written(values);
    }
    let texts = arrow::compute::cast(values, &DataType::Utf8)?;
    let text = |text: &str| match text.trim() {
        "" => Ok(None),
        _ if !is_valid(text) => {
            exec_err!("JSON: '{text}' is no JSON: use the value without JSON(…) to write it as a string")
        }
        _ => Ok(canonical(text)),
    };
    texts.as_string::<i32>().iter().map(|value| value.map_or(Ok(None), text)).collect()
}

/// Joins values to an array in each row, or to an `object` of them and their keys. NULLs are left out if `absent`.
fn joined(items: &[(Option<&ArrayRef>, StringArray)], rows: usize, object: bool, absent: bool) -> Result<ArrayRef> {
    let mut names = Vec::with_capacity(items.len());
    for (keys, _) in items {
        names.push(match keys {
            Some(keys) => Some(arrow::compute::cast(&convert(keys, &DataType::Utf8, false)?, &DataType::Utf8)?),
            None => None,
        });
    }
    let mut texts = StringBuilder::new();
    let mut text = String::new();
    for row in 0..rows {
        text.clear();
        for ((_, values), names) in items.iter().zip(&names) {
            if absent && values.is_null(row) {
                continue;
            }
            if !text.is_empty() {
                text.push(',');
            }
            if let Some(names) = names {
                if names.is_null(row) {
                    return exec_err!("JSON_OBJECT: a key is NULL: give each value a name");
                }
                text.push_str(&quoted(names.as_string::<i32>().value(row)));
                text.push(':');
            }
            text.push_str(if values.is_null(row) { "null" } else { values.value(row) });
        }
        match object {
            true => texts.append_option(canonical(&format!("{{{text}}}"))),
            false => texts.append_value(format!("[{text}]")),
        }
    }
    Ok(Arc::new(texts.finish()))
}

/// The JSON of each value; NULL stays NULL.
fn written(values: &ArrayRef) -> Result<StringArray> {
    let options = EncoderOptions::default()
        .with_explicit_nulls(true)
        .with_timestamp_format("%Y-%m-%dT%H:%M:%S%.f".into())
        .with_timestamp_tz_format("%Y-%m-%dT%H:%M:%S%.fZ".into())
        .with_encoder_factory(Arc::new(Encoders));
    let field = Arc::new(Field::new("value", values.data_type().clone(), true));
    let mut encoder = make_encoder(&field, values.as_ref(), &options)?;
    // rows and maps within have names, which come in order
    let nested = values.data_type().is_nested();
    let (mut texts, mut bytes) = (StringBuilder::with_capacity(values.len(), values.len() * 8), Vec::new());
    for row in 0..values.len() {
        if encoder.is_null(row) {
            texts.append_null();
            continue;
        }
        bytes.clear();
        encoder.encode(row, &mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        match nested {
            true => texts.append_option(canonical(&text)),
            false => texts.append_value(text),
        }
    }
    Ok(texts.finish())
}

/// Writes BYTES in base64, a VARIANT as its JSON, and an object with the names that OBJECT_OF was given.
#[derive(Debug)]
struct Encoders;

impl EncoderFactory for Encoders {
    fn make_default_encoder<'a>(
        &self,
        _field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let encoder: Box<dyn Encoder + 'a> = match array.data_type() {
            DataType::Binary => Box::new(BytesEncoder(array.as_binary())),
            DataType::Decimal256(..) => Box::new(NumericEncoder(array.as_primitive())),
            other if Opaque::of(other) == Some(Opaque::Variant) => {
                Box::new(VariantEncoder(array.as_struct().column(0).as_string()))
            }
            DataType::Struct(fields) if let Some(names) = attribute_names(fields) => {
                let values = fields.iter().zip(array.as_struct().columns());
                let members = names
                    .into_iter()
                    .zip(values)
                    .map(|(name, (field, values))| Ok((quoted(name), make_encoder(field, values.as_ref(), options)?)));
                Box::new(ObjectEncoder(members.collect::<Result<_, ArrowError>>()?))
            }
            _ => return Ok(None),
        };
        Ok(Some(NullableEncoder::new(encoder, array.nulls().cloned())))
    }
}

struct VariantEncoder<'a>(&'a StringArray);

impl Encoder for VariantEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        // `named_struct` can make a value of this type with any text in it
        out.extend_from_slice(Some(self.0.value(row)).filter(|text| is_valid(text)).unwrap_or("null").as_bytes());
    }
}

/// The quoted name and the encoder of each attribute.
struct ObjectEncoder<'a>(Vec<(String, NullableEncoder<'a>)>);

impl Encoder for ObjectEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        for (index, (name, values)) in self.0.iter_mut().enumerate() {
            out.extend((index > 0).then_some(b',').into_iter().chain(name.bytes()).chain(*b":"));
            match values.is_null(row) {
                true => out.extend_from_slice(b"null"),
                false => values.encode(row, out),
            }
        }
        out.push(b'}');
    }
}

/// Only the PostgreSQL port has decimals of 256 bits.
struct NumericEncoder<'a>(&'a Decimal256Array);

impl Encoder for NumericEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(trim_places(&self.0.value_as_string(row)).as_bytes());
    }
}

struct BytesEncoder<'a>(&'a BinaryArray);

impl Encoder for BytesEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.push(b'"');
        out.extend_from_slice(BASE64_STANDARD.encode(self.0.value(row)).as_bytes());
        out.push(b'"');
    }
}
