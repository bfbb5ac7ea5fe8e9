//! Pairs the states of a manifest without descriptors with the steps that have written them (ADR 86).
//!
//! Steps that differ only in a filter have the same structure. A manifest lists its states in the order of its plan, so that order
//! tells them apart. Where it cannot, because there are more steps than states or fewer, they stay unpaired and the start is refused.

use super::structure::{may_have_written, words};
use crate::manifest::Manifest;
use highwater_plan::state::StateDescriptor;
use highwater_plan::{Plan, StepId};
use std::collections::BTreeMap;

/// The evidence that a step has written a state that it fits, the strongest first:
///
/// 1. The step feeds a sink or view that the state has fed, if the manifest knows those.
/// 2. It feeds any that the manifest lists, so it is not of an added query.
/// 3. It has the state's name.
/// 4. The state has rows, so its columns were compared.
type Evidence = [bool; EVIDENCE_KINDS];
const EVIDENCE_KINDS: usize = 4;

/// Maps the index of each state in `manifest` to the step of `plan` that wrote it. Ambiguous states are left out.
pub(super) fn pair(
    manifest: &Manifest,
    plan: &Plan,
    descriptors: &BTreeMap<StepId, StateDescriptor>,
) -> BTreeMap<usize, StepId> {
    let outputs = plan.outputs_by_step();
    let sinks = Vec::from_iter(manifest.sinks.iter().map(|sink| &sink.step));
    let is_established =
        |id: StepId| outputs[id].iter().any(|output| manifest.lineages.contains_key(output) || sinks.contains(&output));
    let mut candidates = BTreeMap::new();
    for (index, state) in manifest.steps.iter().enumerate() {
        for (id, _) in descriptors.iter().filter(|(id, planned)| may_have_written(plan, **id, planned, state)) {
            let evidence = [
                manifest.lineages.get(&state.name).is_none_or(|stored| !stored.outputs.is_disjoint(&outputs[*id])),
                is_established(*id),
                words(&plan.steps[*id].name) == words(&state.name),
                !state.tables.is_empty(),
            ];
            candidates.insert((index, *id), evidence);
        }
    }

    // The order of the sinks shows whether queries were moved.
    let places = plan.sinks().filter_map(|(id, _)| sinks.iter().position(|name| **name == plan.steps[id].name));
    let keeps_order = places.is_sorted();

    // An unchanged definition has the states in their order, whatever names they have kept from earlier definitions.
    let all = Vec::from_iter(descriptors.keys().copied());
    let established = Vec::from_iter(all.iter().copied().filter(|id| is_established(*id)));
    for steps in [all, established].into_iter().filter(|steps| keeps_order && steps.len() == manifest.steps.len()) {
        let pairs = steps.into_iter().enumerate();
        if pairs.clone().all(|pair| candidates.get(&pair).is_some_and(|evidence| evidence[0])) {
            return pairs.collect();
        }
    }

    let mut pairing = Pairing { manifest, descriptors, candidates, keeps_order, strength: 0 };
    let mut pairs = BTreeMap::new();
    while pairing.strength < EVIDENCE_KINDS {
        pairing.strength += 1;
        while let Some(group) = (0..manifest.steps.len()).find_map(|state| pairing.unambiguous_matches(state)) {
            pairing.candidates.retain(|(state, id), _| group.iter().all(|pair| pair.0 != *state && pair.1 != *id));
            pairs.extend(group);
        }
    }
    pairs
}

/// True if the stored digests of two states show that they have the same rows. Those of 0.1.0 say nothing about rows.
pub(super) fn are_copies(manifest: &Manifest, one: usize, other: usize) -> bool {
    let [one, other] = [one, other].map(|index| &manifest.steps[index]);
    let [own, others] = [one, other].map(|state| manifest.lineages.get(&state.name).map(|stored| &stored.legacy.rows));
    one.identity.contains('-') && one.identity == other.identity && own == others
}

struct Pairing<'a> {
    manifest: &'a Manifest,
    descriptors: &'a BTreeMap<StepId, StateDescriptor>,
    /// The remaining candidate matches, as (state index, step), each with its evidence.
    candidates: BTreeMap<(usize, StepId), Evidence>,
    keeps_order: bool,
    /// The number of kinds of evidence that are used. The weaker ones only decide what the order leaves open.
    strength: usize,
}

impl Pairing<'_> {
    /// Matches `state` together with the states that compete for the same steps. None if the match is ambiguous.
    ///
    /// A state with a single best step gets it if all competing states have an alternative. Otherwise the states and
    /// steps must rank only each other highest, and are matched in plan order.
    fn unambiguous_matches(&self, state: usize) -> Option<Vec<(usize, StepId)>> {
        let steps_of = |state: usize| self.best(|pair| (pair.0 == state).then_some(pair.1));
        let states_of = |id: StepId| self.best(|pair| (pair.1 == id).then_some(pair.0));
        let steps = steps_of(state);
        let states = states_of(*steps.first()?);
        let has_other_choice = |other: &usize| *other == state || steps_of(*other).len() > 1;
        if steps.len() == 1 && states.contains(&state) && states.iter().all(has_other_choice) {
            return Some(vec![(state, steps[0])]);
        }

        let is_closed =
            states.iter().all(|state| steps_of(*state) == steps) && steps.iter().all(|id| states_of(*id) == states);

        let is_last_round = self.strength == EVIDENCE_KINDS;
        let are_states_alike = states[1..].iter().all(|other| are_copies(self.manifest, states[0], *other));
        let are_steps_alike = steps.iter().all(|id| self.descriptors[id] == self.descriptors[&steps[0]]);
        let is_certain = if states.len() == steps.len() {
            self.keeps_order || are_states_alike
        } else {
            is_last_round && are_states_alike && are_steps_alike
        };
        (is_closed && is_certain).then(|| states.into_iter().zip(steps).collect())
    }

    /// The best-ranked partners, in order. `select` filters the candidate matches, and picks the partner of each.
    fn best(&self, select: impl Fn(&(usize, StepId)) -> Option<usize>) -> Vec<usize> {
        let partners = self.candidates.iter().filter_map(|(pair, all)| Some((select(pair)?, &all[..self.strength])));
        let partners = Vec::from_iter(partners);
        let most = partners.iter().map(|(_, evidence)| *evidence).max();
        partners.into_iter().filter(|(_, evidence)| Some(*evidence) == most).map(|(partner, _)| partner).collect()
    }
}
