//! Walks from a step towards its sources. Each step is visited once, however many paths lead to it: views that share views make
//! exponentially many.

use crate::{Action, Grouping, Input, Reduction, Step, StepId, is_fully_recomputed};

/// Step `id` and the steps before it, depth first in the order of their inputs. `followed` chooses the inputs of a step that are walked.
pub fn upstream<'a>(
    steps: &'a [Step],
    id: StepId,
    followed: impl Fn(&'a Step) -> &'a [Input],
) -> impl Iterator<Item = StepId> {
    let mut seen = vec![false; steps.len()];
    let mut open = vec![id];
    std::iter::from_fn(move || {
        let id = std::iter::from_fn(|| open.pop()).find(|id| !std::mem::replace(&mut seen[*id], true))?;
        open.extend(followed(&steps[id]).iter().rev().map(|input| input.from));
        Some(id)
    })
}

/// The inputs of `step` if it passes their rows on without state, as a transform or a union does; else none. For [`upstream`].
pub fn stateless_inputs(step: &Step) -> &[Input] {
    if matches!(step.action, Action::Transform(_) | Action::Union) { &step.inputs } else { &[] }
}

/// The sources that step `id` depends on, in order: its watermark is the least of theirs.
pub fn sources_of(steps: &[Step], id: StepId) -> Vec<StepId> {
    let mut found = Vec::new();
    let followed =
        upstream(steps, id, |step| if matches!(step.action, Action::LateRows { .. }) { &[] } else { &step.inputs });
    for id in followed {
        match &steps[id].action {
            Action::Source(_) => found.push(id),
            Action::LateRows { sources, .. } => found.extend(sources),
            Action::CollectionInput(spec) => found.extend(&spec.extra_sources),
            _ => {}
        }
    }
    found.sort_unstable();
    found.dedup();
    found
}

/// The unbounded source that makes the output of step `id` grow without bound, if there is one. Results by key do not count as unbounded:
/// there is one for each key.
pub fn unbounded_source(steps: &[Step], id: StepId) -> Option<StepId> {
    let mut growing = upstream(steps, id, |step| match &step.action {
        Action::Aggregate(spec) if spec.grouping == Grouping::Updating => &[],
        Action::Upsert { .. } | Action::Top(_) | Action::TopWithinTtl(..) | Action::OverWithinTtl(_) => &[],
        Action::Earliest(spec) if spec.ttl.is_some() => &[],
        Action::Reduce(spec)
            if matches!(spec.reduction, Reduction::Aggregate(_) | Reduction::First { limit: Some(_), .. }) =>
        {
            &[]
        }
        // its input comes from collections, whose state has already been checked for a bound
        Action::ProcessingTime if is_fully_recomputed(steps, step.inputs[0].from) => &[],
        Action::OfTouchedKeys => &step.inputs[..1],
        _ => &step.inputs,
    });
    growing.find(|id| matches!(&steps[*id].action, Action::Source(source) if !source.source.bounded()))
}
