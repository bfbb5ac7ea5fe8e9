//! The kinds of changes in a step's output.

use super::Properties;
use crate::{Action, Emit, Grouping, JoinScope, RetractionMatching, Stage, Step, StepId};

/// The kinds of changes in a step's output.
#[derive(Debug, PartialEq, Eq)]
pub struct Changelog {
    /// True if it has retractions.
    pub retracts: bool,
    /// The step where its retractions begin: this one, or one upstream.
    pub origin: StepId,
    /// The step that may leave a key without a row after it had one. None if every key keeps a row, so that upserts are enough.
    pub key_deletion: Option<StepId>,
    /// True if no row is retracted in the epoch in which it was added.
    pub retracts_only_older_rows: bool,
}

impl Changelog {
    pub(super) fn derive(step: &Step, id: StepId, inputs: &[&Properties]) -> Self {
        let retracts = step.emit == Emit::Updating;
        Changelog {
            retracts,
            origin: inherited_origin(step, inputs).unwrap_or(id),
            key_deletion: key_deletion(step, id, inputs).filter(|_| retracts),
            retracts_only_older_rows: retracts_only_older_rows(step, inputs),
        }
    }
}

fn inherited_origin(step: &Step, inputs: &[&Properties]) -> Option<StepId> {
    match step.action {
        Action::Transform(_)
        | Action::Union
        | Action::NetChanges(_)
        | Action::Upsert { .. }
        | Action::MatchRetractions(_)
        | Action::ProcessingTime
        | Action::Consolidate
        | Action::OfTouchedKeys
        | Action::KeptResults(_)
        | Action::CollectionInput(_) => {
            inputs.iter().find(|input| input.changelog.retracts).map(|input| input.changelog.origin)
        }
        _ => None,
    }
}

fn key_deletion(step: &Step, id: StepId, inputs: &[&Properties]) -> Option<StepId> {
    use Action::*;
    let drops_rows =
        |stage: &Stage| matches!(stage.transform, crate::Transform::Filter(_) | crate::Transform::Unnest { .. });
    match &step.action {
        Transform(stages) if stages.iter().any(drops_rows) => Some(id),
        Transform(_) | Union | NetChanges(_) | Consolidate | KeptResults(_) => {
            inputs.iter().find_map(|input| input.changelog.key_deletion)
        }
        Source(_) | Upsert { .. } | MatchRetractions(_) | Reduce(_) | Join(_) | TemporalFilter(_) | Recurse { .. } => {
            Some(id)
        }
        // each key of a top-1, and each number of a key, keeps a row from its first one on
        Top(top) if top.limit > 1 && !top.numbered => Some(id),
        // a group that loses its last row has no result
        Aggregate(spec) if spec.present.is_some() || step.row_ttl().is_some() => Some(id),
        // the bounds of a session change, and it may be merged into another
        Aggregate(spec) if matches!(spec.grouping, Grouping::Session { .. }) => Some(id),
        DropClosed(_) => inputs[0].changelog.key_deletion,
        OfTouchedKeys => Some(step.inputs[0].from),
        // there is no default, because upserts without a needed deletion would leave stale rows in a sink
        Aggregate(_) | AssignSessions(_) | CollectionInput(_) | CurrentWatermark | Custom(_) | DeadLetters
        | Earliest(_) | EmitAtEnd | EmitOnClose(_) | Keyed(_) | Lookup(_) | Match(_) | OverTime(_)
        | OverWithinTtl(_) | PreAggregate(_) | ProcessingTime | Rank(_) | Round | Sink(_) | Sort(_) | Top(_)
        | TopWithinTtl(..) | View(_) => None,
        LateRows { .. } => None,
    }
}

fn retracts_only_older_rows(step: &Step, inputs: &[&Properties]) -> bool {
    match &step.action {
        Action::Transform(_)
        | Action::Union
        | Action::PreAggregate(_)
        | Action::KeptResults(_)
        | Action::ProcessingTime
        | Action::Lookup(_) => inputs.iter().all(|input| input.changelog.retracts_only_older_rows),
        Action::Upsert { every, .. } => !every,
        Action::Aggregate(_) | Action::Top(_) | Action::OfTouchedKeys | Action::TemporalFilter(_) => true,
        Action::MatchRetractions(matching) => *matching != RetractionMatching::Deferred,
        Action::Join(spec) if spec.scope == JoinScope::Remembered => true,
        _ => step.emit != Emit::Updating,
    }
}
