//! A follower's shadow checkpoints, which are stored but not committed. At each one it compares its results with the primary's.

use crate::checkpointing::writer::Ack;
use crate::context::recorder::{Recorded, add_digests};
use crate::process::handover::give_up;
use highwater_checkpoint::feed::{Digests, FollowerId};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_start::beginning::Beginning;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct ShadowCheckpoints {
    /// The primary's digests for each shadow checkpoint in progress.
    pub(super) expected: BTreeMap<Epoch, Digests>,
    /// The last shadow checkpoint that is stored and verified.
    pub(super) verified: Option<Epoch>,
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
    pub fn verify(&mut self, manifest: &Manifest, recorded: Vec<Recorded>, beginning: &Beginning) -> Result<()> {
        recorded.into_iter().for_each(|share| add_digests(&mut self.digests, share.digests));
        let expected = self.expected.remove(&manifest.epoch).unwrap_or_default();

        let differs = |state: &&String| expected.get(*state).unwrap_or(&0) != self.digests.get(*state).unwrap_or(&0);
        let Some(state) = beginning.follower.as_ref().and_then(|role| role.compared.keys().find(differs)) else {
            self.verified = Some(manifest.epoch);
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
