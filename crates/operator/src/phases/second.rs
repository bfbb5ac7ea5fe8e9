//! The second phase of a step with stored state: the step's own operator, with further inputs for what the first phase sends.

use crate::changes::changelog;
use crate::event_time::event_times;
use crate::join::as_of::WAITING;
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{Int64Type, SchemaRef};
use highwater_core::batch::{Batch, batch_of, bytes_of};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::Windows;
use highwater_plan::expr::Groups;
use highwater_plan::operator::{MultiInputOperator, Output};
use std::sync::Arc;

/// The kind of state that the first phase holds for the step.
pub(super) enum ForeignState {
    /// The changes that enter a collection, with these key columns.
    Changes(Vec<usize>),
    /// The waiting rows of a temporal join, with these key columns.
    WaitingRows(Vec<usize>),
    /// The sets of an aggregate in windows, as partial results in `table`.
    Sets { table: &'static str, keys: Vec<usize>, cumulating: Option<Windows>, counts: Box<Counts> },
}

pub(super) struct SecondPhase {
    inner: Box<dyn MultiInputOperator>,
    state: ForeignState,
    /// The columns of the first phase's state.
    schema: SchemaRef,
    /// Its changes since the last delta.
    unsaved: Vec<Batch>,
    /// The watermark of the last complete epoch.
    mark: Watermark,
}

impl SecondPhase {
    pub fn new(inner: Box<dyn MultiInputOperator>, schema: SchemaRef, state: ForeignState) -> Self {
        SecondPhase { inner, state, schema, unsaved: Vec::new(), mark: Watermark::NONE }
    }

    /// The first phase's state in `batches`, as the step's operator would have stored it.
    fn table(&self, batches: &[Batch]) -> Result<Option<Table>> {
        match &self.state {
            ForeignState::Changes(keys) => Table::of_batches(changelog::TABLE, &self.schema, batches, keys.clone()),
            ForeignState::WaitingRows(keys) => Table::of_batches(WAITING, &self.schema, batches, keys.clone()),
            ForeignState::Sets { table, keys, cumulating, .. } => {
                let Some(table) = Table::of_batches(table, &self.schema, batches, keys.clone())? else {
                    return Ok(None);
                };
                let latest = |column| event_times(table.rows.column(column)).map(|times| times.iter().copied().max());
                let until = match cumulating {
                    Some(windows) => latest(0)?.map(|start| windows.last_of(start).end),
                    None => latest(1)?,
                };
                Ok(Some(Table { until, ..table }))
            }
        }
    }

    fn take_back(&mut self, recalled: Batch, out: &mut Output) -> Result<()> {
        if matches!(self.state, ForeignState::Changes(_)) {
            out.push(recalled);
            return Ok(());
        }
        self.inner.restore(self.table(&[recalled])?.into_iter().collect())?;
        // In a join, the end of a restore would drop the rows of this epoch that are on time only by its grace.
        if matches!(self.state, ForeignState::Sets { .. }) { self.inner.restored(self.mark) } else { Ok(()) }
    }

    fn emit(&mut self, mut results: Output, out: &mut Output) -> Result<()> {
        for rows in results.drain() {
            out.push(match &mut self.state {
                ForeignState::Changes(_) | ForeignState::WaitingRows(_) => rows,
                ForeignState::Sets { counts, .. } => counts.add_to(&rows)?,
            });
        }
        Ok(())
    }
}

impl MultiInputOperator for SecondPhase {
    fn on_batch(&mut self, port: usize, batch: Batch, out: &mut Output) -> Result<()> {
        let own_inputs = if matches!(self.state, ForeignState::WaitingRows(_)) { 2 } else { 1 };
        match (port.checked_sub(own_inputs), &mut self.state) {
            // The aggregate, whose results are not complete, has none before the end of an epoch.
            (None, _) => self.inner.on_batch(port, batch, out),
            (Some(0), _) => {
                self.unsaved.push(batch);
                Ok(())
            }
            (Some(1), _) => self.take_back(batch, out),
            (Some(_), ForeignState::Sets { counts, .. }) => counts.collect(&batch),
            (Some(_), _) => Err(Error::internal("a step without sets has got counts")),
        }
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.mark = mark;
        let mut results = Output::default();
        self.inner.on_epoch(epoch, mark, &mut results)?;
        self.emit(results, out)
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        let mut results = Output::default();
        let has_more = self.inner.emit_next(&mut results)?;
        self.emit(results, out)?;
        if !has_more && let ForeignState::Sets { counts, .. } = &mut self.state {
            counts.clear()?;
        }
        Ok(has_more)
    }

    fn take_late_rows(&mut self) -> u64 {
        self.inner.take_late_rows()
    }

    fn track(&mut self) {
        self.inner.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = std::mem::take(&mut self.unsaved);
        let mut delta = self.inner.delta()?;
        delta.extend(self.table(&unsaved)?);
        Ok(delta)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.inner.restore(saved)
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.inner.restored(mark)
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        self.inner.replay_restored(out)
    }

    /// The state is complete only after the first phase has been recalled.
    fn snapshot(&mut self) -> Result<Delta> {
        let mut snapshot = self.inner.snapshot()?;
        // The other operators have taken the recalled state in, whether a delta had it or not.
        if matches!(self.state, ForeignState::Changes(_)) {
            snapshot.extend(self.table(&self.unsaved)?);
        }
        Ok(snapshot)
    }

    fn state_bytes(&self) -> usize {
        self.inner.state_bytes() + bytes_of(&self.unsaved)
    }
}

/// The sums of the first phases' counts, for the groups whose windows close in the open epoch.
pub(super) struct Counts {
    groups: Groups,
    /// For each counted call, the sum of each group.
    sums: Vec<Vec<i64>>,
    /// The columns of the step's results, and for each the counted call that it has, if any.
    output: SchemaRef,
    calls: Vec<Option<usize>>,
}

impl Counts {
    /// For groups that the columns of `group` identify.
    pub fn new(group: SchemaRef, output: SchemaRef, calls: Vec<Option<usize>>) -> Result<Self> {
        Ok(Counts { groups: Groups::new(group)?, sums: Vec::new(), output, calls })
    }

    fn collect(&mut self, counts: &Batch) -> Result<()> {
        let (group, columns) = counts.columns().split_at(self.groups.schema().fields().len());
        let mut numbers = Vec::new();
        self.groups.intern(group, counts.num_rows(), &mut numbers)?;
        self.sums.resize_with(columns.len(), Vec::new);
        for (sums, column) in self.sums.iter_mut().zip(columns) {
            sums.resize(self.groups.len(), 0);
            let counts = column.as_primitive::<Int64Type>().values();
            numbers.iter().zip(counts).for_each(|(number, count)| sums[*number] += count);
        }
        Ok(())
    }

    /// Adds the sums to `results`, and removes their last columns, which identify the group.
    fn add_to(&mut self, results: &Batch) -> Result<Batch> {
        let (columns, group) = results.columns().split_at(self.calls.len());
        let mut numbers = Vec::new();
        self.groups.find(group, results.num_rows(), &mut numbers)?;
        let with_sums = |(column, call): (&ArrayRef, &Option<usize>)| -> ArrayRef {
            let Some(sums) = call.and_then(|call| self.sums.get(call)) else { return Arc::clone(column) };
            let own = column.as_primitive::<Int64Type>().values().iter().zip(&numbers);
            Arc::new(Int64Array::from_iter_values(own.map(|(own, number)| own + sums.get(*number).unwrap_or(&0))))
        };
        let columns = columns.iter().zip(&self.calls).map(with_sums).collect();
        batch_of(Arc::clone(&self.output), columns, results.num_rows())
    }

    fn clear(&mut self) -> Result<()> {
        if !self.groups.is_empty() {
            self.groups = Groups::new(Arc::clone(self.groups.schema()))?;
            self.sums.clear();
        }
        Ok(())
    }
}
