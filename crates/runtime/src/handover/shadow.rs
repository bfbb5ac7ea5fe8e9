//! A follower's shadow checkpoints, which are stored but not committed. At each one it compares its results with the primary's.

use crate::process::handover::give_up;
use crate::context::recorder::{Recorded, add_digests};
use crate::checkpointing::writer::Ack;
use crate::context::local::Local;
use highwater_checkpoint::feed::{Digests, FollowerId};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::Result;
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct ShadowCheckpoints {
    digests: Digests,
    /// The paths of the objects that workers have acknowledged, and that were needed at the last checkpoint.
    objects: BTreeSet<String>,
}

impl ShadowCheckpoints {
    pub fn note_objects(&mut self, ack: &Ack) {
        let objects = ack.objects.iter().chain(ack.spilled.iter().flat_map(|state| state.objects()));
        self.objects.extend(objects.map(|object| object.path.clone()));
    }

    /// Fails unless the results up to `manifest` are those of the primary.
    pub fn verify(&mut self, manifest: &Manifest, recorded: Vec<Recorded>, local: &Local) -> Result<()> {
        recorded.into_iter().for_each(|share| add_digests(&mut self.digests, share.digests));
        let expected = local.following.expected.borrow_mut().remove(&manifest.epoch).unwrap_or_default();

        let differs = |state: &&String| expected.get(*state).unwrap_or(&0) != self.digests.get(*state).unwrap_or(&0);
        let Some(state) = local.follower_role().and_then(|role| role.compared.keys().find(differs)) else {
            local.following.verified.set(Some(manifest.epoch));
            local.early_tick.wake();
            return Ok(());
        };
        let caption = manifest.lineages.get(state).map_or(state, |lineage| &lineage.caption);
        Err(give_up(format!("{caption} gives other results than in the running pipeline")))
    }

    /// The follower's own objects that neither `manifest` nor a fold needs. The primary's sweep leaves these to the follower.
    pub fn take_garbage(&mut self, manifest: &Manifest, pinned: &[String]) -> Vec<String> {
        let needed: BTreeSet<&String> = manifest.objects().map(|object| &object.path).chain(pinned).collect();
        let is_own = |path: &String| FollowerId::of_path(path).is_some_and(|of| of.generation == manifest.generation);
        self.objects.extract_if(.., |path| !needed.contains(path)).filter(is_own).collect()
    }
}
