//! Write timestamps. They follow the cluster's clock, so they keep growing when a pipeline moves to a machine whose own is behind.
//!
//! A list that is not frozen needs more: written twice with one timestamp it has each element twice. For a table with such a list
//! records are stamped in whole milliseconds, and a writer that may be repeating one adds some microseconds of its own. The
//! repetition then replaces the first write, and still loses against each later record.

use super::client::Client;
use highwater_core::error::Result;
use highwater_core::time::{Clock, Micros};
use std::sync::Arc;
use std::time::Duration;

const MILLISECOND: Micros = 1000;

/// Time after which a new writer takes the next offset.
const OFFSET_PERIOD: Duration = Duration::from_millis(100);

/// Allowance for the difference between the clocks of two nodes.
const SKEW: Micros = 10_000_000;

/// The timestamps of one stager.
pub(super) struct Timestamps {
    /// The cluster's time at which our monotonic clock was 0.
    origin: Micros,
    step: Micros,
    last: Micros,
    clock: Arc<dyn Clock>,
}

impl Timestamps {
    pub(super) fn new(client: &Client, has_lists: bool, clock: &Arc<dyn Clock>) -> Result<Self> {
        let last = client.now_ms()? * MILLISECOND;
        let origin = last - clock.monotonic().as_micros() as Micros;
        Ok(Timestamps { origin, step: if has_lists { MILLISECOND } else { 1 }, last, clock: Arc::clone(clock) })
    }

    /// A timestamp after all earlier ones. Waits up to a step for it: one from the future would win over the next run's.
    pub(super) fn next(&mut self) -> Micros {
        let now = self.origin + self.clock.monotonic().as_micros() as Micros;
        self.last = (self.last + self.step).max(now - now % self.step);
        if self.last > now {
            self.clock.sleep(Duration::from_micros(self.last.abs_diff(now)));
        }
        self.last
    }
}

/// The offset that one writer adds to the timestamps of records that are older than itself.
#[derive(Default)]
pub(super) struct RepeatOffset {
    before: Micros,
    offset: Micros,
}

impl RepeatOffset {
    /// The offset for a table with lists. It differs between successive writers that open within 99 seconds.
    pub(super) fn new(client: &Client, clock: &dyn Clock) -> Result<Self> {
        let now = client.now_ms()? * MILLISECOND;
        clock.sleep(OFFSET_PERIOD);
        Ok(RepeatOffset {
            before: now + SKEW,
            offset: 1 + now / OFFSET_PERIOD.as_micros() as Micros % (MILLISECOND - 1),
        })
    }

    pub(super) fn apply(&self, timestamp: Micros) -> Micros {
        if timestamp < self.before { timestamp + self.offset } else { timestamp }
    }
}
