//! Reads serialized values of a CQL type into a column of Arrow.

use super::wire::{
    Cell, exact, fixed, format_duration, intermediate, malformed, members, mismatch, take, take_cell, take_int,
    take_vint,
};
use crate::database::convert::for_reading;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Date32Array, Float32Array, Float64Array, Int8Array,
    Int16Array, Int32Array, Int64Array, ListArray, MapArray, StringArray, StructArray, Time64NanosecondArray,
    TimestampMillisecondArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, FieldRef, Fields};
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use highwater_core::batch::variant::is_variant;
use highwater_core::batch::{from_arrow, type_name};
use highwater_core::error::{Error, Result};
use highwater_format::out_of_range;
use highwater_format::variant::text::parse_texts;
use scylla::frame::response::result::{CollectionType, ColumnType, NativeType};
use std::net::IpAddr;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum scale of a decimal that is written without an exponent.
const PLAIN_SCALE_MAX: u32 = 1000;

/// The column of type `arrow_type` that has the values of `cells`.
///
/// # Errors
/// `Invalid` if the types are incompatible, even without cells; `Data` for a value that `arrow_type` cannot hold.
pub(super) fn decode(cells: &[Cell], cql_type: &ColumnType, arrow_type: &DataType) -> Result<ArrayRef> {
    use CollectionType::{List, Map, Set};
    match (arrow_type, cql_type) {
        (_, ColumnType::Native(NativeType::Text)) if is_variant(arrow_type) => {
            let texts = decode(cells, cql_type, &DataType::Utf8)?;
            exact(&texts, parse_texts(texts.as_string()), &type_name(arrow_type))
        }
        _ if is_variant(arrow_type) => Err(mismatch(arrow_type, cql_type)),
        (_, ColumnType::Native(native)) if intermediate(arrow_type, native).is_some() => {
            let stored = scalars(cells, native)?;
            let column = exact(&stored, for_reading(&stored, arrow_type)?, &type_name(arrow_type))?;
            out_of_range(&column).map_or(Ok(column), |reason| Err(Error::data(reason)))
        }
        (DataType::List(field), ColumnType::Collection { typ: List(element) | Set(element), .. }) => {
            lists(cells, split(cells, take_int, take_cell)?, element, field)
        }
        (DataType::List(field), ColumnType::Vector { typ, dimensions }) => {
            let elements = split(cells, |_| Ok((*dimensions).into()), |bytes| take_element(bytes, typ))?;
            lists(cells, elements, typ, field)
        }
        (DataType::Map(field, sorted), ColumnType::Collection { typ: Map(key, value), .. }) => {
            let DataType::Struct(parts) = field.data_type() else { return Err(mismatch(arrow_type, cql_type)) };
            let (offsets, entries) = split(cells, take_int, |bytes| Ok((take_cell(bytes)?, take_cell(bytes)?)))?;
            let (keys, values): (Vec<Cell>, Vec<Cell>) = entries.into_iter().unzip();
            let columns =
                vec![decode(&keys, key, parts[0].data_type())?, decode(&values, value, parts[1].data_type())?];
            let entries = StructArray::try_new(parts.clone(), columns, None).map_err(from_arrow)?;
            Ok(Arc::new(
                MapArray::try_new(Arc::clone(field), offsets, entries, Some(nulls(cells)), *sorted)
                    .map_err(from_arrow)?,
            ))
        }
        (DataType::Struct(fields), _) => structs(cells, cql_type, fields),
        _ => Err(mismatch(arrow_type, cql_type)),
    }
}

/// Reads `cells` into the [`intermediate`] type for `cql_type`.
fn scalars(cells: &[Cell], cql_type: &NativeType) -> Result<ArrayRef> {
    let long = |bytes: &[u8]| fixed(bytes).map(i64::from_be_bytes);
    match cql_type {
        NativeType::Boolean => each::<BooleanArray, _>(cells, |bytes| Ok(bytes != [0])),
        NativeType::TinyInt => each::<Int8Array, _>(cells, |bytes| fixed(bytes).map(i8::from_be_bytes)),
        NativeType::SmallInt => each::<Int16Array, _>(cells, |bytes| fixed(bytes).map(i16::from_be_bytes)),
        NativeType::Int => each::<Int32Array, _>(cells, |bytes| fixed(bytes).map(i32::from_be_bytes)),
        NativeType::BigInt | NativeType::Counter => each::<Int64Array, _>(cells, long),
        NativeType::Float => each::<Float32Array, _>(cells, |bytes| fixed(bytes).map(f32::from_be_bytes)),
        NativeType::Double => each::<Float64Array, _>(cells, |bytes| fixed(bytes).map(f64::from_be_bytes)),
        NativeType::Date => each::<Date32Array, _>(cells, |bytes| Ok(i32::from_be_bytes(fixed(bytes)?) ^ i32::MIN)),
        NativeType::Time => each::<Time64NanosecondArray, _>(cells, long),
        NativeType::Timestamp => each::<TimestampMillisecondArray, _>(cells, long),
        NativeType::Blob | NativeType::Text | NativeType::Ascii => Ok(Arc::new(BinaryArray::from(cells.to_vec()))),
        _ => each::<StringArray, _>(cells, |bytes| text(bytes, cql_type)),
    }
}

/// Reads each cell by `read`. CQL allows a value of no bytes for most types, which drivers take for NULL.
fn each<A: Array + From<Vec<Option<T>>> + 'static, T>(
    cells: &[Cell],
    read: impl Fn(&[u8]) -> Result<T>,
) -> Result<ArrayRef> {
    let values = cells.iter().map(|cell| cell.filter(|bytes| !bytes.is_empty()).map(&read).transpose());
    Ok(Arc::new(A::from(values.collect::<Result<_>>()?)))
}

fn text(mut bytes: &[u8], cql_type: &NativeType) -> Result<String> {
    Ok(match cql_type {
        NativeType::Uuid | NativeType::Timeuuid => Uuid::from_bytes(fixed(bytes)?).to_string(),
        NativeType::Inet if bytes.len() == 4 => IpAddr::from(fixed::<4>(bytes)?).to_string(),
        NativeType::Inet => IpAddr::from(fixed::<16>(bytes)?).to_string(),
        NativeType::Varint => BigInt::from_signed_bytes_be(bytes).to_string(),
        NativeType::Decimal => {
            let scale = take_int(&mut bytes)?;
            let number = BigDecimal::new(BigInt::from_signed_bytes_be(bytes), scale.into());
            if scale.unsigned_abs() <= PLAIN_SCALE_MAX {
                number.to_plain_string()
            } else {
                number.to_scientific_notation()
            }
        }
        NativeType::Duration => format_duration(bytes)?,
        _ => return Err(malformed()),
    })
}

fn nulls(cells: &[Cell]) -> NullBuffer {
    cells.iter().map(Option::is_some).collect()
}

/// Splits collections into their entries. Returns the offsets of each collection among these, too.
fn split<'a, T>(
    cells: &[Cell<'a>],
    count: impl Fn(&mut &'a [u8]) -> Result<i32>,
    entry: impl Fn(&mut &'a [u8]) -> Result<T>,
) -> Result<(OffsetBuffer<i32>, Vec<T>)> {
    let (mut lengths, mut entries) = (Vec::new(), Vec::new());
    for cell in cells {
        let before = entries.len();
        if let Some(mut bytes) = *cell {
            for _ in 0..count(&mut bytes)? {
                entries.push(entry(&mut bytes)?);
            }
        }
        lengths.push(entries.len() - before);
    }
    Ok((OffsetBuffer::from_lengths(lengths), entries))
}

/// The next element of a vector.
fn take_element<'a>(bytes: &mut &'a [u8], element: &ColumnType) -> Result<Cell<'a>> {
    let length = element.type_size_for_vector().map_or_else(|| take_vint(bytes).map(|length| length as usize), Ok)?;
    take(bytes, length).map(Some)
}

fn lists(
    cells: &[Cell],
    (offsets, elements): (OffsetBuffer<i32>, Vec<Cell>),
    cql_type: &ColumnType,
    field: &FieldRef,
) -> Result<ArrayRef> {
    let values = decode(&elements, cql_type, field.data_type())?;
    Ok(Arc::new(ListArray::try_new(Arc::clone(field), offsets, values, Some(nulls(cells))).map_err(from_arrow)?))
}

fn structs(cells: &[Cell], cql_type: &ColumnType, fields: &Fields) -> Result<ArrayRef> {
    let mut columns = Vec::new();
    for (field, (index, cql_type)) in fields.iter().zip(members(fields, cql_type)?) {
        let values = cells.iter().map(|cell| member(cell.unwrap_or_default(), index)).collect::<Result<Vec<_>>>()?;
        columns.push(decode(&values, cql_type, field.data_type())?);
    }
    Ok(Arc::new(StructArray::try_new(fields.clone(), columns, Some(nulls(cells))).map_err(from_arrow)?))
}

/// Field `index` of a value, which ends early if it was written before the type got more fields.
fn member(mut bytes: &[u8], index: usize) -> Result<Cell<'_>> {
    (0..=index).try_fold(None, |_, _| if bytes.is_empty() { Ok(None) } else { take_cell(&mut bytes) })
}
