//! Runs a keyed function: it gets the rows and the timers of each key in the order of their times, once the watermark has passed them.
//!
//! Rows behind the previous epoch's watermark are dropped as late. State: the rows buffered until the watermark passes, and for each key
//! its user state, its timers, and its next timer or expiry. The function's process is stateless.

use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::key_table::columns_of;
use crate::rows::keyed_rows::KeyedRows;
use crate::rows::partitions::Partitions;
use crate::rows::waiting::{Waiting, pending_rows};
use crate::rows::{Bytes, FastSet};
use arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::{concat_batches, take_arrays};
use arrow::datatypes::{Field, Int64Type, SchemaRef};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, event_time_type, from_arrow, take_rows, with_types};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{KeyStates, KeyedInput, KeyedOutput, KeyedStep, compared};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Name of the table of waiting rows in a delta. As in that of the states, the column after the key has the time at which it is due.
const WAITING: &str = "waiting";

/// The time at which a key is due that has neither timers nor a time to live.
pub const NEVER: Micros = Micros::MAX;

/// The operator of [`KeyedStep`].
pub struct KeyedCalls {
    spec: Arc<KeyedStep>,
    ttl: Option<Micros>,
    input: SchemaRef,
    schema: SchemaRef,
    /// Encodes the tie-breaking sort key of rows with equal key and event time.
    tie_break: Coder,
    waiting: Waiting,
    /// Rows that have arrived since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
    /// By key: the time at which it is due, then the columns of [`KeyStates`].
    states: KeyedRows,
    due: BTreeSet<(Micros, Bytes)>,
    mark: Watermark,
    late_rows: u64,
}

/// A key, and its rows in their order.
type Turn<'a> = (&'a [u8], &'a [u32]);

impl KeyedCalls {
    /// Makes the operator of `spec` over rows of `input`. The output has the columns of `schema`.
    pub fn new(spec: Arc<KeyedStep>, ttl: Option<Micros>, input: SchemaRef, schema: SchemaRef) -> Result<Self> {
        let values =
            [Field::new("due", event_time_type(), true)].into_iter().chain(KeyStates::fields(&spec.function.state));
        let key_and_time: Vec<usize> = (0..=spec.keys).collect();
        Ok(KeyedCalls {
            tie_break: Coder::ordered(&input, compared(&spec.order, input.fields().len(), &key_and_time))?,
            states: KeyedRows::new(input.fields()[..spec.keys].into(), values.collect())?,
            waiting: Waiting::default(),
            unsaved: None,
            due: BTreeSet::new(),
            mark: Watermark::NONE,
            late_rows: 0,
            spec,
            ttl,
            input,
            schema,
        })
    }

    /// Gives the function the `turns` of some keys, whose rows are in `rows`.
    fn call(&mut self, turns: &[Turn], rows: &Batch, out: &mut Output) -> Result<()> {
        let encoded: Vec<&[u8]> = turns.iter().map(|(key, _)| *key).collect();
        let (keys, before) = (self.states.decode(&encoded)?, self.states.get(&encoded)?);
        for (time, key) in due_times(&before[0]).zip(&encoded) {
            self.due.remove(&(time, Bytes::from(*key)));
        }
        let rows = take_rows(rows, turns.iter().flat_map(|(_, rows)| rows.iter().copied()).collect())?;
        let KeyedOutput { states, keys: of_keys, times, results } = (self.spec.function.call)(KeyedInput {
            keys: keys.clone(),
            states: KeyStates {
                state: Arc::clone(&before[1]),
                timers: before[2].as_list().clone(),
                expires: before[3].as_primitive().clone(),
            },
            counts: turns.iter().map(|(_, rows)| rows.len() as u32).collect(),
            times: Arc::clone(rows.column(self.spec.keys)),
            arguments: columns_of(&rows, &self.spec.arguments),
            mark: self.mark,
            ttl: self.ttl,
        })?;
        let mut columns = take_arrays(&keys, &of_keys, None).map_err(from_arrow)?;
        columns.extend(results.into_iter().chain([Arc::new(times) as ArrayRef]));
        push_sliced(batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, of_keys.len())?, out);
        self.store(&encoded, states)
    }

    /// Stores the `states` of `keys`. A key without state and timers is removed.
    fn store(&mut self, keys: &[&[u8]], KeyStates { state, timers, expires }: KeyStates) -> Result<()> {
        let (mut gone, mut kept, mut rows, mut due) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let times = timers.values().as_primitive::<Int64Type>();
        for (row, (key, expiry)) in keys.iter().zip(&expires).enumerate() {
            let first_timer = (timers.value_length(row) > 0).then(|| times.value(timers.offsets()[row] as usize));
            if first_timer.is_none() && state.is_null(row) {
                gone.push(*key);
                continue;
            }
            let time = first_timer.into_iter().chain(expiry).min();
            self.due.extend(time.map(|time| (time, Bytes::from(*key))));
            kept.push(*key);
            rows.push(row as u32);
            due.push(time.unwrap_or(NEVER));
        }
        let states = [state, Arc::new(timers), Arc::new(expires)];
        let mut values = take_arrays(&states, &UInt32Array::from(rows), None).map_err(from_arrow)?;
        values.insert(0, Arc::new(TimestampMicrosecondArray::from(due)));
        self.states.put(&kept, &values)?;
        self.states.remove(&gone)
    }

    fn with_waiting(&self, mut delta: Delta, rows: &[Batch]) -> Result<Delta> {
        delta.extend(Table::of_batches(WAITING, &self.input, rows, (0..self.spec.keys).collect())?);
        Ok(delta)
    }
}

fn due_times(column: &ArrayRef) -> impl Iterator<Item = Micros> {
    column.as_primitive::<arrow::datatypes::TimestampMicrosecondType>().iter().map(|time| time.unwrap_or(NEVER))
}

impl Operator for KeyedCalls {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let in_time = pending_rows(std::slice::from_ref(&batch), self.mark.micros(), self.spec.keys)?;
        self.late_rows += (batch.num_rows() - in_time.iter().map(Batch::num_rows).sum::<usize>()) as u64;
        self.unsaved.iter_mut().for_each(|unsaved| unsaved.extend(in_time.iter().cloned()));
        self.waiting.arrived.extend(in_time);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.mark = mark;
        let mut passed = VecDeque::new();
        self.waiting.pass(mark.micros(), self.spec.keys, &mut passed)?;
        let rows = concat_batches(&self.input, &passed).map_err(from_arrow)?;
        let times = event_times(rows.column(self.spec.keys))?;
        let mut sorted = Partitions::new(self.states.encode(&rows.columns()[..self.spec.keys])?, &times);
        sorted.break_ties(&rows, &times, &self.tie_break)?;

        let fired: Vec<Bytes> =
            self.due.iter().take_while(|(time, _)| *time < mark.micros()).map(|(_, key)| key.clone()).collect();
        let mut turns: Vec<Turn> = sorted.iter().map(|(key, range)| (key, &sorted.rows[range])).collect();
        if !fired.is_empty() {
            let with_rows: FastSet<&[u8]> = turns.iter().map(|(key, _)| *key).collect();
            turns.extend(
                fired.iter().map(Bytes::as_slice).filter(|key| !with_rows.contains(key)).map(|key| (key, &[][..])),
            );
        }
        let (mut first, mut size) = (0, 0);
        for (last, (_, of_key)) in turns.iter().enumerate() {
            size += of_key.len().max(1);
            if size >= BATCH_ROWS || last + 1 == turns.len() {
                self.call(&turns[first..=last], &rows, out)?;
                (first, size) = (last + 1, 0);
            }
        }
        if let Some(unsaved) = self.unsaved.as_mut().filter(|_| rows.num_rows() > 0) {
            *unsaved = pending_rows(unsaved, mark.micros(), self.spec.keys)?;
        }
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
        self.states.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let (states, rows) = (self.states.delta()?, self.unsaved.as_mut().map(std::mem::take));
        self.with_waiting(states, &rows.unwrap_or_default())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            if table.name == WAITING {
                self.waiting.arrived.push(table.into_rows(WAITING, &self.input)?);
            } else {
                self.states.restore(table)?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.waiting.arrived = pending_rows(&self.waiting.arrived, mark.micros(), self.spec.keys)?;
        let keys = self.states.keys();
        let values = self.states.get(&keys)?;
        let due = due_times(&values[0]).zip(keys).filter(|(time, _)| *time != NEVER);
        self.due = due.map(|(time, key)| (time, Bytes::from(key))).collect();
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let rows = std::mem::take(&mut self.waiting).into_batches();
        self.with_waiting(self.states.snapshot()?, &rows)
    }

    fn state_bytes(&self) -> usize {
        self.waiting.bytes() + self.states.bytes() + self.due.len() * size_of::<(Micros, Bytes)>()
    }
}
