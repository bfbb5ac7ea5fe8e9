//! Scores a definition's candidate plans by how much of a checkpoint's state each can restore.

use crate::options::StartOptions;
use crate::prepare::{Purpose, prepare};
use crate::stored::Stored;
use highwater_checkpoint::decide::Verdict;
use highwater_checkpoint::legacy::may_be_unlisted;
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::Context;
use highwater_core::time::SystemClock;
use highwater_plan::state::Kind;
use highwater_plan::{Action, Plan, Position};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How well a plan fits a checkpoint.
pub struct Fit {
    /// The smaller, the better.
    pub misfit: Misfit,
    /// The stored states that each sink and view restores, by the name of its step.
    pub states: BTreeMap<String, BTreeSet<String>>,
    /// The steps of the sinks and views that the checkpoint has with the same query.
    pub unchanged: BTreeSet<String>,
}

/// The ways in which a plan does not fit a checkpoint, the worst first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Misfit {
    /// The number of stored states that no step takes.
    pub dropped_states: usize,
    /// True if it would retract other values than were emitted.
    pub alters_results: bool,
    /// The number of restored states whose rows or columns are not those of their steps.
    changed_states: usize,
    /// True if a step of a sink or view that the checkpoint lists would begin without state.
    has_new_steps: bool,
    /// The same for the views and at-least-once sinks, if the checkpoint is too old to list those.
    may_have_new_steps: bool,
}

impl Fit {
    /// Scores `plan` against the checkpoint `stored`.
    pub fn new(plan: &Plan, stored: &Manifest) -> Self {
        let only_checkpoint = Stored { checkpoint: Some(stored.clone()), ..Stored::default() };
        let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
        let start =
            prepare(plan, only_checkpoint, &StartOptions::default(), Purpose::Fit, &context).unwrap_or_default();
        let checkpoint = start.checkpoint.as_ref().unwrap_or(stored);
        let matches = start.decision.matches;

        let is_listed = |output: &String| {
            stored.lineages.contains_key(output) || stored.sinks.iter().any(|sink| sink.step == *output)
        };
        let dropped = matches.iter().filter(|matched| matches!(matched.verdict, Verdict::Dropped | Verdict::Changed));
        let mut misfit = Misfit { dropped_states: dropped.count(), ..Misfit::default() };
        let mut states: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let outputs = plan.outputs_by_step();
        let exactly_once = plan.sinks().filter(|(_, sink)| !may_be_unlisted(sink));
        let exactly_once: BTreeSet<&String> = exactly_once.map(|(id, _)| &plan.steps[id].name).collect();

        // An old checkpoint may have had a sink that it does not list, but not one with a new step.
        let mut added = BTreeSet::new();
        for ((id, planned), matched) in plan.state_descriptors().into_iter().zip(&matches) {
            let outputs = &outputs[id];
            let Some(state) = checkpoint.steps.iter().find(|state| matched.takes.as_ref() == Some(&state.name)) else {
                misfit.has_new_steps |= outputs.iter().any(is_listed);
                added.extend(outputs.iter().filter(|output| !is_listed(output)));
                misfit.may_have_new_steps |=
                    stored.lineages.is_empty() && outputs.iter().any(|output| !exactly_once.contains(output));
                continue;
            };
            // The versions of a collection differ in the rounding of the window functions that are computed from it.
            misfit.alters_results |=
                planned.kind() == Some(Kind::CollectionInput) && planned.version != state.descriptor.version;
            let differences = &matched.differences;
            let has_other_columns = if let Action::Upsert { every, .. } = plan.steps[id].action {
                // A table has the columns that any query reads. Only an arrival order cannot always be added to its rows.
                let adds_order = differences.added.iter().any(|name| Position::is_column(name));
                let is_lost = adds_order && (every || stored.lineages.is_empty());
                misfit.dropped_states += usize::from(is_lost);
                is_lost || !differences.widened.is_empty()
            } else {
                matched.migration.is_some()
            };
            misfit.changed_states += usize::from(has_other_columns || differences.is_other_query());
            for output in outputs {
                states.entry(output.clone()).or_default().insert(state.name.clone());
            }
        }

        let lineages = plan.lineages(|step| step.name.clone());
        let unchanged = plan.outputs().filter_map(|id| {
            let name = &plan.steps[id].name;
            checkpoint.lineages.get(name)?.is_of_query(&lineages[&id].rows).then(|| name.clone())
        });
        Fit { misfit, states, unchanged: unchanged.filter(|name| !added.contains(name)).collect() }
    }

    /// True if each sink and view restores all the states that it does with `other`.
    pub fn keeps_as_much_as(&self, other: &Fit) -> bool {
        let keeps = |(output, states): (&String, &BTreeSet<String>)| {
            self.states.get(output).is_some_and(|own| own.is_superset(states))
        };
        other.states.iter().all(keeps)
            && self.misfit.changed_states <= other.misfit.changed_states
            && (other.misfit.alters_results || !self.misfit.alters_results)
    }
}
