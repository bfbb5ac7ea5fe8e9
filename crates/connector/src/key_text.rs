//! The key of a row as text, for requests and messages.

use arrow::array::ArrayRef;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_core::batch::variant::variants_as_json;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use std::sync::Arc;

/// The values of a key, as text.
pub fn texts(key: &Batch) -> Result<Vec<String>> {
    let options = FormatOptions::default();
    let text = |column: &ArrayRef| {
        let column = variants_as_json(column);
        let display = ArrayFormatter::try_new(column.as_ref(), &options).map_err(from_arrow)?;
        display.value(0).try_to_string().map_err(from_arrow)
    };
    key.columns().iter().map(text).collect()
}

/// The first of `keys`, for messages.
pub fn describe_key(keys: &Batch) -> String {
    described(keys, &texts(keys).unwrap_or_default())
}

/// A key for messages: `name = 'ann'`.
pub fn described(key: &Batch, values: &[String]) -> String {
    let schema = key.schema();
    let one = |(field, value): (&Arc<arrow::datatypes::Field>, &String)| {
        let short: String = value.chars().take(100).collect();
        format!("{} = '{short}'", field.name())
    };
    schema.fields().iter().zip(values).map(one).collect::<Vec<_>>().join(", ")
}
