//! Finds the operator state from which to backfill if a source no longer has its rows.

use highwater_plan::{Action, Emit, Lineage, Plan, Position, PresentEpochs, Step, StepId, upstream};
use std::collections::{BTreeMap, BTreeSet};

/// Maps a step to an `up_to_date` step whose state holds its complete output.
pub(super) fn kept_inputs(
    plan: &Plan,
    lineages: &BTreeMap<StepId, Lineage>,
    up_to_date: &BTreeSet<StepId>,
) -> BTreeMap<StepId, StepId> {
    let steps = &plan.steps;
    let keeping: Vec<StepId> = (0..steps.len()).filter(|id| keeps_whole_input(plan, &steps[*id])).collect();
    let with_state = |id: &StepId| {
        let input = steps[*id].inputs[0].from;
        // queries that shared their rows each get a projection and a state of their own once another query reads a further column
        let has_same_rows = |other: &StepId| {
            lineages[other].rows == lineages[id].rows
                && steps[*other].schema == steps[*id].schema
                && upstream(steps, *other, |step| &step.inputs).all(|before| before != input)
        };
        let twins = keeping.iter().copied().filter(has_same_rows);
        Some((input, [*id].into_iter().chain(twins).find(|state| up_to_date.contains(state))?))
    };
    keeping.iter().filter_map(with_state).collect()
}

/// True if the state of `step` can replace a second read of its append-only input. State has neither the order nor the partitioning in
/// which the rows came, so no step may rely on these.
fn keeps_whole_input(plan: &Plan, step: &Step) -> bool {
    let is_unordered = |id: StepId| match &plan.steps[id].action {
        Action::Source(source) => !source.in_sequence,
        action => matches!(action, Action::Transform(_) | Action::Union),
    };
    matches!(&step.action, Action::CollectionInput(spec) if spec.presence == PresentEpochs::Before)
        && step.emit != Emit::Updating
        && !step.forgets()
        && step.schema.index_of(Position::field().name()).is_err()
        && upstream(&plan.steps, step.inputs[0].from, |step| &step.inputs).all(is_unordered)
}
