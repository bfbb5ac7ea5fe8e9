//! The state of Top-N and of ranks over an input with retractions: all rows of each key, in the order of the ranking.
//!
//! These operators take the place of a reduction of a collection in the same plan, so checkpoints need none of this state: after a restore
//! their input replays the rows. Snapshots serve to spill it.

use crate::changes::changelog::TABLE;
use crate::rows::encoded_changes::{EncodedChanges, weights_of};
use crate::rows::key_table::{KeyTable, columns_of};
use crate::rows::prefetch;
use crate::rows::ranked_rows::RankedRows;
use arrow::array::UInt64Array;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_plan::operator::Output;
use highwater_plan::{SortColumn, compared};
use std::sync::Arc;

/// Encoded rows by key. Rows that ORDER BY does not tell apart are compared by all their columns. Each key has a `T` for the operator.
pub struct RankingState<T = ()> {
    /// The input's columns, without the weight.
    input: SchemaRef,
    /// The output's columns and the weight.
    schema: SchemaRef,
    key_columns: Vec<usize>,
    /// Encodes whole rows, so that they compare in the order of the ranking.
    coder: Coder,
    /// Encodes the ORDER BY columns, if peers share a rank. Each stored row then ends with the length of that prefix.
    peers: Option<Coder>,
    keys: KeyTable<RowsOfKey<T>>,
    /// The sum of [`RowsOfKey::bytes`].
    row_bytes: usize,
}

/// The state of one key.
#[derive(Default)]
pub struct RowsOfKey<T> {
    pub rows: RankedRows,
    /// The operator's summary of `rows`. Snapshots do not have it.
    pub summary: T,
    /// True if the open epoch has changed `rows`.
    is_dirty: bool,
    /// The size of `rows` after the last epoch.
    bytes: usize,
}

impl<T> RowsOfKey<T> {
    /// Brings `total` up to date with the size of the rows.
    fn measure(&mut self, total: &mut usize) {
        *total -= std::mem::replace(&mut self.bytes, self.rows.bytes());
        *total += self.bytes;
    }
}

/// Splits a stored row of a state with peers into the encoded row, and the prefix that it shares with its peers.
pub fn row_and_peers(stored: &[u8]) -> (&[u8], &[u8]) {
    let (row, length) = stored.split_last_chunk().expect("a stored row ends with a length");
    (row, &row[..u32::from_le_bytes(*length) as usize])
}

impl<T: Default> RankingState<T> {
    /// An empty state for rows of `input`. Rows that are equal in the first `peers` columns of `order` are peers. `schema` has the columns
    /// of `input`, and one more if the output has row numbers or ranks.
    pub fn new(
        input: SchemaRef,
        keys: &[usize],
        order: &[SortColumn],
        peers: Option<usize>,
        schema: &SchemaRef,
    ) -> Result<Self> {
        let order = compared(order, input.fields().len(), &[]);
        Ok(RankingState {
            peers: peers.map(|columns| Coder::ordered(&input, order[..columns].to_vec())).transpose()?,
            coder: Coder::ordered(&input, order)?,
            keys: KeyTable::new(&input, keys)?,
            key_columns: keys.to_vec(),
            schema: with_weight(schema),
            input,
            row_bytes: 0,
        })
    }

    /// Applies `changes`. `on_dirty` gets the number and the state of each key before the open epoch first changes it. If there are peers,
    /// `on_change` gets each stored row with the number of copies that it has gained, and an input without retractions loses the rows
    /// that `admits` rejects by their ORDER BY columns.
    pub fn apply(
        &mut self,
        changes: &Batch,
        admits: impl FnMut(&mut RowsOfKey<T>, &[u8]) -> bool,
        mut on_dirty: impl FnMut(usize, &mut RowsOfKey<T>),
        on_change: impl FnMut(&mut T, &[u8], i64),
    ) -> Result<()> {
        let before_each = |key, of_key: &mut RowsOfKey<T>| {
            if !std::mem::replace(&mut of_key.is_dirty, true) {
                on_dirty(key, of_key);
            }
        };
        self.add(changes, admits, before_each, on_change).map(drop)
    }

    /// Returns the number of each change's key.
    fn add(
        &mut self,
        changes: &Batch,
        mut admits: impl FnMut(&mut RowsOfKey<T>, &[u8]) -> bool,
        mut before_each: impl FnMut(usize, &mut RowsOfKey<T>),
        mut on_change: impl FnMut(&mut T, &[u8], i64),
    ) -> Result<Vec<usize>> {
        let keys = self.keys.numbers(&columns_of(changes, &self.key_columns), changes.num_rows())?;
        let encoded = self.coder.encode(changes)?;
        let peers = self.peers.as_ref().map(|peers| peers.encode(changes)).transpose()?;
        let is_append_only = changes.num_columns() == self.input.fields().len();
        prefetch(keys.iter().map(|key| self.keys.values[*key].bytes));
        let mut buffer = Vec::new();
        for (row, (&key, weight)) in keys.iter().zip(weights_of(changes, self.input.fields().len())).enumerate() {
            let of_key = &mut self.keys.values[key];
            if is_append_only && peers.as_ref().is_some_and(|peers| !admits(of_key, peers.row(row))) {
                continue;
            }
            before_each(key, of_key);
            let Some(peers) = &peers else {
                of_key.rows.add(encoded.row(row), weight);
                continue;
            };
            buffer.clear();
            buffer.extend_from_slice(encoded.row(row));
            buffer.extend((peers.row(row).len() as u32).to_le_bytes());
            let before = of_key.rows.add_sorted(&buffer, weight);
            on_change(&mut of_key.summary, &buffer, (before + weight).max(0) - before.max(0));
        }
        Ok(keys)
    }

    /// Ends an epoch. For each of the `dirty` keys, `diff` compares its old result with its rows, and adds the changes to emit, tagged with
    /// their row numbers or ranks.
    pub fn end_epoch<Old>(
        &mut self,
        dirty: Vec<(usize, Old)>,
        out: &mut Output,
        mut diff: impl FnMut(Old, &mut RowsOfKey<T>, &mut EncodedChanges),
    ) -> Result<()> {
        let mut changes = EncodedChanges::default();
        for (key, old) in dirty {
            let of_key = &mut self.keys.values[key];
            of_key.is_dirty = false;
            diff(old, of_key, &mut changes);
            of_key.measure(&mut self.row_bytes);
            if changes.len() >= BATCH_ROWS {
                self.emit(&mut changes, out)?;
            }
        }
        if changes.len() > 0 {
            self.emit(&mut changes, out)?;
        }
        self.keys.remove_unused(|of_key| !of_key.rows.is_empty())
    }

    fn emit(&self, changes: &mut EncodedChanges, out: &mut Output) -> Result<()> {
        let mut columns = changes.columns(&self.coder, &self.coder.places())?;
        let is_numbered = self.schema.fields().len() > columns.len() + 1;
        if is_numbered {
            columns.push(Arc::new(UInt64Array::from_iter_values(changes.tags())));
        }
        out.push(changes.finish(columns, &self.schema)?);
        Ok(())
    }

    pub fn restore(&mut self, saved: Delta) -> Result<()> {
        let schema = with_weight(&self.input);
        for table in saved {
            let keys = self.add(&table.into_rows(TABLE, &schema)?, |_, _| true, |_, _| {}, |_, _, _| {})?;
            keys.into_iter().for_each(|key| self.keys.values[key].measure(&mut self.row_bytes));
        }
        Ok(())
    }

    pub fn snapshot(&mut self) -> Result<Delta> {
        let table = |keys: &mut [RowsOfKey<T>]| {
            let mut changes = EncodedChanges::default();
            for of_key in keys {
                of_key.rows.for_each(|stored, weight| {
                    let row = if self.peers.is_some() { row_and_peers(stored).0 } else { stored };
                    changes.push(&[row], 0, weight);
                });
            }
            changes.table(TABLE, &self.coder, &self.input, &self.key_columns)
        };
        self.keys.values.chunks_mut(BATCH_ROWS).map(table).collect()
    }

    /// Approximate memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.keys.bytes() + self.row_bytes
    }
}
