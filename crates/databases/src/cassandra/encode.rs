//! Serializes a column of Arrow as values of a CQL type.

use super::wire::{cell, cql_name, exact, intermediate, members, mismatch, parse_duration, put_cell, put_vint};
use crate::database::convert::for_writing;
use crate::database::keys::first_altered;
use crate::database::mapping::Storage;
use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, BinaryArray, BinaryBuilder, StructArray, UInt32Array,
};
use arrow::compute::{is_null, nullif, take};
use arrow::datatypes::{
    DataType, Date32Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, Time64NanosecondType,
    TimestampMillisecondType,
};
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use highwater_core::batch::from_arrow;
use highwater_core::batch::variant::{is_variant, variants_as_json};
use highwater_core::error::{Error, Result};
use scylla::frame::response::result::{CollectionType, ColumnType, NativeType};
use std::net::IpAddr;
use uuid::Uuid;

/// The digits of a second that a `timestamp` has. Further ones are dropped.
const TIMESTAMP_DIGITS: u8 = 3;

/// The serialized values of `column`.
///
/// # Errors
/// `Invalid` if the types are incompatible, even without rows; `Data` for a value that `cql_type` cannot hold.
pub(super) fn encode(column: &ArrayRef, cql_type: &ColumnType) -> Result<BinaryArray> {
    use CollectionType::{List, Map, Set};
    match (column.data_type(), cql_type) {
        (variant, ColumnType::Native(NativeType::Text)) if is_variant(variant) => {
            encode(&variants_as_json(column), cql_type)
        }
        (variant, _) if is_variant(variant) => Err(mismatch(variant, cql_type)),
        (arrow_type, ColumnType::Native(native)) => {
            let to = intermediate(arrow_type, native).ok_or_else(|| mismatch(arrow_type, cql_type))?;
            scalars(&exact(column, for_writing(column, &to, Some(TIMESTAMP_DIGITS))?, &cql_name(cql_type))?, native)
        }
        (DataType::List(_), ColumnType::Collection { typ: List(element) | Set(element), .. }) => {
            let list = column.as_list::<i32>();
            collections(column, list.offsets(), &[(list.values(), element)])
        }
        (DataType::Map(..), ColumnType::Collection { typ: Map(key, value), .. }) => {
            let map = column.as_map();
            collections(column, map.offsets(), &[(map.keys(), key), (map.values(), value)])
        }
        (DataType::List(_), ColumnType::Vector { typ, dimensions }) => vectors(column, typ, *dimensions),
        (DataType::Struct(_), _) => structs(column.as_struct(), cql_type),
        (arrow_type, _) => Err(mismatch(arrow_type, cql_type)),
    }
}

/// The first of the `values` of a key that `cql_type` would [change](crate::database::keys).
pub(super) fn first_altered_key(values: &ArrayRef, cql_type: &ColumnType) -> Option<usize> {
    use CollectionType::{List, Set};
    match (values.data_type(), cql_type) {
        (DataType::Timestamp(..), _) => {
            first_altered(values, &Storage::Scalar(values.data_type().clone()), TIMESTAMP_DIGITS.into())
        }
        (_, ColumnType::Native(NativeType::Float)) => first_altered(values, &Storage::Scalar(DataType::Float32), 0),
        (_, ColumnType::Native(NativeType::Varint | NativeType::Decimal)) => {
            first_altered(values, &Storage::Numeric, 0)
        }
        (DataType::List(_), ColumnType::Collection { typ: List(element) | Set(element), .. }) => {
            let is_altered = |list: ArrayRef| first_altered_key(&list, element).is_some();
            values.as_list::<i32>().iter().position(|list| list.is_some_and(is_altered))
        }
        (DataType::Struct(fields), _) => {
            let members = members(fields, cql_type).ok()?;
            let mut parts = values.as_struct().columns().iter().zip(members);
            parts.find_map(|(part, (_, cql_type))| first_altered_key(part, cql_type))
        }
        _ => None,
    }
}

/// Serializes `column`, which has the [`intermediate`] type for `cql_type`.
fn scalars(column: &ArrayRef, cql_type: &NativeType) -> Result<BinaryArray> {
    Ok(match cql_type {
        NativeType::Boolean => column.as_boolean().iter().map(|value| value.map(|value| [u8::from(value)])).collect(),
        NativeType::TinyInt => numbers::<Int8Type, _>(column, i8::to_be_bytes),
        NativeType::SmallInt => numbers::<Int16Type, _>(column, i16::to_be_bytes),
        NativeType::Int => numbers::<Int32Type, _>(column, i32::to_be_bytes),
        NativeType::BigInt => numbers::<Int64Type, _>(column, i64::to_be_bytes),
        NativeType::Float => numbers::<Float32Type, _>(column, f32::to_be_bytes),
        NativeType::Double => numbers::<Float64Type, _>(column, f64::to_be_bytes),
        // days are unsigned, with 1970 in the middle
        NativeType::Date => numbers::<Date32Type, _>(column, |days| (days ^ i32::MIN).to_be_bytes()),
        NativeType::Time => numbers::<Time64NanosecondType, _>(column, i64::to_be_bytes),
        NativeType::Timestamp => numbers::<TimestampMillisecondType, _>(column, i64::to_be_bytes),
        NativeType::Blob => column.as_binary::<i32>().clone(),
        NativeType::Text => column.as_string::<i32>().clone().into(),
        NativeType::Counter => {
            let error = Error::invalid("a counter cannot be written, because a repeated write would count twice");
            return Err(error.help("count in the query, and write the result to a bigint"));
        }
        _ => each_valid(column, |row, out| {
            let text = column.as_string::<i32>().value(row);
            let wrong =
                || Error::data(format!("'{text:.100}' is no {}", cql_name(&ColumnType::Native(cql_type.clone()))));
            parse(text, cql_type).map(|value| out.extend(value)).ok_or_else(wrong)
        })?,
    })
}

fn numbers<T: ArrowPrimitiveType, B: AsRef<[u8]>>(column: &ArrayRef, bytes: impl Fn(T::Native) -> B) -> BinaryArray {
    column.as_primitive::<T>().iter().map(|value| value.map(&bytes)).collect()
}

fn parse(text: &str, cql_type: &NativeType) -> Option<Vec<u8>> {
    match cql_type {
        NativeType::Ascii => text.is_ascii().then(|| text.into()),
        NativeType::Uuid => Some(Uuid::parse_str(text).ok()?.as_bytes().into()),
        NativeType::Timeuuid => {
            Some(Uuid::parse_str(text).ok().filter(|id| id.get_version_num() == 1)?.as_bytes().into())
        }
        NativeType::Inet => Some(match text.parse().ok()? {
            IpAddr::V4(address) => address.octets().into(),
            IpAddr::V6(address) => address.octets().into(),
        }),
        NativeType::Varint => Some(text.parse::<BigInt>().ok()?.to_signed_bytes_be()),
        NativeType::Decimal => {
            let (digits, scale) = text.parse::<BigDecimal>().ok()?.into_bigint_and_exponent();
            Some([&i32::try_from(scale).ok()?.to_be_bytes()[..], &digits.to_signed_bytes_be()].concat())
        }
        NativeType::Duration => parse_duration(text),
        _ => None,
    }
}

/// Serializes the rows of `column` that are not NULL by `write`.
fn each_valid(column: &dyn Array, mut write: impl FnMut(usize, &mut Vec<u8>) -> Result<()>) -> Result<BinaryArray> {
    let (mut values, mut value) = (BinaryBuilder::new(), Vec::new());
    for row in 0..column.len() {
        value.clear();
        let written = column.is_valid(row).then(|| write(row, &mut value)).transpose()?;
        values.append_option(written.map(|()| &value));
    }
    Ok(values.finish())
}

/// Serializes the elements of the lists or maps in `column`. `values` may have others, outside a slice or behind NULL.
fn elements(column: &ArrayRef, offsets: &[i32], values: &ArrayRef, cql_type: &ColumnType) -> Result<BinaryArray> {
    let rows = (0..column.len()).filter(|row| column.is_valid(*row));
    let used = UInt32Array::from_iter_values(rows.flat_map(|row| offsets[row] as u32..offsets[row + 1] as u32));
    let elements = encode(&take(values, &used, None).map_err(from_arrow)?, cql_type)?;
    match elements.null_count() {
        0 => Ok(elements),
        _ => Err(Error::data("a Cassandra collection cannot hold NULL")),
    }
}

/// Serializes lists and sets, whose entries have one part, or maps, whose entries have two.
fn collections(column: &ArrayRef, offsets: &[i32], parts: &[(&ArrayRef, &ColumnType)]) -> Result<BinaryArray> {
    let parts = parts.iter().map(|(values, cql_type)| elements(column, offsets, values, cql_type));
    let (parts, mut entries) = (parts.collect::<Result<Vec<_>>>()?, 0..);
    each_valid(column, |row, out| {
        let count = offsets[row + 1] - offsets[row];
        out.extend(count.to_be_bytes());
        for entry in entries.by_ref().take(count as usize) {
            parts.iter().for_each(|part| put_cell(out, cell(part, entry)));
        }
        Ok(())
    })
}

fn vectors(column: &ArrayRef, element: &ColumnType, dimensions: u16) -> Result<BinaryArray> {
    let list = column.as_list::<i32>();
    let values = elements(column, list.offsets(), list.values(), element)?;
    let mut values = values.iter().flatten();
    each_valid(column, |row, out| {
        if list.value_length(row) != i32::from(dimensions) {
            return Err(Error::data(format!(
                "the Cassandra vector has {dimensions} elements, not {}",
                list.value_length(row)
            )));
        }
        for value in values.by_ref().take(dimensions.into()) {
            if element.type_size_for_vector().is_none() {
                put_vint(out, value.len() as u64);
            }
            out.extend(value);
        }
        Ok(())
    })
}

/// Serializes tuples and user-defined types. Fields that only the server has are NULL.
fn structs(column: &StructArray, cql_type: &ColumnType) -> Result<BinaryArray> {
    // a value that ends early would be another partition key than the one that other clients write
    let count = match cql_type {
        ColumnType::UserDefinedType { definition, .. } => definition.field_types.len(),
        _ => column.num_columns(),
    };
    let (mut fields, absent) = (vec![None; count], is_null(column).map_err(from_arrow)?);
    for (values, (index, cql_type)) in column.columns().iter().zip(members(column.fields(), cql_type)?) {
        // the fields of a ROW that is NULL may have any value
        fields[index] = Some(encode(&nullif(values, &absent).map_err(from_arrow)?, cql_type)?);
    }
    each_valid(column, |row, out| {
        fields.iter().for_each(|field| put_cell(out, field.as_ref().and_then(|field| cell(field, row))));
        Ok(())
    })
}
