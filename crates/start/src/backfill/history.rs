//! The other checkpoints of a pipeline, which a start reads only if it goes back (ADR 75).

use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::{Manifest, ManifestRef};
use highwater_checkpoint::object::bytes_of;
use highwater_checkpoint::savepoint::{is_automatic, open_in_store};
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::manifest_before;
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Epoch;
use tracing::warn;

/// The checkpoints and automatic savepoints that a pipeline's log lists. A damaged one counts as missing, because damage may be the very
/// reason for going back.
pub(crate) struct History {
    store: Store,
    /// In the order of their commits.
    checkpoints: Vec<(Epoch, ManifestRef)>,
    savepoints: Vec<String>,
}

impl History {
    pub(crate) fn new(store: &Store, log: &Log) -> History {
        let automatic = log.savepoints().filter(|(_, name, epoch, _)| is_automatic(name, *epoch));
        History {
            store: store.clone(),
            checkpoints: log.checkpoints().map(|committed| (committed.epoch, committed.manifest_ref())).collect(),
            savepoints: automatic.map(|(_, name, ..)| name.to_owned()).collect(),
        }
    }

    /// The newest checkpoint, unless that is the `restored` one.
    pub(crate) fn abandoned_for(&self, restored: &Manifest) -> Result<Option<Manifest>> {
        let newest = self.checkpoints.last().filter(|(epoch, _)| *epoch != restored.epoch);
        newest.map_or(Ok(None), |(_, known)| unless_damaged(Manifest::read(&self.store, known)))
    }

    /// The checkpoint that was committed last before `epoch`, if it is still kept.
    pub(super) fn before(&self, epoch: Epoch) -> Result<Option<Manifest>> {
        let earlier = self.checkpoints.iter().rfind(|(own, _)| *own < epoch);
        earlier.map_or(Ok(None), |(_, known)| unless_damaged(Manifest::read(&self.store, known)))
    }

    /// The checkpoint before the records of epoch `first`, which `shard` of sink `step` has not published by the `newest` one. The log need
    /// not list it any more, and its state may be gone.
    pub(super) fn before_records(
        &self,
        newest: &Manifest,
        step: &str,
        shard: usize,
        first: Epoch,
    ) -> Result<Option<Manifest>> {
        let Some(records) = newest.outputs.iter().find(|object| object.epoch == first) else { return Ok(None) };
        let progress = newest.sinks.iter().find(|progress| progress.step == step);
        let marker = progress.and_then(|progress| *progress.shards.get(shard)?);
        let before = unless_damaged(manifest_before(&self.store, records))?.flatten();
        Ok(before.filter(|before| marker <= Some(before.epoch)))
    }

    /// The savepoints that were taken before changes, the oldest first, each with its name.
    pub(super) fn savepoints(&self) -> Result<Vec<(String, Manifest)>> {
        let mut savepoints = Vec::new();
        for name in &self.savepoints {
            savepoints.extend(unless_damaged(open_in_store(name, &self.store))?.map(|saved| (name.clone(), saved)));
        }
        Ok(savepoints)
    }

    /// True if all objects in which `manifest` has `state` can be read.
    pub(super) fn is_intact(&self, manifest: &Manifest, state: &str) -> Result<bool> {
        let deltas = manifest.state.iter().filter(|object| object.has_state(&|name| name == state));
        let runs =
            manifest.spilled.iter().filter(|spilled| spilled.step == state).flat_map(|spilled| spilled.objects());
        let read = deltas.chain(runs).try_for_each(|object| bytes_of(&self.store, object).map(drop));
        Ok(unless_damaged(read)?.is_some())
    }
}

fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.kind() != ErrorKind::Unavailable => {
            warn!("a checkpoint cannot be used to correct views and sinks: {error}");
            Ok(None)
        }
        read => read.map(Some),
    }
}
