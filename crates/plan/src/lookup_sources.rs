//! Sources that only supply rows to look up: the tables of `FOR SYSTEM_TIME AS OF PROCTIME()` that do not end, and others without event time.

use crate::{Action, Input, Old, Plan, PresentEpochs, Step, StepId, upstream};
use std::collections::BTreeSet;

impl Plan {
    /// For each processing-time temporal join: the sources of its probe side, and those of its build side.
    pub fn processing_time_joins(&self) -> impl Iterator<Item = [Vec<StepId>; 2]> {
        let joins = self.steps.iter().filter(|step| self.joins_present_rows(step));
        joins.map(|join| [0, 1].map(|side| self.sources_of(join.inputs[side].from)))
    }

    /// The build-side sources of the processing-time temporal join whose probe input is step `id`; empty if there is none.
    pub fn build_sources_for(&self, id: StepId) -> Vec<StepId> {
        let join = self.steps.iter().find(|step| self.joins_present_rows(step) && step.inputs[0].from == id);
        join.map_or_else(Vec::new, |join| self.sources_of(join.inputs[1].from))
    }

    /// The [`Plan::watermark_sources`] of step `id` that can hold its watermark back. An endless table without event time would do so for
    /// ever, so it is left out where no row of the step has its time from it.
    pub fn event_time_sources(&self, id: StepId) -> Vec<StepId> {
        let (step, mut sources) = (&self.steps[id], self.watermark_sources(id));
        let endless = |id: &StepId| match &self.steps[*id].action {
            Action::Source(source) if !source.source.bounded() => Some(source),
            _ => None,
        };
        let is_timed = |id: &StepId| endless(id).is_some_and(|source| source.time.is_some());
        let is_untimed = |id: &StepId| endless(id).is_some_and(|source| source.time.is_none());
        // In a union its rows never expire. Most steps would take them for late once all other tables have ended.
        let expires_others = step.retracts_expired_rows() || (step.row_ttl().is_some() && sources.iter().any(is_timed));
        if expires_others && !step.rules.has(Old::FewerTtls) && !sources.iter().all(is_untimed) {
            sources.retain(|source| !is_untimed(source));
        }
        let probing: BTreeSet<StepId> = upstream(&self.steps, id, |step| self.inputs_with_time(step)).collect();
        if sources.iter().all(|source| probing.contains(source)) {
            return sources;
        }
        let looked_up: BTreeSet<StepId> = self.processing_time_joins().flat_map(|[_, tables]| tables).collect();
        sources.retain(|source| !is_untimed(source) || probing.contains(source) || !looked_up.contains(source));
        sources
    }

    /// The inputs from which the rows of `step` may have their event time.
    fn inputs_with_time<'a>(&self, step: &'a Step) -> &'a [Input] {
        if self.joins_present_rows(step) { &step.inputs[..1] } else { &step.inputs }
    }

    fn joins_present_rows(&self, step: &Step) -> bool {
        matches!(step.action, Action::Join(_))
            && matches!(&self.steps[step.inputs[0].from].action, Action::CollectionInput(spec) if spec.presence == PresentEpochs::Own)
    }
}
