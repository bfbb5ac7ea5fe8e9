//! Distinct keys: emits each key once, at the end of the epoch in which it first came.
//!
//! The input has no retractions, so no key is ever removed. State: all keys. A delta has the keys that are new since the last delta.

use super::windowed::{Feed, push_sliced};
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow};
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
    /// Keys that are new in the open epoch.
    new_keys: Vec<Batch>,
    /// Keys that are new since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
}

impl DistinctKeys {
    /// Makes the operator for the keys of `spec`, which has no aggregate calls. The output has the columns of `schema`.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: SchemaRef) -> Result<Self> {
        let keys = Groups::new(spec.key_schema())?;
        Ok(DistinctKeys { spec, feed, schema, keys, numbers: Vec::new(), new_keys: Vec::new(), unsaved: None })
    }

    /// Adds keys, and returns those that are new.
    fn add(&mut self, keys: &[ArrayRef], rows: usize) -> Result<Batch> {
        let known = self.keys.len();
        self.keys.intern(keys, rows, &mut self.numbers)?;
        let mut first = vec![None; self.keys.len() - known];
        for (row, number) in self.numbers.iter().enumerate().filter(|(_, number)| **number >= known) {
            first[number - known].get_or_insert(row as u32);
        }
        let first: UInt32Array = first.into_iter().flatten().collect();
        let fresh = keys.iter().map(|key| take(key, &first, None).map_err(from_arrow)).collect::<Result<_>>()?;
        batch_of(Arc::clone(self.keys.schema()), fresh, first.len())
    }

    fn table(&self, keys: &[Batch]) -> Result<Delta> {
        let routed = (0..self.spec.keys.len()).collect();
        Ok(Table::of_batches(TABLE, self.keys.schema(), keys, routed)?.into_iter().collect())
    }
}

impl Operator for DistinctKeys {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let keys = match self.feed {
            Feed::Rows => self.spec.evaluate_keys(&batch)?,
            Feed::Partials => batch.columns().to_vec(),
        };
        let fresh = self.add(&keys, batch.num_rows())?;
        if fresh.num_rows() > 0 {
            self.new_keys.push(fresh);
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        for keys in std::mem::take(&mut self.new_keys) {
            let column = |output: &OutputColumn| match output {
                OutputColumn::Key(key) => Ok(Arc::clone(keys.column(*key))),
                _ => Err(highwater_core::error::Error::internal("distinct keys have nothing beside them")),
            };
            let columns = self.spec.output.iter().map(column).collect::<Result<_>>()?;
            push_sliced(batch_of(Arc::clone(&self.schema), columns, keys.num_rows())?, out);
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
            self.add(rows.columns(), rows.num_rows())?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let (rows, schema) = (self.keys.len(), Arc::clone(self.keys.schema()));
        let keys = self.keys.drain()?;
        self.table(&[batch_of(schema, keys, rows)?])
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes() + bytes_of(self.unsaved.iter().flatten())
    }
}
