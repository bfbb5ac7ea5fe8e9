//! Rows for which an expression fails behind a step with state, under [`ExpressionErrors::BadRecord`].

use crate::expr::{Expr, OverCall};
use crate::{Action, BadRecords, ExpressionErrors, Plan, Reduction, StepId, stateless_inputs, upstream};
use highwater_core::batch::Batch;
use highwater_core::error::Result;

impl Plan {
    /// The source as whose bad records step `id` leaves out the input rows for which an expression fails: the first one before it that has
    /// dead letters, else the first that skips bad records. None if such a row ends the run, or cannot get there.
    pub fn source_of_failing_rows(&self, id: StepId) -> Option<StepId> {
        if self.settings.expression_errors != ExpressionErrors::BadRecord
            || !self.may_fail_for_rows(id)
            || self.is_in_recursion(id)
            || self.is_behind_dead_letters(id)
        {
            return None;
        }
        let sources = self.sources_of(id);
        let first = |test: fn(&BadRecords) -> bool| {
            self.sources().find(|(id, source)| sources.contains(id) && test(&source.bad)).map(|(id, _)| id)
        };
        first(|bad| bad.dead_letters).or_else(|| first(|bad| bad.on_bad.is_tolerant()))
    }

    /// True if step `id` makes dead letters, or reads them.
    pub fn is_behind_dead_letters(&self, id: StepId) -> bool {
        upstream(&self.steps, id, |step| &step.inputs).any(|id| matches!(self.steps[id].action, Action::DeadLetters))
    }

    /// True if step `id` computes values from single input rows, and their sources have not tried that.
    fn may_fail_for_rows(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        let is_rehearsed = || {
            upstream(&self.steps, step.inputs[0].from, stateless_inputs)
                .all(|id| matches!(self.steps[id].action, Action::Source(_) | Action::Transform(_) | Action::Union))
        };
        let has = |test: fn(&Expr) -> bool| step.action.clone().expressions_mut().into_iter().any(|expr| test(expr));
        match &step.action {
            Action::Transform(_) | Action::PreAggregate(_) => {
                has(Expr::computes) && !has(Expr::is_conflict_check) && !is_rehearsed()
            }
            Action::Reduce(_) | Action::OverTime(_) => {
                has(Expr::computes) || step.action.window_functions().iter().any(OverCall::computes_arguments)
            }
            _ => false,
        }
    }
}

impl Action {
    /// Fails if a key, an argument or a filter of its aggregate or window functions does for one of the input `rows`.
    pub fn try_arguments(&self, rows: &Batch) -> Result<()> {
        match self {
            Action::PreAggregate(spec) => spec.try_expressions(rows),
            Action::Reduce(spec) if let Reduction::Aggregate(spec) = &spec.reduction => spec.try_expressions(rows),
            _ => self.window_functions().iter().try_for_each(|call| call.try_arguments(rows)),
        }
    }

    pub(crate) fn window_functions(&self) -> &[OverCall] {
        match self {
            Action::OverTime(spec) => &spec.calls,
            Action::Reduce(spec) if let Reduction::Over { calls, .. } = &spec.reduction => calls,
            _ => &[],
        }
    }
}
