//! Decides when a follower should take over.

use crate::process::handover::Progress;
use std::time::Duration;

/// The longest time for which a follower waits for its first feed. An idle primary writes none.
pub(super) const PROBATION_MAX: Duration = Duration::from_secs(10);

/// A follower that has not gained for so long is no faster than its primary, so waiting would only lengthen the pause.
const PATIENCE: Duration = Duration::from_secs(30);

/// A standby that has not gained for so long is replaced, since its feeds pile up in the store.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Readiness {
    /// A version that fails on its first rows should do so before the primary is stopped.
    probation_end: Duration,
    /// The distance of the last fetched feed from the latest checkpoint; `None` if there is no later feed.
    behind: Option<Duration>,
    /// The least distance since the follower fell behind, and when it was reached.
    closest: Option<(Duration, Duration)>,
}

impl Readiness {
    pub fn new(probation_end: Duration) -> Self {
        Readiness { probation_end, behind: Some(Duration::ZERO), closest: None }
    }

    /// Notes the result of a poll for feeds.
    pub fn on_poll(&mut self, behind: Option<Duration>) {
        self.behind = behind;
    }

    pub fn is_stalled(&self, now: Duration) -> bool {
        self.closest.is_some_and(|(_, since)| now >= since + STALL_TIMEOUT)
    }

    /// The progress at `now`, when so many feeds are `verified`, and so many more `fetched`.
    pub fn progress(&mut self, verified: u64, fetched: u64, now: Duration) -> Progress {
        let is_proven = verified > 0 || (fetched == 0 && now >= self.probation_end);
        if self.behind.is_none() && fetched <= 1 && is_proven {
            self.closest = None;
            return Progress::Ready;
        }
        let behind = self.behind.unwrap_or_default();
        let closest = self.closest.filter(|(least, _)| verified > 0 && *least <= behind);
        let (_, since) = self.closest.insert(closest.unwrap_or((behind, now)));
        if now >= *since + PATIENCE { Progress::Ready } else { Progress::CatchingUp { behind } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_follower_is_ready_after_its_first_feed_or_when_none_comes() {
        let mut readiness = Readiness::new(seconds(2));
        readiness.on_poll(None);
        assert_ne!(readiness.progress(0, 0, seconds(1)), Progress::Ready);
        assert_eq!(readiness.progress(0, 0, seconds(2)), Progress::Ready);
        assert_ne!(readiness.progress(0, 1, seconds(100)), Progress::Ready);
        assert_eq!(readiness.progress(1, 1, seconds(101)), Progress::Ready);
    }

    #[test]
    fn a_follower_catches_up_only_while_it_gains() {
        let mut readiness = Readiness::new(seconds(0));
        let mut at = |now, behind| {
            readiness.on_poll(Some(seconds(behind)));
            readiness.progress(now, 1, seconds(now))
        };
        assert!((1..100).all(|now| at(now, 200 - now) != Progress::Ready));
        assert_eq!((100..200).find(|now| at(*now, *now + 1) == Progress::Ready), Some(129));
        assert!(!readiness.is_stalled(seconds(698)) && readiness.is_stalled(seconds(699)));
    }
}
