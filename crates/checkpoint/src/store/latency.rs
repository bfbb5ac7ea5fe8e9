//! Measures how long a store takes for small writes, of which each checkpoint needs several in a row.

use highwater_core::error::poison::lock;
use highwater_core::time::{Clock, SystemClock};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

/// The time of a larger write says more about the network's bandwidth than about the store.
const BYTES_MAX: usize = 1 << 20;

/// The number of writes of which the fastest counts, so that a single slow one does not.
const WRITES: usize = 3;

/// The time after which finished writes no longer tell how the store is doing.
const VALID_FOR: Duration = Duration::from_secs(60);

/// The time from which a write counts before it has finished.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The recent latency of a store, with its retries.
#[derive(Default)]
pub struct Latency {
    clock: SystemClock,
    writes: Mutex<Writes>,
}

impl Latency {
    /// Calls `write`, which stores so many `bytes`.
    pub(super) fn measure<T>(&self, bytes: usize, write: impl FnOnce() -> T) -> T {
        if bytes > BYTES_MAX {
            return write();
        }
        let start = self.clock.monotonic();
        lock(&self.writes).started.push(start);
        let outcome = write();
        lock(&self.writes).finish(start, self.clock.monotonic());
        outcome
    }

    /// The time that a small write takes at present; none if there were too few lately.
    pub fn of_writes(&self) -> Option<Duration> {
        lock(&self.writes).latency(self.clock.monotonic())
    }
}

#[derive(Default)]
struct Writes {
    /// The start times of the writes in progress.
    started: Vec<Duration>,
    /// The durations of the last writes, the newest first, and the time at which that one ended.
    durations: VecDeque<Duration>,
    finished_at: Duration,
}

impl Writes {
    fn finish(&mut self, start: Duration, now: Duration) {
        if let Some(index) = self.started.iter().position(|known| *known == start) {
            self.started.swap_remove(index);
        }
        self.durations.truncate(WRITES - 1);
        self.durations.push_front(now.saturating_sub(start));
        self.finished_at = now;
    }

    fn latency(&self, now: Duration) -> Option<Duration> {
        let is_valid = self.durations.len() == WRITES && now < self.finished_at + VALID_FOR;
        let finished = self.durations.iter().copied().min().filter(|_| is_valid);
        let stuck = self.started.iter().map(|start| now.saturating_sub(*start)).max();
        finished.max(stuck.filter(|age| *age >= STUCK_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_that_of_several_slow_writes_or_of_one_that_is_stuck() {
        let at = Duration::from_secs;
        let mut writes = Writes::default();
        let mut write = |start, end| {
            writes.started.push(at(start));
            writes.finish(at(start), at(end));
            writes.latency(at(end)).map(|latency| latency.as_secs())
        };
        let seen = [write(0, 0), write(0, 5), write(5, 8), write(8, 12), write(12, 12)];
        assert_eq!(seen, [None, None, Some(0), Some(3), Some(0)]);

        writes.started.push(at(100));
        assert_eq!([writes.latency(at(105)), writes.latency(at(120))], [None, Some(at(20))]);
    }
}
