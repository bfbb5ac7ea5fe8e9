//! Translates a manifest without descriptors into one that has them.
//!
//! A digest cannot be decoded. So each state gets the descriptor of the step that the released matching finds for it, and a stored
//! lineage becomes the canonical one of the step that still has it. A digest that no step has stays as it is, and so counts as changed.

use super::digests::Digests;
use super::matching::match_manifest;
use crate::decide::matching::Verdict;
use crate::manifest::{Manifest, StepState, StoredLineage};
use highwater_connector::{DELIVERY, Delivery};
use highwater_plan::state::Kind;
use highwater_plan::{Lineage, Plan, SinkStep, Step, StepId, legacy, upstream};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Gives `manifest` descriptors and canonical lineages, unless it has them. The result is valid only for `plan`.
pub fn translate(manifest: &mut Manifest, plan: &Plan) {
    if manifest.has_descriptors {
        return;
    }
    describe_states(manifest, plan);
    let pairs = manifest.steps.iter().filter_map(|state| Some((state.successor.clone()?, state.name.clone())));
    let states: HashMap<String, String> = pairs.collect();
    if manifest.lineages.is_empty() {
        assume_lineages(manifest, plan, &states);
    } else {
        translate_lineages(manifest, plan, &states);
    }
    let failing = &mut manifest.failing_rows;
    failing.guards = legacy::guarded_formulas(plan, &failing.guarded);
    for step in plan.steps_leaving_out_changes() {
        failing.left_out.entry(step.digest.clone()).and_modify(|rows| rows.expressions = step.canonical_digest());
    }
    if manifest.fingerprint == blake3::Hash::from_bytes(legacy::fingerprint(plan)).to_hex().as_str() {
        manifest.fingerprint = blake3::Hash::from_bytes(plan.fingerprint()).to_hex().to_string();
    }
    manifest.has_descriptors = true;
}

fn describe_states(manifest: &mut Manifest, plan: &Plan) {
    let identities = plan.identities();
    let descriptors = plan.state_descriptors();
    let lineages = legacy::lineages(plan, &|step| step.name.clone());
    let matches = match_manifest(manifest, plan, &identities, &lineages);
    let taken: HashSet<&String> = matches.iter().filter_map(|matched| matched.takes.as_ref()).collect();
    let lost = matches.iter().filter(|matched| matches!(matched.verdict, Verdict::Dropped | Verdict::Changed));
    let lost: HashSet<&String> = lost.map(|matched| &matched.step).collect();
    for (identity, matched) in identities.iter().zip(&matches) {
        let planned = &descriptors[&identity.step];
        let is_own = |state: &&mut StepState| match &matched.takes {
            Some(name) => state.name == *name,
            // the identity of a table lists its columns, so it can be described although they have changed
            None => {
                planned.kind() == Some(Kind::Upsert) && !taken.contains(&state.name) && identity.may_be(&state.name)
            }
        };
        let Some(state) = manifest.steps.iter_mut().find(is_own) else { continue };
        state.descriptor = identity.describe_stored(planned, &state.identity);
        state.successor = Some(identity.name.clone());
        if let Some(stored) = manifest.lineages.get(&state.name) {
            mark_changes(state, &stored.legacy, &lineages[&identity.step]);
        }
    }
    // a state that is neither taken nor lost is the copy of a taken one
    for copy in 0..manifest.steps.len() {
        let StepState { name, identity, successor: None, .. } = &manifest.steps[copy] else { continue };
        let original = manifest.steps.iter().find(|state| taken.contains(&state.name) && state.identity == *identity);
        if let Some(original) = original.filter(|_| !lost.contains(name)) {
            manifest.steps[copy].descriptor = original.descriptor.clone();
        }
    }
}

/// Makes the descriptor of `state` differ from its step's where the `stored` digests differ from the `present` ones.
fn mark_changes(state: &mut StepState, stored: &Digests, present: &Lineage) {
    if !stored.are_of_query(present) {
        state.descriptor.rows = format!("{}{}", stored.rows, stored.latest_query);
    }
    for column in &mut state.descriptor.columns {
        if let Some(then) =
            stored.columns.get(&column.name).filter(|then| present.columns.get(&column.name) != Some(*then))
        {
            column.derivation = then.clone().into();
        }
    }
}

/// `states` has the name of the state that each step restores.
fn translate_lineages(manifest: &mut Manifest, plan: &Plan, states: &HashMap<String, String>) {
    let state_name = |step: &Step| states.get(&step.name).cloned().unwrap_or_default();
    let released = legacy::lineages(plan, &state_name);
    let canonical = plan.lineages(state_name);
    let name_of = |id: &StepId| states.get(&plan.steps[*id].name).unwrap_or(&plan.steps[*id].name);
    let known =
        canonical.keys().filter(|id| !plan.steps[**id].has_state() || states.contains_key(&plan.steps[**id].name));
    let steps: HashMap<&String, StepId> = known.map(|id| (name_of(id), *id)).collect();
    for (name, stored) in &mut manifest.lineages {
        // the digests of a renamed sink are those of another step
        let translated = |digest: &String, field: fn(&Lineage) -> &String| {
            let mut candidates = steps.get(name).into_iter().chain(released.keys()).take_while(|_| !digest.is_empty());
            candidates.find(|id| field(&released[*id]) == digest).map_or(digest, |id| field(&canonical[id])).clone()
        };
        stored.rows = translated(&stored.legacy.rows, |lineage| &lineage.rows);
        stored.latest_query = translated(&stored.legacy.latest_query, |lineage| &lineage.rows);
        stored.keys = translated(&stored.legacy.keys, |lineage| &lineage.keys);
        stored.keys_of_state = translated(&stored.legacy.keys_of_state, |lineage| &lineage.keys_of_state);
    }
}

/// True if 0.1.0 or 0.2.0 may have written `sink` at least once, and so without listing it. Some sinks now ignore that option.
pub fn may_be_unlisted(sink: &SinkStep) -> bool {
    let is_always_staged = sink.sink.staging().is_some_and(|staging| staging.is_required());
    sink.delivery != Delivery::ExactlyOnce || (is_always_staged && sink.options.contains_key(DELIVERY.name))
}

/// 0.1.0 and 0.2.0 stored no lineages. Whatever may have existed then is assumed to be unchanged, and the rest is new.
fn assume_lineages(manifest: &mut Manifest, plan: &Plan, states: &HashMap<String, String>) {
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
