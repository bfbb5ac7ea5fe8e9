//! The rows that an operator has processed and may need again.
//!
//! A row is not removed at the moment when it becomes obsolete. The operator can tell that from the row's entry, so it skips such rows when
//! it takes a delta or a snapshot, and removes them in bulk. That costs a row no lookup and no allocation.

use super::row_store::RowStore;
use super::{new_indices, retain_flagged};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;

/// Number of obsolete rows that is always allowed, so that small states are not rewritten all the time.
const OBSOLETE_ROWS_MIN: usize = if cfg!(test) { 2 } else { 1024 };

/// Rows in the order in which they were added, each with an entry of type `T`.
pub struct RecentRows<T> {
    rows: RowStore,
    /// By row number.
    pub entries: Vec<T>,
    /// The numbers of the rows that are in no delta yet.
    unsaved: Vec<u32>,
    /// The number of rows after the last removal.
    retained: usize,
}

impl<T> RecentRows<T> {
    pub fn new(schema: SchemaRef) -> Self {
        RecentRows { rows: RowStore::new(schema), entries: Vec::new(), unsaved: Vec::new(), retained: 0 }
    }

    pub fn store(&self) -> &RowStore {
        &self.rows
    }

    /// Adds the entry of the next row, and returns the row's number. The rows follow in a batch.
    pub fn push_entry(&mut self, entry: T, is_unsaved: bool) -> u32 {
        let number = self.entries.len() as u32;
        self.entries.push(entry);
        if is_unsaved {
            self.unsaved.push(number);
        }
        number
    }

    /// Adds the `rows` of the new entries. They must own their buffers.
    pub fn push_rows(&mut self, rows: Batch) -> Result<()> {
        self.rows.push(rows)
    }

    /// Returns the buffered rows for which `is_needed` is true.
    pub fn snapshot(&self, is_needed: impl Fn(&T) -> bool) -> Result<Vec<Batch>> {
        self.select(0..self.rows.rows(), is_needed)
    }

    /// The rows that are needed and were in no delta before.
    pub fn delta(&mut self, is_needed: impl Fn(&T) -> bool) -> Result<Vec<Batch>> {
        let unsaved = std::mem::take(&mut self.unsaved);
        self.select(unsaved.into_iter(), is_needed)
    }

    fn select(&self, numbers: impl Iterator<Item = u32>, is_needed: impl Fn(&T) -> bool) -> Result<Vec<Batch>> {
        let needed: Vec<u32> = numbers.filter(|number| is_needed(&self.entries[*number as usize])).collect();
        self.rows.shared_batches(&needed)
    }

    /// True if enough rows were added to amortize a removal that also visits `keys` keys.
    pub fn is_removal_due(&self, keys: usize) -> bool {
        self.entries.len() > 2 * self.retained + keys / 2 + OBSOLETE_ROWS_MIN
    }

    /// Removes the rows that are not needed. Returns the new numbers of the others, by their old ones.
    pub fn retain(&mut self, is_needed: impl Fn(&T) -> bool) -> Result<Vec<u32>> {
        let is_kept: Vec<bool> = self.entries.iter().map(is_needed).collect();
        let numbers = new_indices(&is_kept);
        self.rows.retain(&is_kept)?;
        retain_flagged(&mut self.entries, &is_kept);
        self.unsaved.retain(|number| is_kept[*number as usize]);
        self.unsaved.iter_mut().for_each(|number| *number = numbers[*number as usize]);
        self.retained = self.entries.len();
        Ok(numbers)
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.rows.bytes() + size_of_val(self.entries.as_slice()) + size_of_val(self.unsaved.as_slice())
    }
}
