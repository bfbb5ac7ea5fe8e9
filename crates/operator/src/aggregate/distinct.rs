//! Distinct keys: emits each key once, at the end of the epoch in which it first came.
//!
//! Aggregate calls, such as the least position, go over the rows of that epoch. The input has no retractions, so no key is ever removed.
//! State: all keys. A delta has the keys that are new since the last delta.

use super::grouped_accumulators::{Drained, GroupedAccumulators};
use super::windowed::{Bounds, Feed, output_columns, push_sliced};
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{FieldRef, SchemaRef};
use highwater_core::batch::{Batch, batch_of, blank_column, bytes_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::Groups;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, OutputColumn};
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
    /// Keys that are new in the open epoch, with the results of the calls.
    new_keys: Vec<(Batch, Vec<ArrayRef>)>,
    /// Keys that are new since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
}

impl DistinctKeys {
    /// Makes the operator for the keys of `spec`. The output has the columns of `schema`.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: SchemaRef) -> Result<Self> {
        let keys = Groups::new(spec.key_schema())?;
        let partials = (!spec.calls.is_empty()).then(|| GroupedAccumulators::new(&spec)).transpose()?;
        Ok(DistinctKeys {
            spec,
            feed,
            schema,
            keys,
            partials,
            numbers: Vec::new(),
            new_keys: Vec::new(),
            unsaved: None,
        })
    }

    /// Adds keys, and notes those that are new with their `results`.
    fn add(&mut self, keys: &[ArrayRef], results: &[ArrayRef], rows: usize) -> Result<()> {
        let known = self.keys.len();
        self.keys.intern(keys, rows, &mut self.numbers)?;
        let mut first = vec![None; self.keys.len() - known];
        for (row, number) in self.numbers.iter().enumerate().filter(|(_, number)| **number >= known) {
            first[number - known].get_or_insert(row as u32);
        }
        let first: UInt32Array = first.into_iter().flatten().collect();
        if first.is_empty() {
            return Ok(());
        }
        let of_new = |columns: &[ArrayRef]| -> Result<Vec<ArrayRef>> {
            columns.iter().map(|column| take(column, &first, None).map_err(from_arrow)).collect()
        };
        self.new_keys.push((batch_of(Arc::clone(self.keys.schema()), of_new(keys)?, first.len())?, of_new(results)?));
        Ok(())
    }

    fn table(&self, keys: &[Batch]) -> Result<Delta> {
        let routed = (0..self.spec.keys.len()).collect();
        Ok(Table::of_batches(TABLE, self.keys.schema(), keys, routed)?.into_iter().collect())
    }
}

impl Operator for DistinctKeys {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let rows = batch.num_rows();
        match (&mut self.partials, self.feed) {
            (None, Feed::Rows) => self.add(&self.spec.evaluate_keys(&batch)?, &[], rows),
            (None, Feed::Partials) => self.add(batch.columns(), &[], rows),
            (Some(partials), Feed::Rows) => partials.update(&batch),
            (Some(partials), Feed::Partials) => {
                let (keys, states) = batch.columns().split_at(self.spec.keys.len());
                partials.merge(keys, states, rows)
            }
        }
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if let Some(partials) = self.partials.as_mut().filter(|partials| !partials.is_empty()) {
            let Drained { rows, keys, values } = partials.drain_results()?;
            self.add(&keys, &values, rows)?;
        }
        for (keys, values) in std::mem::take(&mut self.new_keys) {
            let rows = keys.num_rows();
            let columns =
                output_columns(&self.spec, Bounds::None, Drained { rows, keys: keys.columns().to_vec(), values });
            push_sliced(batch_of(Arc::clone(&self.schema), columns, rows)?, out);
            self.unsaved.iter_mut().for_each(|batches| batches.push(keys.clone()));
        }
        Ok(())
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let keys = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.table(&keys)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let rows = table.into_rows(TABLE, self.keys.schema())?;
            self.keys.intern(rows.columns(), rows.num_rows(), &mut self.numbers)?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let (rows, schema) = (self.keys.len(), Arc::clone(self.keys.schema()));
        let keys = self.keys.drain()?;
        self.table(&[batch_of(schema, keys, rows)?])
    }

    /// The results of calls are not kept, so their columns are blank.
    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let (rows, keys) = (self.keys.len(), self.keys.drain()?);
        self.keys.intern(&keys, rows, &mut self.numbers)?;
        let column = |(column, field): (&OutputColumn, &FieldRef)| match column {
            OutputColumn::Key(key) => Ok(Arc::clone(&keys[*key])),
            _ => blank_column(field.data_type(), rows),
        };
        let columns = self.spec.output.iter().zip(self.schema.fields()).map(column).collect::<Result<_>>()?;
        push_sliced(batch_of(Arc::clone(&self.schema), columns, rows)?, out);
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes() + bytes_of(self.unsaved.iter().flatten())
    }
}
