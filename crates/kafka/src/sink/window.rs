//! Limits the records that a producer has in flight to what its brokers acknowledge in about two seconds.
//!
//! librdkafka queues records at once, and their timeouts run from then on. Under a quota, a full queue would time out again and again.
//! The window starts small and grows by half of all that is acknowledged, so without a quota it is fully open after a few round trips.

use super::delays::Delays;
use super::producer::{Tuning, USUAL_LINGER};
use highwater_core::memory::{Account, Purpose};
use std::sync::Arc;
use std::time::Duration;

/// The window of a producer that has been idle, and is not throttled. It grows with a `linger.ms` above [`USUAL_LINGER`], which lengthens each round trip.
const INITIAL_BYTES: f64 = 128.0 * 1024.0;

/// The time constant with which acknowledgements stop counting.
const DECAY: Duration = Duration::from_secs(4);

/// Time without an acknowledgement after which a producer counts as stalled.
const STALL: Duration = Duration::from_secs(2);

/// The window of one shard. All bytes are [those in the queue](crate::staged::Staged::queued_bytes).
pub(super) struct Window {
    sent: u64,
    acknowledged: u64,
    size: u64,
    /// The acknowledged bytes, each weighted by its age.
    recent: f64,
    updated_at: Duration,
    progressed_at: Duration,
    tuning: Tuning,
    delays: Arc<Delays>,
    account: Account,
}

impl Window {
    pub(super) fn new(topics: &str, tuning: Tuning, delays: &Arc<Delays>) -> Self {
        Window {
            sent: 0,
            acknowledged: 0,
            size: 0,
            recent: 0.0,
            updated_at: Duration::ZERO,
            progressed_at: Duration::ZERO,
            tuning,
            delays: Arc::clone(delays),
            account: Account::open(Purpose::SinkQueue, format!("the queue for {topics}")),
        }
    }

    /// Resizes the window, given the bytes that were `acknowledged` since the last call.
    pub(super) fn update(&mut self, acknowledged: u64, now: Duration) {
        let Tuning { linger, queue_bytes, .. } = self.tuning;
        if acknowledged > 0 || self.in_flight() == 0 {
            self.progressed_at = now;
        } else if now > self.progressed_at + STALL + linger {
            self.delays.note_stall(now);
        }
        self.acknowledged += acknowledged;
        let age = now.saturating_sub(self.updated_at).div_duration_f64(DECAY + 4 * linger);
        self.recent = (self.recent * (-age).exp() + acknowledged as f64).min(2.0 * queue_bytes as f64);
        self.updated_at = now;
        let initial = INITIAL_BYTES * linger.div_duration_f64(USUAL_LINGER).max(1.0);
        let least = self.delays.throttled_window(now).unwrap_or(initial as u64);
        let most = self.account.allowance().unwrap_or(u64::MAX).min(queue_bytes);
        self.size = most.min(least + self.recent as u64 / 2);
        self.account.set_used(self.in_flight());
    }

    /// True if a record of `bytes` may be sent now. One that is larger than the window is sent alone.
    pub(super) fn admits(&self, bytes: u64) -> bool {
        self.in_flight() == 0 || self.in_flight() + bytes <= self.size
    }

    pub(super) fn note_sent(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.sent - self.acknowledged
    }

    /// The last time at which something was acknowledged, or nothing was in flight.
    pub(super) fn progressed_at(&self) -> Duration {
        self.progressed_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE_BYTES: u64 = 16 << 20;

    /// The bytes in flight after `rounds` round trips of 10 ms, in each of which the broker acknowledges up to `rate` bytes.
    fn in_flight_after(rounds: u32, rate: u64) -> u64 {
        let tuning = Tuning { queue_bytes: QUEUE_BYTES, ..Tuning::of(&rdkafka::ClientConfig::new()) };
        let mut window = Window::new("t", tuning, &Arc::default());
        for round in 0..rounds {
            window.update(window.in_flight().min(rate), round * Duration::from_millis(10));
            while window.admits(1024) {
                window.note_sent(1024);
            }
        }
        window.in_flight()
    }

    #[test]
    fn the_window_follows_the_rate_of_acknowledgements() {
        assert_eq!(in_flight_after(14, u64::MAX), QUEUE_BYTES);
        assert!((2_000_000..2_200_000).contains(&in_flight_after(3000, 10_000)), "two seconds at 1 MB/s");
    }
}
