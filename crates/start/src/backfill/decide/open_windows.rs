//! Chooses the rankings, joins and aggregates over open windows that a recomputation rebuilds although they have not changed (ADR 56).
//!
//! These steps have forgotten the closed windows, and no single operator could repeat them. So if a later step needs those, they start
//! empty, and all their readers are written again.

use super::{Change, Decider};
use crate::backfill::roles::holds_rows;
use crate::backfill::supply::{Supplies, Supply, is_within_open_windows};
use highwater_plan::{Action, StepId};
use std::collections::BTreeSet;

impl Decider<'_> {
    pub(super) fn choose_reopened(&mut self) {
        if self.suppliers.manifest.predates_lineages() {
            return;
        }
        let mut needed = BTreeSet::new();
        for (id, step) in self.plan.steps.iter().enumerate().rev() {
            let keeps_rows = holds_rows(step) || matches!(step.action, Action::Sink(_));
            let is_rebuilt = keeps_rows
                && (self.is_new(id) || self.is_outdated(id) || self.is_refilled(id) || self.has_new_target(id))
                && (self.is_told_to_recompute(id) || (self.reopens_by_default() && self.recomputes(id)));
            let is_reopened = needed.contains(&id) && keeps_rows && self.can_reopen(id);
            if is_reopened {
                self.reopened.insert(id);
            }
            if is_rebuilt || is_reopened || (needed.contains(&id) && !keeps_rows) {
                needed.extend(step.inputs.iter().map(|input| input.from));
            }
        }
    }

    /// True if an edited query gets its closed windows without `--recompute`.
    pub(super) fn reopens_by_default(&self) -> bool {
        self.change != Change::Unedited && self.undo().is_none()
    }

    /// True if `--recompute` would rebuild a step that has only a part of these `supplies`.
    pub(super) fn could_reopen(&self, supplies: &Supplies) -> bool {
        let is_partial = |(id, supply): (&StepId, &Supply)| supply.missing().is_some() && self.can_reopen(*id);
        !self.options.recompute && supplies.by_step.iter().any(is_partial)
    }

    /// True if step `id` works over open windows, and none of its sinks would get rows twice.
    pub(super) fn can_reopen(&self, id: StepId) -> bool {
        let step = &self.plan.steps[id];
        let takes_rows_again = |output: StepId| match &self.plan.steps[output].action {
            Action::Sink(sink) if !self.is_new(output) => {
                sink.replaces_by_key() && (self.can_correct(output) || self.is_refilled(output))
            }
            _ => true,
        };
        (matches!(step.action, Action::DropClosed(_)) || is_within_open_windows(self.plan, id))
            && self.outputs_of(id).all(takes_rows_again)
    }
}
