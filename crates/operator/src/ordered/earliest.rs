//! The first rows of each key by processing time: `row_number() OVER (PARTITION BY key ORDER BY PROCTIME()) <= n`.
//!
//! Rows of a later epoch come after those of an earlier one, so an emitted row is never retracted. Rows of one epoch are numbered by the
//! rest of ORDER BY, then by all their columns. State: the number of emitted rows of each key. A delta has the key and number of each row.

use super::sort::Sort;
use crate::aggregate::windowed::push_sliced;
use arrow::array::{ArrayRef, AsArray, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, select_rows, take_rows};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::EarliestStep;
use highwater_plan::expr::Groups;
use highwater_plan::operator::{Operator, Output};
use std::sync::Arc;

/// Name of the table in a delta.
const TABLE: &str = "numbered";

/// The operator. Its output has the columns of its input and the number of the row.
pub struct Earliest {
    output: SchemaRef,
    /// The columns of the state: those of the key, and a number.
    saved: SchemaRef,
    /// Rows of the open epoch.
    arrived: Sort,
    key_columns: Vec<usize>,
    keys: Groups,
    /// Number of emitted rows of each key, by the key's number.
    emitted: Vec<u64>,
    limit: u64,
    /// Keys and numbers that are in no delta yet; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
}

impl Earliest {
    /// Makes the operator for rows with the columns of `input`.
    pub fn new(spec: &EarliestStep, input: SchemaRef, output: SchemaRef) -> Result<Self> {
        let keys = Arc::new(input.project(&spec.keys).map_err(from_arrow)?);
        let number = Arc::new(Field::new("row_number", DataType::UInt64, false));
        Ok(Earliest {
            output,
            saved: Arc::new(Schema::new(keys.fields().iter().cloned().chain([number]).collect::<Vec<_>>())),
            arrived: Sort::new(&spec.order, input)?,
            key_columns: spec.keys.clone(),
            keys: Groups::new(keys)?,
            emitted: Vec::new(),
            limit: spec.limit as u64,
            unsaved: None,
        })
    }

    /// The numbers of the keys in `columns`.
    fn intern(&mut self, columns: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
        let mut numbers = Vec::new();
        self.keys.intern(columns, rows, &mut numbers)?;
        self.emitted.resize(self.keys.len(), 0);
        Ok(numbers)
    }

    fn keys_of(&self, rows: &Batch) -> Vec<ArrayRef> {
        self.key_columns.iter().map(|column| Arc::clone(rows.column(*column))).collect()
    }

    /// The `rows` whose keys have not reached the limit.
    pub(super) fn below_limit(&mut self, rows: &Batch) -> Result<Batch> {
        let keys = self.intern(&self.keys_of(rows), rows.num_rows())?;
        select_rows(
            rows,
            (0..).zip(keys).filter(|(_, key)| self.emitted[*key] < self.limit).map(|(row, _)| row).collect(),
        )
    }

    fn table(&self, batches: &[Batch]) -> Result<Delta> {
        let routed = (0..self.key_columns.len()).collect();
        Ok(Table::of_batches(TABLE, &self.saved, batches, routed)?.into_iter().collect())
    }
}

impl Operator for Earliest {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        self.arrived.on_batch(batch, out)
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let Some(rows) = self.arrived.take_sorted()? else { return Ok(()) };
        let (mut kept, mut numbers) = (Vec::new(), Vec::new());
        for (row, key) in self.intern(&self.keys_of(&rows), rows.num_rows())?.into_iter().enumerate() {
            let emitted = &mut self.emitted[key];
            if *emitted < self.limit {
                *emitted += 1;
                kept.push(row as u32);
                numbers.push(*emitted);
            }
        }
        if kept.is_empty() {
            return Ok(());
        }
        let rows = take_rows(&rows, kept)?;
        let numbers: ArrayRef = Arc::new(UInt64Array::from(numbers));
        let with_numbers =
            |columns: Vec<ArrayRef>| -> Vec<ArrayRef> { columns.into_iter().chain([Arc::clone(&numbers)]).collect() };
        let keys = self.keys_of(&rows);
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.push(batch_of(Arc::clone(&self.saved), with_numbers(keys), rows.num_rows())?);
        }
        let columns = with_numbers(rows.columns().to_vec());
        push_sliced(batch_of(Arc::clone(&self.output), columns, rows.num_rows())?, out);
        Ok(())
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.table(&unsaved)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let rows = table.into_rows(TABLE, &self.saved)?;
            let (keys, numbers) = rows.columns().split_at(self.key_columns.len());
            let keys = self.intern(keys, rows.num_rows())?;
            for (key, number) in keys.into_iter().zip(numbers[0].as_primitive::<UInt64Type>().values()) {
                self.emitted[key] = self.emitted[key].max(*number);
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let rows = self.keys.len();
        let mut columns = self.keys.drain()?;
        columns.push(Arc::new(UInt64Array::from(std::mem::take(&mut self.emitted))));
        self.table(&[batch_of(Arc::clone(&self.saved), columns, rows)?])
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes() + size_of_val(self.emitted.as_slice()) + bytes_of(self.unsaved.iter().flatten())
    }
}
