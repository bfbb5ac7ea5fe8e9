//! Event time, epochs, watermarks, and the only clock.
//!
//! An epoch is a set of input rows. Its *binding* is the end of each split in it, the watermarks and the wall time. The sources decide it
//! once and carry it in their [`Report`]; everything downstream is a function of that. This file is the only one that reads the operating
//! system's clocks.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Number of an epoch, a set of input rows. It is timely's only timestamp, and rises by one about every tick.
pub type Epoch = u64;

/// A moment in event time or on the wall clock, in microseconds since 1970-01-01 UTC.
pub type Micros = i64;

/// A promise about event time: any further row before this time is late.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Watermark(Micros);

impl Watermark {
    /// Nothing is promised yet.
    pub const NONE: Watermark = Watermark(Micros::MIN);
    /// The input has ended: every window closes.
    pub const END: Watermark = Watermark(Micros::MAX);

    /// The watermark at `micros`.
    pub fn at(micros: Micros) -> Self {
        Watermark(micros)
    }

    /// Microseconds since 1970; [`Micros::MIN`] for none, [`Micros::MAX`] for the end.
    pub fn micros(self) -> Micros {
        self.0
    }

    /// The moment in microseconds since 1970; `None` for [`Watermark::NONE`] and [`Watermark::END`].
    pub fn moment(self) -> Option<Micros> {
        (self != Watermark::NONE && self != Watermark::END).then_some(self.0)
    }

    /// True for [`Watermark::NONE`].
    pub fn is_none(&self) -> bool {
        *self == Watermark::NONE
    }
}

impl Default for Watermark {
    fn default() -> Self {
        Watermark::NONE
    }
}

impl fmt::Display for Watermark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Watermark::NONE => f.write_str("none"),
            Watermark::END => f.write_str("end"),
            Watermark(micros) => f.write_str(&format_micros(micros)),
        }
    }
}

/// `micros` as RFC 3339 in UTC, or the bare number where the calendar ends.
pub fn format_micros(micros: Micros) -> String {
    let moment = u64::try_from(micros).ok().and_then(|micros| UNIX_EPOCH.checked_add(Duration::from_micros(micros)));
    // humantime's calendar ends with the year 9999
    match moment.filter(|_| micros < 253_402_300_800_000_000) {
        Some(moment) => humantime::format_rfc3339_micros(moment).to_string(),
        None => format!("{micros}us"),
    }
}

/// Position and watermark of one split at the end of an epoch: its part of the epoch's binding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitReport {
    /// Index of the split, in the order in which worker 0 listed them.
    pub split: u32,
    /// Position of the next row to read: an offset in a topic, a byte or a row in a file.
    pub position: u64,
    /// Number of the split's records in the epoch. Bad ones count, too, where the table leaves them out.
    pub rows: u64,
    /// Watermark of this split alone.
    pub watermark: Watermark,
    /// True if no data came for longer than the idle timeout. The source's watermark then ignores the split.
    pub idle: bool,
}

/// How far watermarks may advance before a source has to be searched for new splits again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceiling {
    /// The limit of the source's own watermark.
    pub own: Watermark,
    /// The limit up to which other sources may advance the watermark while this one is idle.
    pub others: Watermark,
}

/// A worker's report about its share of a source, made when it closes an epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The source's step in the plan.
    pub source: u32,
    /// The worker that reports.
    pub worker: u32,
    /// Positions and watermarks of the splits that this worker reads.
    pub splits: Vec<SplitReport>,
    /// The cursors of the splits that have one, each after the index of its split.
    pub cursors: Vec<(u32, String)>,
    /// The highest watermark of the splits that have ended, in this run or an earlier one. It is the source's watermark while
    /// no split is active.
    pub reached: Watermark,
    /// Stands in for the watermark of active splits that have none yet: the least [`Report::reached`] at which one of them was
    /// found. `None` if this worker has no such split.
    pub floor: Option<Watermark>,
    /// The watermarks at the start of the last search for new splits. Only worker 0 reports it, for sources that wait for searches.
    pub ceiling: Option<Ceiling>,
    /// True if the source looks for new splits.
    pub grows: bool,
    /// True if this worker has had no split for longer than the idle timeout, and may still get one.
    pub waits: bool,
    /// True for a short time after the first rows that follow an idle time of all splits of this worker.
    pub waking: bool,
    /// True until this worker has read the rows that its splits had at the start of the run, and while it is inside a commit of a lake table.
    pub loading: bool,
    /// The source's watermark if all of its splits are idle.
    pub when_all_idle: Watermark,
    /// Wall-clock time at which the epoch began on this worker.
    pub wall: Micros,
    /// True if the epoch ends with a checkpoint. All reports of an epoch agree about it.
    pub checkpoint: bool,
    /// True if no further report will come, because every split of this worker has ended.
    pub ended: bool,
    /// True if no further report will come in this run.
    pub last: bool,
    /// Set if the source's table has lost rows in this epoch that its records do not name.
    pub reset: Option<Reset>,
}

/// The event after which a table has only the rows that its source has given since. If an epoch has both, the greater one is the later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reset {
    /// The beginning of a new snapshot, which is now complete.
    Snapshot,
    /// A TRUNCATE. The source itself deletes the rows that it has given before it in the same epoch.
    Truncation,
}

/// Source of wall time and waiting time. The engine uses no other, so a test can control time.
pub trait Clock: Send + Sync {
    /// Wall-clock time in microseconds since 1970. It may jump; only the bindings of epochs and guards use it.
    fn wall(&self) -> Micros;
    /// Time since some fixed moment. Never goes back.
    fn monotonic(&self) -> Duration;
    /// Waits for `time` to pass.
    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// Exponential backoff: each pause before a retry is twice as long as the one before, within bounds.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The pause after the first failure.
    pub first: Duration,
    /// The limit of a pause.
    pub longest: Duration,
}

impl Backoff {
    /// The pause that follows `previous`, which is zero at the first failure.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).clamp(self.first, self.longest)
    }
}

/// The operating system's clocks.
#[derive(Debug, Clone)]
pub struct SystemClock(Instant);

impl Default for SystemClock {
    fn default() -> Self {
        SystemClock(Instant::now())
    }
}

impl Clock for SystemClock {
    fn wall(&self) -> Micros {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Micros::try_from(since_1970.as_micros()).unwrap_or(Micros::MAX)
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The point from which input is read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rewind {
    /// The oldest record that is still there.
    Beginning,
    /// The first record with this timestamp or a later one.
    Since(Micros),
}

impl std::str::FromStr for Rewind {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match arrow::compute::kernels::cast_utils::string_to_timestamp_nanos(text) {
            _ if text == "beginning" => Ok(Rewind::Beginning),
            Ok(nanos @ 0..) => Ok(Rewind::Since(nanos / 1000)),
            _ => Err(format!("'{text}' is neither 'beginning' nor a time since 1970, such as 2026-03-01T12:00:00Z")),
        }
    }
}

impl std::fmt::Display for Rewind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Rewind::Beginning => f.write_str("beginning"),
            Rewind::Since(time) => f.write_str(&format_micros(*time)),
        }
    }
}

/// Interval at which to poll something that takes an unknown time: an eighth of the time waited so far, from 1 to 10 ms. A
/// quick answer is noticed at once, and waiting for a slow one leaves the processor to others.
#[derive(Debug)]
pub struct PollInterval {
    waiting_since: Option<Duration>,
    max: Duration,
}

impl Default for PollInterval {
    fn default() -> Self {
        PollInterval::up_to(Self::MAX)
    }
}

impl PollInterval {
    /// The shortest interval.
    pub const MIN: Duration = Duration::from_millis(1);
    const MAX: Duration = Duration::from_millis(10);

    /// Makes one that grows up to `max` instead of 10 ms.
    pub fn up_to(max: Duration) -> Self {
        PollInterval { waiting_since: None, max: max.max(Self::MIN) }
    }

    /// The time until the next poll, at monotonic time `now`.
    pub fn next(&mut self, now: Duration) -> Duration {
        let elapsed = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        (elapsed / 8).clamp(Self::MIN, self.max)
    }

    /// Resets the interval once the answer has arrived.
    pub fn reset(&mut self) {
        self.waiting_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_interval_grows_with_wait_time() {
        let mut interval = PollInterval::default();
        let mut at = |millis| interval.next(Duration::from_millis(millis)).as_micros();
        assert_eq!(
            [at(100), at(101), at(108), at(140), at(180), at(100_000)],
            [1000, 1000, 1000, 5000, 10_000, 10_000]
        );
        interval.reset();
        assert_eq!(interval.next(Duration::from_secs(200)), Duration::from_millis(1));
    }

    #[test]
    fn watermark_display() {
        assert_eq!(Watermark::at(1_700_000_000_000_000).to_string(), "2023-11-14T22:13:20.000000Z");
        assert_eq!(Watermark::END.to_string(), "end");
        assert_eq!(Watermark::at(i64::MAX - 1).to_string(), "9223372036854775806us");
    }
}
