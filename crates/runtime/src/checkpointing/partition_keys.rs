//! The rows that enter a collection stay partitioned as they were stored.
//!
//! The planner partitions them by the key of their first reader, which saves that reader an exchange. A changed definition may have another
//! first reader for the same state. The stored key then stays, and the readers exchange the rows.

use super::restore_point::Beginning;
use highwater_checkpoint::decide::Match;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_plan::{Action, Plan, Route, Step};
use std::sync::Arc;

/// The columns by which the state of `step` is partitioned, if its identity does not determine them.
pub(crate) fn partition_key(step: &Step) -> Option<Vec<usize>> {
    (matches!(step.action, Action::CollectionInput(_)) && !step.forgets()).then(|| step.inputs[0].route.key().to_vec())
}

/// `plan` with the partition keys of the states that `beginning` restores.
pub(crate) fn with_stored_keys(plan: &Arc<Plan>, beginning: &Beginning) -> Arc<Plan> {
    let mut adapted = Arc::clone(plan);
    for (id, step) in plan.steps.iter().enumerate() {
        let stored = beginning.state_of(&step.name).and_then(|state| state.partition_key.clone());
        let Some(key) = stored.filter(|key| key != step.inputs[0].route.key()) else { continue };
        let steps = &mut Arc::make_mut(&mut adapted).steps;
        steps[id].inputs[0].route = Route::by_key(key);
        let keyed_readers =
            steps.iter_mut().filter(|reader| matches!(reader.action, Action::Join(_) | Action::Reduce(_)));
        for input in keyed_readers.flat_map(|reader| &mut reader.inputs) {
            if input.from == id && input.route == Route::Forward {
                input.route = step.inputs[0].route.clone();
            }
        }
    }
    adapted
}

/// Adds the partition keys that `manifest` lacks of the states that `plan` takes. Earlier releases stored them only with the rows.
pub(crate) fn read_missing_keys(manifest: &mut Manifest, plan: &Plan, matches: &[Match], store: &Store) -> Result<()> {
    for step in plan.steps.iter().filter(|step| partition_key(step).is_some()) {
        let name = matches.iter().find(|matched| matched.step == step.name).and_then(|matched| matched.takes.as_ref());
        if let Some(state) = manifest.steps.iter_mut().find(|state| Some(&state.name) == name)
            && state.partition_key.is_none()
        {
            state.partition_key = key_in_objects(&state.name, &manifest.state, store)?;
        }
    }
    Ok(())
}

/// The partition key of the rows that `objects` have of `state`. None if they have no rows.
fn key_in_objects(state: &str, objects: &[ObjectRef], store: &Store) -> Result<Option<Vec<usize>>> {
    let with_rows = objects.iter().filter(|object| object.sections.iter().any(|section| section.step == state));
    let Some(smallest) = with_rows.min_by_key(|object| object.bytes) else { return Ok(None) };
    Ok(object::read(store, smallest)?.into_iter().find_map(|section| match section {
        Section::State { step, table } if step == state => Some(table.keys),
        _ => None,
    }))
}
