//! The state of operators whose state is a sum of changes, that is, of rows with weights.
//!
//! A delta has the consolidated changes since the last delta; all deltas together are the state.

use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{consolidated, negated};
use highwater_core::batch::{BATCH_ROWS, Batch, bytes_of};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_plan::operator::Output;

/// Name of the table in a delta.
pub const TABLE: &str = highwater_plan::state::tables::CHANGES;

/// Records changes for deltas, and holds restored ones.
pub struct ChangelogState {
    /// The columns of a row and the weight.
    schema: SchemaRef,
    /// The columns by which rows are routed to workers.
    keys: Vec<usize>,
    /// Changes since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
    /// Changes from restored deltas.
    restored: Vec<Batch>,
}

impl ChangelogState {
    /// Makes an empty state. `schema` has the columns of changes, including the weight; `keys` are the columns by which rows are routed.
    pub fn new(schema: SchemaRef, keys: Vec<usize>) -> Self {
        ChangelogState { schema, keys, unsaved: None, restored: Vec::new() }
    }

    /// The columns of changes, including the weight.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// As [`Operator::track`](highwater_plan::operator::Operator::track).
    pub fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    /// True if the pipeline takes deltas.
    pub fn tracks(&self) -> bool {
        self.unsaved.is_some()
    }

    /// Records `changes` for the next delta.
    pub fn note(&mut self, changes: &Batch) {
        if let Some(unsaved) = self.unsaved.as_mut().filter(|_| changes.num_rows() > 0) {
            unsaved.push(changes.clone());
        }
    }

    /// Retracts rows that were recorded and emitted before.
    pub fn retract(&mut self, emitted: Vec<Batch>, out: &mut Output) -> Result<()> {
        for rows in emitted {
            let back = negated(&rows)?;
            self.note(&back);
            out.push(back);
        }
        Ok(())
    }

    /// As [`Operator::delta`](highwater_plan::operator::Operator::delta).
    pub fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.table(&unsaved)
    }

    /// As [`ChangelogState::delta`], where nothing is retracted. No changes can cancel out, so sorting them is left to restores and folds.
    pub fn delta_of_insertions(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        Ok(Table::of_batches(TABLE, &self.schema, &unsaved, self.keys.clone())?.into_iter().collect())
    }

    /// Makes a delta of `changes`, consolidated.
    pub fn table(&self, changes: &[Batch]) -> Result<Delta> {
        let sum = consolidated(changes, &self.schema)?;
        Ok(Table::of_batches(TABLE, &self.schema, &[sum], self.keys.clone())?.into_iter().collect())
    }

    /// The changes in a delta.
    pub fn changes_of(&self, saved: Delta) -> Result<Vec<Batch>> {
        saved.into_iter().map(|table| table.into_rows(TABLE, &self.schema)).collect()
    }

    /// As [`Operator::restore`](highwater_plan::operator::Operator::restore).
    pub fn restore(&mut self, saved: Delta) -> Result<()> {
        let changes = self.changes_of(saved)?;
        self.restored.extend(changes);
        Ok(())
    }

    /// Ends the restore. Returns the consolidated changes of all deltas; they are kept until they are
    /// [taken](ChangelogState::take_restored).
    pub fn restored(&mut self) -> Result<Batch> {
        let sum = consolidated(&std::mem::take(&mut self.restored), &self.schema)?;
        self.restored.push(sum.clone());
        Ok(sum)
    }

    /// Takes the restored changes.
    pub fn take_restored(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.restored)
    }

    /// Takes all changes that are in memory: the restored ones, and those since the last delta.
    pub fn snapshot(&mut self) -> Result<Delta> {
        let mut changes = self.take_restored();
        changes.extend(self.unsaved.take().into_iter().flatten());
        self.table(&changes)
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(self.unsaved.iter().flatten().chain(&self.restored))
    }
}

/// A growing set of changes that is consolidated now and then, so that it needs little more memory than its sum.
#[derive(Default)]
pub struct ChangeBuffer {
    changes: Vec<Batch>,
    /// Rows in `changes`, and how many were left when they were last consolidated.
    rows: usize,
    summed: usize,
}

impl ChangeBuffer {
    /// Adds changes with the columns of `schema`, which includes the weight.
    pub fn add(&mut self, changes: Batch, schema: &SchemaRef) -> Result<()> {
        self.rows += changes.num_rows();
        self.changes.push(changes);
        // consolidating at each doubling costs little more than doing it once, and bounds the memory by the size of the sum
        if self.rows > 2 * self.summed + BATCH_ROWS {
            self.changes = vec![consolidated(&self.changes, schema)?];
            self.rows = self.changes[0].num_rows();
            self.summed = self.rows;
        }
        Ok(())
    }

    /// The changes, which may not be fully consolidated.
    pub fn into_changes(self) -> Vec<Batch> {
        self.changes
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(&self.changes)
    }
}
