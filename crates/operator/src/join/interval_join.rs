//! Interval join: pairs rows of two append-only inputs whose event times are within bounds of each other.
//!
//! The rows of a key are sorted by time, so a new row finds its partners by a range search. A pair leaves in the epoch of its later row, a
//! row without a match in the epoch whose watermark passes the last match that it could have.
//!
//! State: the rows that have not [expired](TimeBounds::retention). A delta has the rows that came since the last one. Whether a row has had
//! a match is not in it: its partners are kept for as long as that matters, so after a restore the rows are matched again, without output.

mod index;

use super::window_join::{SLICES, TABLES};
use crate::event_time::event_times;
use crate::rows::key_table::columns_of;
use crate::rows::row_store::RowStore;
use crate::rows::timeline::Timeline;
use arrow::array::{ArrayRef, new_null_array};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, bytes_of, select_rows};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{JoinKind, JoinStep, TimeBounds};
use index::{Index, NULL_KEY, TimedRow};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

/// Fewest expired rows that trigger a compaction, so that small states are not rewritten all the time.
const EXPIRED_ROWS_MIN: usize = if cfg!(test) { 4 } else { BATCH_ROWS };

/// The interval join operator.
pub struct IntervalJoin {
    spec: Arc<JoinStep>,
    bounds: TimeBounds,
    inputs: [SchemaRef; 2],
    schema: SchemaRef,
    index: Index,
    sides: [Side; 2],
    /// The watermark of the last epoch whose pairs have all been found.
    mark: Watermark,
    /// The watermark of the complete epoch, while it has pairs left.
    completing: Option<Watermark>,
    /// For each input, the rows from a checkpoint. They are indexed lazily, because compacting checkpoints restores the operator only to
    /// take a snapshot.
    restored: [Vec<Batch>; 2],
    /// For each input, the rows since the last delta. None if the pipeline takes no deltas.
    unsaved: Option<[Vec<Batch>; 2]>,
    late_rows: u64,
}

/// The rows of one input.
struct Side {
    rows: RowStore,
    /// By row: its event time, and whether it has had a match.
    times: Vec<Micros>,
    matched: Vec<bool>,
    /// The key numbers of the last rows, which came since the last epoch.
    fresh: Vec<u32>,
    /// The number of fresh rows that have found all their partners, and the number of candidates that the next one has been through.
    probed: usize,
    seen: usize,
    /// For an outer or anti join, the earlier rows that may have to be emitted unmatched, and those that are to be emitted so now.
    waiting: Timeline,
    unmatched: VecDeque<u32>,
    /// The latest time and the length of each batch that has a row which has not expired.
    batches: BinaryHeap<Reverse<(Micros, usize)>>,
    /// The number of rows in batches that have expired entirely.
    expired: usize,
}

impl Side {
    fn new(input: &SchemaRef) -> Self {
        Side {
            rows: RowStore::new(Arc::clone(input)),
            matched: Vec::new(),
            fresh: Vec::new(),
            times: Vec::new(),
            probed: 0,
            seen: 0,
            unmatched: VecDeque::new(),
            waiting: Timeline::default(),
            batches: BinaryHeap::new(),
            expired: 0,
        }
    }

    fn first_fresh(&self) -> usize {
        self.times.len() - self.fresh.len()
    }

    /// Finds the rows without a match that are before `earliest_open`. Fresh rows before `earlier_open` were decided in an earlier epoch.
    fn find_unmatched(&mut self, earlier_open: Micros, earliest_open: Micros) {
        let mut due = self.waiting.take_due(|time| time < earliest_open);
        due.retain(|row| !self.matched[*row as usize]);
        let mut waiting = Vec::with_capacity(self.fresh.len().min(BATCH_ROWS));
        for row in (self.first_fresh()..self.times.len()).filter(|row| !self.matched[*row]) {
            let time = self.times[row];
            if time >= earliest_open {
                waiting.push((time, row as u32));
            } else if time >= earlier_open {
                due.push(row as u32);
            }
            // short runs cover less time each, so that most become due at once
            if waiting.len() == BATCH_ROWS {
                self.waiting.extend(std::mem::replace(&mut waiting, Vec::with_capacity(BATCH_ROWS)));
            }
        }
        waiting.shrink_to_fit();
        self.waiting.extend(waiting);
        self.unmatched = due.into();
    }
}

impl IntervalJoin {
    /// Makes the operator of `spec` over rows of `inputs`. The output has the columns of `schema`.
    pub fn new(spec: Arc<JoinStep>, bounds: TimeBounds, inputs: [SchemaRef; 2], schema: SchemaRef) -> Result<Self> {
        Ok(IntervalJoin {
            index: Index::new(&inputs[0], &spec.sides[0].keys)?,
            sides: inputs.each_ref().map(Side::new),
            spec,
            bounds,
            inputs,
            schema,
            mark: Watermark::NONE,
            completing: None,
            restored: Default::default(),
            unsaved: None,
            late_rows: 0,
        })
    }

    /// The earliest event time that is less than `span` behind the watermark.
    fn earliest_within(&self, span: Micros) -> Micros {
        match self.mark {
            Watermark::END => Micros::MAX,
            mark => mark.micros().saturating_sub(span - 1),
        }
    }

    /// The earliest time of a row of input `side` that has not expired.
    fn earliest_live(&self, side: usize) -> Micros {
        self.earliest_within(self.bounds.retention(side, self.spec.kind).keep)
    }

    /// The earliest time of a row of input `side` that may still find a match.
    fn earliest_open(&self, side: usize) -> Micros {
        self.earliest_within(self.bounds.end(side, self.spec.kind).keep)
    }

    /// Those of `rows`, which are of input `side`, from time `earliest` on.
    fn rows_from(&self, side: usize, rows: &Batch, earliest: Micros) -> Result<Batch> {
        let times = event_times(rows.column(self.bounds.times[side]))?;
        if times.iter().all(|time| *time >= earliest) {
            return Ok(rows.clone());
        }
        select_rows(rows, (0..).zip(times.iter()).filter(|(_, time)| **time >= earliest).map(|(row, _)| row).collect())
    }

    /// The rows of `batches`, which are of input `side`, that have not expired.
    fn live_rows<'a>(&self, side: usize, batches: impl IntoIterator<Item = &'a Batch>) -> Result<Vec<Batch>> {
        let live = |rows: &Batch| self.rows_from(side, rows, self.earliest_live(side));
        batches.into_iter().map(live).collect()
    }

    /// Stores rows of input `side`. They are not in the index until [`IntervalJoin::index_fresh_rows`].
    fn store(&mut self, side: usize, rows: &Batch) -> Result<()> {
        let times = event_times(rows.column(self.bounds.times[side]))?;
        let Some(latest) = times.iter().max() else { return Ok(()) };
        let keys = columns_of(rows, &self.spec.sides[side].keys);
        let numbers = self.index.numbers(&keys, rows.num_rows())?;
        let nulls = nulls_in(&keys).filter(|_| !self.spec.nulls_equal);
        let own = &mut self.sides[side];
        own.rows.push_trimmed(rows)?;
        own.times.extend_from_slice(&times);
        own.matched.resize(own.times.len(), false);
        own.batches.push(Reverse((*latest, rows.num_rows())));
        let first = own.fresh.len();
        own.fresh.extend(numbers.into_iter().map(|key| key as u32));
        if let Some(nulls) = nulls {
            own.fresh[first..].iter_mut().zip(&nulls).filter(|(_, valid)| !valid).for_each(|(key, _)| *key = NULL_KEY);
        }
        Ok(())
    }

    /// Adds the rows that came since the last epoch to the index.
    fn index_fresh_rows(&mut self) {
        self.sides.iter().enumerate().for_each(|(side, own)| self.index.insert(side, &own.fresh, &own.times));
    }

    /// True if a fresh row has not found all its partners yet.
    fn has_probes(&self) -> bool {
        self.sides.iter().any(|side| side.probed < side.fresh.len())
    }

    /// Takes the next pairs with equal keys and times within the bounds, about a batch of them: the row numbers of each input.
    fn next_pairs(&mut self) -> [Vec<u32>; 2] {
        let mut pairs: [Vec<u32>; 2] = Default::default();
        let earliest_live = [self.earliest_live(0), self.earliest_live(1)];
        for side in 0..2 {
            while pairs[0].len() < BATCH_ROWS {
                let own = &mut self.sides[side];
                let keys = own.fresh[own.probed..].iter();
                own.probed += keys.take_while(|key| !self.index.has_rows(**key, 1 - side)).count();
                if own.probed == own.fresh.len() {
                    break;
                }
                let seen = self.probe(side, earliest_live, &mut pairs);
                let own = &mut self.sides[side];
                own.seen += seen;
                if seen < BATCH_ROWS {
                    own.probed += 1;
                    own.seen = 0;
                }
            }
        }
        pairs
    }

    /// Pairs the next fresh row of input `side` with up to a batch of candidates, and returns their number. A row of the second input is
    /// paired only with old ones, as the fresh ones of the first have found it.
    fn probe(&self, side: usize, earliest_live: [Micros; 2], pairs: &mut [Vec<u32>; 2]) -> usize {
        let once = !self.spec.kind.gives_pairs();
        let first_decides = once && self.spec.condition.is_none();
        let left = &self.sides[0];
        let own = &self.sides[side];
        let key = own.fresh[own.probed];
        let row = own.first_fresh() + own.probed;
        let times = self.bounds.partners(side, own.times[row]);
        let mut earliest = earliest_live[1 - side].max(*times.start());
        let mut buffer = TimedRow::default();
        if first_decides && side == 1 {
            // skip the rows of the first input that an earlier row of the second has already matched
            let rows = self.index.rows(key, 1, &own.times, &mut buffer);
            let before = rows[..rows.partition_point(|(time, _)| *time < own.times[row])].last();
            let reached =
                before.filter(|(time, _)| *time >= earliest_live[1]).map(|(time, _)| self.bounds.partners(1, *time));
            earliest = reached.map_or(earliest, |reached| earliest.max(reached.end().saturating_add(1)));
        }
        let rows = self.index.rows(key, 1 - side, &self.sides[1 - side].times, &mut buffer);
        let start = rows.partition_point(|(time, _)| *time < earliest) + own.seen;
        let partners = rows[start..]
            .iter()
            .take(if first_decides && side == 0 { 1 } else { BATCH_ROWS })
            .take_while(|(time, _)| time <= times.end());
        let mut seen = 0;
        for &(_, partner) in partners {
            let pair = if side == 0 { [row as u32, partner] } else { [partner, row as u32] };
            if (side == 0 || (partner as usize) < left.first_fresh()) && !(once && left.matched[pair[0] as usize]) {
                pairs[0].push(pair[0]);
                pairs[1].push(pair[1]);
            }
            seen += 1;
        }
        seen
    }

    /// Matches the next rows, and emits their results.
    fn match_some_rows(&mut self, out: &mut Output) -> Result<()> {
        let mut pairs = self.next_pairs();
        if let Some(condition) = self.spec.condition.as_ref().filter(|_| !pairs[0].is_empty()) {
            let selections = [0, 1].map(|side| self.sides[side].rows.select(&pairs[side]));
            let columns = condition.reads.iter().map(|(side, column)| selections[*side].column(*column));
            let rows = batch_of(Arc::clone(&condition.schema), columns.collect::<Result<_>>()?, pairs[0].len())?;
            let holds = condition.expr.holds(&rows)?;
            pairs = pairs
                .map(|rows| rows.into_iter().zip(&holds).filter_map(|(row, holds)| holds.then_some(row)).collect());
        }
        if self.spec.kind == JoinKind::Semi {
            pairs[0].retain(|row| !std::mem::replace(&mut self.sides[0].matched[*row as usize], true));
            return self.emit([Some(&pairs[0]), None], out);
        }
        for (side, rows) in self.sides.iter_mut().zip(&pairs) {
            rows.iter().for_each(|row| side.matched[*row as usize] = true);
        }
        if self.spec.kind.gives_pairs() { self.emit([Some(&pairs[0]), Some(&pairs[1])], out) } else { Ok(()) }
    }

    /// Emits the rows with these numbers side by side, with NULL for an input that has none.
    fn emit(&self, rows: [Option<&[u32]>; 2], out: &mut Output) -> Result<()> {
        let count = rows.iter().flatten().next().map_or(0, |rows| rows.len());
        if count == 0 {
            return Ok(());
        }
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.schema.fields().len());
        for (side, rows) in rows.into_iter().enumerate() {
            let selection = rows.map(|rows| self.sides[side].rows.select(rows));
            for &column in &self.spec.sides[side].output {
                columns.push(match &selection {
                    Some(selection) => selection.column(column)?,
                    None => new_null_array(self.inputs[side].field(column).data_type(), count),
                });
            }
        }
        out.push(batch_of(Arc::clone(&self.schema), columns, count)?);
        Ok(())
    }

    /// Ends an epoch whose pairs have all been found, at `mark`: finds the rows that can get no match any more, and counts the expired ones.
    fn settle(&mut self, mark: Watermark) {
        let earlier_open = [self.earliest_open(0), self.earliest_open(1)];
        self.mark = mark;
        for (side, earlier_open) in earlier_open.into_iter().enumerate() {
            let (earliest_open, earliest_live) = (self.earliest_open(side), self.earliest_live(side));
            let own = &mut self.sides[side];
            if self.spec.kind.gives_unmatched(side) {
                own.find_unmatched(earlier_open, earliest_open);
            }
            own.fresh = Vec::new();
            own.probed = 0;
            while let Some(Reverse((_, rows))) = own.batches.peek().filter(|batch| batch.0.0 < earliest_live) {
                own.expired += rows;
                own.batches.pop();
            }
        }
    }

    /// Emits the next results of the completed epoch, roughly one batch of them. Returns false if there were none left.
    fn emit_some_results(&mut self, out: &mut Output) -> Result<bool> {
        if self.has_probes() {
            self.match_some_rows(out)?;
            return Ok(true);
        }
        if let Some(mark) = self.completing.take() {
            self.settle(mark);
        }
        let Some(side) = self.sides.iter().position(|side| !side.unmatched.is_empty()) else { return Ok(false) };
        let unmatched = &mut self.sides[side].unmatched;
        let rows: Vec<u32> = unmatched.drain(..unmatched.len().min(BATCH_ROWS)).collect();
        self.emit([0, 1].map(|of| (of == side).then_some(rows.as_slice())), out)?;
        Ok(true)
    }

    /// Drops expired rows from the next delta, once it has many more rows than the state.
    fn trim_unsaved(&mut self) -> Result<()> {
        let stored: usize = self.sides.iter().map(|side| side.times.len()).sum();
        if let Some(unsaved) =
            self.unsaved.take_if(|rows| rows.iter().flatten().map(Batch::num_rows).sum::<usize>() > 2 * stored)
        {
            let mut live = [self.live_rows(0, &unsaved[0])?, self.live_rows(1, &unsaved[1])?];
            live.iter_mut().for_each(|batches| batches.retain(|rows| rows.num_rows() > 0));
            self.unsaved = Some(live);
        }
        Ok(())
    }

    /// Builds the state anew without the expired rows, once they are more than half of all.
    fn compact(&mut self) -> Result<()> {
        let rows: usize = self.sides.iter().map(|side| side.rows.rows() as usize).sum();
        if 2 * self.sides.iter().map(|side| side.expired).sum::<usize>() < rows + EXPIRED_ROWS_MIN {
            return Ok(());
        }
        self.index = Index::new(&self.inputs[0], &self.spec.sides[0].keys)?;
        for side in 0..2 {
            let old = std::mem::replace(&mut self.sides[side], Side::new(&self.inputs[side]));
            let earliest = self.earliest_live(side);
            for (_, rows) in old.rows.chunks() {
                self.store(side, &self.rows_from(side, rows, earliest)?)?;
            }
            let live = old.times.iter().zip(old.matched).filter(|(time, _)| **time >= earliest);
            self.sides[side].matched = live.map(|(_, matched)| matched).collect();
        }
        self.index_fresh_rows();
        self.settle(self.mark);
        Ok(())
    }

    /// Indexes the restored rows, and finds out which of them have had a match.
    fn load_restored(&mut self) -> Result<()> {
        if self.restored.iter().all(Vec::is_empty) {
            return Ok(());
        }
        for (side, batches) in std::mem::take(&mut self.restored).into_iter().enumerate() {
            batches.iter().try_for_each(|rows| self.store(side, rows))?;
        }
        self.index_fresh_rows();
        while self.spec.kind != JoinKind::Inner && self.has_probes() {
            self.match_some_rows(&mut Output::default())?;
        }
        self.settle(self.mark);
        Ok(())
    }

    fn table(&self, side: usize, batches: &[Batch]) -> Result<Option<Table>> {
        let keys = self.spec.sides[side].keys.clone();
        let table = Table::of_batches(TABLES[side], &self.inputs[side], batches, keys)?;
        let Some(table) = table else { return Ok(None) };
        let latest = event_times(table.rows.column(self.bounds.times[side]))?.iter().copied().max();
        let until = latest.map(|time| time.saturating_add(self.bounds.retention(side, self.spec.kind).keep));
        Ok(Some(Table { until, ..table }))
    }
}

impl MultiInputOperator for IntervalJoin {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        self.load_restored()?;
        let earliest = self.earliest_within(self.bounds.retention(port, self.spec.kind).admit);
        let rows = self.rows_from(port, &batch, earliest)?;
        self.late_rows += (batch.num_rows() - rows.num_rows()) as u64;
        self.store(port, &rows)?;
        self.unsaved.iter_mut().for_each(|unsaved| unsaved[port].push(rows.clone()));
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.load_restored()?;
        self.index_fresh_rows();
        self.completing = Some(mark);
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        for _ in 0..SLICES {
            if !self.emit_some_results(out)? {
                self.compact()?;
                self.trim_unsaved()?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        let tables = (0..2).map(|side| self.table(side, &self.live_rows(side, &unsaved[side])?));
        tables.filter_map(Result::transpose).collect()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let side = usize::from(table.name != TABLES[0]);
            self.restored[side].push(table.into_rows(TABLES[side], &self.inputs[side])?);
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.restored = [self.live_rows(0, &self.restored[0])?, self.live_rows(1, &self.restored[1])?];
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let table = |side: usize| {
            let stored = self.sides[side].rows.chunks().map(|(_, rows)| rows);
            self.table(side, &self.live_rows(side, stored.chain(&self.restored[side]))?)
        };
        (0..2).map(table).filter_map(Result::transpose).collect()
    }

    fn state_bytes(&self) -> usize {
        let of_side =
            |side: &Side| side.rows.bytes() + side.waiting.bytes() + side.matched.len() * (1 + size_of::<Micros>());
        self.index.bytes() + self.sides.iter().map(of_side).sum::<usize>() + bytes_of(self.restored.iter().flatten())
    }
}
