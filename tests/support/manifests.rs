//! The manifests that runs of a plan would write, without any objects or positions.

use highwater::checkpoint::legacy::add_digests;
use highwater::checkpoint::manifest::{Manifest, StepState, StoredLineage};
use highwater::checkpoint::store::Store;
use highwater::plan::{Lineage, Plan};
use serde_json::json;

/// The manifest has no fingerprint, so its states are matched as they are after an edit elsewhere in the definition.
pub fn manifest_of(plan: &Plan) -> Manifest {
    let empty = json!({
        "version": 1, "generation": 1, "epoch": 1, "workers": 1, "fingerprint": "", "created": 0, "has_descriptors": true,
        "steps": [], "sources": [], "sinks": [], "state": [], "outputs": [],
    });
    let mut manifest: Manifest = serde_json::from_value(empty).unwrap();
    for (descriptor, identity) in plan.state_descriptors().into_values().zip(plan.identities()) {
        manifest.steps.push(StepState { descriptor, ..StepState::new(identity.name.clone(), identity.stored()) });
    }
    let outputs = plan.outputs_by_step();
    for (id, Lineage { rows, keys, keys_of_state, .. }) in plan.lineages(|step| step.name.clone()) {
        let stored = StoredLineage { rows, keys, keys_of_state, outputs: outputs[id].clone(), ..Default::default() };
        manifest.lineages.insert(plan.steps[id].name.clone(), stored);
    }
    add_digests(&mut manifest.lineages, plan, &|step| step.name.clone());
    let read = write_and_read(&manifest);
    assert_eq!(read, manifest);
    read
}

/// As [`manifest_of`], with only the fields that 0.3.0 has.
pub fn released_manifest_of(plan: &Plan) -> Manifest {
    as_released(manifest_of(plan))
}

/// Removes the descriptors and the canonical lineages.
pub fn as_released(mut manifest: Manifest) -> Manifest {
    manifest.has_descriptors = false;
    manifest.steps.iter_mut().for_each(|state| state.descriptor = Default::default());
    for stored in manifest.lineages.values_mut() {
        *stored =
            StoredLineage { outputs: stored.outputs.clone(), legacy: stored.legacy.clone(), ..Default::default() };
    }
    write_and_read(&manifest)
}

fn write_and_read(manifest: &Manifest) -> Manifest {
    let store = Store::in_memory("p");
    Manifest::read(&store, &manifest.write(&store).unwrap()).unwrap()
}
