//! `google.protobuf.Struct`, `ListValue` and `Value` as the JSON that they stand for. Keys are sorted, and numbers are doubles.

use arrow::array::{ArrayRef, StringArray};
use highwater_core::error::{Error, Result};
use prost_reflect::prost_types::value::Kind;
use prost_reflect::prost_types::{ListValue, Struct, Value};
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage};
use serde_json::{Number, Value as Json};
use std::sync::Arc;

const STRUCT: &str = "google.protobuf.Struct";
const LIST: &str = "google.protobuf.ListValue";
const VALUE: &str = "google.protobuf.Value";

/// Up to here, a double has every integer.
const WHOLE_MAX: f64 = (1_u64 << 53) as f64;

/// True if `message` stands for JSON.
pub(super) fn is_json(message: &MessageDescriptor) -> bool {
    [STRUCT, LIST, VALUE].contains(&message.full_name())
}

/// Builds a column of texts from such messages.
pub(super) fn array_of(values: &[Option<&prost_reflect::Value>]) -> Result<ArrayRef, String> {
    let text = |message: &DynamicMessage| {
        let kind = match message.descriptor().full_name() {
            STRUCT => message.transcode_to().map(|fields| Some(Kind::StructValue(fields))),
            LIST => message.transcode_to().map(|list| Some(Kind::ListValue(list))),
            _ => message.transcode_to().map(|value: Value| value.kind),
        };
        Ok(to_json(kind.map_err(|error| error.to_string())?)?.to_string())
    };
    let texts = values.iter().map(|value| value.and_then(|value| value.as_message()).map(text).transpose());
    Ok(Arc::new(texts.collect::<Result<StringArray, String>>()?))
}

fn to_json(kind: Option<Kind>) -> Result<Json, String> {
    Ok(match kind {
        None | Some(Kind::NullValue(_)) => Json::Null,
        Some(Kind::BoolValue(value)) => value.into(),
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::NumberValue(number)) if number.fract() == 0.0 && number.abs() <= WHOLE_MAX => (number as i64).into(),
        Some(Kind::NumberValue(number)) => {
            Number::from_f64(number).ok_or_else(|| format!("a {VALUE} is {number}, which JSON does not have"))?.into()
        }
        Some(Kind::ListValue(list)) => {
            list.values.into_iter().map(|item| to_json(item.kind)).collect::<Result<_, _>>()?
        }
        Some(Kind::StructValue(object)) => {
            let entry = |(key, value): (String, Value)| Ok((key, to_json(value.kind)?));
            object.fields.into_iter().map(entry).collect::<Result<_, String>>()?
        }
    })
}

/// Makes the `message` that stands for the JSON in `text`.
pub(super) fn message_of(message: &MessageDescriptor, text: &str) -> Result<DynamicMessage> {
    let refuse = |reason: String| {
        let start: String = text.chars().take(100).collect();
        Error::data(format!("format 'protobuf': '{start}' cannot be written as {}: {reason}", message.full_name()))
    };
    let value = serde_json::from_str(text).map_err(|error| error.to_string()).and_then(from_json).map_err(refuse)?;
    let mut made = DynamicMessage::new(message.clone());
    let result = match (message.full_name(), &value.kind) {
        (STRUCT, Some(Kind::StructValue(object))) => made.transcode_from(object),
        (LIST, Some(Kind::ListValue(list))) => made.transcode_from(list),
        (VALUE, _) => made.transcode_from(&value),
        _ => return Err(refuse("it is another kind of JSON".into())),
    };
    result.map_err(|error| refuse(error.to_string()))?;
    Ok(made)
}

fn from_json(json: Json) -> Result<Value, String> {
    let kind = match json {
        Json::Null => Kind::NullValue(0),
        Json::Bool(value) => Kind::BoolValue(value),
        Json::String(text) => Kind::StringValue(text),
        Json::Number(number) => {
            let double = number.as_f64().filter(|double| number.as_i128().is_none_or(|whole| whole == *double as i128));
            Kind::NumberValue(double.ok_or_else(|| format!("{number} is no double"))?)
        }
        Json::Array(items) => {
            Kind::ListValue(ListValue { values: items.into_iter().map(from_json).collect::<Result<_, _>>()? })
        }
        Json::Object(entries) => {
            let entry = |(key, value)| Ok((key, from_json(value)?));
            Kind::StructValue(Struct { fields: entries.into_iter().map(entry).collect::<Result<_, String>>()? })
        }
    };
    Ok(Value { kind: Some(kind) })
}
