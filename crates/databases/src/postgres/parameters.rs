//! The values of a column as one parameter: an array in PostgreSQL's binary format, and the SQL that takes it apart.

use super::target::quoted;
use crate::database::convert::{for_writing, json_texts};
use crate::database::mapping::{Mapping, Storage};
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::datatypes::{
    DataType, Date32Type, Field, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    Time64MicrosecondType, TimestampMicrosecondType, UInt8Type, UInt16Type, UInt32Type,
};
use bytes::{BufMut, BytesMut};
use highwater_core::batch::from_arrow;
use highwater_core::batch::variant::is_variant;
use highwater_core::error::Result;
use std::sync::Arc;
use tokio_postgres::types::{IsNull, Kind, ToSql, Type, to_sql_checked};

/// From 1970, where our times begin, to 2000, where PostgreSQL's do.
const DAYS: i32 = 10_957;
const MICROS: i64 = 946_684_800_000_000;

/// `unnest($1::bigint[], …) AS r(c0, …)` for `columns` of the table. If it is `numbered`, `r.n` counts its rows from 1.
pub(super) fn unnest(mapping: &Mapping, columns: &[usize], numbered: bool) -> String {
    let array = |(place, column): (usize, &usize)| {
        format!("${}::{}", place + 1, array_type(mapping.schema.field(*column).data_type()).0)
    };
    let arrays = columns.iter().enumerate().map(array).collect::<Vec<_>>().join(", ");
    let names = columns.iter().map(|column| format!("c{column}")).collect::<Vec<_>>().join(", ");
    if numbered {
        format!("unnest({arrays}) WITH ORDINALITY AS r({names}, n)")
    } else {
        format!("unnest({arrays}) AS r({names})")
    }
}

/// The value of `column` in a row of [`unnest`], in the server's type. That has neither a length nor a domain, to which a cast would cut.
pub(super) fn converted(mapping: &Mapping, column: usize) -> String {
    let (remote, value) = (&mapping.columns[column], format!("r.c{column}"));
    let to = &remote.base;
    match (mapping.schema.field(column).data_type(), &remote.storage) {
        (DataType::List(item), Storage::Array(_)) if is_variant(item.data_type()) => {
            format!("CASE WHEN {value} IS NOT NULL THEN ARRAY(SELECT json_array_elements({value}::json))::{to} END")
        }
        (DataType::List(_), Storage::Array(_)) => {
            format!(
                "CASE WHEN {value} IS NOT NULL THEN ARRAY(SELECT json_array_elements_text({value}::json))::{to} END"
            )
        }
        // a direct cast would keep only 15 digits
        (DataType::Float32 | DataType::Float64, _) if to == "numeric" => format!("{value}::text::numeric"),
        (DataType::Decimal128(..) | DataType::UInt64, _) => format!("{value}::numeric::{to}"),
        _ => format!("{value}::{to}"),
    }
}

/// The condition that row `t` has the key in a row of [`unnest`].
pub(super) fn equals(mapping: &Mapping) -> String {
    Vec::from_iter(mapping.key.iter().map(|column| equal(mapping, *column))).join(" AND ")
}

/// The condition that row `t` has the value of `column` in a row of [`unnest`].
pub(super) fn equal(mapping: &Mapping, column: usize) -> String {
    let remote = &mapping.columns[column];
    format!("t.{}::{} = {}", quoted(&remote.name), remote.base, converted(mapping, column))
}

/// The type of the array that has the values of a column of `data_type`, after [`Values::new`], in SQL and for the driver.
fn array_type(data_type: &DataType) -> (&'static str, Type) {
    match data_type {
        DataType::Boolean => ("boolean[]", Type::BOOL_ARRAY),
        DataType::Int8 | DataType::Int16 | DataType::UInt8 => ("smallint[]", Type::INT2_ARRAY),
        DataType::Int32 | DataType::UInt16 => ("integer[]", Type::INT4_ARRAY),
        DataType::Int64 | DataType::UInt32 => ("bigint[]", Type::INT8_ARRAY),
        DataType::Float32 => ("real[]", Type::FLOAT4_ARRAY),
        DataType::Float64 => ("double precision[]", Type::FLOAT8_ARRAY),
        DataType::Binary => ("bytea[]", Type::BYTEA_ARRAY),
        DataType::Date32 => ("date[]", Type::DATE_ARRAY),
        DataType::Time64(_) => ("time[]", Type::TIME_ARRAY),
        DataType::Timestamp(_, None) => ("timestamp[]", Type::TIMESTAMP_ARRAY),
        DataType::Timestamp(_, Some(_)) => ("timestamptz[]", Type::TIMESTAMPTZ_ARRAY),
        _ => ("text[]", Type::TEXT_ARRAY),
    }
}

/// The values of a column, as a parameter.
#[derive(Debug)]
pub(super) struct Values(ArrayRef);

impl Values {
    /// The values of column `index` of `mapping`, with the declared spelling of fields in JSON. A key keeps them in lower case, so that it
    /// still finds the rows that earlier releases wrote.
    pub(super) fn as_declared(column: &ArrayRef, mapping: &Mapping, index: usize) -> Result<Self> {
        if column.data_type().is_nested() && !mapping.key.contains(&index) {
            return Ok(Values(as_json(column, mapping.schema.field(index))?));
        }
        Values::new(column)
    }

    /// The values of `column`. Numbers that PostgreSQL has no binary array of become text, nested values JSON.
    pub(super) fn new(column: &ArrayRef) -> Result<Self> {
        Ok(Values(match column.data_type() {
            DataType::Decimal128(..) | DataType::UInt64 => for_writing(column, &DataType::Utf8, None)?,
            nested if nested.is_nested() => as_json(column, &Field::new("v", nested.clone(), true))?,
            _ => Arc::clone(column),
        }))
    }
}

/// The JSON of the values of `field` as texts, because bytes would be sent as `bytea`.
fn as_json(column: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    Ok(Arc::new(StringArray::try_from_binary(json_texts(column, field)?).map_err(from_arrow)?))
}

impl ToSql for Values {
    fn to_sql(
        &self,
        array: &Type,
        out: &mut BytesMut,
    ) -> std::result::Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        let column = &self.0;
        // Times with and without a zone have the same bytes.
        let is_time = matches!(column.data_type(), DataType::Timestamp(..))
            && [Type::TIMESTAMP_ARRAY, Type::TIMESTAMPTZ_ARRAY].contains(array);
        let element = match array.kind() {
            Kind::Array(element) if is_time || *array == array_type(column.data_type()).1 => element,
            _ => return Err(format!("{array} is no array of {}", column.data_type()).into()),
        };
        // one dimension, whose index begins with 1
        out.put_i32(1);
        out.put_i32(i32::from(column.null_count() > 0));
        out.put_u32(element.oid());
        out.put_i32(i32::try_from(column.len())?);
        out.put_i32(1);
        match column.data_type() {
            DataType::Boolean => put(out, column.as_boolean().iter(), |out, value| out.put_u8(value.into())),
            DataType::Int8 => {
                put(out, column.as_primitive::<Int8Type>().iter(), |out, value| out.put_i16(value.into()))
            }
            DataType::UInt8 => {
                put(out, column.as_primitive::<UInt8Type>().iter(), |out, value| out.put_i16(value.into()));
            }
            DataType::Int16 => put(out, column.as_primitive::<Int16Type>().iter(), BufMut::put_i16),
            DataType::UInt16 => {
                put(out, column.as_primitive::<UInt16Type>().iter(), |out, value| out.put_i32(value.into()));
            }
            DataType::Int32 => put(out, column.as_primitive::<Int32Type>().iter(), BufMut::put_i32),
            DataType::UInt32 => {
                put(out, column.as_primitive::<UInt32Type>().iter(), |out, value| out.put_i64(value.into()));
            }
            DataType::Int64 => put(out, column.as_primitive::<Int64Type>().iter(), BufMut::put_i64),
            DataType::Float32 => put(out, column.as_primitive::<Float32Type>().iter(), BufMut::put_f32),
            DataType::Float64 => put(out, column.as_primitive::<Float64Type>().iter(), BufMut::put_f64),
            DataType::Date32 => {
                put(out, column.as_primitive::<Date32Type>().iter(), |out, days| {
                    out.put_i32(days.saturating_sub(DAYS))
                });
            }
            DataType::Time64(_) => put(out, column.as_primitive::<Time64MicrosecondType>().iter(), BufMut::put_i64),
            DataType::Timestamp(..) => {
                put(out, column.as_primitive::<TimestampMicrosecondType>().iter(), |out, time| {
                    out.put_i64(time.saturating_sub(MICROS));
                })
            }
            DataType::Utf8 => put(out, column.as_string::<i32>().iter(), |out, text| out.put_slice(text.as_bytes())),
            DataType::Binary => put(out, column.as_binary::<i32>().iter(), BufMut::put_slice),
            other => return Err(format!("there is no array of {other}").into()),
        }
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// Writes each value after its length, which for NULL is -1.
fn put<T>(out: &mut BytesMut, values: impl Iterator<Item = Option<T>>, write: impl Fn(&mut BytesMut, T)) {
    for value in values {
        let at = out.len();
        out.put_i32(-1);
        if let Some(value) = value {
            write(out, value);
            let length =
                i32::try_from(out.len() - at - 4).expect("a value is smaller than a message, which has 1 GiB at most");
            out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        }
    }
}
