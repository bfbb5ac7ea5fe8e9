//! Limits the rate at which a process copies state in the background (ADR 71).
//!
//! Unthrottled, SSTable downloads and savepoint copies saturate the network, the store or the disk, and so delay checkpoints.

use super::io_thread::Offload;
use highwater_core::error::poison::lock;
use highwater_core::time::{Clock, SystemClock};
use std::sync::Mutex;
use std::time::Duration;

/// The rate for each worker of a process. A process with more workers has more state, and usually more bandwidth.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// A rate limiter that all background transfers of a process share.
pub struct Throttle {
    /// `None` in a simulation, where the transfers run on the workers and must not sleep.
    clock: Option<SystemClock>,
    bytes_per_second: u64,
    /// The time at which the next transfer may begin.
    next_start: Mutex<Duration>,
}

impl Throttle {
    /// The throttle of a process with `workers` workers, of which there is at least one.
    pub fn new(workers: u64, offload: &Offload) -> Self {
        Throttle {
            clock: matches!(offload, Offload::Threads).then(SystemClock::default),
            bytes_per_second: BYTES_PER_SECOND * workers,
            next_start: Mutex::default(),
        }
    }

    /// Blocks until a transfer of `bytes` may begin.
    pub fn wait(&self, bytes: u64) {
        if let Some(clock) = &self.clock {
            clock.sleep(self.reserve(bytes, clock.monotonic()));
        }
    }

    /// Reserves bandwidth for `bytes` at time `now`, and returns how long the caller must wait.
    fn reserve(&self, bytes: u64, now: Duration) -> Duration {
        let mut next_start = lock(&self.next_start);
        let start = now.max(*next_start);
        *next_start = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        start - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_share_the_rate_and_save_up_nothing_while_idle() {
        let throttle = Throttle::new(2, &Offload::Threads);
        let delay = |size, now| throttle.reserve(size * BYTES_PER_SECOND, Duration::from_secs(now)).as_secs();
        assert_eq!([delay(6, 0), delay(2, 0), delay(2, 1)], [0, 3, 3]);
        assert_eq!([delay(4, 100), delay(4, 100)], [0, 2]);
    }
}
