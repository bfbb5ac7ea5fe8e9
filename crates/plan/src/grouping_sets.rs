//! Finds the pre-aggregations that can compute their grouping sets from the finest one.
//!
//! A plan describes grouping sets as one aggregate over a union, which has a projection of the input for each set. The identity of stored
//! state depends on that shape, so it stays. But the projections differ only in which keys are constants. The runtime therefore skips them,
//! aggregates the input once by all keys, and derives the partial results of each set from those.

use crate::copies::readers;
use crate::expr::{AggregateCall, Expr};
use crate::{
    Action, Aggregation, Emit, Grouping, Plan, Step, StepId, Transform, WEIGHT, Windows, is_volatile, upstream,
};
use arrow::datatypes::{DataType, FieldRef, Schema};
use highwater_core::batch::with_weight;
use std::sync::Arc;

/// A branch projects, assigns windows and projects again. Inlining a longer chain could make its expressions very large.
const STAGES_MAX: usize = 3;

/// The indexes by which inlined expressions read `window_start`, `window_end` and `window_time`. No input has such columns.
const WINDOW_COLUMNS: [usize; 3] = [usize::MAX - 2, usize::MAX - 1, usize::MAX];

/// A pre-aggregation of grouping sets.
#[derive(Debug)]
pub struct GroupingSets {
    /// The projections that are skipped, one for each set. They all read the same step.
    pub branches: Vec<StepId>,
    /// The projections between their unions, which only copy columns and are skipped, too.
    pub copies: Vec<StepId>,
    /// The aggregation of that step's rows by all keys.
    pub finest: Arc<Aggregation>,
    /// For each set, its values of the pre-aggregation's keys.
    pub sets: Vec<Vec<SetKey>>,
    /// The windows that the branches assign. `finest` then groups by their panes.
    pub windows: Option<Windows>,
}

/// The value of a key in one grouping set.
#[derive(Debug, Clone)]
pub enum SetKey {
    /// The n-th key of the finest set.
    Grouped(usize),
    /// An expression without columns: NULL, or the grouping id.
    Constant(Expr),
}

impl SetKey {
    /// True if it is key `n` of the finest set.
    pub fn is_grouped(&self, n: usize) -> bool {
        matches!(self, SetKey::Grouped(own) if *own == n)
    }
}

impl Plan {
    /// The grouping sets of step `id`, if it is a pre-aggregation that computes them from the finest one.
    pub fn grouping_sets(&self, id: StepId) -> Option<GroupingSets> {
        let Action::PreAggregate(spec) = &self.steps[id].action else { return None };
        let (branches, copies) = self.branches_of(id)?;
        let needs_single_rows = spec.present.is_some() && self.gets_unknown_retractions(id + 1);
        if needs_single_rows || !spec.calls.iter().all(is_cheap_to_merge) {
            return None;
        }
        let from = &self.steps[self.steps[branches[0]].inputs[0].from];
        let input = if from.emit == Emit::Updating { with_weight(&from.schema) } else { Arc::clone(&from.schema) };
        let inlined: Vec<Branch> = branches.iter().map(|id| Branch::of(self, *id)).collect::<Option<_>>()?;
        let windows = inlined[0].windows;
        let grouping = inlined[0].grouping(spec.grouping)?;
        if inlined.iter().any(|branch| branch.windows != windows || branch.grouping(spec.grouping) != Some(grouping)) {
            return None;
        }
        let mut calls = spec.calls.to_vec();
        for expr in calls.iter_mut().flat_map(AggregateCall::expressions_mut) {
            let values: Vec<Expr> = inlined.iter().map(|branch| branch.value(expr)).collect::<Option<_>>()?;
            *expr = values.iter().all(|value| is_same(value, &values[0])).then(|| values[0].clone())?;
        }
        let mut keys = Vec::new();
        let sets: Vec<_> = inlined.iter().map(|branch| branch.set(spec, &mut keys)).collect::<Option<_>>()?;
        // the combinations of keys that no set asks for can be far more than the groups of all sets
        if !sets.iter().any(|set| (0..keys.len()).all(|n| set.iter().any(|key| key.is_grouped(n)))) {
            return None;
        }
        let finest =
            Aggregation { input, keys, calls: calls.into(), grouping, output: Vec::new(), present: spec.present };
        let windows = windows.map(|(_, windows)| windows);
        Some(GroupingSets { branches, copies, finest: Arc::new(finest), sets, windows })
    }

    /// The inputs of the unions before step `id`, if they all read the same step, and nothing else needs their rows.
    /// Also returns the [copies](GroupingSets::copies).
    fn branches_of(&self, id: StepId) -> Option<(Vec<StepId>, Vec<StepId>)> {
        let union = self.steps[id].inputs[0].from;
        let is_union = |step: &Step| matches!(step.action, Action::Union);
        let is_copy = |step: &Step| only_copies(step) && is_union(&self.steps[step.inputs[0].from]);
        let tree: Vec<StepId> =
            upstream(&self.steps, union, |step| if is_union(step) || is_copy(step) { &step.inputs } else { &[] })
                .collect();
        let projections = tree.iter().copied().filter(|part| !is_union(&self.steps[*part]));
        let (copies, branches): (Vec<_>, Vec<_>) = projections.partition(|part| is_copy(&self.steps[*part]));
        let input_of = |branch: StepId| self.steps[branch].inputs.first().map(|input| input.from);
        let can_be_skipped = |part: &StepId| {
            let edges = readers(self, *part).flat_map(|(_, reader)| &reader.inputs);
            edges.filter(|input| input.from == *part).count() == 1
                && has_same_types(&self.steps[*part].schema, &self.steps[union].schema)
                && self.source_of_failing_rows(*part).is_none()
        };
        let applies = branches.len() > 1
            && input_of(branches[0]).is_some()
            && branches.iter().all(|branch| input_of(*branch) == input_of(branches[0]))
            && tree.iter().all(can_be_skipped)
            && self.source_of_failing_rows(id).is_none();
        applies.then_some((branches, copies))
    }
}

/// The stages of a branch, as expressions over its input.
struct Branch {
    /// Its columns, followed by the weight.
    columns: Vec<Expr>,
    /// The event-time column of the input and the windows, if it assigns any.
    windows: Option<(usize, Windows)>,
}

impl Branch {
    fn of(plan: &Plan, id: StepId) -> Option<Branch> {
        let step = &plan.steps[id];
        let Action::Transform(stages) = &step.action else { return None };
        if stages.len() > STAGES_MAX || stages.iter().any(is_volatile) || step.action.calls_external() {
            return None;
        }
        let input = plan.steps[step.inputs[0].from].schema.fields();
        let mut columns: Vec<Expr> = input.iter().enumerate().map(|(n, field)| Expr::column(field.name(), n)).collect();
        let mut assigned = None;
        for stage in stages {
            match &stage.transform {
                Transform::Project(values) => {
                    columns = values.iter().map(|value| inline(value, &columns)).collect::<Option<_>>()?;
                }
                Transform::AssignWindows { time, windows } if assigned.is_none() => {
                    assigned = Some((columns[*time].as_column()?, *windows));
                    columns.extend(WINDOW_COLUMNS.map(|index| Expr::column("window", index)));
                }
                _ => return None,
            }
        }
        columns.push(Expr::column(WEIGHT, input.len()));
        Some(Branch { columns, windows: assigned })
    }

    /// `expr` over the input of the branch. None if it cannot be evaluated there, once for all sets.
    fn value(&self, expr: &Expr) -> Option<Expr> {
        let value = inline(expr, &self.columns)?;
        let reads_windows = columns_of(&value).iter().any(|column| WINDOW_COLUMNS.contains(column));
        (!reads_windows && !value.is_volatile()).then_some(value)
    }

    /// `grouping` over the input of the branch.
    fn grouping(&self, grouping: Grouping) -> Option<Grouping> {
        let column = |n: usize| self.columns[n].as_column();
        match (grouping, self.windows) {
            (Grouping::Attached { start, end }, Some((time, windows))) => {
                ([column(start)?, column(end)?] == WINDOW_COLUMNS[..2]).then_some(Grouping::Windowed { time, windows })
            }
            (_, Some(_)) | (Grouping::Session { .. }, _) => None,
            (Grouping::Attached { start, end }, None) => {
                Some(Grouping::Attached { start: column(start)?, end: column(end)? })
            }
            (Grouping::Windowed { time, windows }, None) => Some(Grouping::Windowed { time: column(time)?, windows }),
            (Grouping::Final | Grouping::Updating, None) => Some(grouping),
        }
    }

    /// The keys of `spec` in this branch. Adds those that are not constant to the keys of the `finest` set.
    fn set(&self, spec: &Aggregation, finest: &mut Vec<(Expr, FieldRef)>) -> Option<Vec<SetKey>> {
        let mut set = Vec::new();
        for (key, field) in &spec.keys {
            let value = self.value(key)?;
            set.push(if columns_of(&value).is_empty() {
                SetKey::Constant(value)
            } else if let Some(known) = finest.iter().position(|(other, _)| is_same(other, &value)) {
                SetKey::Grouped(known)
            } else {
                finest.push((value, Arc::clone(field)));
                SetKey::Grouped(finest.len() - 1)
            });
        }
        Some(set)
    }
}

/// False for lists, sets and sketches: merging them into each set would cost more than adding the rows does.
fn is_cheap_to_merge(call: &AggregateCall) -> bool {
    let is_sketch = |field: &FieldRef| matches!(field.data_type(), DataType::Binary | DataType::LargeBinary);
    call.has_small_state() && !call.is_external() && call.state_fields().is_ok_and(|state| !state.iter().any(is_sketch))
}

/// True if `step` emits the columns of its input in their places.
fn only_copies(step: &Step) -> bool {
    let Action::Transform(stages) = &step.action else { return false };
    stages.iter().all(|stage| match &stage.transform {
        Transform::Project(values) => values.iter().enumerate().all(|(n, value)| value.as_column() == Some(n)),
        _ => false,
    })
}

fn inline(expr: &Expr, columns: &[Expr]) -> Option<Expr> {
    expr.replace_parts(|part| part.as_column().map(|column| columns[column].clone())).ok()
}

fn columns_of(expr: &Expr) -> Vec<usize> {
    let mut columns = Vec::new();
    expr.collect_columns(&mut columns);
    columns
}

fn is_same(one: &Expr, other: &Expr) -> bool {
    one.inner() == other.inner()
}

fn has_same_types(one: &Schema, other: &Schema) -> bool {
    one.fields().iter().map(|field| field.data_type()).eq(other.fields().iter().map(|field| field.data_type()))
}
