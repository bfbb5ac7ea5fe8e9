//! Collects the input of epochs that are not complete: reports, and items of one other kind.

use super::{epoch_of, least};
use highwater_core::time::{Epoch, Report};
use std::collections::BTreeMap;
use timely::dataflow::operators::{Capability, InputCapability};
use timely::progress::frontier::MutableAntichain;

/// The input collected so far, by epoch.
pub struct EpochBuffer<T>(BTreeMap<Epoch, EpochInput<T>>);

/// The input of one epoch.
pub struct EpochInput<T> {
    /// A capability for the operator's first output at that epoch.
    pub capability: Capability<Epoch>,
    /// The sources' reports.
    pub reports: Vec<Report>,
    /// Items of the operator's other input: step states, acknowledgements or changes.
    pub items: Vec<T>,
}

impl<T> EpochBuffer<T> {
    /// An empty collection.
    pub fn new() -> Self {
        EpochBuffer(BTreeMap::new())
    }

    /// The entry for the epoch of `message`.
    pub fn of(&mut self, message: &InputCapability<Epoch>) -> &mut EpochInput<T> {
        self.of_at_least(message, 0)
    }

    /// The entry for the epoch of `message`, or for `least` if that is later.
    pub fn of_at_least(&mut self, message: &InputCapability<Epoch>, least: Epoch) -> &mut EpochInput<T> {
        let epoch = epoch_of(message).max(least);
        self.0.entry(epoch).or_insert_with(|| EpochInput {
            capability: message.delayed(&epoch, 0),
            reports: Vec::new(),
            items: Vec::new(),
        })
    }

    /// Removes and returns the earliest epoch, if it is complete.
    pub fn complete(&mut self, frontiers: &[MutableAntichain<Epoch>]) -> Option<(Epoch, EpochInput<T>)> {
        let least = least(frontiers);
        let entry = self.0.first_entry().filter(|entry| least.is_none_or(|least| *entry.key() < least))?;
        Some(entry.remove_entry())
    }

    /// Removes and returns the items of the epochs up to `last`, whether these are complete or not.
    pub fn take_items(&mut self, last: Epoch) -> Vec<T> {
        self.0.range_mut(..=last).flat_map(|(_, input)| std::mem::take(&mut input.items)).collect()
    }

    /// Drops everything, capabilities included.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
