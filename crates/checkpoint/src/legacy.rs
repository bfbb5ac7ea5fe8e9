//! Everything that exists only for the manifests of earlier releases.
//!
//! Those of 0.3.0 and earlier have no descriptors, and are [translated](translate()) once. Those of 0.5.0 and earlier have a fingerprint
//! that cannot be compared with ours.

mod pairing;
mod structure;
mod translate;
mod unedited;

pub use structure::read_tables;
pub use translate::may_be_unlisted;

use crate::manifest::{Manifest, StepState};
use highwater_plan::state::{Fit, StateDescriptor};
use highwater_plan::{Plan, StepId};

/// Gives `manifest` descriptors and canonical lineages unless it has them, and the fingerprint of `plan` if it is of that plan. The
/// result is valid only for `plan`.
pub fn translate(manifest: &mut Manifest, plan: &Plan) {
    let former = plan.original.as_deref().unwrap_or(plan);
    if !manifest.has_descriptors {
        translate::add_descriptors(manifest, plan);
    } else if plan.earlier_fingerprint.as_ref() == Some(&manifest.fingerprint) && manifest.has_structure_of(former) {
        unedited::renew_digests(manifest, former);
        if plan.original.is_some() {
            manifest.steps.iter_mut().for_each(|state| state.successor = None);
        }
    }
    if manifest.is_of_plan(plan) {
        manifest.fingerprint = plan.stored_fingerprint();
    }
}

impl Manifest {
    /// True if 0.1.0 or 0.2.0 has written it. Any lineages that it has are then only assumed.
    pub fn predates_lineages(&self) -> bool {
        self.lineages.values().all(|stored| stored.legacy.is_assumed)
    }

    /// True if it has the states, sinks and views of `plan` with the same queries, and no others. This stands in for a fingerprint
    /// of another version.
    pub(crate) fn has_queries_of(&self, plan: &Plan) -> bool {
        let descriptors = plan.state_descriptors();
        let outputs = plan.outputs_by_step();
        let is_same_state = |((id, planned), state): ((&StepId, &StateDescriptor), &StepState)| {
            planned.fit(&plan.steps[*id], &state.descriptor) == Some(Fit::default())
                && self.lineages.get(&state.name).is_some_and(|stored| stored.outputs == outputs[*id])
        };

        let lineages = plan.lineages(|step| step.name.clone());
        let is_same_output = |id: StepId| {
            let step = &plan.steps[id];
            let Some(stored) = self.lineages.get(&step.name) else { return false };
            stored.is_of_query(&lineages[&id].rows)
                && (stored.keys.is_empty() || stored.keys == lineages[&id].keys)
                && stored.sink_columns.keys().all(|name| step.schema.index_of(name).is_ok())
        };
        (descriptors.len(), lineages.len()) == (self.steps.len(), self.lineages.len())
            && descriptors.iter().zip(&self.steps).all(is_same_state)
            && plan.outputs().all(is_same_output)
    }

    /// Copies the digests of an untranslated manifest into the current lineage fields. An empty `rows` means outdated, so callers that
    /// have no plan to translate it with, such as `ls`, would otherwise report every step.
    pub(crate) fn with_old_digests(mut self) -> Manifest {
        for stored in self.lineages.values_mut().filter(|_| !self.has_descriptors) {
            stored.rows.clone_from(&stored.legacy.rows);
            stored.latest_query.clone_from(&stored.legacy.latest_query);
        }
        self
    }
}
