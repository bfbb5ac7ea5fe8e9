//! The epochs that end inside a snapshot or a transaction of a database, or inside a commit of a lake table. Views do not show them (ADR 31).

use highwater_core::time::Epoch;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Passes those epochs from the metronome to the operator that publishes views. Both are on worker 0.
#[derive(Default)]
pub struct PartialEpochs {
    /// None if no view reads such a source, so that views need not wait for one.
    epochs: RefCell<Option<BTreeSet<Epoch>>>,
}

impl PartialEpochs {
    /// Begins to record epochs.
    pub fn watch(&self) {
        self.epochs.replace(Some(BTreeSet::new()));
    }

    /// Records `epoch`, before it ends.
    pub fn insert(&self, epoch: Epoch) {
        if let Some(epochs) = self.epochs.borrow_mut().as_mut() {
            epochs.insert(epoch);
        }
    }

    /// True if `epoch` was recorded. Forgets the earlier ones.
    pub fn advance_to(&self, epoch: Epoch) -> bool {
        self.epochs.borrow_mut().as_mut().is_some_and(|epochs| {
            *epochs = epochs.split_off(&epoch);
            epochs.contains(&epoch)
        })
    }
}
