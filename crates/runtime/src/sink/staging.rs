//! The operator of an exactly-once sink. It turns rows into final records; its delta are the records to publish.

use super::refuse_null;
use super::row_check::explain_refusal;
use crate::context::local::Local;
use crate::metrics::StepCounters;
use arrow::array::{Array, ArrayRef, AsArray, UInt64Array};
use arrow::datatypes::{DataType, Field, SchemaBuilder, SchemaRef, UInt64Type};
use highwater_connector::{Context, Stager};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Clock, Epoch, Watermark};
use highwater_operator::transform::insertions;
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{Plan, StepId};
use std::sync::{Arc, OnceLock};

/// The epoch in which a sink whose target is replaced gets all rows of its query. It gets none before.
pub type ReplacementEpoch = Arc<OnceLock<Epoch>>;

/// Turns the rows of one worker into records.
pub struct Encoder {
    stager: Box<dyn Stager>,
    /// Set if the input has weights, but only insertions are written: the columns without the weight.
    only_insertions: Option<SchemaRef>,
    plan: Arc<Plan>,
    /// The sink's step.
    id: StepId,
    counters: Arc<StepCounters>,
    context: Context,
}

impl Encoder {
    /// The encoder of sink `id`, which makes records by `stager`.
    pub fn new(stager: Box<dyn Stager>, only_insertions: Option<SchemaRef>, id: StepId, local: &Local) -> Self {
        let plan = Arc::clone(&local.plan);
        Encoder { stager, only_insertions, plan, id, counters: local.counters(id), context: local.context.clone() }
    }

    /// The records of `rows`, if there are any.
    pub fn encode(&mut self, rows: Batch) -> Result<Option<Encoded>> {
        let rows = match &self.only_insertions {
            Some(schema) => insertions(&rows, schema)?,
            None => rows,
        };
        let explain = |error| explain_refusal(error, &rows, &self.plan, self.id, &self.context);
        refuse_null(&rows, &self.plan.steps[self.id].schema).map_err(explain)?;
        self.counters.newest_rows.add(&rows, self.context.clock.wall());
        let records = self.stager.stage(rows.clone()).map_err(explain)?;
        Ok((records.num_rows() > 0).then(|| Encoded { records, rows: rows.num_rows() }))
    }
}

/// At least one record, and the number of the rows from which they were made.
pub struct Encoded {
    records: Batch,
    rows: usize,
}

impl Encoded {
    /// The records for another worker, with the number of rows as their last column.
    pub fn pack(self) -> Result<Batch> {
        let rows = Arc::new(UInt64Array::from_value(self.rows as u64, self.records.num_rows()));
        let mut schema = SchemaBuilder::from(self.records.schema_ref().as_ref());
        schema.push(Field::new("rows", DataType::UInt64, false));
        let mut columns = self.records.columns().to_vec();
        columns.push(rows);
        Batch::try_new(Arc::new(schema.finish()), columns).map_err(from_arrow)
    }

    fn unpack(mut records: Batch) -> Self {
        let rows = records.remove_column(records.num_columns() - 1).as_primitive::<UInt64Type>().value(0);
        Encoded { records, rows: rows as usize }
    }
}

/// What the operator gets on one worker.
pub enum Input {
    /// Rows, which it has to encode.
    Rows(Encoder),
    /// The [packed](Encoded::pack) records of the workers that [share](super::shared_shards) its shard.
    Records,
    /// Nothing, because the worker has no shard.
    Nothing,
}

/// The operator.
pub struct Staging {
    input: Input,
    /// The record that [replaces the contents](highwater_connector::replacement) of the target, until it is staged.
    replacement: Option<(Batch, ReplacementEpoch)>,
    staged: Vec<Batch>,
    staged_bytes: usize,
    counters: Arc<StepCounters>,
    clock: Arc<dyn Clock>,
}

impl Staging {
    /// The operator of sink `id`.
    pub fn new(input: Input, id: StepId, local: &Local) -> Self {
        Staging {
            input,
            replacement: None,
            staged: Vec::new(),
            staged_bytes: 0,
            counters: local.counters(id),
            clock: Arc::clone(&local.context.clock),
        }
    }

    /// Stages the replacement `record` before all rows, and in `epoch` even if there are none.
    pub fn replacing(self, record: Batch, epoch: ReplacementEpoch) -> Self {
        Staging { replacement: Some((record, epoch)), ..self }
    }
}

impl MultiInputOperator for Staging {
    fn on_batch(&mut self, _: usize, batch: Batch, _: &mut Output) -> Result<()> {
        self.staged.extend(self.replacement.take_if(|_| batch.num_rows() > 0).map(|(record, _)| record));
        let encoded = match &mut self.input {
            Input::Rows(encoder) => encoder.encode(batch)?,
            Input::Records => Some(Encoded::unpack(batch)),
            Input::Nothing => None,
        };
        if let Some(Encoded { records, rows }) = encoded {
            self.counters.account().add(rows, self.clock.wall());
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
