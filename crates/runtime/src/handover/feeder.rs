//! The primary's side on worker 0: it has the workers record, admits the follower, and makes a feed of each checkpoint.

use crate::context::local::Local;
use crate::context::recorder::{Recorded, add_digests, compared_states};
use crate::epochs::orders::Order;
use highwater_checkpoint::feed::{Base, Digests, Feed, FollowerId};
use highwater_checkpoint::log::Binding;
use highwater_checkpoint::manifest::{Manifest, SourceState};
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_plan::Plan;
use highwater_start::beginning::Beginning;
use highwater_start::obstacles::describe_columns;
use tracing::info;

/// Turns requests to admit or dismiss a follower into orders of the metronome.
#[derive(Default)]
pub(crate) struct Admissions {
    current: Option<u64>,
    highest: Option<u64>,
}

impl Admissions {
    pub fn next_order(&mut self, local: &Local) -> Option<Order> {
        let wanted = *lock(&local.control.handover().admitted);
        if wanted == self.current || (wanted.is_some() && wanted <= self.highest) {
            return None;
        }
        self.current = wanted;
        self.highest = self.highest.max(wanted);
        Some(Order::Record { follower: wanted })
    }
}

/// An object for the follower, which has to be stored before its checkpoint is committed.
pub(crate) enum FeedObject {
    Base(FollowerId, Box<Base>),
    Feed(FollowerId, u64, Feed),
}

impl FeedObject {
    pub fn write(&self, store: &Store) -> Result<()> {
        match self {
            FeedObject::Base(follower, base) => base.write(store, *follower),
            FeedObject::Feed(follower, sequence, feed) => feed.write(store, *follower, *sequence),
        }
    }
}

/// The follower for which all `workers` have `recorded` a checkpoint. A worker never resumes a recording, so there can be no gap.
pub(crate) fn common_follower(recorded: &[Recorded], workers: usize) -> Option<u64> {
    let follower = recorded.first()?.follower;
    (recorded.iter().filter(|share| share.follower == follower).count() == workers).then_some(follower)
}

/// True if a follower has to see the checkpoint even though no position and no state has changed.
pub(crate) fn has_rows(recorded: &[Recorded]) -> bool {
    recorded.iter().any(|share| !share.digests.is_empty() || share.input.is_some())
}

#[derive(Default)]
pub(crate) struct Feeder {
    follower: Option<FollowerId>,
    sequence: u64,
    digests: Digests,
}

impl Feeder {
    /// The object for the follower that `manifest` names.
    pub fn feed(
        &mut self,
        manifest: &Manifest,
        bindings: &[Binding],
        recorded: Vec<Recorded>,
        plan: &Plan,
        beginning: &Beginning,
    ) -> Option<FeedObject> {
        let follower = FollowerId::of(manifest)?;
        if self.follower != Some(follower) {
            info!(follower = follower.number, epoch = manifest.epoch, "a follower begins at this checkpoint");
            *self = Feeder { follower: Some(follower), ..Feeder::default() };
            let base = Base {
                manifest: manifest.clone(),
                wall: bindings.last().map_or(manifest.created, |binding| binding.wall),
                compared: compared_states(plan, beginning),
                columns: plan.sources().map(|(_, step)| (step.table.clone(), describe_columns(step))).collect(),
            };
            return Some(FeedObject::Base(follower, Box::new(base)));
        }
        self.sequence += 1;
        let mut inputs = Vec::new();
        for share in recorded {
            add_digests(&mut self.digests, share.digests);
            inputs.extend(share.input);
        }
        let names = |source: &SourceState| {
            (source.table.clone(), source.splits.iter().map(|split| (split.number, split.start.name.clone())).collect())
        };
        let feed = Feed {
            epoch: manifest.epoch,
            bindings: bindings.to_vec(),
            splits: manifest.sources.iter().map(names).collect(),
            digests: self.digests.clone(),
            inputs,
        };
        Some(FeedObject::Feed(follower, self.sequence, feed))
    }
}
