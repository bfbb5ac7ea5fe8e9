//! Decides how the stored rows of a table get the columns that are new, computed differently or wider.

use super::Decider;
use crate::backfill::derived::is_derived;
use crate::backfill::roles::{back_to_state, holds_rows};
use crate::backfill::verdict::{Caveat, Refusal};
use highwater_plan::copies::source_of;
use highwater_plan::{Action, Position, StepId};
use std::collections::{BTreeMap, BTreeSet};

impl Decider<'_> {
    /// Finds the columns that the restored tables lack in some rows, since this edit or an earlier one.
    pub(super) fn find_lacking_columns(&mut self) {
        for &id in self.states.keys() {
            let Some(table) = source_of(self.plan, id) else { continue };
            let differences = &self.matches[&id].differences;
            let earlier = self.stored.get(&id).into_iter().flat_map(|stored| &stored.null_columns);
            let mut columns: BTreeSet<String> =
                earlier.chain(&differences.added).chain(&differences.redefined).cloned().collect();
            columns.retain(|name| self.plan.steps[id].schema.index_of(name).is_ok());
            // a snapshot has no order either
            if table.source.log().is_some() && columns.remove(Position::field().name()) {
                self.decision.caveats.insert(id, Caveat::NoArrivalOrder);
            }
            if !columns.is_empty() {
                self.suppliers.null_columns.insert(id, columns);
            }
        }
    }

    /// Lets each database table with a widened column take a snapshot: values may have been rounded, or rewritten by `ALTER TABLE`.
    pub(super) fn snapshot_widened_tables(&mut self) {
        for &id in self.states.keys().filter(|id| !self.matches[id].differences.widened.is_empty()) {
            let Some(table) = source_of(self.plan, id) else { continue };
            self.with_same_rows.insert(id);
            let may_skip_changes = self.options.drop_state || self.output_missing_changes(id).is_none();
            if is_derived(self.plan, id) && may_skip_changes && !self.options.from_now {
                self.decision.snapshots.insert(table.table.clone());
            }
        }
    }

    /// The restored tables that cannot keep their state, because a query would see placeholders in a NOT NULL column.
    pub(super) fn tables_with_placeholders(&self) -> Vec<StepId> {
        let has_placeholders = |id: &StepId| {
            let Some(table) = source_of(self.plan, *id) else { return false };
            let step = &self.plan.steps[*id];
            let is_completed = self.completed.contains(id) && !self.suppliers.held.contains(id);
            let stays_placeholder = |name: &String| match step.schema.column_with_name(name) {
                Some(_) if name == Position::field().name() => {
                    matches!(step.action, Action::Upsert { every: true, .. })
                        || self.suppliers.manifest.predates_lineages()
                }
                Some((column, field)) if !field.is_nullable() => {
                    !is_completed || !table.value_columns().contains(&column)
                }
                _ => false,
            };
            !self.suppliers.empty.contains(id) && self.matches[id].differences.added.iter().any(stays_placeholder)
        };
        self.states.keys().copied().filter(has_placeholders).collect()
    }

    /// Notes which tables get their lacking columns, and which steps have to wait for those.
    pub(super) fn note_completed_columns(&mut self) {
        let suppliers = &self.suppliers;
        let mut null_columns = suppliers.null_columns.clone();
        // rows that get no position now stay the oldest, since steps will hold them as such
        null_columns.values_mut().for_each(|columns| columns.retain(|name| !Position::is_column(name)));
        null_columns.retain(|id, columns| {
            let is_filled = suppliers.empty.contains(id) || self.completed.contains(id);
            !columns.is_empty() && !is_filled && !suppliers.takes_snapshot_anyway(*id)
        });
        let mut awaited = BTreeMap::new();
        for &id in &self.decision.backfill.takers {
            let [input] = self.plan.steps[id].inputs.as_slice() else { continue };
            let columns = suppliers.lacking_columns(id, input.from);
            if self.completed.contains(&input.from) && !columns.is_empty() && self.feeds_only_filled(id) {
                awaited.insert(id, columns);
            }
        }
        let backfill = &mut self.decision.backfill;
        backfill.completed_columns = self.completed.iter().map(|id| (*id, suppliers.columns_lacking_in(*id))).collect();
        backfill.awaited_columns = awaited;
        backfill.null_columns = null_columns;
    }

    /// True if the rows of step `id` reach no step that has kept its own. That would take rows of the past for new ones, if they were held back.
    fn feeds_only_filled(&self, id: StepId) -> bool {
        let with_rows = (0..self.plan.steps.len()).filter(|later| holds_rows(&self.plan.steps[*later]));
        let mut kept =
            with_rows.chain(self.plan.sinks().map(|(id, _)| id)).filter(|later| !self.filled.contains(later));
        self.filled.contains(&id) || !kept.any(|later| back_to_state(self.plan, later).any(|before| before == id))
    }

    /// An existing sink or view that a new snapshot of `table` would harm without the user's consent. It depends on the order, times or
    /// versions of the table's changes, and the snapshot skips the log since the checkpoint.
    pub(super) fn output_missing_changes(&self, table: StepId) -> Option<StepId> {
        if self.options.accept_gap || self.suppliers.takes_snapshot_anyway(table) {
            return None;
        }
        // a recomputed query is compared with a fresh run, which would have only a snapshot, too
        let starts_over = |output: StepId| {
            let mut states = self.upstream(output).filter(|id| holds_rows(&self.plan.steps[*id]));
            self.recomputes(output)
                && self.upstream(output).any(|id| self.is_outdated(id))
                && states.all(|id| is_derived(self.plan, id))
        };
        let mut continued = self.plan.outputs().filter(|output| !self.is_new(*output) && !starts_over(*output));
        continued.find(|output| self.suppliers.reads_arrival(*output, table))
    }

    pub(super) fn refuse_skipped_changes(&mut self) {
        for id in self.completed.clone() {
            if source_of(self.plan, id).is_some_and(|source| self.decision.snapshots.contains(&source.table))
                && let Some(output) = self.output_missing_changes(id)
            {
                self.refuse(id, Refusal::SkipsChanges(self.captions[output].clone()));
            }
        }
    }
}
