//! The work that is divided by splits. One worker reads a split, and runs the steps up to the first exchange for its rows.

use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{Facts, SplitFacts};

/// Seconds without rows after which a split no longer counts as work.
const QUIET_SECONDS: f64 = 60.0;

/// The source whose splits decide on which workers step `id` has rows. Steps that wait for epochs get theirs by key.
pub(crate) fn source_beside(facts: &Facts, id: usize) -> Option<usize> {
    let step = facts.steps.get(id)?;
    match step.inputs.as_slice() {
        _ if step.role == Role::Source => Some(id),
        [input] if step.epochs().is_none() || step.role == Role::Sink => source_beside(facts, *input),
        _ => None,
    }
}

/// The splits of `source` that have rows. There are none if its splits end, as files do, because the next ones go to other workers.
pub(crate) fn lasting_splits(facts: &Facts, source: usize) -> Vec<&SplitFacts> {
    let splits = facts.splits.iter().filter(|split| split.source == source);
    if splits.clone().any(|split| split.ended) {
        return Vec::new();
    }
    splits.filter(|split| !split.caught_up || (split.has_read_rows && split.silent < QUIET_SECONDS)).collect()
}
