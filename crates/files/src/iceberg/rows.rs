//! The rows that a data file has in a snapshot: without the deleted ones, and with their lineage.

use super::deletes::{DeleteCache, EqualityFilter};
use super::manifest::Content;
use super::read::FileReader;
use super::scan::TableFile;
use super::schema::{Field, Type};
use crate::lake::parquet_file::PositionCursor;
use crate::lake::pruning::Conditions;
use crate::lake::{Consumer, Positions};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use std::sync::Arc;

/// The field ids of the row lineage of version 3. A row inherits what its file does not store.
const ROW_ID: i32 = 2147483540;
const LAST_UPDATED: i32 = 2147483539;

/// The columns that a rewritten file needs, so that its rows keep their identity.
pub(super) fn lineage_fields() -> [Field; 2] {
    [(ROW_ID, "_row_id"), (LAST_UPDATED, "_last_updated_sequence_number")]
        .map(|(id, name)| Field::new(id, name, Type::primitive("long"), false))
}

/// Reads the `fields` of the rows of `file` that are neither among the `deleted` nor deleted by their values.
pub(super) fn read_present(
    reader: FileReader,
    file: &TableFile,
    fields: &[Field],
    deleted: &Positions,
    cache: &DeleteCache,
    consume: Consumer,
) -> Result<()> {
    read_difference(reader, FileState { file, deleted, cache }, None, fields, &[], consume)
}

/// A data file as one snapshot has it.
#[derive(Clone, Copy)]
pub(super) struct FileState<'a> {
    pub file: &'a TableFile,
    /// The rows that are deleted by position.
    pub deleted: &'a Positions,
    /// It must have no equality deletes of a later snapshot.
    pub cache: &'a DeleteCache,
}

/// Finds the rows that are deleted in a [`FileState`], batch by batch.
struct DeletedRows<'a> {
    cursor: PositionCursor<'a>,
    filters: Vec<EqualityFilter>,
}

impl<'a> DeletedRows<'a> {
    /// Adds the columns that it needs to those that are `read`.
    fn new(reader: FileReader, state: FileState<'a>, read: &mut Vec<Field>) -> Result<Self> {
        let filters = EqualityFilter::all_of(reader, state.file, read, state.cache)?;
        Ok(DeletedRows { cursor: PositionCursor::new(state.deleted), filters })
    }

    fn among(&mut self, position: u64, rows: &Batch) -> Result<BooleanBuffer> {
        self.cursor.seek(position);
        let by_position = self.cursor.advance(rows.num_rows());
        self.filters.iter().try_fold(by_position, |deleted, filter| Ok(&deleted | &filter.matches(rows)?))
    }
}

/// Reads the `fields` of the rows that a file has in `state`, but not in an `other` one. It may skip those that fail the `conditions`.
pub(super) fn read_difference(
    reader: FileReader,
    state: FileState,
    other: Option<FileState>,
    fields: &[Field],
    conditions: &Conditions,
    consume: Consumer,
) -> Result<()> {
    let deletes_no_more = |other: FileState| {
        other.deleted.is_subset(state.deleted) && other.file.deletes_of(Content::EqualityDeletes).next().is_none()
    };
    if other.is_some_and(deletes_no_more) {
        return Ok(());
    }
    let file = state.file;
    let mut read = fields.to_vec();
    let mut deleted = DeletedRows::new(reader, state, &mut read)?;
    let mut deleted_in_other = other.map(|other| DeletedRows::new(reader, other, &mut read)).transpose()?;
    reader.read_within(&file.data, &read, conditions, &mut |position, rows| {
        let first = position as i64;
        let mut selected = !&deleted.among(position, &rows)?;
        if let Some(deleted) = &mut deleted_in_other {
            selected = &selected & &deleted.among(position, &rows)?;
        }
        let (schema, mut columns, count) =
            rows.project(&Vec::from_iter(0..fields.len())).map_err(from_arrow)?.into_parts();
        for (column, field) in columns.iter_mut().zip(fields) {
            match field.id {
                ROW_ID => *column = inherit(column, |row| Some(file.data.first_row_id? + first + row)),
                LAST_UPDATED => *column = inherit(column, |_| file.data.first_row_id.and(file.data.sequence_number)),
                _ => {}
            }
        }
        consume(
            filter_record_batch(&batch_of(schema, columns, count)?, &BooleanArray::from(selected))
                .map_err(from_arrow)?,
        )
    })
}

/// `column` with the value that a row inherits, by its number in the batch, in the place of NULL.
fn inherit(column: &ArrayRef, inherited: impl Fn(i64) -> Option<i64>) -> ArrayRef {
    let stored = column.as_primitive::<Int64Type>().iter();
    Arc::new(stored.zip(0..).map(|(stored, row)| stored.or_else(|| inherited(row))).collect::<Int64Array>())
}
