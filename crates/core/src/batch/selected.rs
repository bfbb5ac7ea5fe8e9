//! A batch with a selection vector: a worker's share of an exchange within a process.
//!
//! The receiver copies the rows when it needs them, into its own cache. A Top-N copies only the few that it keeps.

use super::{Batch, from_arrow};
use crate::error::Result;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::{take, take_record_batch};
use std::sync::Arc;

/// Some rows of a batch, in their order.
#[derive(Debug, Clone)]
pub struct Selected {
    batch: Batch,
    /// `None` if all rows are selected.
    indices: Option<UInt32Array>,
}

impl Selected {
    /// All rows of `batch`.
    pub fn all(batch: Batch) -> Self {
        Selected { batch, indices: None }
    }

    /// The rows of `batch` at `indices`, which ascend.
    pub fn new(batch: Batch, indices: Vec<u32>) -> Self {
        Selected { indices: (indices.len() < batch.num_rows()).then(|| indices.into()), batch }
    }

    /// The number of selected rows.
    pub fn num_rows(&self) -> usize {
        self.indices.as_ref().map_or(self.batch.num_rows(), UInt32Array::len)
    }

    /// The batch, with the rows that are not selected.
    pub fn whole_batch(&self) -> &Batch {
        &self.batch
    }

    /// The index in the whole batch of selected row `n`.
    #[inline]
    pub fn index(&self, n: usize) -> u32 {
        self.indices.as_ref().map_or(n as u32, |indices| indices.values()[n])
    }

    /// The selected values of `columns`.
    pub fn columns(&self, columns: &[usize]) -> Result<Vec<ArrayRef>> {
        let values = |column: &usize| match &self.indices {
            Some(indices) => take(self.batch.column(*column), indices, None).map_err(from_arrow),
            None => Ok(Arc::clone(self.batch.column(*column))),
        };
        columns.iter().map(values).collect()
    }

    /// The selected rows as a batch of their own.
    pub fn into_batch(self) -> Result<Batch> {
        match self.indices {
            Some(indices) => take_record_batch(&self.batch, &indices).map_err(from_arrow),
            None => Ok(self.batch),
        }
    }
}
