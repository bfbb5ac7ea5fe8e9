//! Collects the input of epochs that are not complete: reports, and items of one other kind.
//!
//! A *frontier* is the earliest epoch that may still get input, or `None` when all input has ended.

use crate::epochs::reports::Reports;
use highwater_core::time::{Epoch, Report};
use std::collections::BTreeMap;

/// True if `epoch` can get no more input.
pub fn is_complete(epoch: Epoch, frontier: Option<Epoch>) -> bool {
    frontier.is_none_or(|frontier| epoch < frontier)
}

/// The input collected so far, by epoch.
pub struct EpochBuffer<T>(BTreeMap<Epoch, EpochInput<T>>);

/// The input of one epoch.
pub struct EpochInput<T> {
    /// The sources' reports.
    pub reports: Vec<Report>,
    /// Items of the operator's other input: batches, step states or acknowledgements.
    pub items: Vec<T>,
}

impl<T> EpochBuffer<T> {
    /// An empty collection.
    pub fn new() -> Self {
        EpochBuffer(BTreeMap::new())
    }

    /// The input of `epoch`, which is in the buffer from now on.
    pub fn of(&mut self, epoch: Epoch) -> &mut EpochInput<T> {
        self.0.entry(epoch).or_insert_with(|| EpochInput { reports: Vec::new(), items: Vec::new() })
    }

    /// Moves `reports` to the input of `epoch`.
    pub fn add_reports(&mut self, epoch: Epoch, reports: &mut Reports) {
        self.of(epoch).reports.extend(reports.drain(..).map(|(_, report)| report));
    }

    /// The earliest epoch in the buffer.
    pub fn first_epoch(&self) -> Option<Epoch> {
        self.0.keys().next().copied()
    }

    /// The latest epoch in the buffer.
    pub fn last_epoch(&self) -> Option<Epoch> {
        self.0.keys().next_back().copied()
    }

    /// Removes and returns the earliest epoch, if it is complete.
    pub fn pop_complete(&mut self, frontier: Option<Epoch>) -> Option<(Epoch, EpochInput<T>)> {
        Some(self.0.first_entry().filter(|entry| is_complete(*entry.key(), frontier))?.remove_entry())
    }

    /// Removes and returns the items of the epochs up to `last`, whether these are complete or not.
    pub fn take_items(&mut self, last: Epoch) -> Vec<T> {
        self.0.range_mut(..=last).flat_map(|(_, input)| std::mem::take(&mut input.items)).collect()
    }

    /// Drops all input.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
