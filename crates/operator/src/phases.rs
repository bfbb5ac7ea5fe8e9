//! Steps that run in two phases (ADR 78).
//!
//! The second phase is the step's own operator. It is partitioned by the step's key, and its deltas are those of a step with one phase.
//! The [first phase](FirstPhase) runs on all workers and stores nothing: at a checkpoint it sends the changes of its state to the second.
//! Between any two epochs it can be *recalled*. It then hands its state back, and the step continues alone.

mod distinct;
mod leaders;
mod load;
mod log;
mod protocol;
mod replicas;
mod second;

pub use load::Load;
pub use protocol::{Channel, Channels, Divided, Phases, Restored, Shares, Spread, StoredPhases};

use highwater_core::error::{Error, Result};
use highwater_plan::{Action, FirstPhase, Plan, StepId};
use std::sync::Arc;

/// The phases of step `id`, whose first one is `phase`, on one of `workers`.
pub fn phases_of(plan: &Arc<Plan>, id: StepId, phase: FirstPhase, workers: usize) -> Result<Box<dyn Phases>> {
    Ok(match (phase, &plan.steps[id].action) {
        (FirstPhase::Leaders(columns), Action::Reduce(spec)) => {
            Box::new(leaders::Leaders::new(plan, id, spec, columns))
        }
        (FirstPhase::Consolidation, Action::CollectionInput(_)) => Box::new(log::LoggedChanges::new(&plan.steps[id])),
        (FirstPhase::DistinctValues, Action::Aggregate(spec)) => {
            Box::new(distinct::DistinctValues::new(&plan.steps[id], spec, workers)?)
        }
        (FirstPhase::Broadcast, Action::Join(spec)) => Box::new(replicas::Replicas::new(plan, id, spec, workers)),
        _ => return Err(Error::internal("a first phase does not fit its step")),
    })
}
