//! Maps the columns of a file, or the fields of a record, to those that a table declares.
//!
//! The table's columns are found by name, in the exact case or else in any case. Values are converted where nothing is lost, at every
//! depth; one that does not fit is an error of its row, never NULL.

use crate::BadRecord;
use crate::bad_records::Readable;
use crate::conversion::{Conversion, Direction, IsUsed, join_columns};
use crate::declared::{parts, with_names};
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use arrow::error::ArrowError;
use highwater_core::batch::{Batch, batch_of, type_name};
use highwater_core::error::{Error, Result};
use std::ops::Range;
use std::sync::Arc;

pub use crate::conversion::{Missing, find};

/// The direction for records, which may be of any version of their schema.
pub(crate) const FROM_RECORDS: Direction =
    Direction::Read { origin: "the record's schema", missing: Missing::Null, is_loose: false, is_inferred: false };

/// The direction for files.
pub(crate) fn from_file(missing: Missing) -> Direction {
    Direction::Read { origin: "the file", missing, is_loose: false, is_inferred: false }
}

/// The columns `read` of a `table`, from a data frame. Those that it lacks are NULL, unless it has others that may be misspelt.
///
/// # Errors
/// For a column or the first value that does not fit. Rows count from 0, as in the frame.
pub fn rows_of_frame(frame: &Batch, table: &SchemaRef, read: &SchemaRef) -> Result<Batch> {
    let fields = frame.schema_ref().fields();
    let missing = if has_other_fields(fields, with_names(table).fields()) { Missing::Refused } else { Missing::Null };
    let direction = Direction::Read { origin: "the frame", missing, is_loose: true, is_inferred: false };
    let mapping = ColumnMapping::of_row(&Field::new_struct("", fields.clone(), true), read, direction)?;
    let columns: Vec<ArrayRef> = mapping.reads.iter().map(|column| Arc::clone(frame.column(*column))).collect();
    mapping.apply(&columns, frame.num_rows()).map_err(|bad| Error::data(format!("row {}: {}", bad.index, bad.reason)))
}

/// True if `given` has a field, at any depth, that is not among those that are `declared`.
fn has_other_fields(given: &Fields, declared: &Fields) -> bool {
    fn within(given: &DataType, declared: &DataType) -> bool {
        match (given, declared) {
            (DataType::Struct(given), DataType::Struct(declared)) => has_other_fields(given, declared),
            _ => {
                parts(given).iter().zip(parts(declared)).any(|(one, other)| within(one.data_type(), other.data_type()))
            }
        }
    }
    let is_other = |field: &Arc<Field>| {
        find(declared, field.name()).is_none_or(|index| within(field.data_type(), declared[index].data_type()))
    };
    given.iter().any(is_other)
}

/// A mapping from the rows of one file to those of a table.
#[derive(Debug)]
pub struct ColumnMapping {
    schema: SchemaRef,
    /// Indexes of the file's columns that are read, in ascending order.
    reads: Vec<usize>,
    conversion: Conversion,
}

impl ColumnMapping {
    /// Matches the columns of `table` with those of `file`.
    pub fn new(file: &Fields, table: &SchemaRef, missing: Missing) -> Result<ColumnMapping> {
        ColumnMapping::of_row(&Field::new_struct("", file.clone(), true), table, from_file(missing))
    }

    /// Matches the columns of `table` with the fields of `row`, or with those of its branches if it is a union.
    pub(crate) fn of_row(row: &Field, table: &SchemaRef, direction: Direction) -> Result<ColumnMapping> {
        let named = Arc::new(Field::new_struct("", with_names(table).fields().clone(), true));
        let mut conversion = Conversion::new(row, &named, "", direction)?;
        Ok(ColumnMapping { schema: Arc::clone(table), reads: conversion.project(), conversion })
    }

    /// Indexes of the file's columns that must be read, in ascending order.
    pub fn reads(&self) -> &[usize] {
        &self.reads
    }

    /// Makes rows of the table. `columns` are the file's columns that `reads` returns, with `rows` rows each.
    ///
    /// # Errors
    /// The first row with a value that does not fit.
    pub fn apply(&self, columns: &[ArrayRef], rows: usize) -> Result<Batch, BadRecord> {
        self.convert(columns, rows, &|_| true)
    }

    fn convert(&self, columns: &[ArrayRef], rows: usize, is_used: IsUsed) -> Result<Batch, BadRecord> {
        let converted = self.conversion.apply(&join_columns(columns, rows)?, is_used)?;
        let columns = converted.as_struct().columns().iter().zip(self.schema.fields());
        let columns: Vec<_> = columns.map(|(column, field)| with_field_names(column, field.data_type())).collect();
        // a union of records may also be NULL as a whole
        let has_null = |(column, field): (&ArrayRef, &Arc<Field>)| {
            let nulls = column.nulls().filter(|nulls| !field.is_nullable() && nulls.null_count() > 0)?;
            let reason = format!("column \"{}\": NULL, but it is NOT NULL", field.name());
            Some(BadRecord { index: nulls.iter().position(|is_valid| !is_valid)?, reason })
        };
        if let Some(bad) = columns.iter().zip(self.schema.fields()).find_map(has_null) {
            return Err(bad);
        }
        batch_of(Arc::clone(&self.schema), columns, rows)
            .map_err(|error| BadRecord { index: 0, reason: error.to_string() })
    }
}

/// Rows as a file stores them, with their mapping to a table.
pub struct StoredRows<'a> {
    /// The mapping.
    pub mapping: &'a ColumnMapping,
    /// The columns that the mapping reads.
    pub rows: &'a Batch,
}

impl Readable for StoredRows<'_> {
    fn records(&self) -> usize {
        self.rows.num_rows()
    }

    fn read(&mut self, range: Range<usize>) -> Result<Batch, BadRecord> {
        self.mapping.apply(self.rows.slice(range.start, range.len()).columns(), range.len())
    }

    fn read_leniently(&mut self, at: usize) -> Result<Batch, BadRecord> {
        // the strict error has the column and the value
        self.mapping.convert(self.rows.slice(at, 1).columns(), 1, &|_| false).or_else(|_| self.read(at..at + 1))
    }

    fn is_unreadable(&mut self, _at: usize) -> bool {
        false
    }
}

/// Says that inference leaves out the column at `path`, which has type `kind` in its schema.
pub fn warn_not_inferred(path: &str, kind: &str) {
    crate::warn_once(format!("column \"{path}\" is left out: no type of SQL has all values of {kind}"));
}

/// `error` with its advice, as the reason of a bad record.
pub(crate) fn with_advice(error: Error) -> String {
    match error.advice() {
        Some(advice) => format!("{error} ({advice})"),
        None => error.to_string(),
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
