//! Proves that the markers of a target belong to the history of the checkpoint that the run has restored (ADR 74).
//!
//! A store that was restored from a backup numbers its checkpoints anew. A marker that was written after the backup would then hide new
//! records. So the first comparison is with the beginning of the run, however many checkpoints were taken while the target did not answer.
//! Those checkpoints say that it is still to be made, in case the run ends before.

use super::machine::check_not_ahead;
use highwater_checkpoint::markers::{self, MarkerCheck};
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_core::time::Epoch;
use std::sync::Mutex;

/// The first comparison of one publisher's markers. Its thread makes it, and its worker reports it.
pub struct Lineage {
    /// The first epoch of the run.
    first: Epoch,
    /// One for each shard. Its epoch is earlier than `first` if the restored checkpoint lists the shard as unchecked.
    checks: Vec<MarkerCheck>,
    stage: Mutex<Stage>,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Due,
    /// A checkpoint says that the comparison is due, so the store has to learn when it has passed.
    Reported,
    Passed,
}

impl Lineage {
    /// The comparison of a run with this `first` epoch. It `is_needless` without markers, and in the run that has made their names.
    pub fn new(first: Epoch, checks: Vec<MarkerCheck>, is_needless: bool) -> Self {
        let stage = match checks.iter().any(|check| check.first < first) {
            true => Stage::Reported,
            false if is_needless => Stage::Passed,
            false => Stage::Due,
        };
        Lineage { first, checks, stage: Mutex::new(stage) }
    }

    /// For a checkpoint: the checks that are still due.
    pub fn report(&self) -> &[MarkerCheck] {
        let mut stage = lock(&self.stage);
        if *stage == Stage::Passed {
            return &[];
        }
        *stage = Stage::Reported;
        &self.checks
    }

    pub fn has_passed(&self) -> bool {
        *lock(&self.stage) == Stage::Passed
    }

    /// Compares the markers that were `found` in a target that was just opened. Earlier generations are fenced by then, so those that have
    /// moved a marker have recorded their comparison.
    pub fn compare(&self, found: &[Option<Epoch>], store: &Store) -> Result<()> {
        let suspects =
            Vec::from_iter(self.checks.iter().zip(found).filter(|(check, marker)| **marker >= Some(check.first)));
        let passed = if suspects.is_empty() { Default::default() } else { markers::find_passed(store)? };
        let bound = |check: &MarkerCheck| if passed.contains(check) { self.first } else { check.first };
        let ahead = suspects.into_iter().filter(|(check, marker)| **marker >= Some(bound(check)));
        if let Some((check, &Some(marker))) = ahead.max_by_key(|(_, marker)| **marker) {
            markers::record_ahead(store, marker)?;
            return check_not_ahead(Some(marker), bound(check).checked_sub(1));
        }

        let mut stage = lock(&self.stage);
        if *stage == Stage::Reported {
            // The worker must not wait for the store.
            drop(stage);
            markers::record_passed(store, &self.checks)?;
            stage = lock(&self.stage);
        }
        *stage = Stage::Passed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run that begins at `first`, and whose checkpoint lists its shard as unchecked `since` an epoch.
    fn run(first: Epoch, since: Option<Epoch>) -> Lineage {
        Lineage::new(first, vec![MarkerCheck { step: "out".into(), shard: 0, first: since.unwrap_or(first) }], false)
    }

    #[test]
    fn a_marker_from_a_lost_future_is_refused_by_every_later_run() {
        let store = Store::in_memory("p");
        let restored = run(10, None);
        let since = restored.report()[0].first;
        assert!(restored.compare(&[Some(15)], &store).is_err());
        assert!(run(30, Some(since)).compare(&[Some(15)], &store).is_err());
        assert_eq!(markers::find_ahead(&store).unwrap(), Some(15));
    }

    #[test]
    fn a_marker_that_was_moved_after_a_late_comparison_is_accepted() {
        let store = Store::in_memory("p");
        let late = run(10, None);
        let since = late.report()[0].first;
        late.compare(&[Some(9)], &store).unwrap();
        assert!(late.report().is_empty());
        run(30, Some(since)).compare(&[Some(15)], &store).unwrap();
        assert!(run(30, Some(since)).compare(&[Some(30)], &store).is_err());
    }

    #[test]
    fn a_comparison_before_the_first_checkpoint_stores_nothing() {
        let store = Store::in_memory("p");
        run(10, None).compare(&[Some(9)], &store).unwrap();
        assert!(store.list("").unwrap().is_empty());
    }
}
