//! Keeps a new release from taking snapshots or replacing keys while nobody has asked for that (ADR 88).

use super::{Change, Decider};
use crate::backfill::lineages::sink_columns;
use crate::backfill::verdict::Refusal;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, SinkStep, StepId};

impl Decider<'_> {
    /// Refuses an upgrade whose corrections would load a database, or change the keys or delete the old rows in a target. All steps have been decided.
    pub(super) fn refuse_intrusive_upgrade(&mut self) {
        if self.change != Change::Upgrade || self.options.recompute || self.options.from_now {
            return;
        }
        let plan = self.plan;
        for id in 0..plan.steps.len() {
            let takes_snapshot =
                source_of(plan, id).is_some_and(|source| self.decision.snapshots.contains(&source.table));
            if takes_snapshot && !self.suppliers.takes_snapshot_anyway(id) {
                self.refuse(id, Refusal::UpgradeNeedsSnapshot);
            }
        }
        for (id, sink) in plan.sinks() {
            if !self.edited.contains_key(&id) || self.is_refilled(id) {
                continue;
            }
            if self.computes_key_differently(id, sink) {
                self.refuse(id, Refusal::UpgradeChangesKeys);
            } else if self.upstream(id).any(|step| self.begins_to_follow_clock(step)) {
                self.refuse(id, Refusal::UpgradeDeletesHistory);
            }
        }
    }

    fn begins_to_follow_clock(&self, id: StepId) -> bool {
        matches!(self.plan.steps[id].action, Action::TemporalFilter(_)) && !self.stored.contains_key(&id)
    }

    fn computes_key_differently(&self, id: StepId, sink: &SinkStep) -> bool {
        let step = &self.plan.steps[id];
        let columns = sink_columns(step, &self.plan.traces()[id]);
        let differs = |name: &String| self.stored[&id].sink_columns.get(name).is_some_and(|old| *old != columns[name]);
        sink.replaces_by_key() && sink.key.iter().any(|column| differs(step.schema.field(*column).name()))
    }
}
