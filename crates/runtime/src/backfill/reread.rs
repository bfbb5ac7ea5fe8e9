//! The operator that reads a source again, from where the pipeline began to the positions of its checkpoint.
//!
//! A rollback may begin at an earlier checkpoint instead, and divides the past into [segments](highwater_start::backfill::roles::CatchUp).
//! Each worker ends its epochs itself, by their bytes. No watermark is ahead of the checkpoint's, so no window closes that is open there.

use crate::context::local::Local;
use crate::epochs::assignment::Assignment;
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::exchange::Packet;
use crate::source::footprint::Estimator;
use crate::source::recorded::recorded_report;
use crate::source::row_builder::{BuiltRows, RowBuilder};
use crate::source::row_builder_of;
use crate::source::skipping::record_id;
use crate::steps::Rows;
use crate::steps::poller::Poller;
use highwater_connector::{Polled, RowOrder, Split, SplitStart};
use highwater_core::batch::{BATCH_ROWS, Batch};
use highwater_core::error::{Error, Result};
use highwater_core::fail;
use highwater_core::time::{Epoch, Micros, Report, SplitReport, Watermark};
use highwater_plan::{Position, SourceStep, StepId};
use highwater_start::backfill::roles::PastSplit;
use highwater_start::repairs::shell_word;
use std::ops::Range;
use std::time::Duration;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::{Scope, Stream};
use tracing::warn;

/// Bytes to read before the other operators get their turn.
const TURN_BYTES: usize = 1 << 20;

/// An epoch may have this footprint under any budget, because the number of epochs is limited.
const EPOCH_BYTES_MIN: u64 = 16 << 20;

/// Time for which a split may have no rows, and know of none, before its end.
const WAIT: Duration = Duration::from_secs(60);

/// Builds the operator for source step `id`. Returns its rows, and its reports for the workers `receivers`.
pub fn reread<'scope>(
    scope: Scope<'scope, Epoch>,
    id: StepId,
    step: &SourceStep,
    receivers: Range<usize>,
    local: &Local,
) -> (Rows<'scope>, Stream<'scope, Epoch, Reports>) {
    let name = local.plan.steps[id].name.clone();
    let mut builder = OperatorBuilder::new(format!("reread {name}"), scope);
    let (mut rows, row_stream) = OutputPort::new(&mut builder);
    let (mut reports, report_stream) = OutputPort::new(&mut builder);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let times = local.backfill().reread_times(local.first_epoch());
    let mut reader = Rereader::new(id, step, times.start, local);
    let estimator = Estimator::new(id, local);
    let mut footprint = 0;
    let (local, counters) = (local.clone(), local.counters(id));
    builder.build(move |mut held| {
        held.iter_mut().for_each(|capability| capability.downgrade(&times.start));
        move |_| {
            if held.is_empty() || local.control.failed() {
                return held.clear();
            }
            // one epoch is read while the one before it is finished; rows from state come before all of them
            if local.probe.less_than(&times.start.max(reader.epoch - 1)) {
                return poller.wait();
            }
            let _busy = counters.busy(local.context.clock.as_ref());
            let unread = reader.unread().count();
            let batches = match reader.turn() {
                Ok(batches) => batches,
                Err(error) => {
                    counters.failed();
                    local.control.fail(error.within(format!("{name}, read again")));
                    return held.clear();
                }
            };
            if batches.is_empty() && reader.unread().count() == unread {
                poller.wait()
            } else {
                poller.poll_now()
            }
            for batch in batches {
                footprint += estimator.footprint(&batch);
                counters.count_reread(batch.num_rows());
                rows.send(&held[0], [Packet::Rows(batch)]);
            }
            let is_done = reader.unread().next().is_none();
            let is_full = reader.bytes >= local.plan.settings.inflight_bytes / 2
                || footprint >= local.budget.epoch_bytes().max(EPOCH_BYTES_MIN);
            let mut has_more = !is_done;
            if is_done || (is_full && reader.epoch + 1 < reader.segment_times().end) {
                footprint = 0;
                let report = reader.close();
                has_more = has_more || reader.begin_next_segment();
                let copies = receivers.clone().map(|worker| (worker as u64, report.clone()));
                reports.send(&held[1], [Vec::from_iter(copies)]);
                held.iter_mut().for_each(|capability| capability.downgrade(&reader.epoch));
            }
            if !has_more {
                reader.finish();
                held.clear();
            } else if is_done {
                poller.poll_now();
            }
        }
    });
    (row_stream, report_stream)
}

/// The reports of all workers that end the past of source step `id` at `watermark`. Windows that the checkpoint had closed then close in
/// the past, so that sinks do not get them a second time.
pub fn end_past_at<'scope>(
    scope: Scope<'scope, Epoch>,
    id: StepId,
    watermark: Watermark,
    local: &Local,
) -> Stream<'scope, Epoch, Reports> {
    let mut builder = OperatorBuilder::new("end of the past".into(), scope);
    let (mut output, stream) = OutputPort::new(&mut builder);
    let local = local.clone();
    builder.build(move |mut held| {
        move |_| {
            let Some(capability) = held.pop().map(|held| held.delayed(&(local.first_epoch() - 1))) else { return };
            let wall = local.context.clock.wall();
            let report = |worker| {
                (local.worker as u64, Report { reached: watermark, ..recorded_report(id, worker, wall, None) })
            };
            output.send(&capability, [Vec::from_iter((0..local.context.workers).map(report))]);
        }
    });
    stream
}

/// Reads one worker's splits of one source.
struct Rereader {
    id: StepId,
    step: SourceStep,
    row_builder: RowBuilder,
    splits: Vec<Reading>,
    segment: usize,
    epoch: Epoch,
    /// Bytes that were read in the open epoch.
    bytes: usize,
    bad_records: usize,
    wall: Micros,
    local: Local,
}

struct Reading {
    past: PastSplit,
    /// `None` before its turn, and once it is done.
    split: Option<Box<dyn Split>>,
    /// True once it has reached the end of the segment.
    is_done: bool,
    /// The size of its batches: one row, once a batch has reached beyond the end.
    rows_max: usize,
    watermark: Watermark,
    rows_in_epoch: u64,
    empty_since: Option<Duration>,
}

impl Reading {
    /// Closes the split. It is opened again at `position`, which has this `cursor`.
    fn close_at(&mut self, position: u64, cursor: Option<&str>) {
        self.past.start.position = Some(position);
        cursor.iter().for_each(|cursor| self.past.start.set_cursor(cursor));
        self.split = None;
    }
}

/// True if `past` has no rows before the end of `segment`.
fn has_reached_end(past: &PastSplit, segment: usize) -> bool {
    past.start.position.unwrap_or(0) >= past.end_of(segment).position
}

impl Rereader {
    fn new(id: StepId, step: &SourceStep, epoch: Epoch, local: &Local) -> Self {
        // A split goes to the worker that has read it before, so that its rows reach the same shard of a sink.
        let count_splits = |_, step: &SourceStep| local.beginning().splits_of(&step.table).len();
        let assignment = Assignment::new(&local.plan, local.context.workers, count_splits);
        let is_own = |past: &&PastSplit| assignment.worker_of(id, past.number) == local.worker;
        let reading = |past: &PastSplit| Reading {
            past: past.clone(),
            split: None,
            is_done: has_reached_end(past, 0),
            rows_max: BATCH_ROWS,
            watermark: Watermark::NONE,
            rows_in_epoch: 0,
            empty_since: None,
        };
        let splits = local.backfill().rereads[&id].iter().filter(is_own).map(reading).collect();
        let step = step.clone();
        let (row_builder, wall) = (row_builder_of(id, &step, local), local.context.clock.wall());
        Rereader {
            id,
            step,
            row_builder,
            splits,
            segment: 0,
            epoch,
            bytes: 0,
            bad_records: 0,
            wall,
            local: local.clone(),
        }
    }

    fn segment_times(&self) -> Range<Epoch> {
        self.local.backfill().segment_times(self.local.first_epoch(), self.segment)
    }

    /// Goes on to the next segment and its first epoch. Returns false if there is none.
    fn begin_next_segment(&mut self) -> bool {
        if self.segment == self.local.backfill().catch_up.stops {
            return false;
        }
        self.segment += 1;
        self.epoch = self.segment_times().start;
        for reading in &mut self.splits {
            reading.is_done = has_reached_end(&reading.past, self.segment);
            reading.rows_max = BATCH_ROWS;
        }
        true
    }

    fn unread(&self) -> impl Iterator<Item = usize> {
        (0..self.splits.len()).filter(|turn| !self.splits[*turn].is_done)
    }

    /// Reads some batches: of files one after the other, of partitions the one that is furthest behind first.
    fn turn(&mut self) -> Result<Vec<Batch>> {
        fail::point("backfill.read")?;
        let in_sequence = self.step.source.has_consecutive_splits() || self.step.row_order() == RowOrder::AcrossSplits;
        let mut due: Vec<usize> = self.unread().take(if in_sequence { 1 } else { usize::MAX }).collect();
        let unopened: Vec<usize> = due.iter().copied().filter(|turn| self.splits[*turn].split.is_none()).collect();
        self.open(&unopened)?;
        let (mut batches, limit) = (Vec::new(), self.bytes + TURN_BYTES);
        while self.bytes < limit
            && let Some(place) = (0..due.len()).min_by_key(|place| self.splits[due[*place]].watermark)
        {
            match self.read(due[place]).map_err(|error| self.advise(error, due[place]))? {
                Some(batch) => batches.push(batch),
                None => _ = due.remove(place),
            }
        }
        Ok(batches)
    }

    /// Adds the way past a bad record of split `turn` to its `error`. The running version has read it, so only this start can leave it out.
    fn advise(&self, error: Error, turn: usize) -> Error {
        let split = self.splits[turn].past.start.id();
        let Some(record) = error.position().and_then(|position| record_id(&self.step, split, position)) else {
            return error;
        };
        let skip = format!("pass --skip-record {} to backfill without this record", shell_word(&record.to_string()));
        let advice = Vec::from_iter(error.advice().into_iter().chain([skip.as_str()])).join("; ");
        error.help(advice)
    }

    fn open(&mut self, turns: &[usize]) -> Result<()> {
        if turns.is_empty() {
            return Ok(());
        }
        let pasts = turns.iter().map(|turn| &self.splits[*turn].past);
        let (starts, ends): (Vec<SplitStart>, Vec<u64>) =
            pasts.map(|past| (past.start.clone(), past.end_of(self.segment).position)).unzip();
        for (turn, split) in turns.iter().zip(self.step.source.reopen(&starts, &ends, &self.local.context)?) {
            self.splits[*turn].split = Some(split);
        }
        Ok(())
    }

    /// The next rows of split `turn`; `None` if it has none now.
    fn read(&mut self, turn: usize) -> Result<Option<Batch>> {
        let mark = self.row_builder.mark_for_deletions(self.splits[..=turn].iter().map(|reading| reading.watermark));
        let reading = &mut self.splits[turn];
        let Some(split) = reading.split.as_mut() else { return Ok(None) };
        let (position, cursor, end) = (split.position(), split.cursor(), reading.past.end_of(self.segment).position);
        // a position counts rows, bytes or offsets, so a row takes at least one
        let rows_max = end.saturating_sub(position).min(reading.rows_max as u64) as usize;
        let (rows, bytes) = match if rows_max == 0 { Polled::Ended } else { split.poll(rows_max)? } {
            Polled::Rows { rows, bytes } if split.position() <= end => (rows, bytes),
            Polled::Rows { .. } if rows_max > 1 => {
                reading.rows_max = 1;
                reading.close_at(position, cursor.as_deref());
                return Ok(None);
            }
            Polled::Rows { .. } | Polled::Ended => {
                reading.is_done = true;
                reading.close_at(position, cursor.as_deref());
                return Ok(None);
            }
            Polled::Pending => {
                let now = self.local.context.clock.monotonic();
                reading.empty_since = reading.empty_since.or(Some(now)).filter(|_| split.caught_up());
                if reading.empty_since.is_some_and(|since| now.saturating_sub(since) > WAIT) {
                    let name = reading.past.start.id();
                    let error =
                        Error::unavailable(format!("it was read up to position {end}, and now ends at {position}"));
                    return Err(error.within(self.step.source.describe(name).unwrap_or_else(|| name.to_owned())));
                }
                return Ok(None);
            }
        };
        self.bytes += bytes.max(1);
        let first = Position::new(self.epoch, reading.past.number, reading.rows_in_epoch);
        reading.rows_in_epoch += rows.num_rows() as u64;
        reading.empty_since = None;
        let mut refused = split.take_refused();
        let BuiltRows { rows, omissions, .. } =
            self.row_builder.rows(rows, split.as_ref(), first, mark, self.wall, &mut refused)?;
        if !omissions.is_empty() {
            return Err(Error::invalid(
                "an update omits values, which only a pipeline that reads in order can complete",
            )
            .help("recompute all results with --reprocess beginning, or pass --from-now to use only new input"));
        }
        self.bad_records += refused.len();
        if self.step.source.row_order() != RowOrder::Unordered {
            reading.watermark = reading.watermark.max(self.row_builder.watermark(&rows)?.unwrap_or_default());
        }
        Ok(Some(rows))
    }

    /// Ends the open epoch.
    fn close(&mut self) -> Report {
        let segment = self.segment;
        let report = |reading: &mut Reading| {
            let last = reading.past.end_of(segment).watermark;
            SplitReport {
                split: reading.past.number,
                position: 0,
                rows: std::mem::take(&mut reading.rows_in_epoch),
                watermark: if reading.is_done { last } else { reading.watermark.min(last) },
                idle: false,
            }
        };
        (self.epoch, self.bytes) = (self.epoch + 1, 0);
        Report {
            splits: self.splits.iter_mut().map(report).collect(),
            ..recorded_report(self.id, self.local.worker, self.wall, None)
        }
    }

    fn finish(&self) {
        if self.bad_records > 0 {
            let (table, records) = (&self.step.table, self.bad_records);
            warn!(table, records, "the backfill skipped bad records, and did not write them as dead letters again");
        }
    }
}
