//! The key by which earlier releases partitioned the rows of a collection. It need not be the key in their plan: 0.3.0 kept the key
//! of the first definition and recorded it in the manifest, and older releases did not record it.

use highwater_checkpoint::manifest::StepState;
use highwater_plan::state::Migration;
use highwater_plan::{Action, Step};

/// The value of [`StepState::partition_key`] for `step`.
pub(crate) fn partition_key(step: &Step) -> Option<Vec<usize>> {
    (matches!(step.action, Action::CollectionInput(_)) && !step.forgets()).then(|| step.inputs[0].route.key().to_vec())
}

/// The `migration` by which `step` restores `state`, with the key that the rows really have. An unknown key is empty.
pub(crate) fn with_stored_key(step: &Step, state: &StepState, migration: Option<Migration>) -> Option<Migration> {
    let planned = partition_key(step);
    if planned.is_none() || (migration.is_none() && planned == state.partition_key) {
        return migration;
    }
    let mut migration = migration.unwrap_or_else(|| Migration {
        stored: state.descriptor.clone(),
        columns: (0..state.descriptor.columns.len()).map(Some).collect(),
    });
    migration.stored.key = state.partition_key.clone().unwrap_or_default();
    Some(migration)
}
