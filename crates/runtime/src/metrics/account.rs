//! The account of a sink's rows on one worker: those that wait for the target, and those that it has.

use highwater_core::time::{Epoch, Micros};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The time for which another copy of the pipeline counts as alive after it was last seen writing.
const OTHER_COPY_LIFETIME: Micros = 10 * 60 * 1_000_000;

/// A number of rows, and the time at which the first of them has reached the sink.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrivals {
    pub rows: u64,
    pub since: Micros,
}

/// The totals of a sink's account. Each row that reaches the sink is waiting at first, and then delivered or skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFacts {
    /// Rows that readers of the target cannot see yet, those that earlier runs have left included.
    pub waiting_rows: u64,
    /// Time at which the oldest of them reached the sink.
    pub waiting_since: Option<Micros>,
    /// The same for the rows that wait only for the target, and not for a checkpoint or for their file to be completed.
    #[serde(default)]
    pub untaken_since: Option<Micros>,
    /// Rows that have become visible in the target during this run.
    pub delivered_rows: u64,
    /// Rows that the target has refused, and that were left out during this run.
    pub skipped_rows: u64,
    /// Time at which another pipeline of the same name was last seen writing the target, if that was recent.
    pub other_copy_seen: Option<Micros>,
    /// True once the target has taken rows of this run. Only worker 0 knows that.
    #[serde(default)]
    pub has_taken_rows: bool,
}

impl DeliveryFacts {
    /// The account of two parts of a sink together.
    pub fn merged(self, other: DeliveryFacts) -> DeliveryFacts {
        DeliveryFacts {
            waiting_rows: self.waiting_rows + other.waiting_rows,
            waiting_since: self.waiting_since.into_iter().chain(other.waiting_since).min(),
            untaken_since: self.untaken_since.into_iter().chain(other.untaken_since).min(),
            delivered_rows: self.delivered_rows + other.delivered_rows,
            skipped_rows: self.skipped_rows + other.skipped_rows,
            other_copy_seen: self.other_copy_seen.max(other.other_copy_seen),
            has_taken_rows: self.has_taken_rows || other.has_taken_rows,
        }
    }

    /// The age of the oldest waiting row at the time `now`, in seconds; 0 if none waits.
    pub fn waiting_seconds(&self, now: Micros) -> f64 {
        self.waiting_since.map_or(0.0, |since| now.saturating_sub(since).max(0) as f64 / 1e6)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// The rows since the last checkpoint. For an at-least-once sink, those that are not acknowledged.
    open: Option<Arrivals>,
    /// The rows of checkpoints, in their order.
    sealed: VecDeque<(Epoch, Arrivals)>,
    /// The committed checkpoints that the target has not taken: the first and the last.
    untaken: Option<(Epoch, Epoch)>,
    delivered: u64,
    skipped: u64,
    /// The skipped rows that are still among the `sealed` ones.
    skipped_sealed: u64,
    other_copy_seen: Option<Micros>,
    /// True until the rows that an earlier run has left are entered. A follower learns them when it takes over.
    pub is_incomplete: bool,
    /// See [`DeliveryFacts::has_taken_rows`].
    pub has_taken_rows: bool,
}

impl Account {
    /// Counts `rows` that reach the sink at the time `now`.
    pub fn add(&mut self, rows: usize, now: Micros) {
        if rows > 0 {
            self.open.get_or_insert(Arrivals { rows: 0, since: now }).rows += rows as u64;
        }
    }

    /// Records that the target of an at-least-once sink has acknowledged all rows.
    pub fn on_flush(&mut self) {
        self.delivered += self.open.take().map_or(0, |open| open.rows);
    }

    /// Counts a row that an at-least-once sink leaves out.
    pub fn skip_unflushed(&mut self) {
        self.skipped += 1;
        self.open.iter_mut().for_each(|open| open.rows = open.rows.saturating_sub(1));
    }

    /// Assigns the rows since the last checkpoint to the checkpoint `epoch`, and returns them.
    pub fn seal(&mut self, epoch: Epoch) -> Option<Arrivals> {
        let arrivals = self.open.take()?;
        self.insert(epoch, arrivals);
        Some(arrivals)
    }

    /// Adds rows of the checkpoint `epoch`, which may be one of an earlier run.
    pub fn insert(&mut self, epoch: Epoch, arrivals: Arrivals) {
        self.sealed.insert(self.sealed.partition_point(|(other, _)| *other <= epoch), (epoch, arrivals));
    }

    pub fn set_untaken(&mut self, checkpoints: Option<(Epoch, Epoch)>) {
        self.untaken = checkpoints;
    }

    /// Counts rows of a checkpoint that will never reach the target.
    pub fn skip(&mut self, rows: u64) {
        self.skipped += rows;
        self.skipped_sealed += rows;
    }

    /// Records that readers of the target see the checkpoints up to `epoch`.
    pub fn on_visible(&mut self, epoch: Epoch) {
        let visible = std::iter::from_fn(|| self.sealed.pop_front_if(|(of, _)| *of <= epoch));
        let rows: u64 = visible.map(|(_, arrivals)| arrivals.rows).sum();
        let skipped = self.skipped_sealed.min(rows);
        self.delivered += rows - skipped;
        // Rows that an earlier release has staged were never counted.
        self.skipped_sealed = if self.sealed.is_empty() { 0 } else { self.skipped_sealed - skipped };
    }

    pub fn on_other_copy(&mut self, now: Micros) {
        self.other_copy_seen = Some(now);
    }

    /// True if another copy was seen recently before `now`. Otherwise it is forgotten.
    pub fn has_other_copy(&mut self, now: Micros) -> bool {
        self.other_copy_seen.take_if(|seen| now - *seen > OTHER_COPY_LIFETIME);
        self.other_copy_seen.is_some()
    }

    pub fn facts(&self) -> DeliveryFacts {
        let waiting = || self.sealed.iter().map(|(_, arrivals)| arrivals).chain(&self.open);
        let is_untaken = |epoch: Epoch| self.untaken.is_some_and(|(first, last)| (first..=last).contains(&epoch));
        let untaken = self.sealed.iter().filter(|(epoch, _)| is_untaken(*epoch));
        DeliveryFacts {
            waiting_rows: waiting().map(|arrivals| arrivals.rows).sum::<u64>().saturating_sub(self.skipped_sealed),
            waiting_since: waiting().map(|arrivals| arrivals.since).min(),
            untaken_since: untaken.map(|(_, arrivals)| arrivals.since).min(),
            delivered_rows: self.delivered,
            skipped_rows: self.skipped,
            other_copy_seen: self.other_copy_seen,
            has_taken_rows: self.has_taken_rows,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(account: &Account) -> (u64, Option<Micros>, u64, u64) {
        let facts = account.facts();
        (facts.waiting_rows, facts.waiting_since, facts.delivered_rows, facts.skipped_rows)
    }

    #[test]
    fn each_row_is_waiting_delivered_or_skipped() {
        let mut account = Account::default();
        account.add(5, 100);
        account.add(2, 110);
        account.seal(10);
        account.add(1, 120);
        account.insert(3, Arrivals { rows: 20, since: 40 });
        assert_eq!(summary(&account), (28, Some(40), 0, 0));

        account.on_visible(9);
        account.skip(3);
        assert_eq!(summary(&account), (5, Some(100), 20, 3));
        account.on_visible(11);
        assert_eq!(summary(&account), (1, Some(120), 24, 3));
    }

    #[test]
    fn rows_in_an_open_file_or_without_a_commit_are_not_the_fault_of_the_target() {
        let mut account = Account::default();
        for epoch in 1..=3 {
            account.add(1, epoch as Micros * 100);
            account.seal(epoch);
        }
        account.set_untaken(Some((2, 2)));
        assert_eq!(account.facts().untaken_since, Some(200));
        account.set_untaken(None);
        assert_eq!((account.facts().untaken_since, account.facts().waiting_since), (None, Some(100)));
    }
}
