//! Drops the changes of windows that have closed in an earlier epoch.
//!
//! The steps before it free the state of a closed window by retracting its rows, and that must not remove its results. Its only state is
//! the watermark.

use crate::event_time::timestamps;
use arrow::array::{Array, TimestampMicrosecondArray};
use highwater_core::batch::{Batch, select_rows};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::DropClosedStep;
use highwater_plan::operator::{Operator, Output};

/// The operator of [`Action::DropClosed`](highwater_plan::Action::DropClosed).
pub struct DropClosed {
    spec: DropClosedStep,
    /// The watermark of the last complete epoch.
    mark: Watermark,
}

impl DropClosed {
    /// Makes the operator of `spec`.
    pub fn new(spec: DropClosedStep) -> Self {
        DropClosed { spec, mark: Watermark::NONE }
    }
}

impl Operator for DropClosed {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let bounds =
            self.spec.bounds.iter().map(|column| timestamps(batch.column(*column))).collect::<Result<Vec<_>>>()?;
        let is_open = |bounds: &TimestampMicrosecondArray, row: usize| {
            bounds.is_valid(row) && bounds.value(row).saturating_add(self.spec.closes_after) > self.mark.micros()
        };
        let open = (0..batch.num_rows()).filter(|row| bounds.iter().any(|bounds| is_open(bounds, *row)));
        out.push(select_rows(&batch, open.map(|row| row as u32).collect())?);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
