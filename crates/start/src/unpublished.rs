//! The committed records that a run cannot [inherit](crate::inheritance), and has to publish before it begins (ADR 74).

use crate::changed_sinks::drop_outputs;
use crate::inheritance::is_resharded;
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::Delivery;
use highwater_plan::{Plan, SinkStep, StepId};

/// A checkpoint with records that the run's own publishers do not get.
pub struct Unpublished {
    /// The checkpoint, with those records.
    pub manifest: Manifest,
    /// Why they do not get them.
    pub reason: Reason,
}

/// The reason why a generation cannot inherit the unpublished records of an earlier one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The number of workers has changed. One commit of a lake table cannot have the rows of a key from two shards.
    Rescaled,
    /// The checkpoint is not restored.
    Rewound,
    /// The input had ended.
    Ended,
}

impl Unpublished {
    /// Takes the records of lake tables out of `manifest`, if they were staged by another number of `workers`.
    pub(crate) fn take_rescaled(manifest: &mut Manifest, plan: &Plan, workers: usize) -> Option<Self> {
        if !is_resharded(manifest, workers) {
            return None;
        }
        let unpublished = Unpublished { manifest: manifest.clone(), reason: Reason::Rescaled };
        drop_outputs(manifest, &unpublished.sinks(plan).map(|(id, _)| plan.steps[id].name.clone()).collect());
        Some(unpublished)
    }

    /// The sinks of `plan` whose records have to be published.
    pub fn sinks<'a>(&self, plan: &'a Plan) -> impl Iterator<Item = (StepId, &'a SinkStep)> {
        let shares_commits = |sink: &SinkStep| {
            !sink.sink.single() && sink.sink.staging().is_some_and(|staging| staging.shared_commits().is_some())
        };
        let is_due = move |sink: &SinkStep| self.reason != Reason::Rescaled || shares_commits(sink);
        plan.sinks().filter(move |(_, sink)| sink.delivery == Delivery::ExactlyOnce && is_due(sink))
    }
}
