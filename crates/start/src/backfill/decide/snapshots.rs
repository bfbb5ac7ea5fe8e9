//! Decides how steps and sinks that already have rows follow a table's new snapshot.

use super::Decider;
use crate::backfill::dropped_tables::DroppedTable;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, SourceStep, StepId, upstream};

impl Decider<'_> {
    /// The tables upstream of step `id` whose stored rows are converted to new types.
    pub(super) fn converted_tables(&self, id: StepId) -> impl Iterator<Item = &DroppedTable> {
        self.plan.sources_of(id).into_iter().filter_map(|source| self.decision.backfill.converted.get(&source))
    }

    /// Lets the keyed sinks that are written again wait for snapshots.
    pub(super) fn await_snapshots(&mut self) {
        let plan = self.plan;
        let awaited = self.decision.backfill.awaited_columns.clone();
        for (id, _) in plan.sinks().filter(|(_, sink)| sink.replaces_by_key()) {
            if self.decision.backfill.corrected.contains_key(&id) {
                self.await_new_tables(id);
                continue;
            }
            let input = &plan.steps[plan.steps[id].inputs[0].from];
            if !self.filled.contains(&id) || !matches!(input.action, Action::NetChanges(_)) {
                continue;
            }
            // The former keys are unknown. To delete those that the snapshot no longer gives, the query has to see the incomplete rows.
            let has_same_keys = self.has_same_keys(id);
            let awaits_snapshot = |reader: &StepId| {
                awaited.contains_key(reader)
                    && source_of(plan, plan.steps[*reader].inputs[0].from)
                        .is_some_and(|source| self.decision.snapshots.contains(&source.table))
            };
            let before = upstream(&plan.steps, id, |step| &step.inputs);
            let readers: Vec<StepId> = before.filter(|reader| has_same_keys && awaits_snapshot(reader)).collect();
            if !readers.is_empty() || self.converted_tables(id).next().is_some() {
                self.decision.backfill.deferred.insert(id);
            }
            self.decision.backfill.awaited_columns.retain(|reader, _| !readers.contains(reader));
        }
    }

    /// Lets sink `id` wait for the first snapshots of its tables. A join with a new table would otherwise empty it for a while.
    fn await_new_tables(&mut self, id: StepId) {
        let read = self.plan.sources_of(id);
        for (_, SourceStep { table, source, .. }) in self.plan.sources().filter(|(source, _)| read.contains(source)) {
            let is_new = self.suppliers.manifest.sources.iter().all(|saved| saved.table != *table);
            if is_new && source.log().is_some() && !source.skips_earlier_rows() {
                self.decision.backfill.awaited_tables.insert(table.clone());
            }
        }
    }
}
