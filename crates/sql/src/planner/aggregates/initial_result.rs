//! Chooses the aggregates without keys that emit their result for no rows in the first epoch.
//!
//! That changes no state's layout or lineage. An aggregate emits the result only if it has no group, and has one from then on.

use crate::planner::Planner;
use crate::text::settings::Dialect;
use highwater_core::batch::{Batch, batch_of, with_types};
use highwater_core::error::Result;
use highwater_plan::expr::{AggregateCall, Expr};
use highwater_plan::{Action, Aggregation, Grouping, Old, OutputColumn, Stage, Step, StepId, Transform};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Planner<'_> {
    /// Makes global aggregates emit a row before their first input, if they are upstream of a materialized view or of a join. A join
    /// with a scalar subquery would otherwise have no match until then, as it has in Flink.
    pub(in crate::planner) fn choose_initial_results(&mut self) {
        let is_joined = self.is_upstream_of(|action| matches!(action, Action::Join(_)));
        let is_served = self.is_upstream_of(|action| matches!(action, Action::View(_)));
        let is_written = self.is_upstream_of(|action| matches!(action, Action::Sink(_)));
        for id in 0..self.steps.len() {
            let step = &self.steps[id];
            let Action::Aggregate(spec) = &step.action else { continue };
            if !spec.keys.is_empty() || spec.grouping != Grouping::Updating || step.forgets() {
                continue;
            }
            // a ratio of two counts would stop the pipeline at every start
            let find = || self.find_failing_reader(id, empty_result(spec, step).as_ref(), &mut BTreeSet::new());
            let failing = is_served[id].then(find).flatten();
            let is_bounded_output = is_written[id] && self.steps.properties(id).sources.unbounded.is_none();
            let is_subquery = is_joined[id] && !step.rules.has(Old::NoEmptyResults) && step.row_ttl().is_none();
            match failing {
                // and behind a temporal filter, whenever the input pauses
                Some(reader) if spec.reads_changes() && self.steps.properties(id).sources.has_clock => {
                    self.warn_of_missing_result(id, "while it has no rows", reader);
                    self.hide_empty_result(id);
                }
                _ if self.env.dialect == Dialect::Flink => {}
                _ if is_subquery => self.steps[id].begins_with_result = true,
                _ if !is_served[id] || is_bounded_output => {}
                Some(reader) => self.warn_of_missing_result(id, "before its first row", reader),
                None => self.steps[id].begins_with_result = true,
            }
        }
    }

    /// Gives both halves of step `id`, a sum of changes, a result only while its first call counts some rows.
    fn hide_empty_result(&mut self, id: StepId) {
        for half in [self.steps[id].inputs[0].from, id] {
            if let Action::PreAggregate(spec) | Action::Aggregate(spec) = &mut self.steps[half].action {
                Arc::make_mut(spec).present = Some(0);
            }
        }
    }

    fn warn_of_missing_result(&mut self, id: StepId, when: &str, reader: StepId) {
        self.warnings.push(format!(
            "step \"{}\" has no result {when}, because step \"{}\" may fail for a count of 0 or a NULL. \
             Guard divisors with NULLIF, and columns that are NOT NULL with coalesce",
            self.steps[id].name, self.steps[reader].name
        ));
    }

    /// For each step: true if its rows reach a step whose action passes `test`.
    fn is_upstream_of(&self, test: fn(&Action) -> bool) -> Vec<bool> {
        let mut is_upstream = vec![false; self.steps.len()];
        for (id, step) in self.steps.iter().enumerate().rev() {
            let reaches = is_upstream[id] || test(&step.action);
            step.inputs.iter().for_each(|input| is_upstream[input.from] |= reaches);
        }
        is_upstream
    }

    /// A step downstream of `id` that may fail if that emits `row`. Where the row is unknown, as after a join, expressions are judged
    /// by their form, and `judged` collects the steps for which that is done.
    fn find_failing_reader(&self, id: StepId, row: Option<&Batch>, judged: &mut BTreeSet<StepId>) -> Option<StepId> {
        if row.map_or_else(|| !judged.insert(id), |row| row.num_rows() == 0) {
            return None;
        }
        let may_be_null = |column: usize| match row {
            Some(row) => row.columns().get(column).is_some_and(|values| values.null_count() > 0),
            None => self.steps[id].schema.fields().get(column).is_some_and(|field| field.is_nullable()),
        };
        let mut readers =
            self.steps.iter().enumerate().filter(|(_, step)| step.inputs.iter().any(|input| input.from == id));
        readers.find_map(|(reader, step)| {
            let mut row = row.cloned();
            match &step.action {
                Action::Transform(stages) => {
                    let mut input = &self.steps[id].schema;
                    for stage in stages {
                        let may_fail =
                            |expr: &Expr| expr.calls_external() || (row.is_none() && expr.may_divide_by_zero(input));
                        if stage.expressions().iter().any(may_fail) {
                            return Some(reader);
                        }
                        let Ok(next) = row.map_or(Ok(None), |row| apply(stage, &row)) else { return Some(reader) };
                        row = next;
                        input = &stage.schema;
                    }
                }
                Action::Sink(sink) => {
                    let needs_value =
                        |column: &usize| !step.schema.field(*column).is_nullable() || sink.key.contains(column);
                    return (0..step.schema.fields().len()).filter(needs_value).any(may_be_null).then_some(reader);
                }
                Action::Union | Action::Consolidate | Action::CollectionInput(_) | Action::NetChanges(_) => {}
                _ => row = None,
            }
            self.find_failing_reader(reader, row.as_ref(), judged)
        })
    }
}

/// The result of `step` for no rows, if it can be computed while the pipeline is planned.
fn empty_result(spec: &Aggregation, step: &Step) -> Option<Batch> {
    if spec.calls.iter().any(AggregateCall::is_external) {
        return None;
    }
    let results = spec.empty_group().ok()?.results().ok()?;
    let result = |column: &OutputColumn| match column {
        OutputColumn::Call(call) => Some(Arc::clone(&results[*call])),
        _ => None,
    };
    batch_of(Arc::clone(&step.schema), spec.output.iter().map(result).collect::<Option<_>>()?, 1).ok()
}

/// The output of `stage` for `row`. None if the stage is no filter or projection, or if its result is random.
fn apply(stage: &Stage, row: &Batch) -> Result<Option<Batch>> {
    match &stage.transform {
        _ if highwater_plan::is_volatile(stage) => Ok(None),
        Transform::Filter(keep) => keep.filter(row).map(Some),
        Transform::Project(values) => {
            let columns = values.iter().map(|value| value.evaluate(row)).collect::<Result<Vec<_>>>()?;
            batch_of(Arc::clone(&stage.schema), with_types(&columns, &stage.schema)?, row.num_rows()).map(Some)
        }
        _ => Ok(None),
    }
}
