//! The pause that a service has asked for with `Retry-After`, which holds back all requests of a table in this process.

use crate::delay::{Delay, DelayKind};
use highwater_core::error::poison::lock;
use highwater_core::time::Clock;
use std::sync::Mutex;
use std::time::Duration;

/// The longest pause that is honoured.
pub const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// The time before which no request may begin.
#[derive(Default)]
pub struct Pause(Mutex<Duration>);

impl Pause {
    /// Holds requests back for `time` from now.
    pub fn extend(&self, time: Duration, clock: &dyn Clock) {
        let mut end = lock(&self.0);
        *end = (*end).max(clock.monotonic() + time.min(PAUSE_MAX));
    }

    /// The monotonic time at which the latest pause ends, or has ended.
    pub fn end(&self) -> Duration {
        *lock(&self.0)
    }

    /// Sleeps until requests may begin. Returns the [end](Pause::end) that it has waited for.
    pub fn wait(&self, clock: &dyn Clock) -> Duration {
        loop {
            let end = self.end();
            let left = end.saturating_sub(clock.monotonic());
            if !left.is_zero() {
                clock.sleep(left);
            }
            if self.end() == end {
                return end;
            }
        }
    }

    /// See [`Sink::delay`](crate::Sink::delay).
    pub fn delay(&self, clock: &dyn Clock) -> Option<Delay> {
        (self.end() > clock.monotonic()).then(|| Delay {
            kind: DelayKind::Throttled,
            detail: "the service has asked for a pause with Retry-After".to_owned(),
            advice: "have its rate limit raised, or send more rows in each request".to_owned(),
        })
    }
}
