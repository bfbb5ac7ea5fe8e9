//! The committed records that an earlier generation has left, and that the next one has to publish before it begins (ADR 6).

use crate::changed_sinks::drop_outputs;
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::Delivery;
use highwater_plan::{Plan, SinkStep, StepId};

/// A checkpoint with records that the run does not take into its own outboxes.
pub struct Unpublished {
    /// The checkpoint, with those records.
    pub manifest: Manifest,
    /// Why the run does not take them.
    pub reason: Reason,
}

/// The reason why a generation cannot take the unpublished records of an earlier one into its own outboxes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Rows go to other shards, as when the number of workers has changed.
    Rescaled,
    /// The checkpoint is not restored.
    Rewound,
    /// A follower has made its outboxes before the checkpoint was taken.
    Followed,
    /// The input had ended.
    Ended,
}

impl Unpublished {
    /// Takes the records out of `manifest`.
    pub(crate) fn take(manifest: &mut Manifest, plan: &Plan, reason: Reason) -> Self {
        let unpublished = Unpublished { manifest: manifest.clone(), reason };
        drop_outputs(manifest, &unpublished.sinks(plan).map(|(id, _)| plan.steps[id].name.clone()).collect());
        unpublished
    }

    /// The sinks of `plan` whose records have to be published.
    pub fn sinks<'a>(&self, plan: &'a Plan) -> impl Iterator<Item = (StepId, &'a SinkStep)> {
        // A sink with a single shard has the same one with any number of workers.
        let keeps_shards = |sink: &SinkStep| self.reason == Reason::Rescaled && sink.sink.single();
        plan.sinks().filter(move |(_, sink)| sink.delivery == Delivery::ExactlyOnce && !keeps_shards(sink))
    }
}
