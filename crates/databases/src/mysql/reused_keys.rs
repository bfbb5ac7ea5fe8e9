//! Finds the values of a parent's key that are both updated and used by a second row.
//!
//! A snapshot has no exact place in the log. If such a value occurs around it, a child row does not tell which of the parents it refers to.

use std::collections::HashMap;

/// The hashes of the values that a row has given up or got by an update.
#[derive(Default)]
pub(super) struct ReusedKeys(HashMap<u64, History>);

#[derive(Default)]
struct History {
    was_released: bool,
    was_reused: bool,
    was_updated: bool,
}

impl ReusedKeys {
    /// Notes an insertion, a deletion or an update of a key. Returns true if it makes a value ambiguous.
    pub(super) fn note(&mut self, old: Option<u64>, new: Option<u64>) -> bool {
        let is_update = old.is_some() && new.is_some();
        if let Some(new) = new.filter(|new| is_update || self.0.contains_key(new)) {
            let history = self.0.entry(new).or_default();
            history.was_reused |= history.was_released;
            history.was_updated |= is_update;
        }
        if let Some(old) = old {
            let history = self.0.entry(old).or_default();
            history.was_released = true;
            history.was_updated |= is_update;
        }
        let mut histories = old.iter().chain(&new).filter_map(|value| self.0.get(value));
        histories.any(|history| history.was_reused && history.was_updated)
    }
}
