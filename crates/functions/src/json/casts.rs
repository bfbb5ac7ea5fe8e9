//! Casts from and to VARIANT, at any depth.
//!
//! These functions convert only the variants in a value, and an ordinary cast does the rest. So a variant that is cast to a scalar becomes a
//! text first, and follows the rules for texts in its dialect and time zone.

use super::constructors::documents;
use crate::json_text::is_valid;
use crate::rowwise::Rowwise;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StringArray, StructArray, new_empty_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion_common::{Result, ScalarValue, exec_datafusion_err};
use datafusion_expr::{Expr, lit};
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::type_name;
use highwater_core::batch::variant::{has_variant, is_variant, json_texts, retype};
use highwater_format::column_mapping::find;
use highwater_format::json::read_values;
use highwater_format::variant::numbers::canonical_number;
use highwater_format::variant::text::plain_text;
use std::borrow::Cow;
use std::sync::Arc;

/// The name of the function that [`as_text`] calls.
pub const AS_TEXT: &str = "variant_text";
/// The name of the function that [`as_json`] calls.
pub const AS_JSON: &str = "variant_json";

/// A variant as `->>` returns it: a string has no quotes, and `null` is NULL.
pub fn as_text(variant: Expr) -> Expr {
    let values = |columns: &[ArrayRef], result: &DataType| convert(&columns[0], result, false);
    Rowwise::new(AS_TEXT, text_types, values).partial().transparent().planned().call(vec![variant])
}

/// The JSON text of a variant.
pub fn as_json(variant: Expr) -> Expr {
    let function = Rowwise::new(AS_JSON, text_types, |columns, _| Ok(Opaque::content(&columns[0])?));
    function.partial().transparent().planned().call(vec![variant])
}

fn text_types(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    Ok((given.to_vec(), DataType::Utf8))
}

/// Prepares `value`, of type `given`, for a cast to `wanted`, and returns it with its new type. If `is_lenient`, a part that does not fit is NULL.
pub fn convert_variants(
    value: Expr,
    given: &DataType,
    wanted: &DataType,
    is_lenient: bool,
) -> Result<(Expr, DataType)> {
    let result = converted_type(given, wanted)?;
    if result == *given {
        return Ok((value, result));
    }
    let types = |given: &[DataType]| Ok((given.to_vec(), converted_type(&given[0], &given[1])?));
    let function = if is_lenient {
        Rowwise::new("try_cast_variant", types, |columns, _| convert(&columns[0], columns[1].data_type(), true))
    } else {
        Rowwise::new("cast_variant", types, |columns, _| convert(&columns[0], columns[1].data_type(), false))
    };
    Ok((function.transparent().planned().call(vec![value, lit(ScalarValue::try_from(wanted)?)]), result))
}

fn converted_type(given: &DataType, wanted: &DataType) -> Result<DataType> {
    Ok(convert(&new_empty_array(given), wanted, false)?.data_type().clone())
}

pub(super) fn convert(values: &ArrayRef, wanted: &DataType, is_lenient: bool) -> Result<ArrayRef> {
    let given = values.data_type();
    let nulls = values.nulls().cloned();
    Ok(match (given, wanted) {
        _ if given == wanted || given.is_null() || !(has_variant(given) || has_variant(wanted)) => Arc::clone(values),
        _ if is_variant(wanted) => to_variants(values, is_lenient)?,
        _ if is_variant(given) => from_variants(&json_texts(values), wanted, is_lenient)?,
        (DataType::List(own), DataType::List(other)) => {
            let lists = values.as_list::<i32>();
            let (offsets, elements) = used_elements(lists.offsets(), lists.values());
            let elements = convert(&elements, other.data_type(), is_lenient)?;
            Arc::new(ListArray::try_new(field_for(own, &elements), offsets, elements, nulls)?)
        }
        (DataType::Map(own, sorted), DataType::Map(other, _)) => {
            let (offsets, entries) = used_elements(values.as_map().offsets(), values.as_map().entries());
            let entries = convert(&entries, other.data_type(), is_lenient)?;
            Arc::new(MapArray::try_new(
                retype(own, entries.data_type()),
                offsets,
                entries.as_struct().clone(),
                nulls,
                *sorted,
            )?)
        }
        (DataType::Struct(own), DataType::Struct(others)) => {
            let by_position = own.len() == others.len() && own.iter().any(|field| find(others, field.name()).is_none());
            let mut columns = values.as_struct().columns().to_vec();
            for (place, column) in columns.iter_mut().enumerate() {
                if let Some(other) = if by_position { Some(place) } else { find(others, own[place].name()) } {
                    *column = convert(column, others[other].data_type(), is_lenient)?;
                }
            }
            let fields = own.iter().zip(&columns).map(|(field, column)| field_for(field, column)).collect();
            Arc::new(StructArray::try_new(fields, columns, nulls)?)
        }
        _ => Arc::clone(values),
    })
}

/// The elements of a slice of lists, with their offsets. Those of other rows must not make its cast fail.
fn used_elements(offsets: &OffsetBuffer<i32>, elements: &dyn Array) -> (OffsetBuffer<i32>, ArrayRef) {
    (OffsetBuffer::from_lengths(offsets.lengths()), elements.slice(offsets[0] as usize, offsets.lengths().sum()))
}

/// `field` for its `converted` values, which may have become NULL.
fn field_for(field: &FieldRef, converted: &ArrayRef) -> FieldRef {
    if field.data_type() == converted.data_type() {
        return Arc::clone(field);
    }
    Arc::new(field.as_ref().clone().with_data_type(converted.data_type().clone()).with_nullable(true))
}

fn to_variants(values: &ArrayRef, is_lenient: bool) -> Result<ArrayRef> {
    if !is_lenient || !values.data_type().is_string() {
        return Ok(Opaque::Variant.wrap(documents(values)?));
    }
    let texts = cast(values, &DataType::Utf8)?;
    let valid = texts.as_string::<i32>().iter().map(|text| text.filter(|text| is_valid(text)).map(str::trim));
    Ok(Opaque::Variant.wrap(valid.collect::<StringArray>()))
}

fn from_variants(texts: &StringArray, wanted: &DataType, is_lenient: bool) -> Result<ArrayRef> {
    if wanted.is_nested() {
        let failure = |reason| exec_datafusion_err!("cannot cast a VARIANT to {}: {reason}", type_name(wanted));
        return read_values(texts, wanted, is_lenient).map_err(failure);
    }
    // 5.0 and 1e2 are whole numbers
    let whole = |json: &str| (wanted.is_integer() && json.contains(['.', 'e', 'E'])).then(|| canonical_number(json))?;
    let texts = texts.iter().map(|json| whole(json?).map(Cow::Owned).or_else(|| plain_text(json?)));
    Ok(Arc::new(texts.collect::<StringArray>()))
}
