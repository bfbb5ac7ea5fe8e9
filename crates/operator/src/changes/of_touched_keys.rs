//! Passes on the changes of a reduction for the keys that had input in the epoch.
//!
//! A key is [forgotten](crate::forgetting) by retracting its rows, and those are the changes that are left out. If it has input in that very
//! epoch, its new results replace the old ones. It has no state in checkpoints.

use super::renewals::Renewals;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::Groups;
use highwater_plan::operator::{MultiInputOperator, Output};
use std::sync::Arc;

/// The operator. Its first input is the output of the reduction, its second one the input.
pub struct OfTouchedKeys {
    /// The key columns of each input.
    columns: [Vec<usize>; 2],
    touched: Groups,
    changes: Vec<Batch>,
    renewals: Option<Renewals>,
}

impl OfTouchedKeys {
    /// Makes the operator. `input` has the columns of the reduction's input. `renewals` are needed if a step downstream forgets.
    pub fn new(columns: [Vec<usize>; 2], input: &SchemaRef, renewals: Option<Renewals>) -> Result<Self> {
        let touched = Groups::new(Arc::new(input.project(&columns[1]).map_err(from_arrow)?))?;
        Ok(OfTouchedKeys { columns, touched, changes: Vec::new(), renewals })
    }

    fn intern(&mut self, port: usize, rows: &Batch) -> Result<Vec<usize>> {
        let keys: Vec<_> = self.columns[port].iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let mut numbers = Vec::new();
        self.touched.intern(&keys, rows.num_rows(), &mut numbers)?;
        Ok(numbers)
    }
}

impl MultiInputOperator for OfTouchedKeys {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        match &mut self.renewals {
            Some(renewals) if port == 1 => renewals.on_input(&batch)?,
            Some(renewals) => renewals.on_results(&batch)?,
            None => {}
        }
        if port == 1 {
            return self.intern(port, &batch).map(drop);
        }
        self.changes.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let touched = self.touched.len();
        for changes in std::mem::take(&mut self.changes) {
            let rows = (0..).zip(self.intern(0, &changes)?).filter(|(_, key)| *key < touched);
            out.push(take_rows(&changes, rows.map(|(row, _)| row).collect())?);
        }
        if let Some(renewals) = &mut self.renewals {
            renewals.emit(out)?;
        }
        self.touched.drain().map(drop)
    }

    fn take_late_rows(&mut self) -> u64 {
        0
    }

    fn track(&mut self) {}

    fn delta(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn restore(&mut self, _: Delta) -> Result<()> {
        Ok(())
    }

    fn restored(&mut self, _: Watermark) -> Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn state_bytes(&self) -> usize {
        self.renewals.as_ref().map_or(0, Renewals::bytes)
    }
}
