//! Times to live of steps outside collections. docs/adr/0022-two-times-to-live.md has the reasons for the two kinds.

use crate::{Action, PresentEpochs, Step, Windows};
use highwater_core::time::Micros;

/// The way in which a step's state is bounded by a time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// `state_ttl`: a row counts until the watermark is so many microseconds ahead of it. Then it leaves the results.
    Rows(Micros),
    /// Flink's time to live, for each input: state that was not written for so many microseconds of processing time is forgotten, and
    /// its results stay. None: the state of that input is kept.
    Forget([Option<Micros>; 2]),
}

/// The least number of panes in a time to live, unless that is shorter than so many milliseconds.
const PANES_MIN: Micros = 60;

/// Lengths of panes in milliseconds. They are round, so that rows with round times expire exactly.
const PANE_LENGTHS_MS: [Micros; 9] = [86_400_000, 21_600_000, 3_600_000, 600_000, 60_000, 10_000, 1000, 100, 10];

/// Number of times in a time to live at which a step forgets. Each time it reads all of its state.
const SWEEPS: Micros = 8;

impl Expiry {
    /// The panes in which an aggregate keeps rows that count for `keep` microseconds. A pane ends one microsecond after a round time, and
    /// its rows expire `keep` after that round time.
    pub fn panes(keep: Micros) -> Windows {
        let length_ms = PANE_LENGTHS_MS.into_iter().find(|length_ms| length_ms * 1000 <= keep / PANES_MIN);
        let length = length_ms.unwrap_or(1) * 1000;
        Windows::hop(length, length, 1)
    }

    /// The processing time at which state is forgotten that is written at `now`: at least `ttl` later, and at most an eighth more.
    pub fn forget_at(now: Micros, ttl: Option<Micros>) -> Micros {
        let Some(ttl) = ttl else { return Micros::MAX };
        let at = now.saturating_add(ttl);
        at.saturating_add(at.saturating_neg().rem_euclid(Expiry::sweep_interval(ttl)))
    }

    /// The time between two passes over the state that remove what has expired.
    pub fn sweep_interval(ttl: Micros) -> Micros {
        (ttl / SWEEPS).max(1)
    }
}

impl Step {
    /// The time for which rows count, if its expiry is [`Expiry::Rows`].
    pub fn row_ttl(&self) -> Option<Micros> {
        match self.expiry {
            Some(Expiry::Rows(keep)) => Some(keep),
            _ => None,
        }
    }

    /// True if it uses the watermark for nothing but to retract the rows whose `state_ttl` is over.
    pub fn retracts_expired_rows(&self) -> bool {
        match &self.action {
            Action::CollectionInput(spec) => spec.ttl.is_some() && spec.presence == PresentEpochs::Before,
            Action::Aggregate(_) => self.row_ttl().is_some(),
            _ => false,
        }
    }

    /// True if its expiry is [`Expiry::Forget`].
    pub fn forgets(&self) -> bool {
        matches!(self.expiry, Some(Expiry::Forget(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Micros = 1_000_000;

    #[test]
    fn panes_are_round_and_at_most_a_sixtieth() {
        for (keep, length) in [(3, SECOND / 100), (60, SECOND), (3599, 10 * SECOND), (86_400, 600 * SECOND)] {
            assert_eq!(Expiry::panes(keep * SECOND).size, length, "{keep} s");
        }
    }

    #[test]
    fn state_is_forgotten_no_earlier_than_its_time_to_live() {
        assert_eq!([0, 1, 10, 11].map(|now| Expiry::forget_at(now, Some(80))), [80, 90, 90, 100]);
        assert_eq!(Expiry::forget_at(5, Some(Micros::MAX)), Micros::MAX);
    }
}
