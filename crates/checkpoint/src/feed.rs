//! The objects that a running generation writes for its follower (ADR 70).
//!
//! Like the follower's own objects, they are in the folder of the next generation, and their names end with the follower's number. So the
//! sweep needs one rule for both, and two followers never write the same path.

use crate::log::Binding;
use crate::manifest::Manifest;
use crate::object::ObjectRef;
use crate::seal::{seal, unseal};
use crate::store::Store;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Micros};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a follower in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerId {
    /// The generation that it becomes: the one after its primary's.
    pub generation: u64,
    /// A sequence number, which increases with each new follower of the pipeline.
    pub number: u64,
}

/// For each compared state, by name, the sum of the hashes of its step's results.
pub type Digests = BTreeMap<String, u64>;

/// The names of the compared states, each with true if its digest covers floating-point columns.
pub type ComparedStates = BTreeMap<String, bool>;

/// The checkpoint at which a follower was admitted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Base {
    /// The checkpoint.
    pub manifest: Manifest,
    /// The processing time of its last epoch.
    pub wall: Micros,
    /// The states that the feeds have digests of.
    pub compared: ComparedStates,
    /// For each table, descriptions of the columns that the primary reads.
    pub columns: BTreeMap<String, BTreeSet<String>>,
}

/// What a follower needs to get from one checkpoint to the next.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Feed {
    /// The checkpoint at which it ends.
    pub epoch: Epoch,
    /// Its epochs.
    pub bindings: Vec<Binding>,
    /// The names of the checkpoint's splits, by table and number.
    pub splits: BTreeMap<String, BTreeMap<u32, String>>,
    /// The digests of all results since the base.
    pub digests: Digests,
    /// The rows of the splits that cannot be read again.
    pub inputs: Vec<StoredInput>,
}

/// The batches that one worker has read from splits that cannot be read again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredInput {
    /// Has one section for each batch.
    pub object: ObjectRef,
    /// The origin of each section.
    pub origins: Vec<BatchOrigin>,
}

/// Where and when a batch was read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BatchOrigin {
    /// The source's table.
    pub table: String,
    /// The number of the split.
    pub split: u32,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// True if the table was truncated after the batch.
    pub truncates: bool,
}

impl FollowerId {
    /// The follower that the generation of `manifest` was feeding at that checkpoint.
    pub fn of(manifest: &Manifest) -> Option<Self> {
        manifest.follower.map(|number| FollowerId { generation: manifest.generation + 1, number })
    }

    /// The follower to which the object at `path` belongs.
    pub fn of_path(path: &str) -> Option<Self> {
        let (generation, rest) = path.strip_prefix('g')?.split_once('/')?;
        let (_, number) = rest.rsplit_once('.')?.0.rsplit_once(".f")?;
        Some(FollowerId { generation: generation.parse().ok()?, number: number.parse().ok()? })
    }

    /// The path of one of its objects.
    pub fn path(self, epoch: Epoch, name: &str, extension: &str) -> String {
        format!("g{}/e{epoch}/{name}.f{}.{extension}", self.generation, self.number)
    }

    /// The base counts as feed 0.
    fn feed_path(self, sequence: u64) -> String {
        self.path(0, &format!("feed-{sequence}"), "json")
    }

    fn read<T: DeserializeOwned>(self, store: &Store, sequence: u64) -> Result<Option<T>> {
        let path = self.feed_path(sequence);
        store.get(&path)?.map(|bytes| unseal(&bytes).map_err(|error| store.about(&path, error))).transpose()
    }
}

impl Base {
    /// Stores the base, before its checkpoint is committed.
    pub fn write(&self, store: &Store, follower: FollowerId) -> Result<()> {
        store.put(&follower.feed_path(0), seal(self)?)
    }

    /// `None` until `follower` is admitted.
    pub fn read(store: &Store, follower: FollowerId) -> Result<Option<Base>> {
        follower.read(store, 0)
    }
}

impl Feed {
    /// Stores the feed, before its checkpoint is committed. `sequence` counts from 1.
    pub fn write(&self, store: &Store, follower: FollowerId, sequence: u64) -> Result<()> {
        store.put(&follower.feed_path(sequence), seal(self)?)
    }

    /// `None` if the feed has not been written yet.
    pub fn read(store: &Store, follower: FollowerId, sequence: u64) -> Result<Option<Feed>> {
        follower.read(store, sequence)
    }

    /// Deletes the feed and its stored input.
    pub fn delete(&self, store: &Store, follower: FollowerId, sequence: u64) -> Result<()> {
        self.inputs.iter().try_for_each(|input| store.delete(&input.object.path))?;
        store.delete(&follower.feed_path(sequence))
    }
}
