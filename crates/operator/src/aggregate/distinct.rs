//! Distinct keys: emits each key once, at the end of the epoch in which it first came.
//!
//! Aggregate calls, such as the least position, go over the rows of that epoch. The input has no retractions, so no key is ever removed.
//! State: all keys. A delta has the keys that are new since the last delta.

use super::grouped_accumulators::{Drained, GroupedAccumulators};
use super::windowed::{Bounds, Feed, output_columns};
use crate::results::RESULT_ROWS;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{FieldRef, SchemaRef};
use highwater_core::batch::{Batch, batch_of, blank_column, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::Groups;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, OutputColumn};
use std::ops::Range;
use std::sync::Arc;

/// Name of the table in a delta.
const TABLE: &str = "keys";

/// The operator for distinct keys.
pub struct DistinctKeys {
    spec: Arc<Aggregation>,
    feed: Feed,
    schema: SchemaRef,
    keys: Groups,
    numbers: Vec<usize>,
    /// Partial results of the open epoch, if there are calls.
    partials: Option<GroupedAccumulators>,
    /// The number of keys that have been emitted. Keys are numbered as they come, so the new ones follow.
    emitted: usize,
    /// The number of keys at the last delta; None if the pipeline takes no deltas.
    saved: Option<usize>,
}

impl DistinctKeys {
    /// Makes the operator for the keys of `spec`. The output has the columns of `schema`.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: SchemaRef) -> Result<Self> {
        let keys = Groups::new(spec.key_schema())?;
        let partials = (!spec.calls.is_empty()).then(|| GroupedAccumulators::new(&spec)).transpose()?;
        Ok(DistinctKeys { spec, feed, schema, keys, partials, numbers: Vec::new(), emitted: 0, saved: None })
    }

    /// Adds the keys of the open epoch's partial results, and returns the results of the calls for those that are new.
    fn add_partials(&mut self) -> Result<Vec<ArrayRef>> {
        let Some(partials) = self.partials.as_mut().filter(|partials| !partials.is_empty()) else {
            return Ok(Vec::new());
        };
        let Drained { rows, keys, values } = partials.drain_results()?;
        self.keys.intern(&keys, rows, &mut self.numbers)?;
        let new_rows = (0..).zip(&self.numbers).filter(|(_, number)| **number >= self.emitted).map(|(row, _)| row);
        take_arrays(&values, &UInt32Array::from_iter_values(new_rows), None).map_err(from_arrow)
    }

    fn delta_of(&self, keys: Vec<ArrayRef>, rows: usize) -> Result<Delta> {
        let routed = (0..keys.len()).collect();
        let keys = batch_of(Arc::clone(self.keys.schema()), keys, rows)?;
        Ok(Vec::from_iter((rows > 0).then(|| Table::new(TABLE, keys, routed))))
    }
}

/// Cuts `numbers` into those of each batch of results.
fn in_batches(numbers: Range<usize>) -> impl Iterator<Item = Vec<usize>> {
    numbers.clone().step_by(RESULT_ROWS).map(move |first| Vec::from_iter(first..numbers.end.min(first + RESULT_ROWS)))
}

impl Operator for DistinctKeys {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let rows = batch.num_rows();
        match (&mut self.partials, self.feed) {
            (None, Feed::Rows) => self.keys.intern(&self.spec.evaluate_keys(&batch)?, rows, &mut self.numbers),
            (None, Feed::Partials) => self.keys.intern(batch.columns(), rows, &mut self.numbers),
            (Some(partials), feed) => feed.add(&self.spec, &batch, partials),
        }
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let results = self.add_partials()?;
        for numbers in in_batches(self.emitted..self.keys.len()) {
            let rows = numbers.len();
            let values = results.iter().map(|column| column.slice(numbers[0] - self.emitted, rows)).collect();
            let new = Drained { rows, keys: self.keys.keys_of(&numbers)?, values };
            out.push(batch_of(Arc::clone(&self.schema), output_columns(&self.spec, Bounds::None, new), rows)?);
        }
        self.emitted = self.keys.len();
        Ok(())
    }

    fn track(&mut self) {
        self.saved.get_or_insert(self.emitted);
    }

    fn delta(&mut self) -> Result<Delta> {
        let Some(saved) = &mut self.saved else { return Ok(Delta::default()) };
        let numbers = Vec::from_iter(std::mem::replace(saved, self.emitted)..self.emitted);
        self.delta_of(self.keys.keys_of(&numbers)?, numbers.len())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let rows = table.into_rows(TABLE, self.keys.schema())?;
            self.keys.intern(rows.columns(), rows.num_rows(), &mut Vec::new())?;
        }
        self.emitted = self.keys.len();
        self.saved = self.saved.and(Some(self.emitted));
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let rows = self.keys.len();
        let keys = self.keys.drain()?;
        self.delta_of(keys, rows)
    }

    /// The results of calls are not kept, so their columns are blank.
    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        for numbers in in_batches(0..self.emitted) {
            let keys = self.keys.keys_of(&numbers)?;
            let column = |(column, field): (&OutputColumn, &FieldRef)| match column {
                OutputColumn::Key(key) => Ok(Arc::clone(&keys[*key])),
                _ => blank_column(field.data_type(), numbers.len()),
            };
            let columns = self.spec.output.iter().zip(self.schema.fields()).map(column).collect::<Result<_>>()?;
            out.push(batch_of(Arc::clone(&self.schema), columns, numbers.len())?);
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes()
    }
}
