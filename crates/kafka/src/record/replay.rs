//! Keeps the keys, headers and timestamps of a poll's records, with which their dead letters can be written to the topic again.

use super::schema_ids::remove_headers;
use crate::consume::Record;
use crate::metadata::Column;
use arrow::array::AsArray;
use highwater_connector::bad::RECORD_METADATA;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::Result;
use std::sync::Arc;

/// Collects the columns of [`RECORD_METADATA`].
pub(super) struct ReplayMetadata {
    columns: Vec<Column>,
    /// The header whose schema id becomes the prefix of the value. With both, a replayed record would have its id twice.
    value_header: Option<&'static str>,
}

impl ReplayMetadata {
    pub(super) fn new(topic: &str, partition: i32, value_header: Option<&'static str>) -> Self {
        let columns = RECORD_METADATA.fields().iter().map(|field| Column::new(field.name(), topic, partition));
        ReplayMetadata { columns: columns.collect(), value_header }
    }

    pub(super) fn push(&mut self, record: &Record) {
        self.columns.iter_mut().for_each(|column| column.push(record));
    }

    /// A row for each of the `rows` records that were pushed.
    pub(super) fn finish(self, rows: usize) -> Result<Batch> {
        let mut columns = Vec::from_iter(self.columns.into_iter().map(|column| column.finish(rows)));
        for column in &mut columns {
            if let (Some(headers), Some(name)) = (column.as_map_opt(), self.value_header) {
                *column = Arc::new(remove_headers(headers.clone(), &[name])?);
            }
        }
        batch_of(Arc::clone(&RECORD_METADATA), columns, rows)
    }
}
