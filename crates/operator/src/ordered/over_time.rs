//! Window functions over event time: `sum(x) OVER (PARTITION BY k ORDER BY ts …)`, where no frame goes beyond the current row.
//!
//! A row waits until the watermark has passed its time. By then all rows of its frame have arrived, so it is emitted with final results. A
//! row that comes when the watermark had passed its time in an *earlier* epoch is late. The usual functions move their
//! frames along; the others are computed anew from the past rows of each key that has new ones.
//!
//! State: the waiting rows, and of each key the past rows that sliding frames may still contain; the watermark tells them apart. Running
//! functions need no rows but their totals. A delta has the rows that came, those that no frame contains any more, and the totals that
//! changed. A key without totals, as in a store of release 0.2.0, has all its past rows, and gets its totals from them.

mod past_rows;

use super::frames::{Frames, Run, earliest_time};
use crate::aggregate::panes::event_times;
use crate::aggregate::windowed::push_sliced;
use crate::changes::changelog::ChangelogState;
use crate::rows::partitions::Partitions;
use crate::rows::waiting::{Waiting, without_late_rows};
use crate::rows::{Bytes, FastMap};
use arrow::array::{Array, ArrayRef};
use arrow::compute::{concat, concat_batches};
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::changes::{added, negated, present_rows};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, take_rows, with_weight};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::expr::{OverCall, Totals};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{KeptRows, OverTimeStep, Past, Position, compared};
use past_rows::PastRows;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Name of the state table with the running totals of each key: the accumulators of functions over `UNBOUNDED PRECEDING`.
pub(crate) const TOTALS: &str = "totals";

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
    keys: Coder,
    order: Coder,
    changelog: ChangelogState,
    waiting: Waiting,
    past_rows: PastRows,
    /// The state of those `calls` that are computed incrementally.
    frames: Frames,
    /// Schema of the state table [`TOTALS`]: partition keys, then the accumulators of functions over `UNBOUNDED PRECEDING`. None if there
    /// is no such function, or if a restore can rebuild the accumulators from past rows.
    totals_schema: Option<SchemaRef>,
    restored_totals: Vec<Batch>,
    /// The keys whose totals have changed since the last delta, by number.
    unsaved_totals: FastMap<u32, Bytes>,
    /// The watermark of the last sweep, and the number of rows that were emitted since.
    swept_at: Micros,
    rows_since_sweep: usize,
    /// The watermark of the last complete epoch.
    mark: Watermark,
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
            keys: Coder::new(&input, spec.keys.clone())?,
            order: Coder::ordered(&input, compared(&spec.order, input.fields().len(), &spec.keys))?,
            changelog: ChangelogState::new(with_weight(&input), spec.keys.clone()),
            waiting: Waiting::default(),
            past_rows: PastRows::new(Arc::clone(&input)),
            frames,
            totals_schema: spec.keeps_totals(ttl.is_some()).then(|| Arc::new(Schema::new(totals))),
            restored_totals: Vec::new(),
            unsaved_totals: FastMap::default(),
            swept_at: Micros::MIN,
            rows_since_sweep: 0,
            mark: Watermark::NONE,
            late_rows: 0,
            input,
        })
    }

    /// Takes the rows whose time `mark` has passed, sorted by key and order, with a run for each key.
    fn take_due(&mut self, mark: Watermark) -> Result<(Batch, Vec<Run>)> {
        let mut due = VecDeque::new();
        self.waiting.pass(mark.micros(), self.time, &mut due)?;
        let rows = concat_batches(&self.input, &Vec::from(due)).map_err(from_arrow)?;
        let times = event_times(rows.column(self.time))?;
        let mut partitions = Partitions::new(self.keys.encode(&rows)?, &times);
        partitions.break_ties(&rows, &times, &self.order)?;
        let saves_totals = self.totals_schema.is_some() && self.changelog.tracks();
        let mut runs = Vec::new();
        for (bytes, range) in partitions.iter() {
            // without functions there is no state by key
            let key = if self.calls.is_empty() { 0 } else { self.past_rows.number(bytes) };
            if saves_totals {
                self.unsaved_totals.entry(key).or_insert_with(|| Bytes::from_slice(bytes));
            }
            runs.push(Run { key, end: range.end });
        }
        Ok((take_rows(&rows, partitions.rows)?, runs))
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
        let expired_before = self.ttl.map_or(Micros::MIN, |ttl| earliest_time(self.mark.micros(), ttl));
        let mut start = 0;
        for run in runs.iter().filter(|_| !calls.is_empty()) {
            let past = self.past_rows.of_key(run.key, expired_before)?;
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

    /// The eviction predicate: given the time of a past row and the number of later rows of its key, true if no later frame contains it.
    fn is_evictable(&self) -> impl Fn(Micros, usize) -> bool + Copy + use<> {
        let (mark, kept) = (self.mark.micros(), self.kept);
        let (in_frames, live) = match self.mark {
            // a stopped pipeline may go on after the end of its input
            Watermark::END => (kept.span.map_or(Micros::MAX, |_| Micros::MIN), Micros::MIN),
            _ => (
                kept.span.map_or(Micros::MAX, |span| mark.saturating_sub(span)),
                self.ttl.map_or(Micros::MIN, |ttl| earliest_time(mark, ttl)),
            ),
        };
        move |time, later_rows| time < live || (time < in_frames && later_rows >= kept.rows)
    }

    /// Adds sorted `rows` to the past ones, as far as later frames may contain them.
    fn keep(&mut self, rows: &Batch, runs: &[Run]) -> Result<()> {
        let times = event_times(rows.column(self.time))?;
        let is_evictable = self.is_evictable();
        let (mut kept, mut dropped) = (Vec::with_capacity(runs.len()), Vec::new());
        let mut start = 0;
        for &Run { key, end } in runs {
            let first = (start..end).find(|row| !is_evictable(times[*row], end - row - 1)).unwrap_or(end);
            dropped.extend(start as u32..first as u32);
            kept.push((key, first..end));
            start = end;
        }
        if !dropped.is_empty() && self.changelog.tracks() {
            self.note_removed(&take_rows(rows, dropped)?)?;
        }
        if self.calls.is_empty() {
            return Ok(());
        }
        self.past_rows.push(rows, &times, &kept)?;
        self.trim(runs.iter().map(|run| run.key))
    }

    /// Removes the past rows of `keys` that no later frame contains.
    fn trim(&mut self, keys: impl Iterator<Item = u32>) -> Result<()> {
        let is_evictable = self.is_evictable();
        let mut trimmed = Vec::new();
        keys.for_each(|key| self.past_rows.trim(key, is_evictable, &mut trimmed));
        if !trimmed.is_empty() && self.changelog.tracks() {
            self.note_removed(&self.past_rows.get(&trimmed)?)?;
        }
        self.past_rows.remove(trimmed)
    }

    fn note_removed(&mut self, rows: &Batch) -> Result<()> {
        let removed = negated(&added(rows, self.changelog.schema())?)?;
        self.changelog.note(&removed);
        Ok(())
    }

    /// Trims the keys that get no more rows, and removes those without state.
    fn sweep(&mut self) -> Result<()> {
        let keeps_nothing = self.kept == KeptRows::NONE && self.totals_schema.is_none();
        let Some(span) = self.kept.span.into_iter().chain(self.ttl).chain(keeps_nothing.then_some(0)).min() else {
            return Ok(());
        };
        let has_passed = |span: Micros| self.mark.micros() >= self.swept_at.saturating_add(span.max(1));
        // A sweep walks over all keys. It waits until they may all have gone, or until enough rows have come to pay for it.
        let life_of_keys = if self.kept.rows > 0 || self.totals_schema.is_some() { self.ttl } else { Some(span) };
        let pays = has_passed(span) && self.rows_since_sweep >= self.past_rows.keys().len();
        if self.mark == Watermark::END || !(pays || life_of_keys.is_some_and(has_passed)) {
            return Ok(());
        }
        (self.swept_at, self.rows_since_sweep) = (self.mark.micros(), 0);
        let keys: Vec<u32> = self.past_rows.keys().map(|(_, number)| number).collect();
        self.trim(keys.into_iter())?;
        if self.totals_schema.is_none() {
            self.past_rows.remove_empty_keys().into_iter().for_each(|key| self.frames.forget(key));
        }
        Ok(())
    }

    /// The table [`TOTALS`] for `keys`, each with its number.
    fn totals_of(&mut self, keys: Vec<(Bytes, u32)>) -> Result<Option<Table>> {
        let Some(schema) = self.totals_schema.as_ref().filter(|_| !keys.is_empty()) else { return Ok(None) };
        let mut columns = self.keys.decode(keys.iter().map(|(key, _)| key.as_slice()))?;
        let key_columns = (0..columns.len()).collect();
        let numbers: Vec<u32> = keys.iter().map(|(_, number)| *number).collect();
        for function in self.frames.running() {
            columns
                .extend(self.frames.totals(function, &numbers, &Batch::new_empty(Arc::clone(&self.input)))?.columns());
        }
        Ok(Some(Table::new(TOTALS, batch_of(Arc::clone(schema), columns, numbers.len())?, key_columns)))
    }

    /// Gives the running functions their restored totals, in place of those of the past rows that were kept.
    fn resume_totals(&mut self) -> Result<()> {
        for rows in std::mem::take(&mut self.restored_totals) {
            let (keys, totals) = rows.columns().split_at(self.keys.columns().len());
            let keys = self.keys.encode_columns(keys)?;
            let numbers: Vec<u32> = (0..rows.num_rows()).map(|row| self.past_rows.number(keys.row(row))).collect();
            numbers.iter().for_each(|key| drop(self.unsaved_totals.remove(key)));
            for (function, columns) in self.frames.running().into_iter().zip(totals.chunks(2)) {
                self.frames.resume(function, &numbers, &Totals::of_columns(columns))?;
            }
        }
        Ok(())
    }
}

impl Operator for OverTime {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (batch, late_rows) = without_late_rows(&batch, self.mark, self.time)?;
        self.late_rows += late_rows;
        if self.changelog.tracks() {
            self.changelog.note(&added(&batch, self.changelog.schema())?);
        }
        self.waiting.arrived.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        let (rows, runs) = self.take_due(mark)?;
        if !runs.is_empty() {
            self.emit(&rows, &runs, out)?;
        }
        self.mark = mark;
        self.keep(&rows, &runs)?;
        self.rows_since_sweep += rows.num_rows();
        self.sweep()
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let changed = self.unsaved_totals.drain().map(|(number, key)| (key, number)).collect();
        Ok(self.changelog.delta()?.into_iter().chain(self.totals_of(changed)?).collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            match self.totals_schema.as_ref().filter(|_| table.name == TOTALS) {
                Some(schema) => self.restored_totals.push(table.into_rows(TOTALS, schema)?),
                None => self.changelog.restore(vec![table])?,
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.waiting.arrived.push(present_rows(&self.changelog.restored()?)?);
        self.changelog.take_restored();
        let (rows, runs) = self.take_due(mark)?;
        self.frames.advance(&rows, &runs)?;
        self.keep(&rows, &runs)?;
        self.resume_totals()
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut rows = std::mem::take(&mut self.waiting).into_batches();
        rows.push(self.past_rows.all()?);
        let rows = rows.iter().map(|rows| added(rows, self.changelog.schema())).collect::<Result<Vec<_>>>()?;
        let with_totals = self.past_rows.keys().filter(|_| self.totals_schema.is_some());
        let keys = with_totals.map(|(key, number)| (Bytes::from_slice(key), number)).collect();
        Ok(self.changelog.table(&rows)?.into_iter().chain(self.totals_of(keys)?).collect())
    }

    fn state_bytes(&self) -> usize {
        let rows = self.waiting.bytes() + self.past_rows.bytes() + self.changelog.bytes();
        rows + self.frames.bytes() + bytes_of(&self.restored_totals)
    }
}
