//! The keys of window functions over event time, and the past rows of each that a later frame may contain.

use crate::ordered::frames::Run;
use crate::rows::key_table::KeyTable;
use crate::rows::recent_rows::RecentRows;
use crate::rows::{new_indices, prefetch};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, select_rows};
use highwater_core::error::Result;
use highwater_core::time::Micros;

/// The number that no row has.
const NO_ROW: u32 = u32::MAX;

/// Rows by key.
pub struct PastRows {
    pub keys: KeyTable<Newest>,
    rows: RecentRows<PastRow>,
}

/// The newest past row of a key.
pub struct Newest {
    row: u32,
    ordinal: u32,
}

impl Default for Newest {
    fn default() -> Self {
        Newest { row: NO_ROW, ordinal: 0 }
    }
}

struct PastRow {
    time: Micros,
    key: u32,
    /// Counts the rows of the key, and may wrap around.
    ordinal: u32,
    /// The number of the key's previous row.
    previous: u32,
}

/// The past rows of a key that later frames may contain. They are always its newest ones.
#[derive(Clone, Copy)]
pub struct Horizon {
    /// So many rows are needed, whatever `earliest` is.
    pub rows: usize,
    /// Rows from this event time on are retained, because a frame can still include them.
    pub earliest: Micros,
    /// Earlier rows have expired, and are never needed.
    pub unexpired: Micros,
}

impl Horizon {
    /// True if a row at `time` is needed, whose key has `later_rows` after it.
    pub fn includes(self, time: Micros, later_rows: usize) -> bool {
        time >= self.unexpired && (time >= self.earliest || later_rows < self.rows)
    }

    fn includes_row(self, row: &PastRow, keys: &KeyTable<Newest>) -> bool {
        self.includes(row.time, keys.values[row.key as usize].ordinal.wrapping_sub(row.ordinal) as usize)
    }
}

/// Rows that are sorted by key and order.
pub struct SortedRows {
    pub rows: Batch,
    /// One for each key.
    pub runs: Vec<Run>,
    /// For each row: true if it is in no delta yet.
    pub is_unsaved: Vec<bool>,
}

impl PastRows {
    /// Starts without keys. Rows have the columns of `input`, and are partitioned by the columns `keys`.
    pub fn new(input: SchemaRef, keys: &[usize]) -> Result<Self> {
        Ok(PastRows { keys: KeyTable::new(&input, keys)?, rows: RecentRows::new(input) })
    }

    /// The rows of `key` within `horizon`, in order.
    pub fn of_key(&self, key: u32, horizon: Horizon) -> Result<Batch> {
        let mut numbers = Vec::new();
        let mut number = self.keys.values[key as usize].row;
        while let Some(row) = self.rows.entries.get(number as usize)
            && horizon.includes(row.time, numbers.len())
        {
            numbers.push(number);
            number = row.previous;
        }
        numbers.reverse();
        self.rows.store().batch(&numbers)
    }

    /// Appends those of the `sorted` rows to their keys that are within `horizon`.
    pub fn push(&mut self, sorted: &SortedRows, times: &[Micros], horizon: Horizon) -> Result<()> {
        prefetch(sorted.runs.iter().map(|run| self.keys.values[run.key as usize].row as usize));
        let mut kept = Vec::with_capacity(sorted.runs.len());
        let mut start = 0;
        for &Run { key, end } in &sorted.runs {
            let newest = &mut self.keys.values[key as usize];
            for row in (start..end).filter(|row| horizon.includes(times[*row], end - row - 1)) {
                newest.ordinal = newest.ordinal.wrapping_add(1);
                let entry = PastRow { time: times[row], key, ordinal: newest.ordinal, previous: newest.row };
                newest.row = self.rows.push_entry(entry, sorted.is_unsaved[row]);
                kept.push(row as u32);
            }
            start = end;
        }
        self.rows.push_rows(select_rows(&sorted.rows, kept)?)
    }

    /// The rows within `horizon` that were in no delta before.
    pub fn delta(&mut self, horizon: Horizon) -> Result<Vec<Batch>> {
        self.rows.delta(|row| horizon.includes_row(row, &self.keys))
    }

    /// The rows within `horizon`.
    pub fn snapshot(&self, horizon: Horizon) -> Result<Vec<Batch>> {
        self.rows.snapshot(|row| horizon.includes_row(row, &self.keys))
    }

    /// True if enough rows were added to amortize [`PastRows::trim`].
    pub fn is_trim_due(&self) -> bool {
        self.rows.is_removal_due(self.keys.values.len())
    }

    /// Removes the rows beyond `horizon`.
    pub fn trim(&mut self, horizon: Horizon) -> Result<()> {
        self.rows.retain(|row| horizon.includes_row(row, &self.keys))?;
        self.keys.values.iter_mut().for_each(|newest| newest.row = NO_ROW);
        for (number, row) in (0..).zip(&mut self.rows.entries) {
            row.previous = std::mem::replace(&mut self.keys.values[row.key as usize].row, number);
        }
        Ok(())
    }

    /// Removes the keys without rows if they are more than a quarter of all, and renumbers the others. Returns which ones are kept.
    pub fn remove_empty_keys(&mut self) -> Result<Option<Vec<bool>>> {
        let has_rows: Vec<bool> = self.keys.values.iter().map(|newest| newest.row != NO_ROW).collect();
        if 4 * has_rows.iter().filter(|has_rows| !**has_rows).count() <= has_rows.len() {
            return Ok(None);
        }
        self.keys.retain(&has_rows)?;
        let numbers = new_indices(&has_rows);
        self.rows.entries.iter_mut().for_each(|row| row.key = numbers[row.key as usize]);
        Ok(Some(has_rows))
    }

    /// Approximate memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.keys.bytes() + self.rows.bytes()
    }
}
