//! Rows of partitions whose file was completed early, because `sink.open-files.max` others were open.
//!
//! Opening such a partition again would complete another file, and with rows in all partitions each batch would make a file for each.
//! So its further rows wait in memory, and are written together: when the files roll, or when the backlog is full.

use arrow::compute::concat_batches;
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow};
use highwater_core::error::Result;
use std::collections::BTreeMap;

/// Memory for the backlog of one shard.
const BYTES_MAX: usize = 64 << 20;

/// The waiting rows of one shard.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The deferred directories, each with its rows in their order.
    directories: BTreeMap<String, Vec<Batch>>,
    bytes: usize,
}

impl Backlog {
    /// Makes further rows of `directory` wait.
    pub fn defer(&mut self, directory: &str) {
        self.directories.entry(directory.to_owned()).or_default();
    }

    /// Keeps `rows` if `directory` is deferred. False if they are to be written now.
    pub fn keep(&mut self, directory: &str, rows: &Batch) -> Result<bool> {
        let Some(batches) = self.directories.get_mut(directory) else { return Ok(false) };
        let mut rows = rows.clone();
        // A batch of a few rows is mostly overhead. Merging those of similar size copies each row only a few times.
        while let Some(last) = batches.pop_if(|last| last.num_rows() <= (2 * rows.num_rows()).min(BATCH_ROWS / 2)) {
            self.bytes -= last.get_array_memory_size();
            rows = concat_batches(&rows.schema(), [&last, &rows]).map_err(from_arrow)?;
        }
        self.bytes += rows.get_array_memory_size();
        batches.push(rows);
        Ok(true)
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Removes all rows, and returns them by directory. No directory is deferred afterwards.
    pub fn take(&mut self) -> impl Iterator<Item = (String, Vec<Batch>)> + use<> {
        std::mem::take(self).directories.into_iter().filter(|(_, batches)| !batches.is_empty())
    }
}
