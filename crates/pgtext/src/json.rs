//! The text of nested values, whose type the port announces as `json`.

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use highwater_core::batch::from_arrow;
use highwater_core::batch::variant::{is_variant, json_texts};
use highwater_core::error::Result;
use highwater_format::json::objects_of;
use std::sync::Arc;

/// The JSON in a `VARIANT`, and for other values the JSON that the HTTP API gives for them.
///
/// # Errors
/// If JSON cannot represent a value.
pub fn json_of(values: &ArrayRef) -> Result<StringArray> {
    if is_variant(values.data_type()) {
        return Ok(json_texts(values));
    }
    let values = cast(values, &with_string_keys(values.data_type())).map_err(from_arrow)?;
    let objects = objects_of(&RecordBatch::try_from_iter([("v", values)]).map_err(from_arrow)?)?;
    Ok(objects
        .iter()
        .map(|object| object.strip_prefix("{\"v\":")?.strip_suffix('}').filter(|json| *json != "null"))
        .collect())
}

/// `data_type` with strings for the keys of its maps, as JSON has them.
fn with_string_keys(data_type: &DataType) -> DataType {
    let typed = |field: &FieldRef, data_type| Arc::new(field.as_ref().clone().with_data_type(data_type));
    let inner = |field: &FieldRef| typed(field, with_string_keys(field.data_type()));
    match data_type {
        DataType::List(element) => DataType::List(inner(element)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        DataType::Map(entry, sorted) => {
            let DataType::Struct(sides) = entry.data_type() else { return data_type.clone() };
            let sides = vec![typed(&sides[0], DataType::Utf8), inner(&sides[1])];
            DataType::Map(typed(entry, DataType::Struct(sides.into())), *sorted)
        }
        other => other.clone(),
    }
}
