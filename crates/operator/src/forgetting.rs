//! Flink's time to live for any operator with state by key: a key that is not renewed for so long in processing time is forgotten, and
//! nothing is retracted.
//!
//! Keys are forgotten before the rows of an epoch are applied. The operator inside does not know: it is replaced by one that is restored from
//! its snapshot without these keys. State: the inner operator's, and the time at which each key is due. A delta has, in the order in which
//! they happened, the inner operator's deltas, the times that changed, and the keys that were forgotten.

use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::FastMap;
use crate::rows::waiting::Waiting;
use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use arrow::compute::concat_batches;
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_core::batch::changes::{negated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, bytes_of, event_time_type, from_arrow, take_rows, with_types};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::Expiry;
use highwater_plan::expr::{Expr, Groups};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::state::tables::{DUE, FORGOTTEN};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Name of the last column of a table in a delta, if it has the processing times at which the rows are forgotten.
pub const FORGET_AT: &str = "forget at";

/// The time of a key that has none yet.
const UNSET: Micros = Micros::MAX;

/// The `changes` of an epoch, which are in order, as the retractions of older rows and the additions after them. Unlike their sum, these
/// have a row that was retracted and added again.
pub(crate) fn with_renewals(changes: &[Batch], schema: &SchemaRef) -> Result<Vec<Batch>> {
    let changes = with_unit_weights(concat_batches(schema, changes).map_err(from_arrow)?)?;
    let rows = Coder::new(schema, (0..schema.fields().len() - 1).collect())?.encode(&changes)?;
    let mut retracted = Vec::new();
    let mut added: FastMap<&[u8], Vec<u32>> = FastMap::default();
    for (row, weight) in (0..).zip(weights(&changes)) {
        let copies = added.entry(rows.row(row as usize)).or_default();
        if *weight > 0 {
            copies.push(row);
        } else if copies.pop().is_none() {
            retracted.push(row);
        }
    }
    let mut added: Vec<u32> = added.into_values().flatten().collect();
    added.sort_unstable();
    [retracted, added].into_iter().filter(|rows| !rows.is_empty()).map(|rows| take_rows(&changes, rows)).collect()
}

/// The operator inside a [`Forgetting`], and the rules for its keys.
pub struct Forgettable {
    /// Makes the operator, without state. The key columns of its tables are those of `key_schema`.
    pub make: Box<dyn Fn() -> Result<Box<dyn MultiInputOperator>> + Send>,
    /// The columns of a key.
    pub key_schema: SchemaRef,
    /// For each input, the key of its rows.
    pub keys: Vec<Vec<Expr>>,
    /// Time to live in microseconds. None: for ever.
    pub ttl: Option<Micros>,
    /// True if only results renew a key, so that duplicates do not. They have the key where the first input has it.
    pub is_renewed_by_output: bool,
    /// The table in which rows of the first input wait for the watermark, and their event-time column. A key with such a row is not
    /// forgotten, and is renewed when the watermark passes the row.
    pub waiting: Option<(&'static str, usize)>,
    /// True if the state is the changelog that was emitted, and is retracted when it is forgotten.
    pub retracts: bool,
}

/// An operator whose keys are forgotten.
pub struct Forgetting {
    spec: Forgettable,
    inner: Box<dyn MultiInputOperator>,
    /// The columns of a key, and its time.
    schema: SchemaRef,
    keys: Groups,
    /// By key number: the processing time at which the key is forgotten.
    due: Vec<Micros>,
    /// No key is due before this time.
    next_due: Micros,
    /// Rows of the open epoch, each with its input. They wait for its processing time, which decides what they may still see.
    arrived: Vec<(usize, Batch)>,
    /// Keys of the open epoch, and whether they are renewed. Those that are not only get a time if they have none.
    seen: Vec<(Batch, bool)>,
    /// The keys and times of the rows that wait. Empty if only results renew a key.
    waiting: Waiting,
    now: Micros,
    mark: Watermark,
    /// Tables of the next delta up to the last sweep, and times that changed since; None if the pipeline takes no deltas.
    unsaved: Option<(Delta, Vec<Batch>)>,
    late_rows: u64,
}

/// The column [`FORGET_AT`].
pub(crate) fn forget_at_field() -> Arc<Field> {
    Arc::new(Field::new(FORGET_AT, event_time_type(), false))
}

impl Forgetting {
    /// Makes the operator, without state.
    pub fn new(spec: Forgettable) -> Result<Self> {
        let fields: Fields = spec.key_schema.fields().iter().cloned().chain([forget_at_field()]).collect();
        Ok(Forgetting {
            inner: (spec.make)()?,
            schema: Arc::new(Schema::new(fields)),
            keys: Groups::new(Arc::clone(&spec.key_schema))?,
            due: Vec::new(),
            next_due: UNSET,
            arrived: Vec::new(),
            seen: Vec::new(),
            waiting: Waiting::default(),
            now: Micros::MIN,
            mark: Watermark::NONE,
            unsaved: None,
            late_rows: 0,
            spec,
        })
    }

    fn key_batch(&self, columns: &[ArrayRef], rows: usize) -> Result<Batch> {
        batch_of(Arc::clone(&self.spec.key_schema), with_types(columns, &self.spec.key_schema)?, rows)
    }

    fn keys_of_table(&self, table: &Table) -> Result<Batch> {
        let columns: Vec<ArrayRef> = table.keys.iter().map(|key| Arc::clone(table.rows.column(*key))).collect();
        self.key_batch(&columns, table.rows.num_rows())
    }

    fn keys_of(&self, port: usize, rows: &Batch) -> Result<Batch> {
        let columns = self.spec.keys[port].iter().map(|key| key.evaluate(rows)).collect::<Result<Vec<_>>>()?;
        self.key_batch(&columns, rows.num_rows())
    }

    fn note_waiting(&mut self, keys: &Batch, rows: &Batch) -> Result<()> {
        if let Some((_, time)) = self.spec.waiting.filter(|_| !self.spec.is_renewed_by_output) {
            self.waiting.arrived.push(self.with_times(keys, event_times(rows.column(time))?.to_vec())?);
        }
        Ok(())
    }

    /// Takes the keys of the waiting rows that the watermark has passed.
    fn take_passed(&mut self) -> Result<Vec<Batch>> {
        let (width, mut passed) = (self.spec.key_schema.fields().len(), VecDeque::new());
        self.waiting.pass(self.mark.micros(), width, &mut passed)?;
        passed.iter().map(|rows| self.key_batch(&rows.columns()[..width], rows.num_rows())).collect()
    }

    fn forward(&mut self, mut results: Output, out: &mut Output) -> Result<()> {
        for rows in results.drain() {
            if self.spec.is_renewed_by_output {
                self.seen.push((self.keys_of(0, &rows)?, true));
            }
            out.push(rows);
        }
        Ok(())
    }

    fn intern(&mut self, keys: &Batch) -> Result<Vec<usize>> {
        let mut numbers = Vec::new();
        self.keys.intern(keys.columns(), keys.num_rows(), &mut numbers)?;
        self.due.resize(self.keys.len(), UNSET);
        Ok(numbers)
    }

    fn set_times(&mut self, keys: &Batch, times: impl Iterator<Item = Micros>) -> Result<()> {
        for (number, time) in self.intern(keys)?.into_iter().zip(times) {
            self.due[number] = time;
            self.next_due = self.next_due.min(time);
        }
        Ok(())
    }

    fn with_times(&self, keys: &Batch, times: Vec<Micros>) -> Result<Batch> {
        let mut columns = keys.columns().to_vec();
        columns.push(Arc::new(TimestampMicrosecondArray::from(times)));
        batch_of(Arc::clone(&self.schema), columns, keys.num_rows())
    }

    fn table(&self, name: &str, batches: &[Batch]) -> Result<Option<Table>> {
        Table::of_batches(name, &self.schema, batches, (0..self.spec.key_schema.fields().len()).collect())
    }

    /// Starts the time to live of `keys`: of all if they are `renewed`, else of those that have none.
    fn start_ttl(&mut self, keys: &Batch, is_renewed: bool) -> Result<()> {
        let due = Expiry::forget_at(self.now, self.spec.ttl);
        let mut changed = Vec::new();
        for (row, number) in (0..).zip(self.intern(keys)?) {
            if self.due[number] != due && (is_renewed || self.due[number] == UNSET) {
                self.due[number] = due;
                self.next_due = self.next_due.min(due);
                changed.push(row);
            }
        }
        if self.unsaved.is_some() && !changed.is_empty() {
            let times = vec![due; changed.len()];
            let rows = self.with_times(&take_rows(keys, changed)?, times)?;
            self.unsaved.get_or_insert_default().1.push(rows);
        }
        Ok(())
    }

    /// Appends all changes so far to the tables of the next delta.
    fn save_changes(&mut self) -> Result<()> {
        let Some((mut tables, times)) = self.unsaved.take() else { return Ok(()) };
        tables.extend(self.inner.delta()?);
        tables.extend(self.table(DUE, &times)?);
        self.unsaved = Some((tables, Vec::new()));
        Ok(())
    }

    /// Forgets the keys that are due.
    fn sweep(&mut self, out: &mut Output) -> Result<()> {
        self.next_due = self.due.iter().copied().min().unwrap_or(UNSET);
        if self.next_due > self.now {
            return Ok(());
        }
        self.save_changes()?;
        self.late_rows += self.inner.take_late_rows();
        let snapshot = self.inner.snapshot()?;
        for table in &snapshot {
            let Some((_, time)) = self.spec.waiting.filter(|(name, _)| *name == table.name) else { continue };
            let times = event_times(table.rows.column(time))?;
            let waiting = (0..times.len() as u32).filter(|row| times[*row as usize] >= self.mark.micros()).collect();
            self.start_ttl(&take_rows(&self.keys_of_table(table)?, waiting)?, true)?;
        }
        let forgotten = self.rebuild(snapshot, self.now, out)?;
        let forgotten = self.table(FORGOTTEN, &[forgotten])?;
        self.unsaved.iter_mut().zip(forgotten).for_each(|((tables, _), forgotten)| tables.push(forgotten));
        self.inner.restored(self.mark)
    }

    /// Replaces the inner operator by one that is being restored from `snapshot`, without the keys that are due at `now`. Returns these.
    fn rebuild(&mut self, snapshot: Delta, now: Micros, out: &mut Output) -> Result<Batch> {
        self.inner = (self.spec.make)()?;
        if self.unsaved.is_some() {
            self.inner.track();
        }
        for table in snapshot {
            let numbers = self.intern(&self.keys_of_table(&table)?)?;
            let (kept, dropped): (Vec<u32>, _) =
                (0..numbers.len() as u32).partition(|row| self.due[numbers[*row as usize]] > now);
            if self.spec.retracts {
                self.retract(&take_rows(&table.rows, dropped)?, out)?;
            }
            if !kept.is_empty() {
                self.inner.restore(vec![Table { rows: take_rows(&table.rows, kept)?, ..table }])?;
            }
        }
        let (keys, due) = self.drain_keys()?;
        let (kept, dropped): (Vec<u32>, _) = (0..due.len() as u32).partition(|key| due[*key as usize] > now);
        self.set_times(&take_rows(&keys, kept)?, due.into_iter().filter(|due| *due > now))?;
        let times = vec![now; dropped.len()];
        self.with_times(&take_rows(&keys, dropped)?, times)
    }

    /// Retracts forgotten `rows`. If a row's key also has input in this epoch, a +1/-1 pair of the row comes first. By this marker
    /// [`OfTouchedKeys`](crate::changes::of_touched_keys) tells an expiry from a delete.
    fn retract(&mut self, rows: &Batch, out: &mut Output) -> Result<()> {
        let mut touched = BTreeSet::new();
        for (port, input) in self.arrived.clone() {
            touched.extend(self.intern(&self.keys_of(port, &input)?)?);
        }
        let keys = (0..).zip(self.intern(&self.keys_of(0, rows)?)?);
        let marked = take_rows(rows, keys.filter(|(_, key)| touched.contains(key)).map(|(row, _)| row).collect())?;
        for changes in [marked.clone(), negated(&marked)?, negated(rows)?] {
            push_sliced(with_unit_weights(changes)?, out);
        }
        Ok(())
    }

    /// Takes all keys, and their times.
    fn drain_keys(&mut self) -> Result<(Batch, Vec<Micros>)> {
        let due = std::mem::take(&mut self.due);
        let columns = self.keys.drain()?;
        self.next_due = UNSET;
        Ok((self.key_batch(&columns, due.len())?, due))
    }
}

impl MultiInputOperator for Forgetting {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        self.arrived.push((port, batch));
        Ok(())
    }

    fn on_clock(&mut self, now: Micros) {
        self.now = now;
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if self.next_due <= self.now {
            self.sweep(out)?;
        }
        self.mark = mark;
        let mut results = Output::default();
        for (port, batch) in std::mem::take(&mut self.arrived) {
            let keys = self.keys_of(port, &batch)?;
            if port == 0 {
                self.note_waiting(&keys, &batch)?;
            }
            self.seen.push((keys, !self.spec.is_renewed_by_output));
            self.inner.on_batch(port, batch, &mut results)?;
        }
        for keys in self.take_passed()? {
            self.seen.push((keys, true));
        }
        self.inner.on_epoch(epoch, mark, &mut results)?;
        self.forward(results, out)
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        let mut results = Output::default();
        let has_more = self.inner.emit_next(&mut results)?;
        self.forward(results, out)?;
        if has_more {
            return Ok(true);
        }
        for (keys, is_renewed) in std::mem::take(&mut self.seen) {
            self.start_ttl(&keys, is_renewed)?;
        }
        Ok(false)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows) + self.inner.take_late_rows()
    }

    fn track(&mut self) {
        self.inner.track();
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.save_changes()?;
        Ok(self.unsaved.as_mut().map(|(tables, _)| std::mem::take(tables)).unwrap_or_default())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let Some(name) = [DUE, FORGOTTEN].into_iter().find(|name| *name == table.name) else {
                if self.spec.waiting.is_some_and(|(name, _)| name == table.name) {
                    self.note_waiting(&self.keys_of_table(&table)?, &table.rows)?;
                }
                self.inner.restore(vec![table])?;
                continue;
            };
            let rows = table.into_rows(name, &self.schema)?;
            let (times, keys) = rows.columns().split_last().expect("the last column has the times");
            let keys = self.key_batch(keys, rows.num_rows())?;
            if name == DUE {
                self.set_times(&keys, event_times(times)?.iter().copied())?;
                continue;
            }
            self.set_times(&keys, std::iter::repeat(Micros::MIN))?;
            self.inner.restored(Watermark::NONE)?;
            let snapshot = self.inner.snapshot()?;
            self.rebuild(snapshot, Micros::MIN, &mut Output::default())?;
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.take_passed()?;
        self.inner.restored(mark)
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        self.inner.replay_restored(out)
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        self.inner.emit_results(out)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut tables = self.inner.snapshot()?;
        let (keys, due) = self.drain_keys()?;
        tables.extend(self.table(DUE, &[self.with_times(&keys, due)?])?);
        Ok(tables)
    }

    fn state_bytes(&self) -> usize {
        let unsaved =
            self.unsaved.iter().flat_map(|(tables, times)| tables.iter().map(|table| &table.rows).chain(times));
        let keys = self.keys.bytes() + size_of_val(self.due.as_slice()) + self.waiting.bytes();
        self.inner.state_bytes() + keys + bytes_of(unsaved)
    }
}
