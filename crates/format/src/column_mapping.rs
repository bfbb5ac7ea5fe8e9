//! Maps the columns of a file to those that a table declares.
//!
//! Parquet and Avro files bring their own columns. The table's columns are found in them by name, in the exact case or else in any case.
//! Values are cast where none can be lost: to a wider number, another unit of time, another representation of text. Integers may also
//! become narrower; a value that does not fit is an error of its row, never NULL.

use crate::BadRecord;
use crate::declared::{only, with_names};
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray, UInt32Array, new_null_array};
use arrow::compute::{CastOptions, cast_with_options, take};
use arrow::datatypes::{
    DataType, Field, FieldRef, Fields, Schema, SchemaRef, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType,
};
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use highwater_core::batch::{Batch, batch_of, type_name};
use highwater_core::error::{Error, Result, nearest};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Treatment of a table's column that a file does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// An error.
    Refused,
    /// NULL in each row.
    Null,
}

/// A mapping from the rows of one file to those of a table.
#[derive(Debug)]
pub struct ColumnMapping {
    schema: SchemaRef,
    /// The columns of `schema` under their declared names.
    named: SchemaRef,
    /// Indexes of the file's columns that are read, in ascending order.
    reads: Vec<usize>,
    /// For each column of the table its place in `reads`; None if the file does not have it.
    places: Vec<Option<usize>>,
}

impl ColumnMapping {
    /// Matches the columns of `table` with those of `file`.
    pub fn new(file: &Fields, table: &SchemaRef, missing: Missing) -> Result<ColumnMapping> {
        let mut found = Vec::new();
        let named = with_names(table);
        for column in named.fields() {
            let Some(index) = find(file, column.name()) else {
                found.push(None);
                let wrong = match missing {
                    Missing::Null if column.is_nullable() => continue,
                    Missing::Null => format!("it has no column \"{}\", which is NOT NULL", column.name()),
                    Missing::Refused => format!("it has no column \"{}\"", column.name()),
                };
                let names = || file.iter().map(|field| field.name().as_str());
                return Err(Error::data(wrong).help(match nearest(column.name(), names()) {
                    Some(near) => format!("did you mean \"{near}\"?"),
                    None => format!("its columns are {}", names().collect::<Vec<_>>().join(", ")),
                }));
            };
            let (from, to) = (file[index].data_type(), column.data_type());
            if !fits(from, to) {
                let wrong = format!(
                    "column \"{}\" is {} in the file and {} in the table",
                    column.name(),
                    type_name(from),
                    type_name(to)
                );
                return Err(
                    Error::data(wrong).help("declare the column as it is in the file, and CAST it in the query")
                );
            }
            found.push(Some(index));
        }
        let reads: Vec<usize> = found.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect();
        let place = |index: &Option<usize>| index.and_then(|index| reads.binary_search(&index).ok());
        Ok(ColumnMapping { schema: Arc::clone(table), places: found.iter().map(place).collect(), reads, named })
    }

    /// Indexes of the file's columns that must be read, in ascending order.
    pub fn reads(&self) -> &[usize] {
        &self.reads
    }

    /// Makes rows of the table. `columns` are the file's columns that `reads` returns, with `rows` rows each.
    pub fn apply(&self, columns: &[ArrayRef], rows: usize) -> Result<Batch, BadRecord> {
        let mut mapped = Vec::with_capacity(self.places.len());
        for ((place, field), own) in self.places.iter().zip(self.named.fields()).zip(self.schema.fields()) {
            let column = match place {
                None => new_null_array(field.data_type(), rows),
                Some(place) => cast(&columns[*place], field.data_type())
                    .map_err(|reason| bad_row(&columns[*place], field, reason))?,
            };
            if !field.is_nullable() && column.null_count() > 0 {
                let index = (0..rows).find(|row| column.is_null(*row)).unwrap_or_default();
                return Err(BadRecord {
                    index,
                    reason: format!("column \"{}\": NULL, but it is NOT NULL", field.name()),
                });
            }
            mapped.push(with_field_names(&column, own.data_type()));
        }
        let wrong = |error: Error| BadRecord { index: 0, reason: error.to_string() };
        batch_of(Arc::clone(&self.schema), mapped, rows).map_err(wrong)
    }
}

/// The first row of `column` that cannot be cast, and why.
fn bad_row(column: &ArrayRef, field: &Field, reason: String) -> BadRecord {
    let single_row = |row: u32| take(column, &UInt32Array::from(vec![row]), None).ok();
    let wrong = |row: u32| cast(&single_row(row)?, field.data_type()).err().map(|reason| (row as usize, reason));
    let (index, reason) = (0..column.len() as u32).find_map(wrong).unwrap_or((0, reason));
    BadRecord { index, reason: format!("column \"{}\": {reason}", field.name()) }
}

/// The index of the field called `name`, in the exact case or else in any case.
pub fn find(fields: &Fields, name: &str) -> Option<usize> {
    let exact = fields.iter().position(|field| field.name() == name);
    exact.or_else(|| only(fields.iter().map(|field| field.name().as_str()), name))
}

/// True if a column can be cast from `from` to `to`: every value either keeps its meaning or is reported as not fitting.
fn fits(from: &DataType, to: &DataType) -> bool {
    use DataType as T;
    let text = |kind: &DataType| matches!(kind, T::Utf8 | T::LargeUtf8 | T::Utf8View);
    let bytes = |kind: &DataType| {
        matches!(kind, T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_)) || text(kind)
    };
    match (from, to) {
        _ if from == to => true,
        (T::Null, _) => true,
        (T::Dictionary(_, value), to) => fits(value, to),
        (from, T::Decimal128(..)) if from.is_integer() => true,
        (from, to) if from.is_integer() && to.is_integer() => true,
        (T::Int8 | T::Int16 | T::UInt8 | T::UInt16 | T::Float16, T::Float32) => true,
        (T::Int64 | T::UInt64, T::Float64) => false,
        (from, T::Float64) => from.is_integer() || matches!(from, T::Float16 | T::Float32),
        // digits beyond the scale are rounded, as in CAST
        (from, T::Decimal128(..)) if from.is_decimal() => true,
        (from, T::Utf8 | T::Binary) => bytes(from),
        (T::Date64, T::Date32) => true,
        (T::Date32 | T::Date64, T::Timestamp(TimeUnit::Microsecond, None)) => true,
        (T::Timestamp(..), T::Timestamp(TimeUnit::Microsecond, _)) => true,
        (T::Time32(_) | T::Time64(_), T::Time64(TimeUnit::Microsecond)) => true,
        (T::List(from) | T::LargeList(from) | T::FixedSizeList(from, _), T::List(to)) => {
            fits(from.data_type(), to.data_type())
        }
        (T::Struct(from), T::Struct(to)) => to
            .iter()
            .all(|field| find(from, field.name()).is_none_or(|index| fits(from[index].data_type(), field.data_type()))),
        (T::Map(from, _), T::Map(to, _)) => match (from.data_type(), to.data_type()) {
            (T::Struct(from), T::Struct(to)) if from.len() == 2 && to.len() == 2 => {
                fits(from[0].data_type(), to[0].data_type()) && fits(from[1].data_type(), to[1].data_type())
            }
            _ => false,
        },
        _ => false,
    }
}

/// Casts between types for which [`fits`] is true. The error names a value that does not fit `to`.
fn cast(column: &ArrayRef, to: &DataType) -> Result<ArrayRef, String> {
    use DataType as T;
    if column.data_type() == to {
        return Ok(Arc::clone(column));
    }
    match (column.data_type(), to) {
        (T::Timestamp(..), T::Timestamp(_, zone)) => {
            // The point in time stays the same, whatever the time zone.
            let micros = plain_cast(&without_zone(column), &T::Timestamp(TimeUnit::Microsecond, None))?;
            let micros = micros.as_primitive::<TimestampMicrosecondType>().clone();
            Ok(Arc::new(micros.with_timezone_opt(zone.clone())))
        }
        (T::LargeList(item) | T::FixedSizeList(item, _), T::List(_)) => {
            cast(&plain_cast(column, &T::List(Arc::clone(item)))?, to)
        }
        (T::List(_), T::List(item)) => {
            let list = column.as_list::<i32>();
            let values = cast(list.values(), item.data_type())?;
            let list = ListArray::try_new(Arc::clone(item), list.offsets().clone(), values, list.nulls().cloned());
            Ok(Arc::new(list.map_err(|error| error.to_string())?))
        }
        (T::Struct(from), T::Struct(fields)) => {
            let parts = column.as_struct();
            let parts = parts_of(parts, from, fields)?;
            let made = StructArray::try_new_with_length(fields.clone(), parts, column.nulls().cloned(), column.len());
            Ok(Arc::new(made.map_err(|error| error.to_string())?))
        }
        (T::Map(..), T::Map(entries, ordered)) => {
            let map = column.as_map();
            let T::Struct(fields) = entries.data_type() else { return Err("it is no map".into()) };
            let (keys, values) = (cast(map.keys(), fields[0].data_type())?, cast(map.values(), fields[1].data_type())?);
            let pairs =
                StructArray::try_new(fields.clone(), vec![keys, values], None).map_err(|error| error.to_string())?;
            let made = MapArray::try_new(
                FieldRef::clone(entries),
                map.offsets().clone(),
                pairs,
                map.nulls().cloned(),
                *ordered,
            );
            Ok(Arc::new(made.map_err(|error| error.to_string())?))
        }
        _ => plain_cast(column, to),
    }
}

fn parts_of(parts: &StructArray, from: &Fields, to: &Fields) -> Result<Vec<ArrayRef>, String> {
    let part = |field: &FieldRef| {
        let Some(index) = find(from, field.name()) else { return Ok(new_null_array(field.data_type(), parts.len())) };
        cast(parts.column(index), field.data_type()).map_err(|reason| format!("field \"{}\": {reason}", field.name()))
    };
    to.iter().map(part).collect()
}

fn plain_cast(column: &ArrayRef, to: &DataType) -> Result<ArrayRef, String> {
    let made = cast_with_options(column, to, &CastOptions { safe: true, ..CastOptions::default() })
        .map_err(|error| error.to_string())?;
    let lost = |row: &usize| made.is_null(*row) && !column.is_null(*row);
    let logical = column.logical_null_count();
    match (made.null_count() > logical).then(|| (0..made.len()).find(lost)).flatten() {
        None => Ok(made),
        Some(row) => {
            let value = array_value_to_string(column, row).unwrap_or_else(|_| "a value".into());
            Err(format!("{value} does not fit {}", type_name(to)))
        }
    }
}

fn without_zone(column: &ArrayRef) -> ArrayRef {
    match column.data_type() {
        DataType::Timestamp(TimeUnit::Second, _) => {
            Arc::new(column.as_primitive::<TimestampSecondType>().clone().with_timezone_opt(None::<String>))
        }
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            Arc::new(column.as_primitive::<TimestampMillisecondType>().clone().with_timezone_opt(None::<String>))
        }
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            Arc::new(column.as_primitive::<TimestampMicrosecondType>().clone().with_timezone_opt(None::<String>))
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            Arc::new(column.as_primitive::<TimestampNanosecondType>().clone().with_timezone_opt(None::<String>))
        }
        _ => Arc::clone(column),
    }
}

/// Gives `column` type `to`, if its type differs from that only in the names of fields and in which of them are nullable. Otherwise returns
/// it unchanged. Nothing is copied.
pub fn with_field_names(column: &ArrayRef, to: &DataType) -> ArrayRef {
    let inner = |columns: &[ArrayRef], fields: &Fields| -> Vec<ArrayRef> {
        columns.iter().zip(fields).map(|(column, field)| with_field_names(column, field.data_type())).collect()
    };
    let made: Result<ArrayRef, ArrowError> = match (column.data_type(), to) {
        (from, to) if from == to => return Arc::clone(column),
        (DataType::Struct(from), DataType::Struct(fields)) if from.len() == fields.len() => {
            let parts = inner(column.as_struct().columns(), fields);
            let made = StructArray::try_new_with_length(fields.clone(), parts, column.nulls().cloned(), column.len());
            made.map(|made| Arc::new(made) as ArrayRef)
        }
        (DataType::List(_), DataType::List(item)) => {
            let list = column.as_list::<i32>();
            let values = with_field_names(list.values(), item.data_type());
            let made = ListArray::try_new(Arc::clone(item), list.offsets().clone(), values, list.nulls().cloned());
            made.map(|made| Arc::new(made) as ArrayRef)
        }
        (DataType::Map(..), DataType::Map(entries, ordered)) => match entries.data_type() {
            DataType::Struct(fields) => {
                let map = column.as_map();
                let pairs = StructArray::try_new(fields.clone(), inner(map.entries().columns(), fields), None);
                let made = pairs.and_then(|pairs| {
                    let (offsets, nulls) = (map.offsets().clone(), map.nulls().cloned());
                    MapArray::try_new(Arc::clone(entries), offsets, pairs, nulls, *ordered)
                });
                made.map(|made| Arc::new(made) as ArrayRef)
            }
            _ => return Arc::clone(column),
        },
        _ => return Arc::clone(column),
    };
    // a caller that needs another type reports the mismatch with a better message
    made.unwrap_or_else(|_| Arc::clone(column))
}

/// Gives `rows` the column names and types of `schema`, column by column. Types that differ are cast.
pub fn renamed(rows: &Batch, schema: &SchemaRef) -> Result<Batch> {
    let columns = rows.columns().iter().zip(schema.fields()).map(|(column, field)| {
        let column = &with_field_names(column, field.data_type());
        cast_with_options(column, field.data_type(), &CastOptions { safe: false, ..CastOptions::default() })
            .map_err(highwater_core::batch::from_arrow)
    });
    batch_of(Arc::clone(schema), columns.collect::<Result<_>>()?, rows.num_rows())
}

/// Refuses a schema with a type, also a nested one, that a format does not support: one for which `unsupported` returns advice.
pub(crate) fn refuse_types(
    format: &str,
    schema: &Schema,
    unsupported: fn(&DataType) -> Option<&'static str>,
) -> Result<()> {
    fn search(data_type: &DataType, unsupported: fn(&DataType) -> Option<&'static str>) -> Option<&'static str> {
        let inside = |fields: &Fields| fields.iter().find_map(|field| search(field.data_type(), unsupported));
        unsupported(data_type).or_else(|| match data_type {
            DataType::List(item) | DataType::Map(item, _) => search(item.data_type(), unsupported),
            DataType::Struct(fields) => inside(fields),
            _ => None,
        })
    }
    for field in schema.fields() {
        if let Some(help) = search(field.data_type(), unsupported) {
            let wrong = format!(
                "format '{format}' cannot write column \"{}\" of type {}",
                field.name(),
                type_name(field.data_type())
            );
            return Err(Error::invalid(wrong).help(help));
        }
    }
    Ok(())
}
