//! The rows that a data file has in a snapshot: without the deleted ones, and with their lineage.

use super::deletes::{DeleteCache, EqualityFilter};
use super::read::FileReader;
use super::scan::TableFile;
use super::schema::{Field, Type};
use crate::lake::parquet_file::PositionCursor;
use crate::lake::{Consumer, Positions};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;
use highwater_core::batch::{batch_of, from_arrow};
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
    let mut read = fields.to_vec();
    let filters = EqualityFilter::all_of(reader, file, &mut read, cache)?;
    let mut cursor = PositionCursor::new(deleted);
    reader.read_all(&file.data, &read, &mut |rows| {
        let first = cursor.next as i64;
        let mut is_deleted = cursor.advance(rows.num_rows());
        for filter in &filters {
            is_deleted = &is_deleted | &filter.matches(&rows)?;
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
        let present = BooleanArray::from(!&is_deleted);
        consume(filter_record_batch(&batch_of(schema, columns, count)?, &present).map_err(from_arrow)?)
    })
}

/// `column` with the value that a row inherits, by its number in the batch, in the place of NULL.
fn inherit(column: &ArrayRef, inherited: impl Fn(i64) -> Option<i64>) -> ArrayRef {
    let stored = column.as_primitive::<Int64Type>().iter();
    Arc::new(stored.zip(0..).map(|(stored, row)| stored.or_else(|| inherited(row))).collect::<Int64Array>())
}
