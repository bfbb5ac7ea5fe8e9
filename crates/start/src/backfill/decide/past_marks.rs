//! Decides at which watermarks the steps that are computed again end their past.
//!
//! A sink that gets no past has the windows up to the watermark of the state that has fed it. That is not the watermark of the splits: it is
//! behind them while a source is searched for partitions, and ahead of them while they are idle or new. A step that ended its past anywhere
//! else would lose the windows in between, or write them twice.

use super::{Decider, GoingBack};
use crate::backfill::lineages::tables_of;
use crate::backfill::roles::{PastMark, emits_by_watermark, holds_rows};
use crate::backfill::undo::step_of_target;
use crate::backfill::verdict::Reason;
use highwater_checkpoint::manifest::{Manifest, StepState};
use highwater_core::time::Watermark;
use highwater_plan::state::StateDescriptor;
use highwater_plan::{Action, StepId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

type Marks = BTreeMap<StepId, Vec<Option<PastMark>>>;

impl Decider<'_> {
    /// Sets the [`past_marks`](crate::backfill::roles::Backfill::past_marks). All steps have been decided.
    pub(super) fn mark_ends_of_past(&mut self) {
        let plan = self.plan;
        let closing = Vec::from_iter((0..plan.steps.len()).filter(|id| emits_by_watermark(&plan.steps[*id])));
        let is_computed = |id: &StepId| self.is_rebuilt(*id) || self.decision.backfill.repeated.contains(id);
        if !closing.iter().any(is_computed) {
            return;
        }

        let descriptors = plan.state_descriptors();
        let mut marks = Marks::new();
        let mut in_conflict = Vec::new();
        for id in closing {
            let Some(descriptor) = descriptors.get(&id) else { continue };
            let catching_up = Vec::from_iter(
                self.outputs_of(id).filter(|sink| self.decision.backfill.catch_up.first_segments.contains_key(sink)),
            );
            let last = self.last_mark(id, descriptor);
            let at_stops = self.stops.iter().map(|stop| self.mark_at(stop, descriptor, &catching_up));
            let exact = at_stops.chain([last]).map(|mark| mark.map(|limit| PastMark { limit, is_exact: true }));
            let mut own = Vec::from_iter(
                exact.enumerate().map(|(segment, mark)| mark.or_else(|| self.limit_by_inputs(id, segment, &marks))),
            );
            for segment in (1..own.len()).rev() {
                if let Some(PastMark { limit, .. }) = own[segment]
                    && own[segment - 1].is_none_or(|earlier| earlier.limit > limit)
                {
                    own[segment - 1] = Some(PastMark { limit, is_exact: false });
                }
            }
            marks.insert(id, own);

            let needs_closed_windows = |output: StepId| !self.has_earlier_results(id, output);
            if last.is_some_and(|mark| !mark.is_none())
                && self.is_rebuilt(id)
                && self.reads_new_source(id)
                && self.outputs_of(id).any(needs_closed_windows)
            {
                in_conflict.push(id);
            }
        }
        marks.retain(|id, own| is_computed(id) && own.iter().any(Option::is_some));
        self.decision.backfill.past_marks = marks;
        self.reasons.extend(in_conflict.into_iter().map(|id| (id, Reason::SharesClosedWindows)));
    }

    fn is_rebuilt(&self, id: StepId) -> bool {
        self.suppliers.empty.contains(&id) || self.decision.backfill.catch_up.rewound.contains_key(&id)
    }

    fn reads_new_source(&self, id: StepId) -> bool {
        tables_of(self.plan, id).any(|table| table.time.is_some() && !self.suppliers.has_read(&table.table))
    }

    /// The watermark up to which the readers of step `id` have its results at the newest checkpoint. None if they all get its past.
    fn last_mark(&self, id: StepId, descriptor: &StateDescriptor) -> Option<Watermark> {
        let manifest = self.suppliers.manifest;
        let own = self.states.get(&id).and_then(|name| manifest.steps.iter().find(|state| state.name == *name));
        if !self.is_rebuilt(id) {
            return own.map(|state| state.watermark);
        }
        let outputs = Vec::from_iter(self.outputs_of(id).filter(|output| self.has_earlier_results(id, *output)));
        let newest = if let GoingBack::Undo { newest, .. } = self.going_back { newest } else { manifest };
        // All rows of a new source would be late at the end of time.
        self.mark_at(newest, descriptor, &outputs).filter(|mark| *mark != Watermark::END || !self.reads_new_source(id))
    }

    /// True if a state or sink between step `id` and `output` has results of that step already, and does not get them again.
    fn has_earlier_results(&self, id: StepId, output: StepId) -> bool {
        let catch_up = &self.decision.backfill.catch_up;
        let keeps_rows = |later: StepId| match &self.plan.steps[later].action {
            Action::Sink(_) => {
                self.is_continued_sink(later) || !(self.is_rebuilt(later) || catch_up.keyed_sinks.contains(&later))
            }
            _ => holds_rows(&self.plan.steps[later]) && !self.is_rebuilt(later),
        };
        let reads_step = |later: StepId| later != id && self.upstream(later).any(|before| before == id);
        self.upstream(output).any(|later| !self.is_new(later) && keeps_rows(later) && reads_step(later))
    }

    /// The watermark of the state that has done the work of the step with this `descriptor` for `outputs` at the checkpoint `manifest`.
    fn mark_at(&self, manifest: &Manifest, descriptor: &StateDescriptor, outputs: &[StepId]) -> Option<Watermark> {
        let name_of = |output: &StepId| step_of_target(manifest, self.plan, *output).or(self.stored_names.get(output));
        let names = Vec::from_iter(outputs.iter().filter_map(name_of));
        let is_candidate = |state: &&StepState| {
            let lineage = manifest.lineages.get(&state.name);
            lineage.is_some_and(|lineage| names.iter().any(|name| lineage.outputs.contains(*name)))
                && (state.descriptor.kind == descriptor.kind || state.watermark.moment().is_some())
        };
        let likeness = |StepState { descriptor: stored, watermark, .. }: &&StepState| {
            let has_same_parameters = stored.parameters.lineage == descriptor.parameters.lineage;
            let has_same_input = (stored.rows == descriptor.rows, stored.origin == descriptor.origin);
            (stored.kind == descriptor.kind, has_same_input, has_same_parameters, Reverse(*watermark))
        };
        manifest.steps.iter().filter(is_candidate).max_by_key(likeness).map(|state| state.watermark)
    }

    /// The limit that the `marks` of earlier steps set for step `id` in `segment`. Their further results would otherwise be late for it.
    fn limit_by_inputs(&self, id: StepId, segment: usize, marks: &Marks) -> Option<PastMark> {
        let steps = &self.plan.steps;
        let limit_of = |before: StepId| {
            let mark = marks.get(&before)?[segment]?.limit;
            let behind = (steps[id].lateness - steps[before].lateness).max(0);
            Some(mark.moment().map_or(mark, |moment| Watermark::at(moment.saturating_sub(behind))))
        };
        self.upstream(id).filter_map(limit_of).min().map(|limit| PastMark { limit, is_exact: false })
    }
}
