//! Chooses the steps that emit their changes once for each checkpoint, and not in every epoch.
//!
//! A worker that is short of memory emits earlier than the others, so the keys of such a step may be at different epochs. It therefore has
//! to be the last step that combines rows, and each key of a sink has to come from one worker. ADR 54 has the reasons.

use crate::copies::readers;
use crate::{Action, AggregateAlgorithm, ChangeMode, Emit, Plan, StepId, is_volatile, upstream};
use highwater_connector::{Changes, Delivery};

impl Plan {
    /// True if step `id` may treat all epochs up to the next checkpoint as one.
    pub fn emits_at_checkpoints(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        let properties = self.steps.properties(id);
        let can_merge_epochs = match &step.action {
            Action::Aggregate(spec) => step.aggregate_algorithm(spec) == AggregateAlgorithm::Updating,
            Action::Top(_) => true,
            Action::NetChanges(spec) => {
                // a copied table keeps its changes
                let origin = &self.steps[properties.changelog.origin].action;
                spec.mode == ChangeMode::Newest
                    && (origin.over_collections() || matches!(origin, Action::Aggregate(_) | Action::Top(_)))
            }
            _ => false,
        };
        can_merge_epochs
            && step.emit == Emit::Updating
            && step.expiry.is_none()
            // after a step that forgets, a retraction need not cancel an earlier row
            && !properties.retention.may_forget
            && self.only_committed_rows_are_read(id)
    }

    /// True if sink `id` may miss the rows that its keys have between two checkpoints.
    pub fn skips_intermediate_rows(&self, id: StepId) -> bool {
        upstream(&self.steps, id, |step| &step.inputs).any(|step| self.emits_at_checkpoints(step))
    }

    /// True if the changes of step `id` go row by row into sinks that keep the newest row of each key, and publish only at commits.
    fn only_committed_rows_are_read(&self, id: StepId) -> bool {
        readers(self, id).all(|(reader, step)| match &step.action {
            Action::Sink(sink) => {
                sink.delivery == Delivery::ExactlyOnce
                    && matches!(sink.sink.changes(), Changes::Upsert | Changes::Keyed)
                    && !sink.key.is_empty()
                    && self.steps.properties(id).keys.is_unique(&sink.key)
                    && self.source_of_refused_rows(reader).is_none()
            }
            Action::Transform(stages) => {
                !stages.iter().any(is_volatile)
                    && !step.action.calls_external()
                    && self.source_of_failing_rows(reader).is_none()
                    && self.only_committed_rows_are_read(reader)
            }
            Action::Consolidate => self.only_committed_rows_are_read(reader),
            Action::NetChanges(_) => {
                // the deletion of `Ann` must not come in a later epoch than the row of `ann`, which another worker may emit
                let has_equivalent_keys = readers(self, reader).any(|(_, next)| match &next.action {
                    Action::Sink(sink) => sink.sink.equivalent_keys().is_some(),
                    _ => false,
                });
                !has_equivalent_keys && self.only_committed_rows_are_read(reader)
            }
            _ => false,
        })
    }
}
