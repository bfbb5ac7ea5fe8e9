//! Renews the digests in the manifest of a definition that nobody has edited (ADR 86).
//!
//! Lineages are digests of optimized expressions, and a new version of DataFusion writes some of those differently.
//! That must not count as an edit.

use super::translate::{states_by_step, translate_failing_rows};
use crate::manifest::{Manifest, StepState};
use highwater_plan::state::{StateColumn, StateDescriptor};
use highwater_plan::{Action, Plan, Step, StepId, upstream};
use std::collections::BTreeSet;

impl Manifest {
    /// True if it has the states, sinks and views of `plan` in the same form, whatever their digests are.
    pub fn has_structure_of(&self, plan: &Plan) -> bool {
        let descriptors = plan.state_descriptors();
        let outputs = plan.outputs_by_step();
        let joins = (0..plan.steps.len()).filter(|id| matches!(plan.steps[*id].action, Action::Join(_)));
        let joined: BTreeSet<StepId> = joins.flat_map(|id| upstream(&plan.steps, id, |step| &step.inputs)).collect();

        let is_same_state = |((id, planned), state): ((&StepId, &StateDescriptor), &StepState)| {
            // Predicate pushdown may have changed which rows a join and its inputs keep, so their row lineage must match.
            has_same_form(planned, &state.descriptor)
                && (planned.rows == state.descriptor.rows || !joined.contains(id))
                && self.lineages.get(&state.name).is_some_and(|stored| stored.outputs == outputs[*id])
        };
        self.has_descriptors
            && descriptors.len() == self.steps.len()
            && plan.lineages(|step| step.name.clone()).len() == self.lineages.len()
            && descriptors.iter().zip(&self.steps).all(is_same_state)
            && plan.outputs().all(|id| self.lineages.contains_key(&plan.steps[id].name))
    }
}

fn has_same_form(planned: &StateDescriptor, stored: &StateDescriptor) -> bool {
    let is_same_column = |(own, old): (&StateColumn, &StateColumn)| {
        let has_moved = own.name != old.name && stored.columns.iter().any(|other| other.name == own.name);
        own.input == old.input && own.data_type == old.data_type && !has_moved
    };
    (&planned.kind, planned.version, &planned.origin, planned.retracts, &planned.key, planned.columns.len())
        == (&stored.kind, stored.version, &stored.origin, stored.retracts, &stored.key, stored.columns.len())
        && planned.columns.iter().zip(&stored.columns).all(is_same_column)
}

/// Gives `manifest` the digests of `plan`, which must have the same [structure](Manifest::has_structure_of). An empty
/// digest marks an outdated result, and stays empty.
pub(super) fn renew_digests(manifest: &mut Manifest, plan: &Plan) {
    for ((id, planned), state) in plan.state_descriptors().into_iter().zip(&mut manifest.steps) {
        state.descriptor = planned;
        state.successor = Some(plan.steps[id].name.clone());
    }

    let states = states_by_step(manifest);
    let stored_name = |step: &Step| states.get(&step.name).filter(|_| step.has_state()).unwrap_or(&step.name).clone();
    let traces = plan.traces();
    for (id, lineage) in plan.lineages(stored_name) {
        let step = &plan.steps[id];
        let Some(stored) = manifest.lineages.get_mut(&stored_name(step)) else { continue };
        if let Some(appended) = manifest.appended.get_mut(&step.name).filter(|rows| stored.is_of_query(&rows.query)) {
            appended.query.clone_from(&lineage.rows);
        }
        let digests = [
            (&mut stored.rows, &lineage.rows),
            (&mut stored.latest_query, &lineage.rows),
            (&mut stored.keys, &lineage.keys),
            (&mut stored.keys_of_state, &lineage.keys_of_state),
            (&mut stored.sink_rows, &traces[id].rows()),
        ];
        digests.into_iter().filter(|(old, _)| !old.is_empty()).for_each(|(old, new)| old.clone_from(new));
        for (field, new) in step.schema.fields().iter().zip(&traces[id].columns) {
            stored.sink_columns.entry(field.name().clone()).and_modify(|old| old.clone_from(new));
        }
    }
    translate_failing_rows(manifest, plan);
    manifest.fingerprint = plan.stored_fingerprint();
}
