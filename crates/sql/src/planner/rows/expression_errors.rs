//! Gives the setting `expression_errors` its effect on the finished steps. Before that the planner has to recognise expressions.

use crate::planner::Planner;
use highwater_plan::{Action, ExpressionErrors, Step};

impl Planner<'_> {
    pub(in crate::planner) fn apply_expression_errors(&mut self) {
        let is_tolerant =
            |step: &Step| matches!(&step.action, Action::Source(source) if source.bad.on_bad.is_tolerant());
        match self.env.settings.expression_errors {
            ExpressionErrors::Null => {
                for step in &mut self.steps {
                    step.make_failures_null().expect("an operand keeps its type");
                }
            }
            ExpressionErrors::BadRecord if !self.steps.iter().any(is_tolerant) => self.warnings.push(
                "'expression_errors' is 'bad_record', but a bad record ends the run: give a table 'on_error' = 'skip' or 'dead_letter(t)'".to_owned(),
            ),
            ExpressionErrors::BadRecord | ExpressionErrors::Fail => {}
        }
    }
}
