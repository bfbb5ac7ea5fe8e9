//! Emits each row in the epoch in which it expires, and retracts it in the next one.
//!
//! A row is held until the watermark is so far ahead of it that no match can arrive any more. A step that joins the row in the epoch in
//! which it expires finds out whether it has ever had a match. The end of the input expires all rows. State: the rows that are held, and
//! those that were emitted and are not retracted yet; the watermark tells them apart.

use super::changelog::ChangelogState;
use super::collection_input::ExpiringRows;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::batch::changes::added;
use highwater_core::batch::with_weight;
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::Ttl;
use highwater_plan::operator::{Operator, Output};

/// The operator that emits rows as they expire.
pub struct Expire {
    /// Records rows as they come, and their retractions.
    changelog: ChangelogState,
    expiring: ExpiringRows,
    /// Rows that were emitted in the last epoch.
    emitted: Vec<Batch>,
}

impl Expire {
    /// Makes the operator for rows with the columns of `schema`. `keys` are the columns by which rows are routed.
    pub fn new(schema: &SchemaRef, keys: Vec<usize>, ttl: Ttl) -> Self {
        Expire {
            changelog: ChangelogState::new(with_weight(schema), keys),
            expiring: ExpiringRows::new(ttl),
            emitted: Vec::new(),
        }
    }
}

impl Operator for Expire {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let rows = self.expiring.admit(added(&batch, self.changelog.schema())?)?;
        self.changelog.note(&rows);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.changelog.retract(std::mem::take(&mut self.emitted), out)?;
        self.expiring.mark = mark;
        self.emitted = self.expiring.take_expired(self.changelog.schema())?;
        self.emitted.iter().for_each(|rows| out.push(rows.clone()));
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

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.expiring.mark = mark;
        self.emitted = vec![self.expiring.restored(&self.changelog.restored()?)?];
        Ok(())
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        self.changelog.take_restored();
        self.emitted.iter().for_each(|rows| out.push(rows.clone()));
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.changelog.table(&[self.expiring.rows(), std::mem::take(&mut self.emitted)].concat())
    }

    fn state_bytes(&self) -> usize {
        self.changelog.bytes() + self.expiring.bytes()
    }
}
