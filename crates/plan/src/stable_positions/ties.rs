//! Proves that no two rows have the same positions. Their values would decide between them, and an update changes those.

use super::{has_position_type, with_positions};
use crate::{Action, Grouping, JoinStep, Reduction, Stage, StepId, Steps, Transform};

/// The positions of a row that are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Compared {
    All,
    /// A group keeps only the first position of a row.
    First,
}

/// The upstream step that drops the positions of the rows of step `id`, or makes them non-unique. None if they are unique.
pub fn origin_of_ties(steps: &Steps, id: StepId) -> Option<StepId> {
    ties_in(steps, id, Compared::All)
}

fn ties_in(steps: &Steps, id: StepId, compared: Compared) -> Option<StepId> {
    let step = &steps[id];
    if !has_position_type(step) {
        return Some(steps.properties(id).changelog.origin);
    }
    let of_input = |compared: Compared| ties_in(steps, step.inputs[0].from, compared);
    let keeps_apart = |stage: &Stage| match stage.transform {
        Transform::Filter(_) | Transform::Project(_) => true,
        Transform::Unnest { .. } => compared == Compared::All,
        Transform::AssignWindows { .. } => false,
    };
    // the rows of a keyed change stream have its name as a further position
    let is_tagged = |id: StepId| with_positions(steps, id).any(|step| matches!(step.action, Action::Upsert { .. }));
    match &step.action {
        Action::Source(_) => None,
        Action::Transform(stages) if stages.iter().all(keeps_apart) => of_input(compared),
        Action::Aggregate(spec) if matches!(spec.grouping, Grouping::Updating | Grouping::Final) => {
            of_input(Compared::First)
        }
        Action::Reduce(spec) if matches!(spec.reduction, Reduction::Aggregate(_)) => of_input(Compared::First),
        Action::Lookup(lookup) if lookup.is_unique => of_input(compared),
        Action::Join(join) => ties_in_join(steps, id, join, compared),
        Action::Union
            if compared == Compared::All && step.inputs.iter().filter(|input| !is_tagged(input.from)).count() <= 1 =>
        {
            step.inputs.iter().find_map(|input| ties_in(steps, input.from, compared))
        }
        Action::Upsert { .. }
        | Action::PreAggregate(_)
        | Action::Reduce(_)
        | Action::OfTouchedKeys
        | Action::Earliest(_)
        | Action::CollectionInput(_)
        | Action::Consolidate
        | Action::MatchRetractions(_)
        | Action::KeptResults(_)
        | Action::TemporalFilter(_)
        | Action::ProcessingTime
        | Action::EmitAtEnd => of_input(compared),
        _ => Some(id),
    }
}

fn ties_in_join(steps: &Steps, id: StepId, join: &JoinStep, compared: Compared) -> Option<StepId> {
    let input = |side: usize| steps[id].inputs[side].from;
    let ties = [0, 1].map(|side| ties_in(steps, input(side), compared));
    let has_one_partner = |side: usize| {
        let other = 1 - side;
        !join.kind.pads(other) && steps.properties(input(other)).keys.is_unique(&join.sides[other].keys)
    };
    if !join.kind.gives_pairs() {
        ties[0]
    } else if (0..2).any(|side| ties[side].is_none() && has_one_partner(side)) {
        None
    } else {
        ties[0].or(ties[1]).or((compared == Compared::First).then_some(id))
    }
}
