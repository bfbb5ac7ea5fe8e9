//! Walks from a step towards its sources. Each step is visited once, however many paths lead to it: views that share views make
//! exponentially many.
//!
//! A walk finds particular steps. A fact about the rows of a step belongs in its [`Properties`](crate::Properties).

use crate::{Action, Input, Step, StepId};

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
