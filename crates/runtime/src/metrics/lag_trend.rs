//! Tells a source that falls behind from one that works off a backlog or a burst.

use std::time::Duration;

/// Time without a new maximum after which a lag no longer counts as growing.
const PLATEAU: Duration = Duration::from_secs(15);

/// The current rise of a source's lag.
#[derive(Debug, Default)]
pub(super) struct LagTrend {
    /// Start of the rise, by the monotonic clock.
    since: Duration,
    /// Maximum lag during the rise, in rows.
    peak: u64,
    peak_at: Duration,
}

impl LagTrend {
    pub fn record(&mut self, lag: u64, now: Duration) {
        if lag <= self.peak / 2 || now.saturating_sub(self.peak_at) >= PLATEAU {
            *self = LagTrend { since: now, peak: lag, peak_at: now };
        } else if lag > self.peak {
            (self.peak, self.peak_at) = (lag, now);
        }
    }

    /// For how long the lag has been reaching new maxima.
    pub fn growth(&self, now: Duration) -> Duration {
        if now.saturating_sub(self.peak_at) < PLATEAU { self.peak_at - self.since } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The growth in seconds, after a minute with `lag` at each second.
    fn growth(lag: fn(u64) -> u64) -> u64 {
        let mut trend = LagTrend::default();
        (0..=60).for_each(|second| trend.record(lag(second), Duration::from_secs(second)));
        trend.growth(Duration::from_secs(60)).as_secs()
    }

    #[test]
    fn only_a_lag_that_keeps_rising_has_grown_for_long() {
        assert_eq!(growth(|second| 100 * second), 60);
        assert!(growth(|second| 5000 + 100 * second - 300 * (second % 5)) >= 55);
        assert_eq!(growth(|second| 100_000 - 100 * second), 0, "a backlog");
        assert!(growth(|second| second % 7 * 1000 * second) < 7, "bursts");
    }
}
