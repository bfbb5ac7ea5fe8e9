//! Stores an index that is in memory, as a snapshot of its operator and the input since then (ADR 71).
//!
//! Joins and rankings over collections have no deltas, but their state is a function of the sum of their input. A new snapshot is taken
//! once the input has outgrown the last one, so a recording costs a constant for each input row.

use super::tree::{Tree, TreeOptions};
use crate::process::budget::Budget;
use highwater_checkpoint::object::{decode_table, encode_table};
use highwater_checkpoint::spilled::SpilledTable;
use highwater_checkpoint::sstable::SsTable;
use highwater_checkpoint::store::Store;
use highwater_core::batch::{BATCH_ROWS, Batch};
use highwater_core::error::Result;
use highwater_core::state::records::{Combine, Records, Token, TokenRange};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use std::sync::Arc;

/// The name of a recording among the tables of a checkpoint. No operator's table can have it.
pub const TABLE: &str = "(recording)";

/// A table of input has this name, followed by the number of its port.
const INPUT: &str = "(input) ";

/// A batch counts as at least so many rows, because each is stored with its schema.
const BATCH_ROWS_MIN: usize = 64;

/// Approximate size of the records that are read at a time.
const SLICE_BYTES: u64 = 2 << 20;

/// An operator whose input is recorded.
pub struct RecordedOperator {
    /// The operator, with all its state.
    pub inner: Box<dyn MultiInputOperator>,
    /// Each record is a table, and its token is its number.
    tree: Tree,
    next: Token,
    snapshot_rows: usize,
    input_rows: usize,
}

impl RecordedOperator {
    fn new(empty: Box<dyn MultiInputOperator>, budget: &Arc<Budget>) -> Self {
        let tree = Tree::new(TreeOptions { combine: Combine::Append, for_lookups: false, fold: None }, budget);
        RecordedOperator { inner: empty, tree, next: 0, snapshot_rows: 0, input_rows: 0 }
    }

    /// Begins a recording with `snapshot`, which the `empty` operator restores.
    pub fn begin(empty: Box<dyn MultiInputOperator>, snapshot: Delta, budget: &Arc<Budget>) -> Result<Self> {
        let mut recorded = RecordedOperator::new(empty, budget);
        recorded.restore(snapshot)?;
        recorded.restored(Watermark::NONE)?;
        Ok(recorded)
    }

    /// Gives the `stored` recording to the `empty` operator, and continues it.
    pub fn open(
        empty: Box<dyn MultiInputOperator>,
        store: &Store,
        stored: &SpilledTable,
        budget: &Arc<Budget>,
    ) -> Result<Self> {
        let mut recorded = RecordedOperator::new(empty, budget);
        recorded.tree.restore(store, &stored.runs, TokenRange::ALL)?;
        let mut next = Some(0);
        while let Some(first) = next {
            let last = recorded.tree.runs().end_of_bytes(first, SLICE_BYTES);
            let records = recorded.tree.runs().scan(TokenRange { first, last })?;
            for (token, record) in records.iter() {
                recorded.replay(decode_table(record)?)?;
                recorded.next = token + 1;
            }
            next = last.checked_add(1);
        }
        // downstream steps already have the results
        recorded.inner.on_epoch(0, Watermark::NONE, &mut Output::default())?;
        while recorded.inner.emit_next(&mut Output::default())? {}
        Ok(recorded)
    }

    fn replay(&mut self, table: Table) -> Result<()> {
        if let Some(port) = table.name.strip_prefix(INPUT).and_then(|port| port.parse::<usize>().ok()) {
            self.input_rows += table.rows.num_rows().max(BATCH_ROWS_MIN);
            self.inner.on_batch(port, table.rows, &mut Output::default())
        } else {
            self.snapshot_rows += table.rows.num_rows();
            self.inner.restore(vec![table])
        }
    }

    /// True if the input has outgrown the snapshot. It is not recorded any more, so the next checkpoint needs a new recording.
    pub fn is_outgrown(&self) -> bool {
        self.input_rows > self.snapshot_rows.max(BATCH_ROWS)
    }

    /// The recording, for a checkpoint.
    pub fn table(&mut self) -> Result<SpilledTable<Arc<SsTable>>> {
        self.tree.finish_run()?;
        Ok(SpilledTable::opaque(TABLE, self.tree.snapshot()))
    }

    fn record(&mut self, table: Table) -> Result<()> {
        self.tree.append(&Records::from_iter([(self.next, encode_table(table)?)]))?;
        self.next += 1;
        Ok(())
    }
}

impl MultiInputOperator for RecordedOperator {
    fn on_batch(&mut self, port: usize, batch: Batch, out: &mut Output) -> Result<()> {
        self.input_rows += batch.num_rows().max(BATCH_ROWS_MIN);
        if !self.is_outgrown() {
            self.record(Table::new(&format!("{INPUT}{port}"), batch.clone(), Vec::new()))?;
        }
        self.inner.on_batch(port, batch, out)
    }

    fn on_clock(&mut self, now: Micros) {
        self.inner.on_clock(now);
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.inner.on_epoch(epoch, mark, out)
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        self.inner.emit_next(out)
    }

    fn take_late_rows(&mut self) -> u64 {
        self.inner.take_late_rows()
    }

    fn track(&mut self) {}

    /// Empty: checkpoints keep the [recording](RecordedOperator::table).
    fn delta(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        saved.into_iter().filter(|table| table.rows.num_rows() > 0).try_for_each(|table| {
            self.record(table.clone())?;
            self.replay(table)
        })
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.inner.restored(mark)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.inner.snapshot()
    }

    fn state_bytes(&self) -> usize {
        self.inner.state_bytes()
    }
}
