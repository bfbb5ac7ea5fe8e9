//! Finds the markers that a second copy of the pipeline writes for the same shard of a directory in a store.
//!
//! Requests cost money, so the hidden directory is listed at most once for each marker of this publisher, and only new markers are read.

use super::Marker;
use crate::storage::Storage;
use highwater_connector::ShardName;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use std::collections::{HashMap, HashSet};
use tracing::debug;

/// See the module.
pub(super) struct OtherCopies {
    /// Key of the hidden directory, with its slash.
    directory: String,
    own: ShardName,
    /// The number of this publisher's marker at the last listing, and the keys in that listing.
    listed: Option<(u64, HashSet<String>)>,
    found: HashMap<ShardName, Epoch>,
}

impl OtherCopies {
    pub fn new(directory: String, own: &ShardName) -> Self {
        OtherCopies { directory, own: own.clone(), listed: None, found: HashMap::new() }
    }

    /// The newest markers that other incarnations have written since the first call. This publisher's marker has `own_number`.
    pub fn markers(&mut self, storage: &Storage, own_number: u64) -> Vec<(ShardName, Epoch)> {
        if self.listed.as_ref().is_none_or(|(number, _)| *number != own_number)
            && let Err(error) = self.refresh(storage, own_number)
        {
            debug!(%error, "cannot look for the markers of other pipelines now");
        }
        self.found.iter().map(|(name, epoch)| (name.clone(), *epoch)).collect()
    }

    fn refresh(&mut self, storage: &Storage, own_number: u64) -> Result<()> {
        let keys: HashSet<String> = storage.list(&self.directory, None)?.into_iter().map(|object| object.key).collect();
        let is_new = |key: &&String| self.listed.as_ref().is_some_and(|(_, before)| !before.contains(*key));
        let infix = format!("-{}/markers/", self.own.shard);
        for key in keys.iter().filter(is_new) {
            let owner = key.strip_prefix(&self.directory).and_then(|name| name.split_once(&infix));
            let Some((incarnation, _)) = owner.filter(|(incarnation, _)| *incarnation != self.own.incarnation) else {
                continue;
            };
            let marker =
                storage.get(key, None)?.and_then(|(_, content)| serde_json::from_slice::<Marker>(&content).ok());
            if let Some(Marker { pipeline, table, epoch: Some(epoch), .. }) = marker
                && pipeline == self.own.pipeline
                && table == self.own.table
            {
                self.found.insert(ShardName { incarnation: incarnation.to_owned(), ..self.own.clone() }, epoch);
            }
        }
        self.listed = Some((own_number, keys));
        Ok(())
    }
}
