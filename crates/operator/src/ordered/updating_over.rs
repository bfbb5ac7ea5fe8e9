//! Window functions whose results are kept up to date while rows come and go in any order.
//!
//! A change can only alter the results of the rows whose frames reach it, and only these are computed again: sliding frames are filled from
//! the rows before them, and running ones resume from the totals of the row before. So rows that come roughly in order cost the same however
//! many their key has. Long frames at the end of a key are kept, so that rows which come in order need not fill them again. Functions that
//! are not incremental are evaluated over the rows around a change.
//!
//! State: all rows with their results. It takes the place of a reduction of a collection in the same plan, so checkpoints need none of it:
//! after a restore its input replays the rows. Snapshots serve to spill it.

mod sorted_rows;

use super::frames::{Frames, Run, times_of};
use crate::changes::changelog::TABLE;
use crate::rows::encoded_changes::{EncodedChanges, weights_of};
use crate::rows::free_list::FreeList;
use crate::rows::key_table::{KeyTable, columns_of};
use crate::rows::prefetch;
use arrow::array::{Array, ArrayRef, UInt32Array, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::expr::{FrameStart, OverCall, Totals};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{ReduceStep, WindowCall, compared};
use sorted_rows::{SortedRows, search_from_end};
use std::ops::Range;
use std::sync::Arc;

/// The number of rows from which the frames at the end of a key are kept, rather than filled again for the next rows.
const KEPT_FRAME_ROWS: usize = 16;

/// The operator. Its output has the columns of its input, one for each function, and the weight.
pub struct UpdatingOver {
    /// The input's columns, without the weight.
    input: SchemaRef,
    schema: SchemaRef,
    key_columns: Vec<usize>,
    calls: Vec<WindowCall>,
    reach: Reach,
    /// The frames of the incremental calls. Each range that is evaluated has a number in them, and some keys keep theirs.
    frames: Frames,
    frame_numbers: FreeList,
    /// True if the frames of a key's last row are all that later rows need.
    keeps_frames: bool,
    coders: Coders,
    keys: KeyTable<RowsOfKey>,
    stored_bytes: usize,
    /// The changes of the open epoch.
    arrived: Vec<Change>,
}

struct Coders {
    /// Whole rows, in the order of ORDER BY.
    rows: Coder,
    /// The first of these columns, in which the largest groups of peers are equal. None if no function has peers.
    peers: Option<Coder>,
    results: Coder,
    /// A row followed by its results.
    output: Coder,
    /// The totals of the running functions.
    totals: Coder,
}

/// How far the frames of the functions extend from the current row.
#[derive(Default)]
struct Reach {
    rows_before: usize,
    /// The column along which frames are measured, and the longest of them in microseconds.
    time_before: Option<(usize, Micros)>,
    rows_after: usize,
    /// True if a frame begins with the first row.
    is_running: bool,
}

#[derive(Default)]
struct RowsOfKey {
    /// The rows that are present, in order, each as often as it is.
    rows: SortedRows,
    /// Retractions that wait for their rows.
    retracted: Vec<Row>,
    /// The number of its frames, if they are kept. They have moved over all of `rows`.
    frames: Option<u32>,
}

#[derive(Clone)]
struct Row {
    /// The encoded row, followed by its results and totals once it has some.
    bytes: Box<[u8]>,
    /// The ends in `bytes` of the columns that it shares with its peers, of the row, and of the results.
    peers_end: u32,
    row_end: u32,
    results_end: u32,
    time: Micros,
}

struct Change {
    key: usize,
    row: Row,
    weight: i64,
}

/// Rows of a key that get new results. Their frames lie within the rows of `context`.
struct RowRange {
    key: usize,
    context: Range<usize>,
    changed: Range<usize>,
    /// The number of the frames that have moved over the rows before `context`. None: empty ones are filled.
    frames: Option<u32>,
}

/// The changes of one key: the rows that it has lost, and its ranges among those of all keys.
struct Changed {
    removed: Vec<Row>,
    ranges: Range<usize>,
}

impl Row {
    fn values(&self) -> &[u8] {
        &self.bytes[..self.row_end as usize]
    }

    fn peers(&self) -> &[u8] {
        &self.bytes[..self.peers_end as usize]
    }

    fn with_results(&self) -> &[u8] {
        &self.bytes[..self.results_end as usize]
    }

    fn set_results(&mut self, results: &[u8], totals: &[u8]) {
        self.results_end = self.row_end + results.len() as u32;
        let old = &mut self.bytes[self.row_end as usize..];
        if old.len() == results.len() + totals.len() {
            old[..results.len()].copy_from_slice(results);
            old[results.len()..].copy_from_slice(totals);
        } else {
            self.bytes = [self.values(), results, totals].concat().into();
        }
    }

    fn size(&self) -> usize {
        size_of::<Row>() + self.bytes.len()
    }
}

impl UpdatingOver {
    /// Makes the operator of `spec`, which has these `calls`, over rows of `input`, which a weight may follow. The output has the columns of
    /// `schema` and the weight.
    pub fn new(spec: &ReduceStep, calls: Vec<WindowCall>, input: SchemaRef, schema: &SchemaRef) -> Result<Self> {
        let width = input.fields().len();
        let order = compared(spec.order(), width, &[]);
        let peers = calls.iter().filter_map(|call| call.extent().0.peers.as_ref()).map(Vec::len).min();
        let results = (width..schema.fields().len()).map(|column| (column, Default::default()));
        let frames = Frames::new(calls.iter().filter_map(WindowCall::incremental).cloned(), &input, None)?;
        let totals: Fields = frames.totals_fields().collect();
        let coders = Coders {
            peers: peers.map(|columns| Coder::ordered(&input, order[..columns].to_vec())).transpose()?,
            results: Coder::ordered(schema, results.clone().collect())?,
            output: Coder::ordered(schema, order.iter().copied().chain(results).collect())?,
            totals: Coder::new(&Schema::new(totals.clone()), (0..totals.len()).collect())?,
            rows: Coder::ordered(&input, order)?,
        };
        let mut reach = Reach::default();
        for call in &calls {
            let (frame, rows_after) = call.extent();
            reach.rows_after = reach.rows_after.max(rows_after);
            match frame.start {
                FrameStart::Rows(rows) => reach.rows_before = reach.rows_before.max(rows),
                FrameStart::Time { column, span } => reach.time_before = reach.time_before.max(Some((column, span))),
                FrameStart::Unbounded => reach.is_running = true,
            }
        }
        Ok(UpdatingOver {
            keys: KeyTable::new(&input, &spec.keys)?,
            key_columns: spec.keys.clone(),
            frames,
            frame_numbers: FreeList::default(),
            keeps_frames: reach.rows_after == 0 && calls.iter().all(|call| call.incremental().is_some()),
            schema: with_weight(schema),
            input,
            calls,
            reach,
            coders,
            stored_bytes: 0,
            arrived: Vec::new(),
        })
    }

    /// Applies the sorted `changes` of one key to its rows, adds the `ranges` that get new results, and returns the rows that it loses.
    fn apply(&mut self, changes: &[Change], ranges: &mut Vec<RowRange>) -> Vec<Row> {
        let key = changes[0].key;
        let RowsOfKey { rows, retracted, frames } = &mut self.keys.values[key];
        let kept = frames.take();
        let old_count = rows.len();
        let appends = kept.is_some() && rows[old_count - 1].peers() < changes[0].row.peers();
        let mut removed = Vec::new();
        rows.apply(changes, |rows, changes| merge(rows, changes, retracted, &mut removed));
        if appends {
            let new = old_count..rows.len();
            ranges.push(RowRange { key, context: new.clone(), changed: new, frames: kept });
        } else {
            kept.into_iter().for_each(|number| self.release_frames(number));
            self.add_ranges(changes, ranges);
        }
        removed
    }

    fn release_frames(&mut self, number: u32) {
        self.frames.forget(number);
        self.frame_numbers.release([number]);
    }

    /// Adds the ranges of a key whose sorted `changes` have been applied.
    fn add_ranges(&self, changes: &[Change], ranges: &mut Vec<RowRange>) {
        /// With at least one change for every `DENSE` rows, all rows are recomputed: searching for each change would cost more.
        const DENSE: usize = 8;
        let key = changes[0].key;
        let rows = &self.keys.values[key].rows;
        let mut range = self.reach.around(key, &changes[0].row, rows);
        if self.reach.is_running || DENSE * changes.len() >= rows.len() - range.changed.start {
            (range.changed.end, range.context.end) = (rows.len(), rows.len());
            return ranges.push(range);
        }
        for next in changes[1..].iter().map(|change| self.reach.around(key, &change.row, rows)) {
            if next.context.start > range.changed.end {
                ranges.push(std::mem::replace(&mut range, next));
            } else {
                (range.changed.end, range.context.end) = (next.changed.end, next.context.end);
            }
        }
        ranges.push(range);
    }

    /// Gives the running functions the totals of the rows before `ranges`, each of which has one of `runs`.
    fn resume_frames(&mut self, ranges: &[RowRange], runs: &[Run]) -> Result<()> {
        let before = |(run, range): (&Run, &RowRange)| {
            let row = &self.keys.values[range.key].rows[range.context.start.checked_sub(1)?];
            Some((run.key, &row.bytes[row.results_end as usize..]))
        };
        let (numbers, totals): (Vec<u32>, Vec<&[u8]>) = runs.iter().zip(ranges).filter_map(before).unzip();
        for (function, columns) in self.frames.running().into_iter().zip(self.coders.totals.decode(totals)?.chunks(2)) {
            self.frames.resume(function, &numbers, &Totals::of_columns(columns))?;
        }
        Ok(())
    }

    /// Keeps the long frames that have reached the last row of their key, and releases the others.
    fn keep_frames(&mut self, ranges: &[RowRange], runs: &[Run]) {
        for (range, run) in ranges.iter().zip(runs) {
            let of_key = &mut self.keys.values[range.key];
            let is_at_end = !range.changed.is_empty() && range.changed.end == of_key.rows.len();
            let is_long = range.changed.start - range.context.start >= KEPT_FRAME_ROWS;
            if range.frames.is_some() || (self.keeps_frames && is_at_end && is_long) {
                of_key.frames = Some(run.key);
            } else {
                self.release_frames(run.key);
            }
        }
    }

    /// The encoded results and totals of the rows of `ranges` that get new ones.
    fn evaluate(&mut self, ranges: &[RowRange]) -> Result<(EncodedRows, EncodedRows)> {
        let (mut rows, mut runs, mut changed) = (Vec::new(), Vec::new(), Vec::new());
        for range in ranges {
            changed.extend(range.changed.clone().map(|row| (rows.len() + row - range.context.start) as u32));
            rows.extend(self.keys.values[range.key].rows.range(range.context.clone()).map(Row::values));
            runs.push(Run { key: range.frames.unwrap_or_else(|| self.frame_numbers.allocate()), end: rows.len() });
        }
        let count = rows.len();
        let columns = self.coders.rows.decode_in_schema_order(rows)?;
        let rows = batch_of(Arc::clone(&self.input), columns, count)?;
        self.resume_frames(ranges, &runs)?;
        let totals = self.frames.advance(&rows, &runs)?;
        self.keep_frames(ranges, &runs);
        let changed = UInt32Array::from(changed);
        let totals = totals.iter().map(|totals| totals.take(&changed)).collect::<Result<Vec<_>>>()?;
        let mut of_calls = totals.iter();
        let results = self.calls.iter().map(|call| match call {
            WindowCall::Incremental(call) => call.results(of_calls.next().expect("each such call has totals")),
            WindowCall::Bounded(call) => evaluate_bounded(call, &rows, ranges),
        });
        let running: Vec<ArrayRef> =
            self.frames.running().into_iter().flat_map(|function| totals[function].columns()).collect();
        Ok((
            self.coders.results.encode_columns(&results.collect::<Result<Vec<_>>>()?)?,
            self.coders.totals.encode_columns(&running)?,
        ))
    }

    /// Gives the rows of `ranges` their new results, and emits the changes of `keys`.
    fn update(&mut self, keys: Vec<Changed>, ranges: &[RowRange], out: &mut Output) -> Result<()> {
        let (results, totals) = self.evaluate(ranges)?;
        let mut changes = EncodedChanges::default();
        let mut next = 0..;
        for Changed { removed, ranges: of_key } in keys {
            let start = changes.len();
            for row in removed {
                self.stored_bytes -= row.size();
                changes.push(&[row.with_results()], 0, -1);
            }
            for RowRange { key, changed, .. } in &ranges[of_key] {
                for (row, n) in self.keys.values[*key].rows.range_mut(changed.clone()).zip(&mut next) {
                    if row.results_end > row.row_end {
                        self.stored_bytes -= row.size();
                        changes.push(&[row.with_results()], 0, -1);
                    }
                    row.set_results(results.row(n), totals.row(n));
                    self.stored_bytes += row.size();
                    changes.push(&[row.with_results()], 0, 1);
                }
            }
            changes.consolidate_from(start);
            changes.retract_first_from(start);
        }
        let columns = changes.columns(&self.coders.output, &self.coders.output.places())?;
        out.push(changes.finish(columns, &self.schema)?);
        Ok(())
    }
}

/// Merges sorted `changes` into sorted `rows`, which lose the `removed` ones. A row that is added has no results yet.
fn merge(rows: &mut Vec<Row>, changes: &[Change], retracted: &mut Vec<Row>, removed: &mut Vec<Row>) {
    let first = search_from_end(rows, |other| other.values() < changes[0].row.values());
    let mut rest = rows.split_off(first).into_iter();
    for equal in changes.chunk_by(|a, b| a.row.values() == b.row.values()) {
        let row = &equal[0].row;
        let less = rest.as_slice().partition_point(|other| other.values() < row.values());
        rows.extend(rest.by_ref().take(less));
        let copies = rest.as_slice().iter().take_while(|other| other.values() == row.values()).count();
        removed.extend(rest.by_ref().take(copies));
        let owed = retracted.extract_if(.., |other| other.values() == row.values()).count();
        let weight = equal.iter().map(|change| change.weight).sum::<i64>() + copies as i64 - owed as i64;
        let copies_now = std::iter::repeat_n(row, weight.unsigned_abs() as usize).cloned();
        if weight > 0 { rows.extend(copies_now) } else { retracted.extend(copies_now) }
    }
    rows.extend(rest);
}

/// The results of `call` for the changed rows of `ranges`. `rows` has their contexts, one after the other.
fn evaluate_bounded(call: &OverCall, rows: &Batch, ranges: &[RowRange]) -> Result<ArrayRef> {
    let mut results = Vec::new();
    let mut start = 0;
    for RowRange { context, changed, .. } in ranges {
        if !changed.is_empty() {
            let of_context = call.evaluate(&rows.slice(start, context.len()))?;
            results.push(of_context.slice(changed.start - context.start, changed.len()));
        }
        start += context.len();
    }
    if results.is_empty() {
        return Ok(new_empty_array(call.field()?.data_type()));
    }
    concat(&results.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>()).map_err(from_arrow)
}

impl Reach {
    /// The range of `rows` whose sliding frames contain `row`, or did. It begins and ends with whole groups of peers.
    fn around(&self, key: usize, row: &Row, rows: &SortedRows) -> RowRange {
        let before_peers = |row: &Row| rows.partition_point(|other| other.peers() < row.peers());
        let after_peers = |row: &Row| rows.partition_point(|other| other.peers() <= row.peers());
        let whole = |range: Range<usize>| {
            if range.is_empty() { range } else { before_peers(&rows[range.start])..after_peers(&rows[range.end - 1]) }
        };
        let span = self.time_before.map(|(_, span)| span);
        let start = before_peers(row).saturating_sub(self.rows_after);
        let by_time = span.map(|span| rows.partition_point(|other| other.time <= row.time.saturating_add(span)));
        let end = after_peers(row).saturating_add(self.rows_before).max(by_time.unwrap_or(0)).min(rows.len());
        let changed = whole(start..end);

        let time = rows.range(changed.start..rows.len()).next().map_or(Micros::MAX, |first| first.time);
        let by_time = span.map(|span| rows.partition_point(|other| other.time < time.saturating_sub(span)));
        let start = changed.start.saturating_sub(self.rows_before).min(by_time.unwrap_or(changed.start));
        let context = whole(start..changed.end.saturating_add(self.rows_after).min(rows.len()));
        RowRange { key, context, changed, frames: None }
    }
}

impl Operator for UpdatingOver {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let keys = self.keys.numbers(&columns_of(&batch, &self.key_columns), batch.num_rows())?;
        let encoded = self.coders.rows.encode(&batch)?;
        let peers = self.coders.peers.as_ref().map(|coder| coder.encode(&batch)).transpose()?;
        let times = self.reach.time_before.map(|(column, _)| times_of(batch.column(column))).transpose()?;
        for (n, (key, weight)) in keys.into_iter().zip(weights_of(&batch, self.input.fields().len())).enumerate() {
            let row_end = encoded.row(n).len() as u32;
            let peers_end = peers.as_ref().map_or(row_end, |peers| peers.row(n).len() as u32);
            let time = times.as_ref().map_or(0, |times| times[n]);
            let row = Row { bytes: encoded.row(n).into(), peers_end, row_end, results_end: row_end, time };
            self.arrived.push(Change { key, row, weight });
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let mut arrived = std::mem::take(&mut self.arrived);
        arrived.sort_by_cached_key(|change| change.key as u32);
        let changed_keys = arrived.iter().take(BATCH_ROWS).map(|change| &self.keys.values[change.key].rows);
        prefetch(changed_keys.clone().map(SortedRows::len));
        prefetch(changed_keys.filter_map(|rows| rows.last()?.bytes.first()).map(|byte| usize::from(*byte)));
        let (mut keys, mut ranges, mut rows) = (Vec::new(), Vec::new(), 0);
        for changes in arrived.chunk_by_mut(|a, b| a.key == b.key) {
            prefetch(changes.iter().filter_map(|change| change.row.bytes.first()).map(|byte| usize::from(*byte)));
            changes.sort_by(|a, b| a.row.values().cmp(b.row.values()));
            let first = ranges.len();
            let removed = self.apply(changes, &mut ranges);
            rows += removed.len() + ranges[first..].iter().map(|range| range.context.len()).sum::<usize>();
            keys.push(Changed { removed, ranges: first..ranges.len() });
            if rows >= BATCH_ROWS {
                self.update(std::mem::take(&mut keys), &std::mem::take(&mut ranges), out)?;
                rows = 0;
            }
        }
        if !keys.is_empty() {
            self.update(keys, &ranges, out)?;
        }
        self.keys.remove_unused(|of_key| !of_key.rows.is_empty() || !of_key.retracted.is_empty())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let mut ignored = Output::default();
        for table in saved {
            self.on_batch(table.into_rows(TABLE, &with_weight(&self.input))?, &mut ignored)?;
        }
        self.on_epoch(0, Watermark::NONE, &mut ignored)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let table = |keys: &[RowsOfKey]| {
            let mut changes = EncodedChanges::default();
            for RowsOfKey { rows, retracted, .. } in keys {
                rows.range(0..rows.len()).for_each(|row| changes.push(&[row.values()], 0, 1));
                retracted.iter().for_each(|row| changes.push(&[row.values()], 0, -1));
            }
            changes.table(TABLE, &self.coders.rows, &self.input, &self.key_columns)
        };
        self.keys.values.chunks(BATCH_ROWS).map(table).collect()
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes() + self.stored_bytes + self.frames.bytes()
    }
}
