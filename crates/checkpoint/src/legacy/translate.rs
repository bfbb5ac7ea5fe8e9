//! Translates the manifest of an earlier release into one that this release could have written (ADR 86).
//!
//! Old digests can be neither decoded nor computed again. So each state gets the descriptor of the step with its structure, in the
//! plan that the old rules make of the definition. A query whose states are all found is assumed to be unchanged.

use super::pairing::{are_copies, pair};
use super::structure::describe;
use crate::manifest::legacy::Digests;
use crate::manifest::{Manifest, StoredLineage};
use crate::matching::match_descriptors;
use highwater_connector::{DELIVERY, Delivery};
use highwater_plan::state::{Kind, StateDescriptor};
use highwater_plan::{LeavingOut, Lineage, Plan, SinkStep, Step, StepId, upstream};
use std::collections::{BTreeMap, BTreeSet, HashMap};

pub(super) fn add_descriptors(manifest: &mut Manifest, plan: &Plan) {
    let original = plan.original.as_deref().unwrap_or(plan);
    let predates_lineages = manifest.lineages.is_empty();
    describe_states(manifest, original, predates_lineages);
    if predates_lineages {
        assume_lineages(manifest, original);
    } else {
        translate_lineages(manifest, original);
    }
    translate_failing_rows(manifest, original);
    manifest.has_descriptors = true;

    // From here on the descriptors decide which steps of the plan that runs take the states.
    if plan.original.is_some() {
        manifest.steps.iter_mut().for_each(|state| state.successor = None);
        if predates_lineages {
            accept_corrections(manifest, plan);
        }
    }

    // Nothing shows whether a sink that is not listed is new, and only a changed plan is warned of that.
    let is_listed = |sink: &SinkStep| manifest.sinks.iter().any(|saved| saved.table == sink.table);
    if predates_lineages && !plan.sinks().all(|(_, sink)| is_listed(sink)) {
        manifest.fingerprint.clear();
    }
}

fn describe_states(manifest: &mut Manifest, plan: &Plan, predates_lineages: bool) {
    let descriptors = plan.state_descriptors();
    let pairs = pair(manifest, plan, &descriptors);
    for index in 0..manifest.steps.len() {
        // Two steps may have kept the same rows, which one step keeps now.
        let of_copy = || pairs.iter().find(|(other, _)| are_copies(manifest, index, **other)).map(|(_, id)| id);
        let Some(id) = pairs.get(&index).or_else(of_copy) else { continue };
        let state = &mut manifest.steps[index];
        state.descriptor = describe(&descriptors[id], state, predates_lineages);
        state.successor = pairs.contains_key(&index).then(|| plan.steps[*id].name.clone());
    }
}

/// The name of the state that each step restores, by the name of the step.
pub(super) fn states_by_step(manifest: &Manifest) -> HashMap<String, String> {
    manifest.steps.iter().filter_map(|state| Some((state.successor.clone()?, state.name.clone()))).collect()
}

/// A lineage becomes the canonical one of its step, unless a state upstream has come or gone. It then keeps its old digest, and so
/// counts as changed.
fn translate_lineages(manifest: &mut Manifest, plan: &Plan) {
    let states = states_by_step(manifest);
    let lost = manifest.steps.iter().filter(|state| state.descriptor.is_unknown());
    let lost = BTreeSet::from_iter(lost.map(|state| state.name.clone()));
    let mut changed = BTreeSet::new();
    for (id, lineage) in plan.lineages(|step| states.get(&step.name).cloned().unwrap_or_default()) {
        let step = &plan.steps[id];
        let name = if step.has_state() { states.get(&step.name) } else { Some(&step.name) };
        let Some((name, stored)) = name.and_then(|name| Some((name, manifest.lineages.get_mut(name)?))) else {
            changed.insert(id);
            continue;
        };
        let follows_change = upstream(&plan.steps, id, |step| &step.inputs).any(|before| changed.contains(&before));
        if follows_change || !stored.input_states.is_disjoint(&lost) {
            changed.insert(id);
            manifest
                .steps
                .iter_mut()
                .filter(|state| state.name == *name)
                .for_each(|state| state.descriptor.rows.clear());
            continue;
        }

        let if_known = |old: &str, new: &str| if old.is_empty() { String::new() } else { new.to_owned() };
        stored.rows = if_known(&stored.legacy.rows, &lineage.rows);
        stored.latest_query = if_known(&stored.legacy.latest_query, &lineage.rows);
        stored.keys = if_known(&stored.legacy.keys, &lineage.keys);
        stored.keys_of_state = if_known(&stored.legacy.keys_of_state, &lineage.keys_of_state);
    }
}

/// The rows that were left out count for the step of their name, or for the first if an earlier edit has renamed it. A wrong step
/// cannot change a result: the counts only refuse later edits.
pub(super) fn translate_failing_rows(manifest: &mut Manifest, plan: &Plan) {
    let steps = plan.steps_leaving_out_changes();
    for rows in manifest.failing_rows.left_out.values_mut() {
        let has_name = |step: &&LeavingOut| plan.steps[step.step].name == rows.step;
        let step = steps.iter().find(has_name).or(steps.first());
        rows.expressions = step.map(|step| step.digest.clone()).unwrap_or_default();
    }
}

/// Lets the states of 0.1.0 and 0.2.0 count as written by `plan` where its newer rules leave their layout as it is. Their queries
/// cannot be computed again, so corrected expressions apply from now on.
fn accept_corrections(manifest: &mut Manifest, plan: &Plan) {
    let matches = match_descriptors(manifest, plan).unwrap_or_default();
    for (planned, matched) in plan.state_descriptors().into_values().zip(matches) {
        let Some(state) = manifest.steps.iter_mut().find(|state| matched.takes.as_ref() == Some(&state.name)) else {
            continue;
        };
        let differences = &matched.differences;
        // The key of a collection was not recorded, so its rows are partitioned again in any case.
        let has_same_key = planned.key == state.descriptor.key || planned.kind() == Some(Kind::CollectionInput);
        if has_same_key && differences.has_same_columns() && differences.widened.is_empty() && !differences.is_reordered
        {
            state.descriptor = StateDescriptor { version: state.descriptor.version, ..planned };
        }
        state.successor = Some(matched.step);
    }
    manifest.lineages.clear();
    assume_lineages(manifest, plan);
}

/// True if 0.1.0 or 0.2.0 may have written `sink` at least once, and so without listing it. Some sinks now ignore that option.
pub fn may_be_unlisted(sink: &SinkStep) -> bool {
    let is_always_staged = sink.sink.staging().is_some_and(|staging| staging.is_required());
    sink.delivery != Delivery::ExactlyOnce || (is_always_staged && sink.options.contains_key(DELIVERY.name))
}

/// 0.1.0 and 0.2.0 stored no lineages. Whatever may have existed then is assumed to be unchanged, and the rest is new.
fn assume_lineages(manifest: &mut Manifest, plan: &Plan) {
    let states = states_by_step(manifest);
    let state_name = |step: &Step| states.get(&step.name).cloned().unwrap_or_default();
    let mut names: BTreeMap<StepId, &String> =
        plan.steps.iter().enumerate().filter_map(|(id, step)| Some((id, states.get(&step.name)?))).collect();
    let is_restored = |id: StepId| !plan.steps[id].has_state() || states.contains_key(&plan.steps[id].name);
    let views =
        plan.views().map(|(id, _)| id).filter(|id| upstream(&plan.steps, *id, |step| &step.inputs).all(is_restored));
    // Those releases listed only the sinks that are written exactly once, and a listed sink that is gone may have been renamed.
    let may_be_renamed = manifest.sinks.iter().any(|saved| plan.sinks().all(|(_, sink)| sink.table != saved.table));
    let may_be_old = |sink: &SinkStep| {
        may_be_renamed || may_be_unlisted(sink) || manifest.sinks.iter().any(|saved| saved.table == sink.table)
    };
    let sinks = plan.sinks().filter(|(_, sink)| may_be_old(sink)).map(|(id, _)| id);
    names.extend(views.chain(sinks).map(|id| (id, &plan.steps[id].name)));
    let outputs = plan.outputs_by_step();
    for (id, Lineage { rows, keys, keys_of_state, .. }) in plan.lineages(state_name) {
        let Some(name) = names.get(&id) else { continue };
        let legacy = Digests { is_assumed: true, ..Digests::default() };
        let assumed = StoredLineage {
            rows,
            keys,
            keys_of_state,
            outputs: outputs[id].clone(),
            legacy,
            ..StoredLineage::default()
        };
        manifest.lineages.insert((*name).clone(), assumed);
    }
}
