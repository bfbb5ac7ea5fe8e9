//! `VARIANT`: one JSON value of any shape, stored as its text.
//!
//! The text is valid JSON without white space around it. It is not canonical: keys keep their order and numbers their digits, so equal
//! values may have different texts. The JSON value `null` is not SQL's NULL.

use super::opaque::Opaque;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StringArray, StructArray};
use arrow::datatypes::{DataType, FieldRef};
use arrow::error::ArrowError;
use std::sync::Arc;

/// The Arrow type of a VARIANT.
pub fn variant_type() -> DataType {
    Opaque::Variant.data_type()
}

/// True for a VARIANT. Arrow takes it for a struct, so test this before matching a ROW.
pub fn is_variant(data_type: &DataType) -> bool {
    Opaque::of(data_type) == Some(Opaque::Variant)
}

/// True if `data_type` is a VARIANT, or has one at any depth.
pub fn has_variant(data_type: &DataType) -> bool {
    Opaque::Variant.is_within(data_type)
}

/// The JSON texts of a column of VARIANT. They are not copied.
pub fn json_texts(variants: &dyn Array) -> StringArray {
    Opaque::content(variants).expect("a struct and its field have the same length").as_string().clone()
}

/// `data_type` with `replacement` in place of each VARIANT.
pub fn replace_variant_types(data_type: &DataType, replacement: &DataType) -> DataType {
    let inner = |field: &FieldRef| retype(field, &replace_variant_types(field.data_type(), replacement));
    match data_type {
        _ if is_variant(data_type) => replacement.clone(),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        DataType::List(element) => DataType::List(inner(element)),
        DataType::Map(entries, sorted) => DataType::Map(inner(entries), *sorted),
        other => other.clone(),
    }
}

/// Replaces the variants at any depth of `values` by the column that `replace` makes of their JSON texts.
pub fn replace_variants(
    values: &ArrayRef,
    replace: &dyn Fn(StringArray) -> Result<ArrayRef, ArrowError>,
) -> Result<ArrayRef, ArrowError> {
    let nulls = values.nulls().cloned();
    Ok(match values.data_type() {
        given if is_variant(given) => replace(json_texts(values))?,
        given if !has_variant(given) => Arc::clone(values),
        DataType::List(element) => {
            let lists = values.as_list::<i32>();
            let elements = replace_variants(lists.values(), replace)?;
            let element = retype(element, elements.data_type());
            Arc::new(ListArray::try_new(element, lists.offsets().clone(), elements, nulls)?)
        }
        DataType::Map(entry, sorted) => {
            let maps = values.as_map();
            let entries = replace_variants(&(Arc::new(maps.entries().clone()) as ArrayRef), replace)?;
            let entry = retype(entry, entries.data_type());
            Arc::new(MapArray::try_new(entry, maps.offsets().clone(), entries.as_struct().clone(), nulls, *sorted)?)
        }
        _ => {
            let rows = values.as_struct();
            let columns = rows.columns().iter().map(|column| replace_variants(column, replace));
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            let fields = rows.fields().iter().zip(&columns).map(|(field, column)| retype(field, column.data_type()));
            Arc::new(StructArray::try_new(fields.collect(), columns, nulls)?)
        }
    })
}

/// `values` with JSON text in place of each VARIANT, for people and for systems without the type.
pub fn variants_as_json(values: &ArrayRef) -> ArrayRef {
    replace_variants(values, &|texts| Ok(Arc::new(texts))).expect("lengths and NULLs stay as they are")
}

/// `field` with another type.
pub fn retype(field: &FieldRef, data_type: &DataType) -> FieldRef {
    Arc::new(field.as_ref().clone().with_data_type(data_type.clone()))
}
