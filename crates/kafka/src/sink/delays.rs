//! What the producers of a sink have seen of quotas and stalls. It outlives them, so that a successor sends less at once.

use highwater_connector::delay::{Delay, DelayKind};
use highwater_core::error::poison::lock;
use std::sync::Mutex;
use std::time::Duration;

/// Time for which a delay is still reported. Brokers measure quotas over 11 seconds, and throttle in waves of that length.
const REPORTED_FOR: Duration = Duration::from_secs(15);

/// Time after the last throttling for which a quota is assumed to exist.
const QUOTA_ASSUMED_FOR: Duration = Duration::from_secs(120);

/// The window of an idle producer under a quota, before any transaction has failed.
pub(super) const THROTTLED_BYTES: u64 = 16 << 10;

/// The delays of one sink in this process. Times are monotonic.
#[derive(Default)]
pub(super) struct Delays(Mutex<State>);

#[derive(Default)]
struct State {
    throttle: Option<Throttle>,
    stalled_at: Option<Duration>,
    /// How often [`THROTTLED_BYTES`] is halved.
    halvings: u32,
}

#[derive(Clone, Copy)]
struct Throttle {
    broker: i32,
    pause: Duration,
    seen_at: Duration,
}

impl Delays {
    pub(super) fn note_throttle(&self, broker: i32, pause: Duration, now: Duration) {
        lock(&self.0).throttle = Some(Throttle { broker, pause, seen_at: now });
    }

    pub(super) fn note_stall(&self, now: Duration) {
        lock(&self.0).stalled_at = Some(now);
    }

    /// Shrinks the window under a quota, down to one record: a broker pauses after each request, and each partition takes one.
    pub(super) fn note_timeout(&self) {
        let mut state = lock(&self.0);
        state.halvings = (state.halvings + 3).min(THROTTLED_BYTES.ilog2());
    }

    /// Undoes a part of [`Delays::note_timeout`].
    pub(super) fn note_timely_commit(&self) {
        let mut state = lock(&self.0);
        state.halvings = state.halvings.saturating_sub(1);
    }

    /// The window of an idle producer, if there is a quota.
    pub(super) fn throttled_window(&self, now: Duration) -> Option<u64> {
        let state = lock(&self.0);
        (now < state.throttle?.seen_at + QUOTA_ASSUMED_FOR).then_some(THROTTLED_BYTES >> state.halvings)
    }

    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        lock(&self.0).stalled_at.is_some_and(|at| now < at + REPORTED_FOR)
    }

    pub(super) fn throttling(&self, now: Duration) -> Option<Delay> {
        let Throttle { broker, pause, seen_at } = lock(&self.0).throttle?;
        // a longer pause ends early, with the connection
        (now < seen_at + pause.min(Duration::from_secs(60)) + REPORTED_FOR).then(|| Delay {
            kind: DelayKind::Throttled,
            detail: format!("broker {broker} enforces a quota, and delays requests by {pause:.1?}"),
            advice: "raise the quota (producer_byte_rate) of this user or client id, or set 'sink.compression'".into(),
        })
    }
}
