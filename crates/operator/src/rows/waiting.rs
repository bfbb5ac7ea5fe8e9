//! Rows that wait until the watermark has passed their event time.

use super::partitions::sort_by_time;
use crate::event_time::event_times;
use arrow::buffer::ScalarBuffer;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{BATCH_ROWS, Batch, bytes_of, from_arrow, select_rows, take_rows};
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use highwater_plan::Ttl;
use std::collections::{BTreeSet, VecDeque};

/// Number of runs from which some are merged. Most rows leave within a few dozen epochs, and are never merged.
const RUNS_MAX: usize = if cfg!(test) { 3 } else { 64 };

/// Number of passed rows whose memory a run may always keep.
const PASSED_ROWS_MIN: usize = 1024;

/// Least number of rows in a portion of a large epoch, and in each sample by which the portions are cut.
const PORTION_ROWS_MIN: usize = if cfg!(test) { 2 } else { 8 * BATCH_ROWS };
const SAMPLE_ROWS: usize = PORTION_ROWS_MIN.div_ceil(8);

/// Selects the rows of `batches` whose time `mark` has not passed.
pub fn pending_rows(batches: &[Batch], mark: Micros, time: usize) -> Result<Vec<Batch>> {
    let mut waiting = Vec::new();
    for batch in batches {
        let times = event_times(batch.column(time))?;
        let rows: Vec<u32> = (0..times.len() as u32).filter(|row| times[*row as usize] >= mark).collect();
        if !rows.is_empty() {
            waiting.push(take_rows(batch, rows)?);
        }
    }
    Ok(waiting)
}

/// The watermark that is `micros` before `mark`. The end of the input stays the end.
pub fn earlier_by(mark: Watermark, micros: Micros) -> Watermark {
    match mark {
        Watermark::NONE | Watermark::END => mark,
        _ => Watermark::at(mark.micros().saturating_sub(micros)),
    }
}

/// The rows of `batch` whose time `mark` has not passed, and the number of the others.
pub fn without_late_rows(batch: &Batch, mark: Watermark, time: usize) -> Result<(Batch, u64)> {
    let times = event_times(batch.column(time))?;
    if times.iter().all(|time| *time >= mark.micros()) {
        return Ok((batch.clone(), 0));
    }
    let timely: Vec<u32> = (0..times.len() as u32).filter(|row| times[*row as usize] >= mark.micros()).collect();
    let late_rows = (times.len() - timely.len()) as u64;
    Ok((select_rows(batch, timely)?, late_rows))
}

/// The rows of `batch` that `ttl` admits at the watermark `mark`, and the number of the others.
pub fn without_expired_rows(batch: &Batch, mark: Micros, ttl: Ttl) -> Result<(Batch, u64)> {
    without_late_rows(batch, Watermark::at(mark.saturating_sub(ttl.admit - 1)), ttl.time)
}

/// Rows that wait for the watermark to pass their time.
#[derive(Default)]
pub struct Waiting {
    /// Rows of the open epoch.
    pub arrived: Vec<Batch>,
    /// Runs of sorted rows, oldest first.
    runs: Vec<Run>,
}

/// Rows sorted by time.
struct Run {
    times: ScalarBuffer<Micros>,
    rows: Batch,
    /// Number of rows when the run was made.
    made: usize,
}

impl Waiting {
    /// The number of rows.
    pub fn rows(&self) -> usize {
        let arrived: usize = self.arrived.iter().map(Batch::num_rows).sum();
        arrived + self.runs.iter().map(|run| run.rows.num_rows()).sum::<usize>()
    }

    /// Moves the rows whose time, in column `time`, `mark` has passed into `ready`.
    pub fn pass(&mut self, mark: Micros, time: usize, ready: &mut VecDeque<Batch>) -> Result<()> {
        self.take_passed(mark, time, ready)?;
        self.sort_remaining(time)
    }

    fn take_passed(&mut self, mark: Micros, time: usize, ready: &mut VecDeque<Batch>) -> Result<()> {
        for batch in std::mem::take(&mut self.arrived) {
            let times = event_times(batch.column(time))?;
            let due = times.iter().filter(|time| **time < mark).count();
            if due == times.len() {
                ready.push_back(batch);
            } else if due == 0 {
                self.arrived.push(batch);
            } else {
                let (due, pending) = (0..times.len() as u32).partition(|row| times[*row as usize] < mark);
                ready.push_back(take_rows(&batch, due)?);
                self.arrived.push(take_rows(&batch, pending)?);
            }
        }
        for run in &mut self.runs {
            let (due, rows) = (run.times.partition_point(|time| *time < mark), run.rows.num_rows());
            if due == 0 {
                continue;
            }
            ready.push_back(run.rows.slice(0, due));
            *run = Run { times: run.times.slice(due, rows - due), rows: run.rows.slice(due, rows - due), ..*run };
        }
        self.runs.retain(|run| run.rows.num_rows() > 0);
        Ok(())
    }

    fn sort_remaining(&mut self, time: usize) -> Result<()> {
        // copies the rest, so that a few rows do not keep the memory of many
        for run in self.runs.iter_mut().filter(|run| run.made > 2 * run.times.len() + PASSED_ROWS_MIN) {
            *run = Run::new(std::slice::from_ref(&run.rows), time)?;
        }
        let remaining = std::mem::take(&mut self.arrived);
        if !remaining.is_empty() {
            self.runs.push(Run::new(&remaining, time)?);
        }
        if self.runs.len() > RUNS_MAX {
            self.merge_runs(time)?;
        }
        Ok(())
    }

    /// Merges the oldest run that is not larger than all later ones with these, so that a row is copied once for each doubling.
    fn merge_runs(&mut self, time: usize) -> Result<()> {
        let mut later_rows = self.rows();
        let is_small = |run: &Run| {
            later_rows -= run.times.len();
            run.times.len() <= later_rows
        };
        if let Some(first) = self.runs.iter().position(is_small) {
            let batches: Vec<Batch> = self.runs.drain(first..).map(|run| run.rows).collect();
            self.runs.push(Run::new(&batches, time)?);
        }
        Ok(())
    }

    /// The rows that have one of these `times` in column `time`.
    pub fn rows_at(&mut self, times: &BTreeSet<Micros>, time: usize) -> Result<Vec<Batch>> {
        // sorts the rows that have arrived into runs
        self.pass(Micros::MIN, time, &mut VecDeque::new())?;
        let of_run = |run: &Run| {
            let end_of = |time: Micros| run.times.partition_point(|other| *other <= time) as u32;
            let rows = times.iter().flat_map(|time| end_of(time.saturating_sub(1))..end_of(*time));
            take_rows(&run.rows, rows.collect())
        };
        self.runs.iter().map(of_run).collect()
    }

    /// Takes all rows.
    pub fn into_batches(self) -> Vec<Batch> {
        self.arrived.into_iter().chain(self.runs.into_iter().map(|run| run.rows)).collect()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(self.arrived.iter().chain(self.runs.iter().map(|run| &run.rows)))
    }
}

impl Run {
    /// Sorts the rows of `batches`, of which there must be at least one.
    fn new(batches: &[Batch], time: usize) -> Result<Run> {
        let rows = concat_batches(&batches[0].schema(), batches).map_err(from_arrow)?;
        let times = event_times(rows.column(time))?;
        let mut order: Vec<u32> = (0..times.len() as u32).collect();
        sort_by_time(&mut order, &times);
        let rows = take_rows(&rows, order)?;
        Ok(Run { times: event_times(rows.column(time))?, made: rows.num_rows(), rows })
    }
}

/// [`Waiting`] for an operator with deltas. A row that comes and leaves between two deltas is in neither.
#[derive(Default)]
pub(crate) struct TrackedWaiting {
    saved: Waiting,
    /// The rows that are in no delta yet. It stays empty if the pipeline takes no deltas.
    unsaved: Waiting,
    is_tracked: bool,
}

/// Rows whose time the watermark has passed.
pub(crate) struct DueRows {
    pub rows: Batch,
    /// The rows from this index on are in no delta yet.
    pub first_unsaved: u32,
    /// A watermark that has passed these rows, and none that still wait.
    pub mark: Watermark,
}

impl TrackedWaiting {
    /// Starts recording rows for deltas.
    pub fn track(&mut self) {
        self.is_tracked = true;
    }

    /// Adds rows that have arrived.
    pub fn push(&mut self, rows: Batch) {
        let waiting = if self.is_tracked { &mut self.unsaved } else { &mut self.saved };
        waiting.arrived.push(rows);
    }

    /// Adds rows of a delta.
    pub fn restore(&mut self, rows: Batch) {
        self.saved.arrived.push(rows);
    }

    /// Takes the next rows whose time, in column `time` of `schema`, `mark` has passed. It must be called until it returns None.
    ///
    /// A large epoch comes in portions, as if the watermark had advanced in steps. So it is never copied as a whole, and the memory of one
    /// portion serves the next.
    pub fn take_due(&mut self, mark: Watermark, time: usize, schema: &SchemaRef) -> Result<Option<DueRows>> {
        let mark = self.end_of_portion(mark.micros(), time)?.map_or(mark, Watermark::at);
        let mut due = VecDeque::new();
        self.saved.take_passed(mark.micros(), time, &mut due)?;
        let first_unsaved = due.iter().map(Batch::num_rows).sum::<usize>() as u32;
        self.unsaved.take_passed(mark.micros(), time, &mut due)?;
        if due.iter().all(|rows| rows.num_rows() == 0) {
            self.saved.sort_remaining(time)?;
            self.unsaved.sort_remaining(time)?;
            return Ok(None);
        }
        Ok(Some(DueRows { rows: concat_batches(schema, &due).map_err(from_arrow)?, first_unsaved, mark }))
    }

    /// A time that has passed at least a portion of the rows before `mark`. None if they are few.
    fn end_of_portion(&self, mark: Micros, time: usize) -> Result<Option<Micros>> {
        if self.saved.rows() + self.unsaved.rows() <= PORTION_ROWS_MIN {
            return Ok(None);
        }
        // A sample is the newest time of some adjacent rows, and their number. So rows in no order at all make one portion.
        let mut samples: Vec<(Micros, usize)> = Vec::new();
        let mut sample = |times: &[Micros]| {
            samples.extend(times.chunks(SAMPLE_ROWS).filter_map(|times| Some((*times.iter().max()?, times.len()))));
        };
        for Waiting { arrived, runs } in [&self.saved, &self.unsaved] {
            runs.iter().for_each(|run| sample(&run.times[..run.times.partition_point(|time| *time < mark)]));
            for rows in arrived {
                sample(&event_times(rows.column(time))?);
            }
        }
        samples.sort_unstable();
        // each portion scans all remaining times, so there must not be many
        let wanted = PORTION_ROWS_MIN.max(samples.iter().map(|(_, rows)| rows).sum::<usize>() / 4);
        let mut passed = 0;
        let last = samples.into_iter().find(|(_, rows)| {
            passed += rows;
            passed >= wanted
        });
        Ok(last.map(|(newest, _)| newest.saturating_add(1)).filter(|end| *end < mark))
    }

    /// The rows that still wait and were in no delta before.
    pub fn delta(&mut self) -> Vec<Batch> {
        let Waiting { arrived, runs } = std::mem::take(&mut self.unsaved);
        let rows = arrived.iter().chain(runs.iter().map(|run| &run.rows)).cloned().collect();
        self.saved.arrived.extend(arrived);
        self.saved.runs.extend(runs);
        rows
    }

    /// Takes all rows.
    pub fn take_all(&mut self) -> Vec<Batch> {
        [&mut self.saved, &mut self.unsaved].into_iter().flat_map(|rows| std::mem::take(rows).into_batches()).collect()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.saved.bytes() + self.unsaved.bytes()
    }
}
