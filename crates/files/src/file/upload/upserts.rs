//! Collects upserts and deletions for a round, and reduces them to the last one of each key.

use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, bytes_of, from_arrow};
use highwater_core::error::Result;

/// Limits of a round.
const BYTES_MAX: usize = 96 << 20;
const ROWS_MAX: usize = 2 << 20;

/// Identifies the values of a PRIMARY KEY.
pub(crate) type Key = u128;

/// Finds the keys of rows.
pub(crate) type KeysOf = Box<dyn Fn(&Batch) -> Result<Vec<Key>> + Send>;

/// The changes of one shard that are not encoded yet.
pub(crate) struct UpsertBuffer {
    /// The number of the table's columns. A further one has weights.
    columns: usize,
    keys_of: KeysOf,
    round: Round,
}

/// Changes in their order.
#[derive(Default)]
pub(crate) struct Round {
    batches: Vec<Batch>,
    changes: Vec<Change>,
    bytes: usize,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    key: Key,
    /// The number of its row in the round.
    row: usize,
    is_deletion: bool,
}

impl UpsertBuffer {
    pub fn new(columns: usize, keys_of: KeysOf) -> Self {
        UpsertBuffer { columns, keys_of, round: Round::default() }
    }

    pub(super) fn add(&mut self, changes: &Batch) -> Result<()> {
        let weights = (changes.num_columns() > self.columns).then(|| weights(changes));
        let rows = changes.project(&Vec::from_iter(0..self.columns)).map_err(from_arrow)?;
        let first = self.round.changes.len();
        self.round.changes.extend((self.keys_of)(&rows)?.into_iter().enumerate().map(|(row, key)| Change {
            key,
            row: first + row,
            is_deletion: weights.is_some_and(|weights| weights[row] < 0),
        }));
        self.round.bytes += bytes_of([&rows]);
        self.round.batches.push(rows);
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.round.bytes >= BYTES_MAX || self.round.changes.len() >= ROWS_MAX
    }

    /// Ends the round, unless it is empty.
    pub(super) fn take(&mut self) -> Option<Round> {
        (!self.round.changes.is_empty()).then(|| std::mem::take(&mut self.round))
    }
}

impl Round {
    /// Gives `write` the newest row of each key that has one, and returns the keys that are deleted.
    pub(super) fn reduce(mut self, mut write: impl FnMut(&Batch) -> Result<()>) -> Result<Vec<Key>> {
        let mut is_kept = vec![false; self.changes.len()];
        let mut deleted = Vec::new();
        self.changes.sort_unstable();
        for last in self.changes.chunk_by(|one, next| one.key == next.key).filter_map(<[Change]>::last) {
            if last.is_deletion {
                deleted.push(last.key);
            } else {
                is_kept[last.row] = true;
            }
        }
        let is_kept = BooleanArray::from(is_kept);
        let mut first = 0;
        for rows in self.batches {
            let kept = filter_record_batch(&rows, &is_kept.slice(first, rows.num_rows())).map_err(from_arrow)?;
            first += rows.num_rows();
            if kept.num_rows() > 0 {
                write(&kept)?;
            }
        }
        Ok(deleted)
    }
}
