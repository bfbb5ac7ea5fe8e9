//! Emits each row in the epoch in which it comes, and retracts it in the next one.
//!
//! A join thus matches the row against the other input as of that epoch. A further column, which changes from one epoch to the next, tells
//! equal rows apart: else a retraction would cancel the same row of the next epoch. State: the rows of the last epoch.

use super::changelog::ChangelogState;
use arrow::array::{AsArray, BooleanArray};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::added;
use highwater_core::batch::with_weight;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use std::sync::Arc;

/// The operator that emits rows for one epoch.
pub struct Passing {
    /// The columns of a row, the last of which tells epochs apart.
    schema: SchemaRef,
    changelog: ChangelogState,
    /// Rows of the last epoch, which are not retracted yet, and those of the open one.
    last: Vec<Batch>,
    open: Vec<Batch>,
    /// The value of the last column in the open epoch.
    odd: bool,
}

impl Passing {
    /// Makes the operator; `schema` has the columns of its output. `keys` are the columns by which rows are routed.
    pub fn new(schema: &SchemaRef, keys: Vec<usize>) -> Self {
        let changelog = ChangelogState::new(with_weight(schema), keys);
        Passing { schema: Arc::clone(schema), changelog, last: Vec::new(), open: Vec::new(), odd: false }
    }
}

impl Operator for Passing {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(BooleanArray::from(vec![self.odd; batch.num_rows()])));
        let rows = added(&batch_of(Arc::clone(&self.schema), columns, batch.num_rows())?, self.changelog.schema())?;
        self.changelog.note(&rows);
        self.open.push(rows.clone());
        out.push(rows);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let last = std::mem::replace(&mut self.last, std::mem::take(&mut self.open));
        self.changelog.retract(last, out)?;
        self.odd = !self.odd;
        Ok(())
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.changelog.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.changelog.restore(saved)
    }

    fn restored(&mut self, _: Watermark) -> Result<()> {
        let rows = self.changelog.restored()?;
        if rows.num_rows() > 0 {
            let marks = rows.column(self.schema.fields().len() - 1).as_boolean();
            self.odd = !marks.value(0);
            self.last = vec![rows];
        }
        Ok(())
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        self.changelog.take_restored();
        self.last.iter().for_each(|rows| out.push(rows.clone()));
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.changelog.snapshot()
    }
}
