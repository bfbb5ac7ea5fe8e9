//! Finds the row that makes the process panic, so that it can be [left out](super::skipping).
//!
//! A worker records each batch that it reads before processing it. If it panics, the rows of the last recorded batch
//! are the suspects. The next generation but one runs in *isolation mode*: it reads one row at a time and pauses after
//! each, so that a panic happens before the next row is recorded. That identifies a single row.

use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::error::Result;
use highwater_core::fail;
use highwater_core::time::Clock;
use highwater_start::suspect::Suspect;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;
use std::time::Duration;

/// Pause after each row in isolation mode, so that a panic has time to happen: this duration and this number of polls,
/// which may be slow.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_POLLS: u32 = 8;

/// A source that notes the rows that it reads.
pub(super) struct TrackedSource {
    pub table: String,
    pub source: Arc<dyn Source>,
    pub last: LastRead,
    /// Set in isolation mode: the rows after which an earlier generation crashed.
    pub isolate: Option<Suspect>,
}

impl Source for TrackedSource {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.source.as_ref())
    }

    fn schema(&self) -> SchemaRef {
        self.source.schema()
    }

    fn bounded(&self) -> bool {
        self.source.bounded()
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.source.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(self.track(self.source.open(splits, context)?, splits, context))
    }

    fn reopen(&self, splits: &[SplitStart], ends: &[u64], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(self.track(self.source.reopen(splits, ends, context)?, splits, context))
    }
}

impl TrackedSource {
    /// Wraps the splits that were `opened` at `starts`.
    fn track(&self, opened: Vec<Box<dyn Split>>, starts: &[SplitStart], context: &Context) -> Vec<Box<dyn Split>> {
        let row_by_row = |(split, start): (Box<dyn Split>, &SplitStart)| -> Box<dyn Split> {
            let suspect = |suspect: &&Suspect| suspect.table == self.table && suspect.split == start.id();
            let isolate =
                self.isolate.as_ref().map(|found| Some(found).filter(suspect).map(|found| found.from..=found.to));
            Box::new(TrackedSplit {
                split,
                table: self.table.clone(),
                name: start.id().to_owned(),
                last: Arc::clone(&self.last),
                isolate,
                clock: Arc::clone(&context.clock),
                paused_until: None,
            })
        };
        opened.into_iter().zip(starts).map(row_by_row).collect()
    }
}

struct TrackedSplit {
    split: Box<dyn Split>,
    table: String,
    name: String,
    last: LastRead,
    /// Set in isolation mode. The range has the suspects' positions, if they are in this split.
    isolate: Option<Option<std::ops::RangeInclusive<u64>>>,
    clock: Arc<dyn Clock>,
    /// Until this time, and for this number of polls, the split gives no rows, so that the last one can cause its panic.
    paused_until: Option<(Duration, u32)>,
}

impl TrackedSplit {
    fn note(&self, from: u64, rows: usize) {
        let place = if rows > 0 { self.split.place(0) } else { String::new() };
        let (table, split) = (self.table.clone(), self.name.clone());
        let to = self.split.position();
        let note = Suspect { table, split, from, to, rows: rows as u64, place };
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(note);
    }
}

impl Split for TrackedSplit {
    fn wrapped(&self) -> Option<&dyn Split> {
        Some(self.split.as_ref())
    }

    fn wrapped_mut(&mut self) -> Option<&mut dyn Split> {
        Some(self.split.as_mut())
    }

    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        let from = self.split.position();
        if let Some((until, polls)) = &mut self.paused_until {
            *polls = polls.saturating_sub(1);
            if *polls > 0 || self.clock.monotonic() < *until {
                return Ok(Polled::Pending);
            }
            self.paused_until = None;
        }
        self.note(from, 0);
        let polled = self.split.poll(if self.isolate.is_some() { 1 } else { rows_max })?;
        let Polled::Rows { rows, bytes } = polled else { return Ok(polled) };
        self.note(from, rows.num_rows());
        if rows.num_rows() > 0 {
            fail::rows(from..self.split.position())?;
        }
        if let Some(range) = &self.isolate {
            let near = range.as_ref().is_none_or(|range| range.contains(&from));
            // rows that are no suspects need only one turn without new rows
            self.paused_until =
                Some(if near { (self.clock.monotonic() + PAUSE, PAUSE_POLLS) } else { (Duration::ZERO, 2) });
        }
        Ok(Polled::Rows { rows, bytes })
    }

    fn position(&self) -> u64 {
        self.split.position()
    }

    fn place(&self, row: usize) -> String {
        self.split.place(row)
    }

    fn wake_on_rows(&mut self, waker: &Waker) -> bool {
        self.paused_until.is_none() && self.split.wake_on_rows(waker)
    }

    fn caught_up(&self) -> bool {
        self.paused_until.is_none() && self.split.caught_up()
    }
}

/// The rows that a worker read last.
pub type LastRead = Arc<Mutex<Option<Suspect>>>;
