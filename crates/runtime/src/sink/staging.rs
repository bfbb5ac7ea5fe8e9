//! The operator of an exactly-once sink. It turns rows into final records; its delta are the records to publish.

use super::refuse_null;
use super::row_check::explain_refusal;
use crate::context::local::Local;
use crate::metrics::StepCounters;
use arrow::array::{Array, ArrayRef};
use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Stager};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::transform::insertions;
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{Plan, StepId};
use std::sync::{Arc, OnceLock};

/// The epoch in which a sink whose target is replaced gets all rows of its query. It gets none before.
pub type ReplacementEpoch = Arc<OnceLock<Epoch>>;

/// The operator.
pub struct Staging {
    /// `None` on a worker without a shard.
    stager: Option<Box<dyn Stager>>,
    /// Set if the input has weights, but only insertions are written: the columns without the weight.
    only_insertions: Option<SchemaRef>,
    plan: Arc<Plan>,
    /// The sink's step.
    id: StepId,
    /// The record that [replaces the contents](highwater_connector::replacement) of the target, until it is staged.
    replacement: Option<(Batch, ReplacementEpoch)>,
    staged: Vec<Batch>,
    staged_bytes: usize,
    counters: Arc<StepCounters>,
    context: Context,
}

impl Staging {
    /// An operator that turns rows into records by `stager`.
    pub fn new(stager: Option<Box<dyn Stager>>, only_insertions: Option<SchemaRef>, id: StepId, local: &Local) -> Self {
        Staging {
            stager,
            only_insertions,
            plan: Arc::clone(&local.plan),
            id,
            replacement: None,
            staged: Vec::new(),
            staged_bytes: 0,
            counters: local.counters(id),
            context: local.context.clone(),
        }
    }

    /// Stages the replacement `record` before all rows, and in `epoch` even if there are none.
    pub fn replacing(self, record: Batch, epoch: ReplacementEpoch) -> Self {
        Staging { replacement: Some((record, epoch)), ..self }
    }
}

impl MultiInputOperator for Staging {
    fn on_batch(&mut self, _: usize, rows: Batch, _: &mut Output) -> Result<()> {
        let Some(stager) = &mut self.stager else { return Ok(()) };
        self.staged.extend(self.replacement.take_if(|_| rows.num_rows() > 0).map(|(record, _)| record));
        let rows = match &self.only_insertions {
            Some(schema) => insertions(&rows, schema)?,
            None => rows,
        };
        let explain = |error| explain_refusal(error, &rows, &self.plan, self.id, &self.context);
        refuse_null(&rows, &self.plan.steps[self.id].schema).map_err(explain)?;
        self.counters.newest_rows.add(&rows, self.context.clock.wall());
        let records = stager.stage(rows.clone()).map_err(explain)?;
        if records.num_rows() > 0 {
            self.counters.account().add(rows.num_rows(), self.context.clock.wall());
            let bytes = |column: &ArrayRef| {
                // for types whose slice has no known size, the whole buffer counts
                column.to_data().get_slice_memory_size().unwrap_or_else(|_| column.get_array_memory_size())
            };
            self.staged_bytes += records.columns().iter().map(bytes).sum::<usize>();
            self.staged.push(records);
        }
        Ok(())
    }

    fn on_epoch(&mut self, epoch: Epoch, _: Watermark, _: &mut Output) -> Result<()> {
        let due = self.replacement.take_if(|(_, due)| due.get().is_some_and(|due| *due <= epoch));
        self.staged.extend(due.map(|(record, _)| record));
        Ok(())
    }

    fn track(&mut self) {}

    fn waiting_bytes(&self) -> usize {
        self.staged_bytes
    }

    fn delta(&mut self) -> Result<Delta> {
        self.staged_bytes = 0;
        Ok(self.staged.drain(..).map(|records| Table::new("records", records, Vec::new())).collect())
    }

    fn restore(&mut self, _: Delta) -> Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
