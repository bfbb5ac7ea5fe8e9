//! The first rows of each key by processing time: `row_number() OVER (PARTITION BY key ORDER BY PROCTIME()) <= n`.
//!
//! Rows of a later epoch come after those of an earlier one, so an emitted row is never retracted. Rows of one epoch are numbered by the
//! rest of ORDER BY, then by all their columns. State: the number of emitted rows of each key, and under `state_ttl` its expiry time. A delta
//! has these for each emitted row.

use super::key_expiry::KeyExpiry;
use super::sort::Sort;
use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::key_table::columns_of;
use arrow::array::{ArrayRef, AsArray, TimestampMicrosecondArray, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use highwater_core::batch::{Batch, batch_of, bytes_of, event_time_type, from_arrow, select_rows, take_rows};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::EarliestStep;
use highwater_plan::expr::Groups;
use highwater_plan::operator::{Operator, Output};
use std::sync::Arc;

/// Name of the table in a delta.
pub const TABLE: &str = highwater_plan::state::tables::NUMBERED;

/// The operator. Its output has the columns of its input and the number of the row.
pub struct Earliest {
    output: SchemaRef,
    /// The columns of the state: those of the key, a number, and perhaps an expiry time.
    saved: SchemaRef,
    /// Rows of the open epoch.
    arrived: Sort,
    key_columns: Vec<usize>,
    keys: Groups,
    /// Number of emitted rows of each key, by the key's number.
    emitted: Vec<u64>,
    limit: u64,
    expiry: Option<KeyExpiry>,
    late_rows: u64,
    /// Keys and numbers that are in no delta yet; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
}

impl Earliest {
    /// Makes the operator for rows with the columns of `input`.
    pub fn new(spec: &EarliestStep, input: SchemaRef, output: SchemaRef) -> Result<Self> {
        let keys = Arc::new(input.project(&spec.keys).map_err(from_arrow)?);
        let number = Arc::new(Field::new("row_number", DataType::UInt64, false));
        let expires = spec.ttl.map(|_| Arc::new(Field::new("expires at", event_time_type(), false)));
        Ok(Earliest {
            output,
            saved: Arc::new(Schema::new(
                keys.fields().iter().cloned().chain([number]).chain(expires).collect::<Vec<_>>(),
            )),
            arrived: Sort::new(&spec.order, input)?,
            key_columns: spec.keys.clone(),
            keys: Groups::new(keys)?,
            emitted: Vec::new(),
            limit: spec.limit as u64,
            expiry: spec.ttl.map(|ttl| KeyExpiry::new(ttl, spec.unshifted_time)),
            late_rows: 0,
            unsaved: None,
        })
    }

    /// The numbers of the keys in `columns`.
    fn intern(&mut self, columns: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
        let mut numbers = Vec::new();
        self.keys.intern(columns, rows, &mut numbers)?;
        self.emitted.resize(self.keys.len(), 0);
        if let Some(expiry) = &mut self.expiry {
            expiry.times.resize(self.keys.len(), Micros::MIN);
        }
        Ok(numbers)
    }

    /// The `rows` whose keys have not reached the limit.
    pub(super) fn without_duplicates(&mut self, rows: &Batch) -> Result<Batch> {
        let keys = self.intern(&columns_of(rows, &self.key_columns), rows.num_rows())?;
        select_rows(
            rows,
            (0..).zip(keys).filter(|(_, key)| self.emitted[*key] < self.limit).map(|(row, _)| row).collect(),
        )
    }

    /// The state of the keys with these `numbers`, whose values are in `columns`.
    fn state_of(&self, mut columns: Vec<ArrayRef>, numbers: &[usize]) -> Result<Batch> {
        columns.push(Arc::new(UInt64Array::from_iter_values(numbers.iter().map(|key| self.emitted[*key]))));
        if let Some(expiry) = &self.expiry {
            let times = numbers.iter().map(|key| expiry.times[*key]);
            columns.push(Arc::new(TimestampMicrosecondArray::from_iter_values(times)));
        }
        batch_of(Arc::clone(&self.saved), columns, numbers.len())
    }

    fn table(&self, batches: &[Batch]) -> Result<Delta> {
        let routed = (0..self.key_columns.len()).collect();
        Ok(Table::of_batches(TABLE, &self.saved, batches, routed)?.into_iter().collect())
    }

    /// Emits those of `rows` that are among the first of their keys. `order` has their indices in sorted order.
    fn emit(&mut self, rows: &Batch, order: &[u32], out: &mut Output) -> Result<()> {
        let times = self.expiry.as_ref().map(|expiry| expiry.times_of(rows)).transpose()?;
        let (mut kept, mut keys, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
        let key_of_row = self.intern(&columns_of(rows, &self.key_columns), rows.num_rows())?;
        for row in order.iter().map(|row| *row as usize) {
            let key = key_of_row[row];
            let emitted = &mut self.emitted[key];
            if let (Some(expiry), Some([times, starts])) = (&mut self.expiry, &times)
                && expiry.restart(key, times[row], starts[row])
            {
                *emitted = 0;
            }
            if *emitted < self.limit {
                *emitted += 1;
                kept.push(row as u32);
                keys.push(key);
                numbers.push(*emitted);
            }
        }
        if kept.is_empty() {
            return Ok(());
        }
        let rows = take_rows(rows, kept)?;
        if self.unsaved.is_some() {
            let state = self.state_of(columns_of(&rows, &self.key_columns), &keys)?;
            self.unsaved.get_or_insert_default().push(state);
        }
        let mut columns = rows.columns().to_vec();
        columns.push(Arc::new(UInt64Array::from(numbers)));
        push_sliced(batch_of(Arc::clone(&self.output), columns, rows.num_rows())?, out);
        Ok(())
    }

    /// Advances the watermark, and now and then rebuilds the state without its expired keys.
    fn advance(&mut self, mark: Watermark) -> Result<()> {
        if self.expiry.as_mut().is_some_and(|expiry| expiry.advance(mark)) {
            let live = self.snapshot()?;
            self.restore(live)?;
        }
        Ok(())
    }
}

impl Operator for Earliest {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let Some(expiry) = &self.expiry else { return self.arrived.on_batch(batch, out) };
        let (timely, late_rows) = expiry.admit(&batch)?;
        self.late_rows += late_rows;
        self.arrived.on_batch(timely, out)
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if let Some((rows, order)) = self.arrived.take_with_order()? {
            self.emit(&rows, &order, out)?;
        }
        self.advance(mark)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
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
            let (keys, state) = rows.columns().split_at(self.key_columns.len());
            let (numbers, times) = (state[0].as_primitive::<UInt64Type>(), state.get(1).map(event_times).transpose()?);
            for (row, key) in self.intern(keys, rows.num_rows())?.into_iter().enumerate() {
                let emitted = &mut self.emitted[key];
                if let (Some(expiry), Some(times)) = (&mut self.expiry, &times) {
                    (expiry.times[key], *emitted) = (expiry.times[key], *emitted).max((times[row], numbers.value(row)));
                } else {
                    *emitted = numbers.value(row).max(*emitted);
                }
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.advance(mark)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let numbers = Vec::from_iter(0..self.keys.len());
        let columns = self.keys.drain()?;
        let mut state = self.state_of(columns, &numbers)?;
        self.emitted = Vec::new();
        if let Some(expiry) = &mut self.expiry {
            state =
                select_rows(&state, (0..numbers.len() as u32).filter(|key| expiry.is_live(*key as usize)).collect())?;
            expiry.times = Vec::new();
        }
        self.table(&[state])
    }

    fn state_bytes(&self) -> usize {
        let times = self.expiry.as_ref().map_or(0, |expiry| size_of_val(expiry.times.as_slice()));
        self.keys.bytes() + size_of_val(self.emitted.as_slice()) + times + bytes_of(self.unsaved.iter().flatten())
    }
}
