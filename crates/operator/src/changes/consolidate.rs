//! Consolidates the changes of each epoch: rows that are added and retracted within it are dropped.
//!
//! No state is kept from one epoch to the next.

use crate::results::push_sliced;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{consolidated, with_unit_weights};
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};

/// The operator that consolidates changes.
pub struct Consolidate {
    /// The columns of a row and the weight.
    schema: SchemaRef,
    changes: Vec<Batch>,
    has_net_input: bool,
}

impl Consolidate {
    /// Makes the operator for changes of rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef) -> Self {
        Consolidate { schema: with_weight(schema), changes: Vec::new(), has_net_input: false }
    }

    /// Sets whether the input is known to be consolidated already. Its batches are then passed on as they come.
    pub fn with_net_input(self, has_net_input: bool) -> Self {
        Consolidate { has_net_input, ..self }
    }
}

impl Operator for Consolidate {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        if self.has_net_input {
            out.push(batch);
        } else {
            self.changes.push(batch);
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let changes = std::mem::take(&mut self.changes);
        if !changes.is_empty() {
            push_sliced(with_unit_weights(consolidated(&changes, &self.schema)?)?, out);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
