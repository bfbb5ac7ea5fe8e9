//! Checks that another order of joins has changed nothing else in a plan.
//!
//! The order decides which keys are known to be unique, and whether event time survives. Lowering chooses later operators by these.

use highwater_plan::{Action, Emit, JoinScope, Plan, Step, StepId, upstream};
use std::collections::HashSet;
use std::mem::{Discriminant, discriminant};

/// True if each sink and view of `reordered` gets the same kind of rows from the same kinds of operators as in `written`.
pub(crate) fn behaves_alike(written: &Plan, reordered: &Plan) -> bool {
    let is_alike = |(one, other): (StepId, StepId)| {
        written.steps[one].schema == reordered.steps[other].schema
            && key_of_sink(written, one) == key_of_sink(reordered, other)
            && operators(written, one) == operators(reordered, other)
    };
    reordered.warnings.len() <= written.warnings.len() && written.outputs().zip(reordered.outputs()).all(is_alike)
}

/// The unique key that the connector of `output` is told.
fn key_of_sink(plan: &Plan, output: StepId) -> Option<Vec<usize>> {
    let step = &plan.steps[output];
    let input = step.inputs.first().filter(|_| matches!(step.action, Action::Sink(_)))?;
    let mut key = plan.steps.properties(input.from).keys.first_unique()?;
    key.sort_unstable();
    Some(key)
}

#[derive(PartialEq, Eq, Hash)]
struct Operator {
    action: Discriminant<Action>,
    is_updating: bool,
    expires: bool,
}

/// The operators up to `output`, without those that make up regular joins.
fn operators(plan: &Plan, output: StepId) -> HashSet<Operator> {
    let may_differ = |step: &Step| match &step.action {
        Action::Transform(_) | Action::Consolidate => true,
        Action::CollectionInput(spec) => spec.ttl.is_none(),
        Action::Join(join) => matches!(join.scope, JoinScope::Always | JoinScope::WithTable { .. }),
        _ => false,
    };
    let steps = upstream(&plan.steps, output, |step| &step.inputs).map(|id| &plan.steps[id]);
    let describe = |step: &Step| Operator {
        action: discriminant(&step.action),
        is_updating: step.emit == Emit::Updating,
        expires: step.expiry.is_some(),
    };
    steps.filter(|step| !may_differ(step)).map(describe).collect()
}
