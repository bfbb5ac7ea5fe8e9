//! Applies the conversion of types that formats use, and names the values that it refuses.

use arrow::array::{Array, ArrayRef, BinaryArray};
use arrow::datatypes::{DataType, Field, Schema};
use highwater_core::batch::variant::{self, is_variant};
use highwater_core::batch::{batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::declared::DeclaredField;
use highwater_format::{Format, ScalarConversion, display_value};
use std::sync::Arc;

/// A value that its column cannot hold: the index of its row, and the reason.
pub type Misfit = (usize, String);

/// `values` in the type `to` of a database's column, with NULL for each that does not fit. Times keep `digits` digits of a second.
pub fn for_writing(values: &ArrayRef, to: &DataType, digits: Option<u8>) -> Result<ArrayRef> {
    apply(ScalarConversion::for_writing(values.data_type(), to, digits), values)
}

/// A database's `values` in the declared type `to`, with NULL for each that does not fit.
pub fn for_reading(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let from = values.data_type();
    // unlike a file's column, one of a database may be declared narrower, and may have its numbers as text
    let narrowed = || ScalarConversion::for_writing(from, to, None);
    apply(ScalarConversion::for_reading(&Field::new("", from.clone(), true), to).or_else(narrowed), values)
}

fn apply(conversion: Option<ScalarConversion>, values: &ArrayRef) -> Result<ArrayRef> {
    let missing = || Error::internal(format!("there is no conversion for {}", values.data_type()));
    conversion.ok_or_else(missing)?.apply(values).map_err(from_arrow)
}

/// The `values` that became NULL when they were `converted` to the type called `type_name`.
pub fn misfits<'a>(values: &'a ArrayRef, converted: &'a ArrayRef, type_name: &'a str) -> impl Iterator<Item = Misfit> {
    let count = if converted.null_count() > values.null_count() { values.len() } else { 0 };
    let lost = (0..count).filter(move |row| converted.is_null(*row) && values.is_valid(*row));
    lost.map(move |row| misfit(values, row, type_name))
}

/// Says that the value in `row` does not fit the type called `type_name`.
pub fn misfit(values: &ArrayRef, row: usize, type_name: &str) -> Misfit {
    (row, format!("{} does not fit {type_name}", display_value(values, row)))
}

/// The JSON texts of `values`, which belong to `field`.
pub fn json_texts(values: &ArrayRef, field: &Field) -> Result<BinaryArray> {
    if is_variant(values.data_type()) {
        return Ok(variant::json_texts(values).into());
    }
    let schema = Arc::new(Schema::new(vec![field.clone().with_nullable(true)]));
    let rows = batch_of(Arc::clone(&schema), vec![Arc::clone(values)], values.len())?;
    let objects = Format::named("json")?.encoder(&schema)?.encode(&rows)?;
    // each record is `{"name":value}`
    let start = serde_json::Value::from(DeclaredField::of(field).name).to_string().len() + 2;
    let text = |row| values.is_valid(row).then(|| objects.value(row)).map(|object| &object[start..object.len() - 1]);
    Ok((0..values.len()).map(text).collect())
}
