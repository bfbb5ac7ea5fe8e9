//! Window functions whose frames move forward with the rows: each row enters a frame once and leaves it once, so it costs the same however
//! large the frame is. The rows of all keys are computed in one call.

mod picks;
mod sums;

use crate::event_time::timestamps;
use crate::float_sum::ExactFloatSum;
use crate::rows::{prefetch, retain_flagged};
use arrow::array::{Array, ArrayRef, Int8Array, Int64Array, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Schema};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::Expiry;
use highwater_plan::expr::{Frame, FrameCall, FrameFunction, FrameStart, Totals};
use picks::Picks;
use std::collections::VecDeque;
use std::sync::Arc;
use sums::{ExactSum, NoSum, RunningSum, Sums};

/// Consecutive rows of one key in a batch, as in run-end encoding: a run starts where the previous one ends.
#[derive(Clone, Copy)]
pub struct Run {
    /// The number of the key.
    pub key: u32,
    /// The offset in the batch after the last row of the run.
    pub end: usize,
}

/// One slide of a key's frame: its `leaving` oldest rows are retracted, and the next `entering` rows of the batch are accumulated. Those
/// are peers, and share one result.
#[derive(Clone, Copy)]
struct Move {
    key: u32,
    leaving: u32,
    entering: u32,
}

/// The accumulators of one function for all keys, like DataFusion's `GroupsAccumulator` with retraction.
trait Kernel: Send {
    /// Applies `moves`; `values` has the argument of each entering row. Returns the totals after each move.
    fn advance(&mut self, values: &ArrayRef, moves: &[Move]) -> Result<Totals>;

    /// Brings the frames of `runs` into the processor's cache.
    fn prefetch(&self, runs: &[Run]);

    /// Sets the totals of `keys`, whose frames no row ever leaves.
    fn resume(&mut self, keys: &[u32], totals: &Totals) -> Result<()>;

    /// Empties the frame of `key`.
    fn forget(&mut self, key: u32);

    /// As [`Frames::retain`]. The frames that are removed are empty.
    fn retain(&mut self, is_kept: &[bool]);

    /// Approximate memory in use, in bytes.
    fn bytes(&self) -> usize;
}

/// The frames of some window functions, by key number.
pub struct Frames {
    cursors: Vec<Cursor>,
    /// Each function with its kernel, and the index of its cursor.
    functions: Vec<(FrameCall, Box<dyn Kernel>, usize)>,
}

/// Tracks the bounds of one frame definition for each key. Functions with equal frames share it.
struct Cursor {
    frame: Frame,
    peers: Option<Coder>,
    /// A time to live: the event-time column, and microseconds.
    ttl: Option<(usize, Micros)>,
    /// By key: the number of rows in its frame, if they leave only by their number.
    lengths: Vec<usize>,
    /// By key: the times of the rows in its frame, if they leave by time.
    times: Vec<VecDeque<Micros>>,
    timed_rows: usize,
}

/// The earliest time that the frame of a row at `time` may contain under a time to live. Rows expire in [panes](Expiry::panes), as in an
/// aggregate.
pub fn earliest_time(time: Micros, ttl: Micros) -> Micros {
    let (exact, pane) = (time.saturating_sub(ttl), Expiry::panes(ttl).size);
    exact.saturating_sub(exact.saturating_sub(1).rem_euclid(pane))
}

/// The times or integers in `column`, with NULL after all others.
pub fn times_of(column: &ArrayRef) -> Result<Vec<Micros>> {
    Ok(timestamps(column)?.iter().map(|time| time.unwrap_or(Micros::MAX)).collect())
}

/// The value of `key` in `values`, which grow as needed.
fn of_key<T: Default>(values: &mut Vec<T>, key: u32) -> &mut T {
    if key as usize >= values.len() {
        values.resize_with(key as usize + 1, T::default);
    }
    &mut values[key as usize]
}

/// Prefetches `queues`, and then both of their ends. `read` has to load something of an element.
fn prefetch_queues<'a, T: 'a>(queues: impl Iterator<Item = &'a VecDeque<T>> + Clone, read: impl Fn(&T) -> usize) {
    prefetch(queues.clone().map(VecDeque::len));
    prefetch(queues.map(|queue| queue.front().map_or(0, &read) ^ queue.back().map_or(0, &read)));
}

impl Frames {
    /// Empty frames of `calls` over rows of `input`. With a `ttl`, an event-time column and microseconds, rows also leave when they expire.
    pub fn new(
        calls: impl IntoIterator<Item = FrameCall>,
        input: &Schema,
        ttl: Option<(usize, Micros)>,
    ) -> Result<Self> {
        let mut frames = Frames { cursors: Vec::new(), functions: Vec::new() };
        for call in calls {
            let known = frames.cursors.iter().position(|cursor| cursor.frame == call.frame);
            let cursor = known.unwrap_or(frames.cursors.len());
            if known.is_none() {
                let peers = call.frame.peers.clone().map(|columns| Coder::new(input, columns)).transpose()?;
                let frame = call.frame.clone();
                frames.cursors.push(Cursor {
                    frame,
                    peers,
                    ttl,
                    lengths: Vec::new(),
                    times: Vec::new(),
                    timed_rows: 0,
                });
            }
            let slides = frames.cursors[cursor].slides();
            let kernel: Box<dyn Kernel> = match call.function {
                FrameFunction::Count | FrameFunction::Rank | FrameFunction::DenseRank | FrameFunction::Lead(_) => {
                    Box::new(Sums::<NoSum>::new(slides, call.totals_type()))
                }
                FrameFunction::Sum | FrameFunction::Avg => match call.totals_type() {
                    DataType::Float64 if slides => Box::new(Sums::<ExactFloatSum>::new(slides, DataType::Float64)),
                    DataType::Float64 => Box::new(Sums::<RunningSum>::new(slides, DataType::Float64)),
                    decimal => Box::new(Sums::<ExactSum>::new(slides, decimal)),
                },
                FrameFunction::LagIgnoreNulls => {
                    Box::new(Picks::new(FrameFunction::Last { ignores_nulls: true }, slides, call.totals_type())?)
                }
                function => Box::new(Picks::new(function, slides, call.totals_type())?),
            };
            frames.functions.push((call, kernel, cursor));
        }
        Ok(frames)
    }

    /// The columns of the totals of all [running](Frames::running) functions.
    pub fn totals_fields(&self) -> impl Iterator<Item = Field> {
        self.running().into_iter().flat_map(|function| self.functions[function].0.totals_fields())
    }

    /// The indices of the running functions: no row ever leaves their frames, so their totals are all of their state.
    pub fn running(&self) -> Vec<usize> {
        (0..self.functions.len()).filter(|n| !self.cursors[self.functions[*n].2].slides()).collect()
    }

    /// Moves the frames over `rows`, which follow the earlier rows of their keys and are no peers of them. Returns the totals of each
    /// function for each row. `lead` sees no further than these rows.
    pub fn advance(&mut self, rows: &Batch, runs: &[Run]) -> Result<Vec<Totals>> {
        let moves = self.cursors.iter_mut().map(|cursor| cursor.advance(rows, runs)).collect::<Result<Vec<_>>>()?;
        let mut all = Vec::with_capacity(self.functions.len());
        for (call, kernel, cursor) in &mut self.functions {
            let moves = &moves[*cursor];
            kernel.prefetch(runs);
            let values: ArrayRef = match call.function {
                FrameFunction::Lead(offset) => {
                    all.push(lead(&call.values(rows)?, runs, offset)?);
                    continue;
                }
                FrameFunction::LagIgnoreNulls => {
                    all.push(with_earlier(kernel.as_mut(), &call.values(rows)?, moves)?);
                    continue;
                }
                FrameFunction::DenseRank => {
                    let firsts = moves.iter().flat_map(|of| (0..of.entering).map(|peer| (peer == 0).then_some(0)));
                    Arc::new(firsts.collect::<Int8Array>())
                }
                _ => call.values(rows)?,
            };
            let mut totals = kernel.advance(&values, moves)?;
            if call.function == FrameFunction::Rank {
                let ranks =
                    totals.counts.values().iter().zip(moves).map(|(count, of)| count - i64::from(of.entering) + 1);
                totals.values = Arc::new(Int64Array::from_iter_values(ranks));
            }
            if moves.len() < rows.num_rows() {
                let of_rows = (0..).zip(moves).flat_map(|(n, of)| std::iter::repeat_n(n, of.entering as usize));
                totals = totals.take(&UInt32Array::from_iter_values(of_rows))?;
            }
            all.push(totals);
        }
        Ok(all)
    }

    /// The totals that the running function `function` has for `keys`.
    pub fn totals(&mut self, function: usize, keys: &[u32], no_rows: &Batch) -> Result<Totals> {
        let (call, kernel, _) = &mut self.functions[function];
        let moves: Vec<Move> = keys.iter().map(|key| Move { key: *key, leaving: 0, entering: 0 }).collect();
        kernel.advance(&call.values(no_rows)?, &moves)
    }

    /// Sets the totals that the running function `function` has for `keys`.
    pub fn resume(&mut self, function: usize, keys: &[u32], totals: &Totals) -> Result<()> {
        self.functions[function].1.resume(keys, totals)
    }

    /// Empties the frames of `key`, so that its number can be used again.
    pub fn forget(&mut self, key: u32) {
        for cursor in &mut self.cursors {
            cursor.lengths.get_mut(key as usize).map(std::mem::take);
            cursor.timed_rows -= cursor.times.get_mut(key as usize).map_or(0, |times| std::mem::take(times).len());
        }
        self.functions.iter_mut().for_each(|(_, kernel, _)| kernel.forget(key));
    }

    /// Keeps the frames of the keys whose flags in `is_kept` are set, and numbers them from 0 in their order.
    pub fn retain(&mut self, is_kept: &[bool]) {
        (0..).zip(is_kept).filter(|(_, is_kept)| !**is_kept).for_each(|(key, _)| self.forget(key));
        for cursor in &mut self.cursors {
            retain_flagged(&mut cursor.lengths, is_kept);
            retain_flagged(&mut cursor.times, is_kept);
        }
        self.functions.iter_mut().for_each(|(_, kernel, _)| kernel.retain(is_kept));
    }

    /// Approximate memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let of_cursor = |cursor: &Cursor| {
            size_of_val(cursor.lengths.as_slice())
                + size_of_val(cursor.times.as_slice())
                + cursor.timed_rows * size_of::<Micros>()
        };
        self.cursors.iter().map(of_cursor).chain(self.functions.iter().map(|(_, kernel, _)| kernel.bytes())).sum()
    }
}

/// Applies `moves` of one row each, and reads the totals both before and after the row enters.
fn with_earlier(kernel: &mut dyn Kernel, values: &ArrayRef, moves: &[Move]) -> Result<Totals> {
    let halves: Vec<Move> =
        moves.iter().flat_map(|of| [Move { entering: 0, ..*of }, Move { leaving: 0, ..*of }]).collect();
    let totals = kernel.advance(values, &halves)?;
    let half = |first: u32| totals.take(&UInt32Array::from_iter_values((first..halves.len() as u32).step_by(2)));
    Ok(Totals { earlier: Some(half(0)?.values), ..half(1)? })
}

/// For each row the value that comes `offset` rows later in its run, with a count of 1, or with a count of 0 if there is none.
fn lead(values: &ArrayRef, runs: &[Run], offset: usize) -> Result<Totals> {
    let mut later: Vec<Option<u32>> = Vec::with_capacity(values.len());
    for run in runs {
        let places = (later.len()..run.end).map(|row| row.saturating_add(offset));
        later.extend(places.map(|row| (row < run.end).then_some(row as u32)));
    }
    let counts = Int64Array::from_iter_values(later.iter().map(|row| i64::from(row.is_some())));
    Ok(Totals::new(take(values, &UInt32Array::from(later), None).map_err(from_arrow)?, counts))
}

impl Cursor {
    fn slides(&self) -> bool {
        self.frame.start != FrameStart::Unbounded || self.ttl.is_some()
    }

    /// The moves by which the frames pass over `rows`.
    fn advance(&mut self, rows: &Batch, runs: &[Run]) -> Result<Vec<Move>> {
        let peers = self.peers.as_ref().map(|coder| coder.encode(rows)).transpose()?;
        let (time, span, most) = match self.frame.start {
            FrameStart::Time { column, span } => (Some(column), Some(span), usize::MAX),
            FrameStart::Rows(before) => (None, None, before.saturating_add(1)),
            FrameStart::Unbounded => (None, None, usize::MAX),
        };
        let time = time.or(self.ttl.map(|(column, _)| column));
        let times = time.map(|column| times_of(rows.column(column))).transpose()?;
        let nulls = time.and_then(|column| rows.column(column).nulls());
        let slides = self.slides();
        if times.is_some() {
            prefetch_queues(runs.iter().filter_map(|run| self.times.get(run.key as usize)), |time| *time as usize);
        }
        let mut moves = Vec::with_capacity(rows.num_rows());
        let mut start = 0;
        for &Run { key, end } in runs {
            while start < end {
                let are_peers = |row: &usize| peers.as_ref().is_some_and(|peers| peers.row(*row) == peers.row(start));
                let entering = 1 + (start + 1..end).take_while(are_peers).count();
                let mut leaving = 0;
                if let Some(times) = &times {
                    let of_frame = span.map(|span| times[start].saturating_sub(span));
                    let earliest = of_frame.max(self.ttl.map(|(_, ttl)| earliest_time(times[start], ttl)));
                    let in_frame = of_key(&mut self.times, key);
                    // NULL is in range of its peers only, not of the greatest integers
                    let is_null = nulls.is_some_and(|nulls| nulls.is_null(start));
                    while let Some(&oldest) = in_frame.front()
                        && (is_null || Some(oldest) < earliest || in_frame.len() + entering > most)
                    {
                        in_frame.pop_front();
                        leaving += 1;
                    }
                    times[start..start + entering].iter().for_each(|time| in_frame.push_back(*time));
                    self.timed_rows = self.timed_rows + entering - leaving;
                } else if slides {
                    let length = of_key(&mut self.lengths, key);
                    leaving = (*length + entering).saturating_sub(most);
                    *length = *length + entering - leaving;
                }
                moves.push(Move { key, leaving: leaving as u32, entering: entering as u32 });
                start += entering;
            }
        }
        Ok(moves)
    }
}
