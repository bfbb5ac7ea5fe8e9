//! Compares what became of failing rows with what a plan would do to their retractions.

use crate::manifest::{FailingRows, LeftOutRows};
use highwater_plan::{LeavingOut, Plan, StepId};

impl FailingRows {
    /// The rows that were left out, and whose retractions `plan` may let pass.
    pub fn no_longer_left_out(&self, plan: &Plan) -> Vec<&LeftOutRows> {
        let digests: Vec<String> = plan.steps_leaving_out_changes().into_iter().map(|step| step.digest).collect();
        self.left_out.values().filter(|rows| !digests.contains(&rows.expressions)).collect()
    }

    /// The steps of `plan` that would leave out the retractions of rows that have passed with NULL.
    pub fn newly_leaving_out(&self, plan: &Plan) -> Vec<StepId> {
        let guards = plan.guarded_formulas();
        let has_lost_guard =
            |step: &LeavingOut| self.guards.difference(&guards).any(|guarded| step.has_unguarded(guarded));
        let steps = plan.steps_leaving_out_changes().into_iter();
        steps.filter(|step| self.made_null || has_lost_guard(step)).map(|step| step.step).collect()
    }

    /// The failing rows with which `plan` begins, once it is accepted over these.
    pub fn continued_by(mut self, plan: &Plan) -> FailingRows {
        let steps = plan.steps_leaving_out_changes();
        for rows in std::mem::take(&mut self.left_out).into_values() {
            if let Some(step) = steps.iter().find(|step| step.digest == rows.expressions) {
                self.add(step, &rows.step, rows.count);
            }
        }
        self.guards.retain(|guarded| !steps.iter().any(|step| step.has_unguarded(guarded)));
        self.guards.extend(plan.guarded_formulas());
        self.guarded.clear();
        self.made_null = plan.makes_failing_changes_null() || (self.made_null && steps.is_empty());
        self
    }
}
