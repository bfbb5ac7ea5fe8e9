//! What the operators of one worker know about being a follower.

use crate::checkpointing::restore_point::Checkpoints;
use crate::checkpointing::startup::StartOptions;
use crate::dataflow::local::Local;
use crate::epochs::metronome::Order;
use crate::handover::Progress;
use highwater_checkpoint::feed::{BatchOrigin, ComparedStates, Digests};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::batch::Batch;
use highwater_core::error::Error;
use highwater_core::time::{Epoch, Micros};
use highwater_plan::StepId;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The part of a [beginning](crate::checkpointing::restore_point::Beginning) that only a follower has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FollowerRole {
    pub number: u64,
    /// The processing time at its checkpoint.
    pub wall: Micros,
    /// The sinks that get the rows from before the takeover, too, because the primary does not write these rows.
    pub filled_sinks: BTreeSet<StepId>,
    pub compared: ComparedStates,
}

/// Batches that the primary has stored, in the order in which it has read them.
pub(crate) type StoredBatches = VecDeque<(BatchOrigin, Batch)>;

/// All but the first two fields are used on worker 0 only.
#[derive(Default)]
pub struct Following {
    /// The first epoch after the takeover. Every worker knows it before any row of that epoch is read.
    pub(crate) live_from: Cell<Option<Epoch>>,
    /// The primary's last checkpoint, if sinks are corrected from its keys.
    pub(crate) former: OnceCell<Manifest>,
    pub(crate) options: OnceCell<StartOptions>,
    /// The stored input of the epochs that are being replayed, by epoch and table.
    pub(crate) inputs: RefCell<BTreeMap<(Epoch, String), StoredBatches>>,
    /// The primary's digests for each shadow checkpoint in progress.
    pub(crate) expected: RefCell<BTreeMap<Epoch, Digests>>,
    /// The last shadow checkpoint that is stored and verified.
    pub(crate) verified: Cell<Option<Epoch>>,
    /// The positions and reservations with which the sources go live, until the committer takes them.
    pub(crate) resumed: RefCell<Option<Arc<Checkpoints>>>,
}

impl Local {
    /// Set if the run has begun as a follower.
    pub(crate) fn follower_role(&self) -> Option<&FollowerRole> {
        self.checkpoints.as_ref()?.beginning.follower.as_ref()
    }

    /// True until the takeover. Nothing may be written or acknowledged meanwhile.
    pub(crate) fn is_following(&self) -> bool {
        self.is_before_takeover(Epoch::MAX)
    }

    /// True if the run is a follower in `epoch`.
    pub(crate) fn is_before_takeover(&self, epoch: Epoch) -> bool {
        self.follower_role().is_some() && self.following.live_from.get().is_none_or(|live| epoch < live)
    }

    /// The time at which a follower corrects sinks. It has no other rows.
    pub(crate) fn correction_time(&self) -> Option<Epoch> {
        self.following.live_from.get().map(|live| live - 1)
    }

    /// Carries out the part of `order` that concerns the whole worker.
    pub(crate) fn on_order(&self, order: &Order) {
        match order {
            Order::Record { follower } => self.recorder.record_for(*follower, self),
            Order::GoLive { first, former, .. } => {
                self.following.live_from.set(Some(*first));
                self.recorder.record_for(None, self);
                match former.as_deref().map(serde_json::from_str) {
                    Some(Ok(manifest)) => _ = self.following.former.set(manifest),
                    Some(Err(error)) => self.control.fail(Error::internal(error.to_string())),
                    None => {}
                }
                self.checkpoints.iter().for_each(|own| self.control.set_generation(own.beginning.generation));
                self.control.handover().set_progress(Progress::Live);
            }
            _ => {}
        }
    }
}
