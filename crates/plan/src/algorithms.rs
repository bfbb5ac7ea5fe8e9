//! Chooses the operator of each aggregate, join and reduction. The runtime constructs and spills what is chosen here.
//!
//! Unlike [properties](crate::properties), a choice may depend on a step's readers and on other queries, so it needs the finished plan.

mod first_phase;
mod join_chain;
mod net_input;

pub use first_phase::FirstPhase;
pub use join_chain::{ChainColumn, ChainInput, InputRole, JoinChain};

use crate::copies::readers;
use crate::expr::{AggregateCall, Frame, FrameCall, FrameFunction, IncrementalCall, OverCall};
use crate::{
    Action, Aggregation, Emit, Grouping, JoinKind, JoinScope, JoinStep, Old, Plan, ReduceStep, Reduction, Step, StepId,
    TopStep, Transform, WindowShape, Windows,
};
use arrow::datatypes::{DataType, Schema};
use highwater_core::time::Micros;

/// With fewer slides in a window, merging each pane into all of its windows costs no more than [`AggregateAlgorithm::Hop`] does.
const SLIDES_MIN: i64 = 8;

/// The operator of an [`Action::Aggregate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AggregateAlgorithm {
    /// Keeps panes, whose rows count for so many microseconds.
    Expiring(Micros),
    /// Computes each cumulating window from the one before it.
    Cumulate(Windows),
    /// Keeps the panes of hopping windows in two stacks.
    Hop(Windows),
    /// Keeps accumulators for each window.
    Windowed,
    /// Updates the results of each window until it closes.
    OpenWindows,
    /// Merges sessions.
    Session,
    /// Emits its results at the end of the input.
    Final,
    /// Emits each key once.
    DistinctKeys,
    /// Updates the result of each key that has changed.
    Updating,
}

/// The operator of a join with [`JoinScope::Always`]. Each other scope has only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinAlgorithm {
    /// An inner hash join of rows that are never retracted.
    Append,
    /// A hash join of changelogs, with indexes of its own. Consecutive ones on the same key form a [`JoinChain`].
    Updating,
    /// An ordered index of the first input, for a join that has a [range condition](JoinStep::range_condition).
    Range,
    /// The general join of differential dataflow, whose indexes can be shared.
    Differential,
}

/// The operator of an [`Action::Reduce`].
#[derive(Debug, Clone)]
pub enum ReduceAlgorithm {
    /// A Top-N.
    Top(TopStep),
    /// A rank of which only the first values are read.
    Rank(Ranks),
    /// Window functions that are computed again only for the rows that a change affects.
    Over(Vec<WindowCall>),
    /// The general reduction of differential dataflow.
    Differential,
}

/// The values of `rank()` or `dense_rank()` that are emitted.
#[derive(Debug, Clone, Copy)]
pub struct Ranks {
    /// True for `dense_rank()`.
    pub is_dense: bool,
    /// The greatest rank.
    pub max: u64,
    /// The number of columns in which peers are equal.
    pub peers: usize,
}

/// A window function that [`ReduceAlgorithm::Over`] can compute.
#[derive(Debug, Clone)]
pub enum WindowCall {
    /// One whose frame rows enter and leave.
    Incremental(FrameCall),
    /// One that is evaluated over all rows of its [bounded frame](OverCall::bounded_frame).
    Bounded(OverCall),
}

impl WindowCall {
    fn of(call: &OverCall) -> Option<WindowCall> {
        let bounded = || call.bounded_frame().map(|_| WindowCall::Bounded(call.clone()));
        call.incremental().cloned().map(WindowCall::Incremental).or_else(bounded)
    }

    /// The call, if it is incremental.
    pub fn incremental(&self) -> Option<&FrameCall> {
        if let WindowCall::Incremental(call) = self { Some(call) } else { None }
    }

    /// Its frame up to the current row, and the number of later rows that it reads.
    pub fn extent(&self) -> (&Frame, usize) {
        match self {
            WindowCall::Incremental(call) => call.extent(),
            WindowCall::Bounded(call) => call.extent().expect("`WindowCall::of` has seen its frame"),
        }
    }
}

impl Step {
    /// Chooses the physical operator for this step, an [`Action::Aggregate`] with `spec`.
    pub fn aggregate_algorithm(&self, spec: &Aggregation) -> AggregateAlgorithm {
        if let Some(keep) = self.row_ttl() {
            return AggregateAlgorithm::Expiring(keep);
        }
        // in stacks, a list or a set would be copied for each pane
        let fits_stacks = || spec.calls.iter().all(AggregateCall::has_small_state);
        match spec.grouping {
            Grouping::Windowed { .. } | Grouping::Attached { .. } if self.updates_open_windows() => {
                AggregateAlgorithm::OpenWindows
            }
            Grouping::Windowed { windows, .. } => match windows.shape {
                WindowShape::Cumulate if windows.overlap() => AggregateAlgorithm::Cumulate(windows),
                WindowShape::Hop if windows.size / windows.slide >= SLIDES_MIN && fits_stacks() => {
                    AggregateAlgorithm::Hop(windows)
                }
                WindowShape::Cumulate | WindowShape::Hop => AggregateAlgorithm::Windowed,
            },
            Grouping::Attached { .. } => AggregateAlgorithm::Windowed,
            Grouping::Session { .. } => AggregateAlgorithm::Session,
            Grouping::Final => AggregateAlgorithm::Final,
            Grouping::Updating if self.keeps_distinct_keys() => AggregateAlgorithm::DistinctKeys,
            Grouping::Updating => AggregateAlgorithm::Updating,
        }
    }
}

impl Plan {
    /// Chooses the physical operator for `step`, if it is a join with [`JoinScope::Always`].
    pub fn join_algorithm(&self, step: &Step) -> Option<JoinAlgorithm> {
        let spec = as_collection_join(step)?;
        let [left, right] = [0, 1].map(|side| &self.steps[step.inputs[side].from]);
        let is_in_recursion = step.inputs.iter().any(|input| self.is_in_recursion(input.from));
        Some(if is_in_recursion || !has_plain_keys(spec, [&left.schema, &right.schema]) {
            JoinAlgorithm::Differential
        } else if !step.rules.has(Old::PairedThresholds) && spec.range_condition().is_some() {
            JoinAlgorithm::Range
        } else if spec.kind == JoinKind::Inner && [left, right, step].iter().all(|step| step.emit != Emit::Updating) {
            JoinAlgorithm::Append
        } else if spec.condition.is_none() && !spec.kind.is_multiset() && !self.shares_index(step) {
            JoinAlgorithm::Updating
        } else {
            JoinAlgorithm::Differential
        })
    }

    /// True if an input of `join` is read by the same key a second time, by this join or by another.
    fn shares_index(&self, join: &Step) -> bool {
        indexes(join).any(|own| self.steps.iter().flat_map(indexes).filter(|index| *index == own).count() > 1)
    }

    /// Chooses the physical operator for step `id`, an [`Action::Reduce`] with `spec`.
    pub fn reduce_algorithm(&self, id: StepId, spec: &ReduceStep) -> ReduceAlgorithm {
        if self.is_in_recursion(id) || !self.reduces_by_plain_keys(id, spec) {
            ReduceAlgorithm::Differential
        } else if let Some(top) = spec.as_top() {
            ReduceAlgorithm::Top(top)
        } else if let Some(ranks) = self.bounded_ranks(id, spec) {
            ReduceAlgorithm::Rank(ranks)
        } else {
            window_calls(spec).map_or(ReduceAlgorithm::Differential, ReduceAlgorithm::Over)
        }
    }

    /// The calls of step `id` in their incremental form, if it is a [`Reduction::Aggregate`] that can use them.
    ///
    /// After a restore it has to retract exactly the results that it has emitted before. So a query of an earlier release keeps its
    /// rounding errors, unless its results go only into views, which are rebuilt.
    pub fn incremental_calls(&self, id: StepId) -> Option<Vec<IncrementalCall>> {
        let Action::Reduce(reduce) = &self.steps[id].action else { return None };
        let Reduction::Aggregate(spec) = &reduce.reduction else { return None };
        let keeps_results = spec.calls.iter().all(|call| call.keeps_lineage_if_incremental(&spec.input));
        if self.is_in_recursion(id) || !(keeps_results || self.are_readers_rebuilt(id)) {
            return None;
        }
        spec.calls.iter().map(|call| call.incremental(&spec.input)).collect()
    }

    /// True if no checkpoint or sink has rows that were computed from the output of step `id`.
    fn are_readers_rebuilt(&self, id: StepId) -> bool {
        readers(self, id).all(|(reader, step)| {
            !step.has_state() && !matches!(step.action, Action::Sink(_)) && self.are_readers_rebuilt(reader)
        })
    }

    /// The ranks that step `id` has to emit, if its `spec` is one call of a rank and all its readers set a bound on that.
    pub fn bounded_ranks(&self, id: StepId, spec: &ReduceStep) -> Option<Ranks> {
        let Reduction::Over { calls, .. } = &spec.reduction else { return None };
        let [call] = calls.as_slice() else { return None };
        let call = call.incremental().filter(|call| call.result == DataType::UInt64)?;
        let is_dense = match call.function {
            FrameFunction::Rank => false,
            FrameFunction::DenseRank => true,
            _ => return None,
        };
        let max = bound_on_last_column(&self.steps, id)?;
        let peers = call.frame.peers.as_ref()?.len();
        self.reduces_by_plain_keys(id, spec).then_some(Ranks { is_dense, max, peers })
    }

    fn reduces_by_plain_keys(&self, id: StepId, spec: &ReduceStep) -> bool {
        let input = &self.steps[self.steps[id].inputs[0].from].schema;
        spec.keys.iter().all(|key| is_plain_key(input.field(*key).data_type()))
    }
}

fn as_collection_join(step: &Step) -> Option<&JoinStep> {
    match &step.action {
        Action::Join(spec) if spec.scope == JoinScope::Always => Some(spec),
        _ => None,
    }
}

/// The inputs of a join of collections, each with its key. Other steps have none.
fn indexes(step: &Step) -> impl Iterator<Item = (StepId, &[usize])> {
    let sides = as_collection_join(step).into_iter().flat_map(|spec| &spec.sides);
    step.inputs.iter().zip(sides).map(|(input, side)| (input.from, side.keys.as_slice()))
}

fn window_calls(spec: &ReduceStep) -> Option<Vec<WindowCall>> {
    match &spec.reduction {
        Reduction::Over { calls, .. } => calls.iter().map(WindowCall::of).collect(),
        Reduction::First { skip: 0, limit: None, numbered: true, .. } => {
            Some(vec![WindowCall::Incremental(FrameCall::row_number())])
        }
        _ => None,
    }
}

/// True if a hash join of `inputs` finds the pairs that a join of their collections does.
fn has_plain_keys(spec: &JoinStep, inputs: [&Schema; 2]) -> bool {
    spec.sides[0].keys.iter().zip(&spec.sides[1].keys).all(|(left, right)| {
        let of = inputs[0].field(*left).data_type();
        of == inputs[1].field(*right).data_type() && is_plain_key(of)
    })
}

/// True if a hash table and an arrangement agree on which keys of this type are equal. They do not for -0.0 and NaN.
fn is_plain_key(of: &DataType) -> bool {
    !of.is_floating() && !of.is_nested() && !of.is_null()
}

/// The greatest value in the last column of step `id` that its readers let pass, if each of them begins by filtering on it.
fn bound_on_last_column(steps: &[Step], id: StepId) -> Option<u64> {
    let of_reader = |reader: &Step| {
        let Action::Transform(stages) = &reader.action else { return None };
        let (mut schema, mut column) = (&steps[id].schema, steps[id].schema.fields().len() - 1);
        for stage in stages {
            match &stage.transform {
                Transform::Filter(keep) if let Some(bound) = keep.upper_bound(column, schema) => return Some(bound),
                Transform::Filter(_) => {}
                Transform::Project(values) => {
                    column = values.iter().position(|value| value.as_distinct(schema) == Some(column))?;
                }
                Transform::Unnest { .. } | Transform::AssignWindows { .. } => return None,
            }
            schema = &stage.schema;
        }
        None
    };
    let readers = steps.iter().filter(|step| step.inputs.iter().any(|input| input.from == id));
    readers.map(of_reader).collect::<Option<Vec<u64>>>()?.into_iter().max()
}
