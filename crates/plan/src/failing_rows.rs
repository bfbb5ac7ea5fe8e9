//! Rows for which an expression fails behind a step with state, under [`ExpressionErrors::BadRecord`].

use crate::canonical::{Encoder, Formula, Mode, Scope, named_columns, node};
use crate::expr::{Expr, OverCall};
use crate::{Action, BadRecords, Emit, ExpressionErrors, Plan, Reduction, StepId, stateless_inputs, upstream};
use arrow::datatypes::Schema;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::collections::BTreeSet;

/// A step that leaves out failing rows which may be retracted later.
#[derive(Debug)]
pub struct LeavingOut {
    /// The step.
    pub step: StepId,
    /// A digest of its expressions, under which a manifest counts those rows. Steps with equal digests leave out the same rows.
    pub digest: String,
    /// The expressions that decide which rows.
    expressions: Vec<Fallible>,
}

/// An expression or window function that may fail.
#[derive(Debug)]
struct Fallible {
    formula: Formula,
    /// A digest of the formula, its guards and the exact types of its casts.
    digest: String,
}

impl Fallible {
    fn new(schema: &Schema, encode: impl FnOnce(&mut Encoder, Scope) -> String) -> Fallible {
        let mut encoder = Encoder { includes_code: false, ..Encoder::new(Mode::Formula) };
        let formula = node("formula", [encode(&mut encoder, Scope { columns: &named_columns(schema), schema })]);
        let digest = node(&formula, encoder.guards.iter().chain(&encoder.casts));
        Fallible { formula: Formula { digest: formula, guards: encoder.guards }, digest }
    }
}

impl LeavingOut {
    /// True if it would leave out rows that have passed the `guarded` formula with NULL, because it lacks one of its guards.
    pub fn has_unguarded(&self, guarded: &Formula) -> bool {
        self.expressions.iter().any(|own| guarded.is_guarded_form_of(&own.formula))
    }
}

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
        self.tolerant_source(id)
    }

    /// As [`Plan::source_of_failing_rows`], for the rows that sink `id` refuses.
    pub fn source_of_refused_rows(&self, id: StepId) -> Option<StepId> {
        let is_rehearsed = !self.reads_changes(id) && self.reads_sources_without_state(id);
        if self.settings.expression_errors != ExpressionErrors::BadRecord
            || is_rehearsed
            || self.is_behind_dead_letters(id)
        {
            return None;
        }
        self.tolerant_source(id)
    }

    fn tolerant_source(&self, id: StepId) -> Option<StepId> {
        let sources = self.sources_of(id);
        let first = |test: fn(&BadRecords) -> bool| {
            self.sources().find(|(id, source)| sources.contains(id) && test(&source.bad)).map(|(id, _)| id)
        };
        first(|bad| bad.dead_letters).or_else(|| first(|bad| bad.on_bad.is_tolerant()))
    }

    /// The steps that leave out failing rows which may be retracted later. A source does so for the steps that it tries.
    pub fn steps_leaving_out_changes(&self) -> Vec<LeavingOut> {
        let leaving_out = |id: StepId| {
            let deciding: Vec<StepId> = match &self.steps[id].action {
                Action::Source(source) if source.bad.on_bad.is_tolerant() && self.steps[id].emit == Emit::Updating => {
                    self.computing_over_changes().filter(|step| self.is_tried_by(*step, id)).collect()
                }
                _ => Vec::from_iter(self.source_of_failing_rows(id).map(|_| id).filter(|id| self.reads_changes(*id))),
            };
            let expressions: Vec<Fallible> = deciding.iter().flat_map(|step| self.expressions_of(*step)).collect();
            let digest = node("leaving out", BTreeSet::from_iter(expressions.iter().map(|own| &own.digest)));
            (!deciding.is_empty()).then_some(LeavingOut { step: id, digest, expressions })
        };
        let steps = (0..self.steps.len()).filter(|_| self.settings.expression_errors == ExpressionErrors::BadRecord);
        steps.filter_map(leaving_out).collect()
    }

    /// True if a row that may be retracted later can get NULL from the setting for an operation that fails.
    pub fn makes_failing_changes_null(&self) -> bool {
        self.settings.expression_errors == ExpressionErrors::Null && self.computing_over_changes().next().is_some()
    }

    /// The expressions over rows that may be retracted later which have TRY_CAST or NULLIF.
    pub fn guarded_formulas(&self) -> BTreeSet<Formula> {
        let formulas = self.expressions_over_changes().map(|expression| expression.formula);
        formulas.filter(|formula| !formula.guards.is_empty()).collect()
    }

    fn expressions_over_changes(&self) -> impl Iterator<Item = Fallible> {
        self.computing_over_changes().flat_map(|step| self.expressions_of(step))
    }

    fn computing_over_changes(&self) -> impl Iterator<Item = StepId> {
        (0..self.steps.len()).filter(|id| self.computes(*id) && self.reads_changes(*id))
    }

    /// The expressions of step `id` that may fail.
    fn expressions_of(&self, id: StepId) -> Vec<Fallible> {
        let step = &self.steps[id];
        let input = &self.steps[step.inputs[0].from].schema;
        let of_call = |call: &OverCall| Fallible::new(input, |encoder, scope| encoder.window_function(call, scope));
        let mut found: Vec<Fallible> = step.action.window_functions().iter().map(of_call).collect();
        let mut add = |expr: &Expr, schema: &Schema| {
            if expr.computes() {
                found.push(Fallible::new(schema, |encoder, scope| encoder.expr(expr, scope)));
            }
        };
        if let Action::Transform(stages) = &step.action {
            for (stage, schema) in
                stages.iter().zip([input].into_iter().chain(stages.iter().map(|stage| &stage.schema)))
            {
                stage.expressions().iter().for_each(|expr| add(expr, schema));
            }
        } else {
            let schema = if let Action::PreAggregate(spec) = &step.action { &spec.input } else { input };
            step.action.clone().expressions_mut().into_iter().for_each(|expr| add(expr, schema));
        }
        found
    }

    fn reads_changes(&self, id: StepId) -> bool {
        self.steps[self.steps[id].inputs[0].from].emit == Emit::Updating
    }

    /// True if `source` tries the expressions of step `id` before it emits a row.
    fn is_tried_by(&self, id: StepId, source: StepId) -> bool {
        self.is_rehearsed(id)
            && upstream(&self.steps, self.steps[id].inputs[0].from, stateless_inputs).any(|from| from == source)
    }

    /// True if step `id` makes dead letters, or reads them.
    pub fn is_behind_dead_letters(&self, id: StepId) -> bool {
        self.steps.properties(id).sources.has_dead_letters
    }

    /// True if step `id` computes values from single input rows, and their sources have not tried that.
    fn may_fail_for_rows(&self, id: StepId) -> bool {
        self.computes(id) && !self.is_rehearsed(id)
    }

    /// True if step `id` computes values from single input rows.
    fn computes(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        let has = |test: fn(&Expr) -> bool| step.action.clone().expressions_mut().into_iter().any(|expr| test(expr));
        match &step.action {
            // a row for which such a call fails has that as its result, and the next step fails for it
            action if action.calls_external() && self.settings.expression_errors != ExpressionErrors::Fail => false,
            Action::Transform(_) | Action::PreAggregate(_) => has(Expr::computes) && !has(Expr::is_uniqueness_check),
            Action::Reduce(_) | Action::OverTime(_) | Action::OverWithinTtl(_) => {
                has(Expr::computes) || step.action.window_functions().iter().any(OverCall::computes_arguments)
            }
            _ => false,
        }
    }

    /// True if all input rows of step `id` come from sources without state, and these can try its expressions.
    fn is_rehearsed(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        matches!(step.action, Action::Transform(_) | Action::PreAggregate(_))
            && !step.action.calls_external()
            && self.reads_sources_without_state(id)
    }

    /// True if the sources can compute all input rows of step `id` from single records.
    fn reads_sources_without_state(&self, id: StepId) -> bool {
        let can_be_tried = |action: &Action| {
            matches!(action, Action::Source(_) | Action::Transform(_) | Action::Union) && !action.calls_external()
        };
        upstream(&self.steps, self.steps[id].inputs[0].from, stateless_inputs)
            .all(|id| can_be_tried(&self.steps[id].action))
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

    /// The calls with OVER that the step computes.
    pub fn window_functions(&self) -> &[OverCall] {
        match self {
            Action::OverTime(spec) => &spec.calls,
            Action::Reduce(spec) if let Reduction::Over { calls, .. } = &spec.reduction => calls,
            Action::OverWithinTtl(spec) if let Reduction::Over { calls, .. } = &spec.reduce.reduction => calls,
            _ => &[],
        }
    }
}
