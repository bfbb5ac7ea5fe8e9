//! Counts the changes that steps and sources leave out as bad records, for the next checkpoint.

use highwater_core::time::Epoch;
use highwater_plan::StepId;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The summed weights of the changes that were left out, by epoch and step.
#[derive(Default)]
pub struct LeftOutChanges(RefCell<BTreeMap<(Epoch, StepId), i64>>);

impl LeftOutChanges {
    pub(crate) fn add(&self, epoch: Epoch, step: StepId, weight: i64) {
        *self.0.borrow_mut().entry((epoch, step)).or_default() += weight;
    }

    /// Removes the sums up to epoch `last`, and returns them with their steps.
    pub(crate) fn take_until(&self, last: Epoch) -> Vec<(StepId, i64)> {
        let mut sums = self.0.borrow_mut();
        sums.extract_if(..=(last, StepId::MAX), |_, _| true).map(|((_, step), weight)| (step, weight)).collect()
    }
}
