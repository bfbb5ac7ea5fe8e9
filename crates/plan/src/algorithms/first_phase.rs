//! Chooses the steps that run in two phases, because their key may have fewer values than there are workers (ADR 78).
//!
//! A first phase changes neither the plan's fingerprint nor the form of stored state, so each run can choose anew. It hands its rows back
//! to the step if the key turns out to have many values.

use super::{AggregateAlgorithm, ReduceAlgorithm};
use crate::copies::readers;
use crate::expr::AggregateCall;
use crate::{
    Action, Aggregation, CollectionInputStep, Emit, JoinStep, Plan, ReduceStep, Route, StepId, stateless_inputs,
    upstream,
};

/// Each worker compares so many rows of a partition in every epoch. With more, a first phase would repeat most of the step's work.
const LEADERS_MAX: u64 = 1000;

/// The work that all workers do for a step whose rows would otherwise meet on few of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstPhase {
    /// Each worker ranks the rows that it owns by these columns, and the step ranks their first rows.
    Leaders(Vec<usize>),
    /// Each worker consolidates its changes for the next checkpoint, and the step that keeps the input of a ranking stores them.
    Consolidation,
    /// Each worker counts the distinct values that it owns, and the step adds the counts up.
    DistinctValues,
    /// Each worker has a copy of a temporal join's versions, and joins the rows that it has read.
    Broadcast,
}

impl Plan {
    /// The first phase that step `id` has on more than one worker.
    pub fn first_phase(&self, id: StepId) -> Option<FirstPhase> {
        let step = &self.steps[id];
        match &step.action {
            _ if step.forgets() || self.is_in_recursion(id) => None,
            Action::Reduce(spec) => self.spread_of_ranking(id, spec).map(FirstPhase::Leaders),
            Action::CollectionInput(spec) if *spec == CollectionInputStep::default() => {
                let has_leaders = |(reader, _)| matches!(self.first_phase(reader), Some(FirstPhase::Leaders(_)));
                readers(self, id).any(has_leaders).then_some(FirstPhase::Consolidation)
            }
            Action::Aggregate(spec) => self.counts_distinct_in_windows(id, spec).then_some(FirstPhase::DistinctValues),
            Action::Join(spec) if step.is_temporal_join() && !step.joins_changes_with_versions() => {
                (step.has_broadcast_hint || self.may_broadcast(id, spec)).then_some(FirstPhase::Broadcast)
            }
            _ => None,
        }
    }

    /// The columns by which the rows of reduction `id` are spread, if it keeps the first few of updating rows.
    fn spread_of_ranking(&self, id: StepId, spec: &ReduceStep) -> Option<Vec<usize>> {
        let leaders = match self.reduce_algorithm(id, spec) {
            ReduceAlgorithm::Top(top) => top.kept() as u64,
            ReduceAlgorithm::Rank(ranks) => ranks.max,
            ReduceAlgorithm::Over(_) | ReduceAlgorithm::Differential => return None,
        };
        let from = self.steps[id].inputs[0].from;
        let input = self.steps.properties(from);
        if leaders > LEADERS_MAX || self.steps[from].emit != Emit::Updating || input.retention.may_forget {
            return None;
        }
        // Any columns bring a retraction to its row. A unique key is cheaper to hash than all of them.
        let all = || (0..self.steps[from].schema.fields().len()).collect();
        let columns = input.keys.first_unique().unwrap_or_else(all);
        columns.iter().any(|column| !spec.keys.contains(column)).then_some(columns)
    }

    fn counts_distinct_in_windows(&self, id: StepId, spec: &Aggregation) -> bool {
        let algorithm = self.steps[id].aggregate_algorithm(spec);
        matches!(algorithm, AggregateAlgorithm::Windowed | AggregateAlgorithm::Cumulate(_))
            && !spec.reads_changes()
            && spec.calls.iter().any(AggregateCall::counts_distinct_values)
            && spec.calls.iter().all(|call| call.counts_distinct_values() || call.has_states_of_rows())
    }

    /// True if the versions of temporal join `id` end, and nothing gains from the join's exchange of its other input.
    fn may_broadcast(&self, id: StepId, spec: &JoinStep) -> bool {
        let inputs = &self.steps[id].inputs;
        let versioned = self.sources_of(inputs[1].from);
        let is_bounded = self.sources().all(|(source, step)| step.source.bounded() || !versioned.contains(&source));
        let is_on_one_worker = upstream(&self.steps, inputs[0].from, stateless_inputs)
            .any(|before| self.steps[before].inputs.iter().any(|input| input.route == Route::Single));
        is_bounded && !is_on_one_worker && !spec.sides[0].keys.is_empty() && !self.depends_on_exchange(id)
    }

    /// True if a step on the same worker after step `id` makes slow calls, which a source with few splits would not spread, or writes
    /// records with a key, whose order it would notice.
    fn depends_on_exchange(&self, id: StepId) -> bool {
        let is_forward = |reader: StepId| self.steps[reader].inputs[0].route == Route::Forward;
        readers(self, id).filter(|(reader, _)| is_forward(*reader)).any(|(reader, step)| match &step.action {
            Action::Sink(sink) => !sink.key.is_empty() || sink.options.keys().any(|name| name.starts_with("key.")),
            Action::Lookup(_) => true,
            action => action.calls_external() || self.depends_on_exchange(reader),
        })
    }
}
