//! Window functions over event time: `sum(x) OVER (PARTITION BY k ORDER BY ts …)`, where no frame goes beyond the current row.
//!
//! A row waits until the watermark has passed its time. By then all rows of its frame have arrived, so it is emitted with final results. A
//! row that comes when the watermark had passed its time in an *earlier* epoch is late. The usual functions move their
//! frames along; the others are computed anew from the past rows of each key that has new ones.
//!
//! State: the waiting rows, and of each key the past rows that sliding frames may still contain; the watermark tells them apart. Running
//! functions need no rows but their totals. A delta has the new rows that are still needed, and the totals that changed. It does not retract
//! rows, as those of release 0.3.0 do: a restore can tell which ones no frame contains any more. A key without totals, as in a store of
//! release 0.2.0, has all its past rows, and gets its totals from them.

mod past_rows;

use super::frames::{Frames, Run, earliest_time};
use crate::changes::changelog::TABLE;
use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::key_table::columns_of;
use crate::rows::partitions::Partitions;
use crate::rows::waiting::{DueRows, TrackedWaiting, earlier_by, without_late_rows};
use arrow::array::{Array, ArrayRef};
use arrow::compute::{concat, concat_batches};
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::changes::{added, consolidated, present_rows, weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, bytes_of, from_arrow, take_rows, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::dirty::DirtySet;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::expr::{OverCall, Totals};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{KeptRows, OverTimeStep, Past, Position, compared};
use past_rows::{Horizon, PastRows, SortedRows};
use std::ops::Range;
use std::sync::Arc;

/// Name of the state table with the running totals of each key: the accumulators of functions over `UNBOUNDED PRECEDING`.
pub(crate) const TOTALS: &str = highwater_plan::state::tables::TOTALS;

/// Number of rows that are computed together, unless one key has more. Their intermediate results fit into the processor's cache.
const CHUNK_ROWS: usize = BATCH_ROWS / 2;

/// The operator. Its output has the columns of its input and one for each function. If its schema has another, that is the
/// [`Position`] of the row in the order in which it was computed.
pub struct OverTime {
    input: SchemaRef,
    schema: SchemaRef,
    /// The event-time column.
    time: usize,
    calls: Vec<OverCall>,
    past: Past,
    kept: KeptRows,
    /// Time to live in microseconds: see [`earliest_time`].
    ttl: Option<Micros>,
    key_columns: Vec<usize>,
    order: Coder,
    waiting: TrackedWaiting,
    past_rows: PastRows,
    /// Rows for the next delta, which were taken before they could expire.
    unsaved_rows: Vec<Batch>,
    /// The rows of the deltas, with weights, until the restore ends.
    restored_changes: Vec<Batch>,
    /// Restored past rows that `frames` has not seen. They wait for the first epoch, which a fold never has.
    unreplayed: Vec<SortedRows>,
    /// The state of those `calls` that are computed incrementally.
    frames: Frames,
    /// Schema of the state table [`TOTALS`]: partition keys, then the accumulators of functions over `UNBOUNDED PRECEDING`. None if there
    /// is no such function, or if a restore can rebuild the accumulators from past rows.
    totals_schema: Option<SchemaRef>,
    restored_totals: Vec<Batch>,
    /// The keys whose totals have changed since the last delta; None if there are no totals or no deltas.
    unsaved_totals: Option<DirtySet>,
    /// The watermark of the last sweep.
    swept_at: Micros,
    /// The watermark of the last complete epoch.
    mark: Watermark,
    grace: Micros,
    late_rows: u64,
}

impl OverTime {
    /// Makes the operator for rows with the columns of `input`; `schema` has those of its output. Past rows count for `ttl` microseconds at
    /// most, if that is given.
    pub fn new(spec: &OverTimeStep, ttl: Option<Micros>, input: SchemaRef, schema: SchemaRef) -> Result<Self> {
        let ttl = ttl.or(if let Past::Ttl(ttl) = spec.past { Some(ttl) } else { None });
        let incremental = spec.calls.iter().filter_map(OverCall::incremental).cloned();
        let frames = Frames::new(incremental, &input, ttl.map(|ttl| (spec.time(), ttl)))?;
        let kept = spec.kept_rows(ttl.is_some());
        let keys = spec.keys.iter().map(|key| input.field(*key).clone());
        let totals: Fields = keys.chain(frames.totals_fields()).collect();
        Ok(OverTime {
            time: spec.time(),
            calls: spec.calls.clone(),
            past: spec.past,
            kept,
            ttl,
            schema,
            key_columns: spec.keys.clone(),
            order: Coder::ordered(&input, compared(&spec.order, input.fields().len(), &spec.keys))?,
            waiting: TrackedWaiting::default(),
            past_rows: PastRows::new(Arc::clone(&input), &spec.keys)?,
            unsaved_rows: Vec::new(),
            restored_changes: Vec::new(),
            unreplayed: Vec::new(),
            frames,
            totals_schema: spec.keeps_totals(ttl.is_some()).then(|| Arc::new(Schema::new(totals))),
            restored_totals: Vec::new(),
            unsaved_totals: None,
            swept_at: Micros::MIN,
            mark: Watermark::NONE,
            grace: 0,
            late_rows: 0,
            input,
        })
    }

    /// Accepts rows that are up to `grace` microseconds behind the watermark: see [`Step::grace`](highwater_plan::Step::grace).
    pub fn with_grace(self, grace: Micros) -> Self {
        Self { grace, ..self }
    }

    /// Sorts the due rows, and calls `process` with chunks of whole keys. Rows beyond `horizon` are left out.
    fn process_due(
        &mut self,
        DueRows { rows, first_unsaved, .. }: DueRows,
        horizon: Option<Horizon>,
        mut process: impl FnMut(&mut Self, SortedRows) -> Result<()>,
    ) -> Result<()> {
        let times = event_times(rows.column(self.time))?;
        let keys = self.past_rows.keys.numbers(&columns_of(&rows, &self.key_columns), rows.num_rows())?;
        let mut partitions = Partitions::of_numbers(&keys, &times);
        drop(keys);
        partitions.break_ties(&rows, &times, &self.order)?;
        let mut remaining = partitions.rows_by_key().peekable();
        while remaining.peek().is_some() {
            let mut indices: Vec<u32> = Vec::with_capacity(times.len().min(CHUNK_ROWS));
            let mut runs = Vec::with_capacity(indices.capacity());
            while let Some((key, of_key)) = remaining.next_if(|_| indices.len() < CHUNK_ROWS) {
                let count = horizon.map_or(of_key.len(), |horizon| {
                    let newest_first = of_key.iter().rev().enumerate();
                    newest_first.take_while(|(later, row)| horizon.includes(times[**row as usize], *later)).count()
                });
                indices.extend(&of_key[of_key.len() - count..]);
                runs.push(Run { key, end: indices.len() });
            }
            let is_unsaved = indices.iter().map(|row| *row >= first_unsaved).collect();
            process(self, SortedRows { rows: take_rows(&rows, indices)?, runs, is_unsaved })?;
        }
        Ok(())
    }

    /// Emits `rows` with the results of the functions.
    fn emit(&mut self, rows: &Batch, runs: &[Run], out: &mut Output) -> Result<()> {
        let mut totals = self.frames.advance(rows, runs)?.into_iter();
        let mut recomputed = self.recompute(rows, runs)?.into_iter();
        let mut columns = rows.columns().to_vec();
        for call in &self.calls {
            columns.push(match call.incremental() {
                Some(call) => call.results(&totals.next().expect("each such call has a frame"))?,
                None => recomputed.next().expect("each other call is recomputed"),
            });
        }
        if columns.len() < self.schema.fields().len() {
            let times = event_times(rows.column(self.time))?;
            let starts = [0].into_iter().chain(runs.iter().map(|run| run.end));
            let peers = starts.zip(runs).flat_map(|(start, run)| times[start..run.end].chunk_by(Micros::eq));
            columns.push(Position::of_peers(peers));
        }
        push_sliced(batch_of(Arc::clone(&self.schema), columns, rows.num_rows())?, out);
        Ok(())
    }

    /// The results of the functions that are not incremental for `rows`, computed key by key together with the past rows.
    fn recompute(&self, rows: &Batch, runs: &[Run]) -> Result<Vec<ArrayRef>> {
        let calls: Vec<&OverCall> = self.calls.iter().filter(|call| call.incremental().is_none()).collect();
        let mut results: Vec<Vec<ArrayRef>> = vec![Vec::new(); calls.len()];
        let horizon = self.horizon(self.mark);
        let mut start = 0;
        for run in runs.iter().filter(|_| !calls.is_empty()) {
            let past = self.past_rows.of_key(run.key, horizon)?;
            let partition =
                concat_batches(&self.input, [&past, &rows.slice(start, run.end - start)]).map_err(from_arrow)?;
            for (first, part) in self.parts(&partition, past.num_rows())? {
                let rows = partition.slice(first, part.end - first);
                for (call, results) in calls.iter().zip(&mut results) {
                    results.push(call.evaluate(&rows)?.slice(part.start - first, part.len()));
                }
            }
            start = run.end;
        }
        let joined = |parts: &Vec<ArrayRef>| concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>());
        results.iter().map(|parts| joined(parts).map_err(from_arrow)).collect()
    }

    /// Cuts the rows of `partition` from `start` on into parts for which the same rows have expired. Each comes with the first row that it
    /// needs.
    fn parts(&self, partition: &Batch, mut start: usize) -> Result<Vec<(usize, Range<usize>)>> {
        let Some(ttl) = self.ttl else { return Ok(vec![(0, start..partition.num_rows())]) };
        let times = event_times(partition.column(self.time))?;
        let first_from = |from: Micros| times.partition_point(|time| *time < from);
        let mut parts = Vec::new();
        while start < times.len() {
            let live = first_from(earliest_time(times[start], ttl));
            let end = times.partition_point(|time| earliest_time(*time, ttl) <= times[live]);
            let in_frames = match self.past {
                Past::Rows(most) => start.saturating_sub(most),
                Past::Time(span) => first_from(times[start].saturating_sub(span)),
                Past::Ttl(_) | Past::All => 0,
            };
            parts.push((live.max(in_frames), start..end));
            start = end;
        }
        Ok(parts)
    }

    /// The past rows that frames may contain once the watermark is at `mark`.
    fn horizon(&self, mark: Watermark) -> Horizon {
        // a stopped pipeline may go on after the end of its input
        let now = (mark != Watermark::END).then_some(mark.micros().saturating_sub(self.grace));
        Horizon {
            rows: self.kept.rows,
            earliest: self
                .kept
                .span
                .map_or(Micros::MAX, |span| now.map_or(Micros::MIN, |now| now.saturating_sub(span))),
            unexpired: now.zip(self.ttl).map_or(Micros::MIN, |(now, ttl)| earliest_time(now, ttl)),
        }
    }

    /// The past rows that deltas have. These include expired rows, because a restart with a longer time to live finds the older rows of
    /// earlier deltas again, and there must be no gap after them.
    fn horizon_of_deltas(&self, mark: Watermark) -> Horizon {
        Horizon { unexpired: Micros::MIN, ..self.horizon(mark) }
    }

    /// Adds those of the `sorted` rows to the past ones that are within `horizon`.
    fn keep(&mut self, sorted: &SortedRows, horizon: Horizon) -> Result<()> {
        if self.kept == KeptRows::NONE {
            return Ok(());
        }
        self.past_rows.push(sorted, &event_times(sorted.rows.column(self.time))?, horizon)
    }

    /// Removes the rows that no later frame contains, and the keys without state.
    fn sweep(&mut self) -> Result<()> {
        let has_totals = self.totals_schema.is_some();
        let life_of_frames = (self.kept.rows == 0 && !has_totals).then(|| self.kept.span.unwrap_or(0));
        let life_of_keys = life_of_frames.into_iter().chain(self.ttl).min();
        // A sweep visits all rows and keys. It waits until they may all have gone, or until enough rows have come to pay for it.
        let has_passed =
            life_of_keys.is_some_and(|life| self.mark.micros() >= self.swept_at.saturating_add(life.max(1)));
        if self.mark == Watermark::END || !(has_passed || self.past_rows.is_trim_due()) {
            return Ok(());
        }
        self.swept_at = self.mark.micros();
        if self.ttl.is_some() {
            let rows = self.past_rows.delta(self.horizon_of_deltas(self.mark))?;
            self.unsaved_rows.extend(rows);
        }
        self.past_rows.trim(self.horizon(self.mark))?;
        if !has_totals && let Some(is_kept) = self.past_rows.remove_empty_keys()? {
            self.frames.retain(&is_kept);
        }
        Ok(())
    }

    /// The state table with the rows of `batches`.
    fn table_of(&self, batches: &[Batch]) -> Result<Option<Table>> {
        let Some(table) = Table::of_batches(TABLE, &self.input, batches, self.key_columns.clone())? else {
            return Ok(None);
        };
        Ok(Some(Table { rows: added(&table.rows, &with_weight(&self.input))?, ..table }))
    }

    /// The watermark from which no frame contains any of `rows`, if that depends only on their times.
    fn expiry_of(&self, rows: &Batch) -> Result<Option<Micros>> {
        let newest = event_times(rows.column(self.time))?.iter().copied().max().filter(|_| self.kept.rows == 0);
        Ok(newest.and_then(|newest| newest.checked_add(self.kept.span.unwrap_or(0))?.checked_add(1 + self.grace)))
    }

    /// The table [`TOTALS`] for the keys with these `numbers`.
    fn totals_of(&mut self, numbers: &[usize]) -> Result<Option<Table>> {
        let Some(schema) = self.totals_schema.as_ref().filter(|_| !numbers.is_empty()) else { return Ok(None) };
        let mut columns = with_types(&self.past_rows.keys.keys_of(numbers)?, schema)?;
        let key_columns = (0..columns.len()).collect();
        let numbers: Vec<u32> = numbers.iter().map(|number| *number as u32).collect();
        for function in self.frames.running() {
            columns
                .extend(self.frames.totals(function, &numbers, &Batch::new_empty(Arc::clone(&self.input)))?.columns());
        }
        Ok(Some(Table::new(TOTALS, batch_of(Arc::clone(schema), columns, numbers.len())?, key_columns)))
    }

    /// Gives the running functions their restored totals, in place of those of the past rows that were kept.
    fn resume_totals(&mut self) -> Result<()> {
        for rows in std::mem::take(&mut self.restored_totals) {
            let (keys, totals) = rows.columns().split_at(self.key_columns.len());
            let numbers = self.past_rows.keys.numbers(keys, rows.num_rows())?;
            let numbers: Vec<u32> = numbers.into_iter().map(|number| number as u32).collect();
            for (function, columns) in self.frames.running().into_iter().zip(totals.chunks(2)) {
                self.frames.resume(function, &numbers, &Totals::of_columns(columns))?;
            }
        }
        Ok(())
    }

    /// Takes the rows of the restored deltas, without their weights.
    fn take_restored_rows(&mut self) -> Result<Vec<Batch>> {
        let changes = std::mem::take(&mut self.restored_changes);
        if changes.iter().flat_map(weights).any(|weight| *weight != 1) {
            return Ok(vec![present_rows(&consolidated(&changes, &with_weight(&self.input))?)?]);
        }
        let columns = Vec::from_iter(0..self.input.fields().len());
        changes.iter().map(|rows| rows.project(&columns).map_err(from_arrow)).collect()
    }

    /// Moves the frames over the restored past rows.
    fn replay(&mut self) -> Result<()> {
        for SortedRows { rows, runs, .. } in std::mem::take(&mut self.unreplayed) {
            self.frames.advance(&rows, &runs)?;
        }
        Ok(())
    }
}

impl Operator for OverTime {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (batch, late_rows) = without_late_rows(&batch, earlier_by(self.mark, self.grace), self.time)?;
        self.late_rows += late_rows;
        self.waiting.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.replay()?;
        while let Some(due) = self.waiting.take_due(mark, self.time, &self.input)? {
            let reached = due.mark;
            let horizon = self.horizon_of_deltas(reached);
            self.process_due(due, None, |operator, sorted| {
                operator.emit(&sorted.rows, &sorted.runs, out)?;
                if let Some(unsaved) = &mut operator.unsaved_totals {
                    for run in &sorted.runs {
                        unsaved.insert(run.key as usize);
                    }
                }
                operator.keep(&sorted, horizon)
            })?;
            self.mark = reached;
        }
        self.mark = mark;
        self.sweep()
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.waiting.track();
        if self.totals_schema.is_some() {
            self.unsaved_totals.get_or_insert_default();
        }
    }

    fn delta(&mut self) -> Result<Delta> {
        let mut rows = std::mem::take(&mut self.unsaved_rows);
        rows.extend(self.past_rows.delta(self.horizon_of_deltas(self.mark))?);
        rows.extend(self.waiting.delta());
        let mut table = self.table_of(&rows)?;
        if let Some(table) = &mut table {
            table.until = self.expiry_of(&table.rows)?;
        }
        let changed = self.unsaved_totals.as_mut().map(DirtySet::take).unwrap_or_default();
        Ok(table.into_iter().chain(self.totals_of(&changed)?).collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            match self.totals_schema.as_ref().filter(|_| table.name == TOTALS) {
                Some(schema) => self.restored_totals.push(table.into_rows(TOTALS, schema)?),
                None => self.restored_changes.push(table.into_rows(TABLE, &with_weight(&self.input))?),
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.swept_at = mark.micros();
        self.take_restored_rows()?.into_iter().for_each(|rows| self.waiting.restore(rows));
        let horizon = self.horizon(mark);
        // a key whose totals are not stored gets them from all its rows
        let has_totals = self.totals_schema.is_some();
        while let Some(due) = self.waiting.take_due(mark, self.time, &self.input)? {
            self.process_due(due, (!has_totals).then_some(horizon), |operator, sorted| {
                operator.keep(&sorted, horizon)?;
                operator.unreplayed.push(sorted);
                if has_totals { operator.replay() } else { Ok(()) }
            })?;
        }
        self.resume_totals()
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut rows = self.past_rows.snapshot(self.horizon(self.mark))?;
        rows.extend(self.waiting.take_all());
        let keys = Vec::from_iter(0..self.past_rows.keys.values.len());
        Ok(self.table_of(&rows)?.into_iter().chain(self.totals_of(&keys)?).collect())
    }

    fn state_bytes(&self) -> usize {
        let batches = self.unsaved_rows.iter().chain(&self.restored_changes).chain(&self.restored_totals);
        self.waiting.bytes() + self.past_rows.bytes() + self.frames.bytes() + bytes_of(batches)
    }
}
