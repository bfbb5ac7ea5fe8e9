//! Answers why a step is filled.

use super::{Change, Decider, GoingBack};
use crate::backfill::verdict::{Cause, Edit};
use highwater_plan::{Action, StepId};

impl Decider<'_> {
    /// The reason why step `id` is backfilled, computed again or written again. The first one that applies is the most telling.
    pub(super) fn why_filled(&self, id: StepId) -> Cause {
        let is_sink = matches!(self.plan.steps[id].action, Action::Sink(_));
        let edit = self.edited.get(&id).cloned().or_else(|| self.is_new(id).then_some(Edit::Query));
        if self.is_refilled(id) {
            Cause::Refill
        } else if self.is_affected(id) {
            Cause::GoingBack
        } else if self.is_new(id) && self.outputs_of(id).all(|output| self.is_new(output)) {
            Cause::New
        } else if self.has_new_target(id) {
            Cause::NewTarget
        } else if is_sink && let Some(change) = self.key_change(id) {
            Cause::NewKey(change)
        } else if let Some(edit) = edit {
            if self.change == Change::Upgrade { Cause::Upgrade } else { Cause::Edit(edit) }
        } else if self.is_outdated(id) {
            Cause::Outdated
        } else if self.gains_values(id) {
            Cause::AddedValues(self.matches[&id].differences.added.clone())
        } else if self.reopened.contains(&id) {
            Cause::ClosedWindows
        } else if matches!(self.going_back, GoingBack::No) {
            Cause::InputFilled
        } else {
            Cause::GoingBack
        }
    }
}
