//! The tables that a step's output comes from.

use super::Properties;
use crate::{Action, Step, StepId};
use std::collections::BTreeSet;

/// The tables that a step's output comes from.
#[derive(Debug, PartialEq, Eq)]
pub struct Sources {
    /// The sources that the step depends on, in ascending order. Its watermark is the least of theirs.
    pub all: Vec<StepId>,
    /// The first unbounded source whose rows it reads. None if its input ends.
    pub unbounded: Option<StepId>,
    /// True if it reads a source with event time.
    pub has_event_time: bool,
    /// True if it makes dead letters, or reads them.
    pub has_dead_letters: bool,
    /// True if it is a temporal filter or reads one, so that its rows change without input.
    pub has_clock: bool,
}

impl Sources {
    pub(super) fn derive(step: &Step, id: StepId, inputs: &[&Properties]) -> Self {
        if let Action::Source(source) = &step.action {
            let unbounded = (!source.source.bounded()).then_some(id);
            return Sources {
                all: vec![id],
                unbounded,
                has_event_time: source.time.is_some(),
                has_dead_letters: false,
                has_clock: false,
            };
        }
        let inherited = inputs.iter().flat_map(|input| &input.sources.all);
        let all: BTreeSet<&StepId> = match &step.action {
            Action::LateRows { sources, .. } => sources.iter().collect(),
            Action::CollectionInput(spec) => inherited.chain(&spec.extra_sources).collect(),
            _ => inherited.collect(),
        };
        Sources {
            all: all.into_iter().copied().collect(),
            unbounded: inputs.iter().find_map(|input| input.sources.unbounded),
            has_event_time: inputs.iter().any(|input| input.sources.has_event_time),
            has_dead_letters: matches!(step.action, Action::DeadLetters)
                || inputs.iter().any(|input| input.sources.has_dead_letters),
            has_clock: matches!(step.action, Action::TemporalFilter(_))
                || inputs.iter().any(|input| input.sources.has_clock),
        }
    }
}
