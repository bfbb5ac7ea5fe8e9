//! What a run's checkpoints record of each state, sink and view, for the decision at the next start.

use super::derived::is_derived;
use super::inexact::ageing_steps;
use super::roles::{Backfill, holds_rows, input_states};
use crate::captions::describe_steps;
use highwater_checkpoint::manifest::StoredLineage;
use highwater_plan::{Action, Emit, Lineage, Plan, SourceStep, Step, StepId, Trace};
use std::collections::BTreeMap;

impl Backfill {
    /// The lineages that the run's checkpoints have, by the `name` that each step has in them.
    pub fn lineages(&self, plan: &Plan, name: impl Fn(&Step) -> String) -> BTreeMap<String, StoredLineage> {
        let outputs = plan.outputs_by_step();
        let captions = describe_steps(plan);
        let ageing = ageing_steps(plan);
        let traces = plan.traces();
        let stored = |(id, lineage): (StepId, Lineage)| {
            let step = &plan.steps[id];
            let mut stored = StoredLineage {
                rows: lineage.rows,
                keys: lineage.keys,
                keys_of_state: lineage.keys_of_state,
                null_columns: self.null_columns.get(&id).cloned().unwrap_or_default(),
                input_states: input_states(plan, id).map(|before| name(&plan.steps[before])).collect(),
                outputs: outputs[id].clone(),
                has_gap: self.with_gaps.contains(&id),
                began_late: self.began_late.contains(&id),
                needs_refill: self.needs_refill.contains(&id),
                // a state without rows has nothing to lose
                is_derived: Some(is_derived(plan, id) || (step.has_state() && !holds_rows(step))),
                caption: captions[id].clone(),
                ..StoredLineage::default()
            };
            if matches!(step.action, Action::Sink(_) | Action::View(_)) {
                stored.sources = tables_of(plan, id).map(|source| source.identity().to_owned()).collect();
            }
            if matches!(step.action, Action::Sink(_)) {
                stored.sink_rows = traces[id].rows();
                stored.sink_columns = sink_columns(step, &traces[id]);
            }
            // appended rows are history, which no later start corrects
            let appends =
                matches!(&step.action, Action::Sink(sink) if !sink.replaces_by_key() && step.emit != Emit::Updating);
            if let Some(known) = self.outdated.get(&id).filter(|_| !appends) {
                stored.ages_out = ageing.contains(&id);
                stored.latest_query = std::mem::take(&mut stored.rows);
                if !known.keys {
                    stored.keys.clear();
                }
                if !known.keys_of_state {
                    stored.keys_of_state.clear();
                }
            }
            (name(step), stored)
        };
        plan.lineages(&name).into_iter().map(stored).collect()
    }
}

/// The tables that step `id` reads.
pub(super) fn tables_of(plan: &Plan, id: StepId) -> impl Iterator<Item = &SourceStep> {
    plan.sources_of(id).into_iter().filter_map(|source| match &plan.steps[source].action {
        Action::Source(step) => Some(step),
        _ => None,
    })
}

/// The lineage of each column of the sink `step`, by its name.
pub(super) fn sink_columns(step: &Step, trace: &Trace) -> BTreeMap<String, String> {
    step.schema.fields().iter().map(|field| field.name().clone()).zip(trace.columns.iter().cloned()).collect()
}
