//! Buffers rows that wait, for example for their window to close.

use arrow::compute::concat_batches;
use highwater_core::batch::{BATCH_ROWS, Batch, bytes_of, from_arrow};
use highwater_core::error::Result;

/// Batches of one schema, in the order in which they came. Small ones are concatenated, so that an hour of short epochs does not leave an
/// hour's worth of tiny batches, and a few rows do not keep a large batch alive.
#[derive(Debug, Default)]
pub struct BatchBuffer {
    full: Vec<Batch>,
    small: Vec<Batch>,
    small_rows: usize,
    rows: usize,
}

impl BatchBuffer {
    /// Adds `batch`.
    pub fn push(&mut self, batch: Batch) -> Result<()> {
        self.rows += batch.num_rows();
        // an exchange splits batches, and their large parts are not worth another copy
        if batch.num_rows() >= BATCH_ROWS / 4 {
            self.settle()?;
            self.full.push(batch);
            return Ok(());
        }
        self.small_rows += batch.num_rows();
        self.small.push(batch);
        if self.small_rows >= BATCH_ROWS { self.settle() } else { Ok(()) }
    }

    /// The number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// All rows.
    pub fn batches(&mut self) -> Result<&[Batch]> {
        self.settle()?;
        Ok(&self.full)
    }

    /// Takes all rows.
    pub fn into_batches(mut self) -> Result<Vec<Batch>> {
        self.settle()?;
        Ok(self.full)
    }

    fn settle(&mut self) -> Result<()> {
        if let Some(first) = self.small.first() {
            self.full.push(concat_batches(&first.schema(), &self.small).map_err(from_arrow)?);
            self.small.clear();
            self.small_rows = 0;
        }
        Ok(())
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(self.full.iter().chain(&self.small))
    }
}
