//! The rows of a fed change stream without a key, so that only those can be deleted. Any other deletion would make a count negative.

use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_connector::Table;
use highwater_core::batch::Batch;
use highwater_core::batch::coder::Coder;
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::rows_of_frame;
use std::collections::HashMap;
use std::sync::Arc;

/// A multiset of rows.
pub struct PresentRows {
    /// The columns of the table.
    table: SchemaRef,
    /// Those that are compared, all nullable: a frame may leave out the ones that no query reads.
    columns: SchemaRef,
    coder: Coder,
    counts: HashMap<Box<[u8]>, i64>,
}

impl PresentRows {
    /// No rows of `table`. Its metadata columns are compared only if one `is_read`.
    pub fn new(table: &Table, is_read: impl Fn(&str) -> bool) -> Result<Self> {
        let fields = table.schema.fields().iter().enumerate();
        let compared = fields.filter(|(column, field)| !table.metadata.contains_key(column) || is_read(field.name()));
        let nullable: Fields = compared.map(|(_, field)| Field::clone(field).with_nullable(true)).collect();
        let columns = Arc::new(Schema::new(nullable));
        let coder = Coder::new(&columns, (0..columns.fields().len()).collect())?;
        Ok(PresentRows { table: Arc::clone(&table.schema), columns, coder, counts: HashMap::new() })
    }

    /// Adds the rows of `frame` if `weight` is 1, and removes them if it is -1. After an error nothing has changed.
    pub fn apply(&mut self, frame: &Batch, weight: i64) -> Result<()> {
        let mut changed: HashMap<Box<[u8]>, i64> = HashMap::new();
        let rows = self.coder.encode_each(&rows_of_frame(frame, &self.table, &self.columns)?)?;
        for (number, row) in rows.into_iter().enumerate() {
            let count = changed.entry(row).or_insert_with_key(|row| self.counts.get(row).copied().unwrap_or(0));
            *count += weight;
            if *count < 0 {
                return Err(Error::data(format!(
                    "row {number} of the frame cannot be deleted: the table has no such row"
                ))
                .help("give all columns exactly as they were fed, or declare a PRIMARY KEY and delete by that"));
            }
        }
        for (row, count) in changed {
            _ = if count == 0 { self.counts.remove(&row) } else { self.counts.insert(row, count) };
        }
        Ok(())
    }
}
