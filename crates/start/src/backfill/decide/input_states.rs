//! Detects that a step's upstream state has been replaced, so that later retractions would not match the step's rows.

use super::Decider;
use crate::backfill::roles::{back_to_state, holds_rows, input_states, retracts};
use highwater_plan::state::Kind;
use highwater_plan::{Action, StepId};
use std::collections::BTreeSet;

impl Decider<'_> {
    /// True if the input changelog of step `id` comes from a backfilled or a different upstream state. The step then needs a backfill too,
    /// or it would get retractions of rows that it has never seen.
    pub(super) fn follows_new_changelog(&self, id: StepId) -> bool {
        let plan = self.plan;
        plan.steps[id].inputs.iter().any(|input| retracts(plan, input.from))
            && (back_to_state(plan, id).any(|before| self.filled.contains(&before)) || self.follows_other_state(id))
    }

    /// True if a restored state feeds step `id` in place of one that had other rows.
    pub(super) fn follows_other_state(&self, id: StepId) -> bool {
        let Some(stored) = self.stored.get(&id).filter(|_| !self.is_up_to_date(id)) else { return false };
        let exact_rows = |state: &String| {
            self.suppliers.manifest.lineages.get(state).filter(|stored| stored.is_exact()).map(|stored| &stored.rows)
        };
        let is_like = |new: &String, old: &String| {
            new == old || (exact_rows(new).is_some() && exact_rows(new) == exact_rows(old))
        };
        let mut present = input_states(self.plan, id).filter_map(|step| self.states.get(&step));
        self.lost_state(id, input_states(self.plan, id)).is_some()
            && present.any(|new| !stored.input_states.iter().any(|old| is_like(new, old)))
    }

    /// True if step `id` reads nothing but the changes of states that begin empty. Those would never retract the rows that it has.
    pub(super) fn follows_only_empty_states(&self, id: StepId) -> bool {
        let steps = &self.plan.steps;
        let has_rows =
            |before: &StepId| holds_rows(&steps[*before]) || matches!(steps[*before].action, Action::Source(_));
        steps[id].inputs.iter().all(|input| retracts(self.plan, input.from))
            && back_to_state(self.plan, id).filter(has_rows).all(|before| self.suppliers.empty.contains(&before))
    }

    /// True if step `id` reads and emits a changelog, and one of its upstream states has been replaced by an empty one.
    pub(super) fn follows_replaced_state(&self, id: StepId) -> bool {
        let is_new_changelog = |before| self.suppliers.empty.contains(&before) && retracts(self.plan, before);
        retracts(self.plan, id)
            && self.plan.steps[id].inputs.iter().any(|input| retracts(self.plan, input.from))
            && input_states(self.plan, id).any(is_new_changelog)
            && self.lost_state(id, input_states(self.plan, id)).is_some()
    }

    /// True if step `id` holds results of open windows that no step will update any more, because `EMIT CHANGES` was removed.
    pub(super) fn holds_abandoned_windows(&self, id: StepId) -> bool {
        let lost = self.lost_state(id, input_states(self.plan, id));
        let state = self.suppliers.manifest.steps.iter().find(|state| Some(&state.name) == lost);
        state.is_some_and(|state| matches!(state.descriptor.kind(), Some(Kind::OpenWindows | Kind::DropClosed)))
    }

    /// A state that fed step `id` at the checkpoint, and that none of `steps` restores.
    fn lost_state(&self, id: StepId, steps: impl Iterator<Item = StepId>) -> Option<&String> {
        let restoring = steps.filter(|step| !self.suppliers.empty.contains(step));
        let restored: BTreeSet<&String> = restoring.filter_map(|step| self.states.get(&step)).collect();
        self.stored.get(&id)?.input_states.iter().find(|state| !restored.contains(state))
    }
}
