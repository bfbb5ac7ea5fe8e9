//! Publishes files in a store exactly once, by markers that are created only if absent.
//!
//! ```text
//! .highwater/<incarnation>-<shard>/markers/<number>      the newest one says what is published, and lists its files
//! .highwater/<incarnation>-<shard>/staged/<number>-<n>   a part that waits for the marker with that number
//! ```
//! Parts are staged because two publishers may roll at different checkpoints, so that their parts overlap. Creating the next
//! marker is the commit. Then the parts are moved to their names, by this publisher or by the next one.
//!
//! A new publisher creates a copy of the newest marker under the next number, which fences its predecessor. Old markers are
//! deleted, so a publisher that was frozen may find its number free again: a marker counts only if no higher one exists.
//!
//! A single file is not staged. It has all rows of the input, whichever publisher uploads it.

mod copies;

use super::Target;
use crate::file::upload::{Destination, Part};
use crate::storage::{Storage, unique_token};
use bytes::Bytes;
use copies::OtherCopies;
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::{ShardName, Sink};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};

/// Content of a marker.
#[derive(Default, Serialize, Deserialize)]
struct Marker {
    /// Empty in the markers of earlier releases.
    #[serde(default)]
    pipeline: String,
    table: String,
    epoch: Option<Epoch>,
    /// Names of staged parts, each with its final name.
    files: Vec<(String, String)>,
    /// Names of parts of earlier pipelines that are deleted.
    remove: Vec<String>,
    /// A random token, by which a publisher recognises its own marker if the response to it was lost.
    #[serde(default)]
    token: String,
    /// Added to the epoch in part names, so that appended parts sort after the existing ones.
    #[serde(default)]
    offset: u64,
    /// The location of the pipeline's checkpoint store.
    store: Option<String>,
}

/// The markers of the incarnations that `search` wants, below the hidden `directory` of a sink.
pub(super) fn find_markers(storage: &Storage, directory: &str, search: &MarkerSearch) -> Result<Vec<FoundMarker>> {
    let mut found = Vec::new();
    for object in storage.list(directory, None)? {
        let owner = object.key.strip_prefix(directory).and_then(|name| name.split_once("/markers/")?.0.split_once('-'));
        let Some((incarnation, Ok(shard))) = owner.map(|(incarnation, shard)| (incarnation, shard.parse())) else {
            continue;
        };
        if search.wants_incarnation(incarnation)
            && let Some((_, content)) = storage.get(&object.key, None)?
            && let Ok(Marker { pipeline, table, epoch: Some(epoch), store, .. }) = serde_json::from_slice(&content)
        {
            let shard = ShardName { pipeline, incarnation: incarnation.to_owned(), table, shard };
            found.push(FoundMarker { shard, epoch, store, target: None });
        }
    }
    Ok(found)
}

/// The files of one shard.
pub(super) struct MarkedFiles {
    target: Target,
    /// Keys of the two hidden directories.
    markers: String,
    staging: String,
    /// The newest marker, and its number.
    marker: Marker,
    number: u64,
    /// Names of the parts that are staged for the next marker, each with its partition's directory.
    staged: Vec<(String, String)>,
    other_copies: OtherCopies,
}

impl MarkedFiles {
    /// Fences the shard's earlier publisher, and completes its last commit.
    pub fn take_over(target: Target, shard: &ShardName) -> Result<MarkedFiles> {
        let (directory, name) = target.key.split_at(target.key.rfind('/').map_or(0, |slash| slash + 1));
        let dot = if name.is_empty() { "" } else { "." };
        let all_shards = format!("{directory}{dot}{name}.highwater/");
        let hidden = format!("{all_shards}{}-{}", target.token, target.shard);
        let mut files = MarkedFiles {
            target,
            markers: format!("{hidden}/markers/"),
            staging: format!("{hidden}/staged/"),
            marker: Marker { table: shard.table.clone(), ..Marker::default() },
            number: 0,
            staged: Vec::new(),
            other_copies: OtherCopies::new(all_shards, shard),
        };
        match files.numbered(&files.markers)?.pop() {
            Some((number, key)) => (files.number, files.marker) = (number, files.read(&key)?),
            None => files.check_first_use()?,
        }
        files.marker.pipeline.clone_from(&shard.pipeline);
        files.marker.store = files.target.files.store.get().cloned();
        files.marker.offset = files.marker.offset.max(files.target.number_after_others()?);
        files.append()?;
        files.recover()?;
        Ok(files)
    }

    pub fn published(&self) -> Option<Epoch> {
        self.marker.epoch
    }

    /// Refuses files of others that may not be replaced, and a store without conditional writes.
    fn check_first_use(&self) -> Result<()> {
        self.target.replaced()?;
        let (key, content) = (format!("{}probe", self.markers), Bytes::from_static(b"\n"));
        self.target.storage.create(&key, content.clone())?;
        self.target.storage.check_conditional_writes(&key, content)
    }

    fn read(&self, key: &str) -> Result<Marker> {
        let storage = &self.target.storage;
        let (_, content) = storage.get(key, None)?.ok_or_else(|| self.fenced())?;
        let marker: Marker = serde_json::from_slice(&content).map_err(|error| {
            Error::corrupt(format!("it is not a valid commit marker: {error}"))
                .within(storage.place(key))
                .help("the marker records what was published, so nothing can be written until it is restored")
        })?;
        match marker.table == self.marker.table {
            true => Ok(marker),
            false => Err(Error::invalid(format!("table \"{}\" is written there, too", marker.table))
                .within(storage.place(&self.target.key))
                .help("give each table a path of its own")),
        }
    }

    fn marker_key(&self) -> String {
        format!("{}{:020}", self.markers, self.number)
    }

    /// Stores `self.marker` under the next number, and deletes the markers before it.
    fn append(&mut self) -> Result<()> {
        self.number += 1;
        self.marker.token = unique_token();
        let key = self.marker_key();
        let content = serde_json::to_vec(&self.marker).map_err(|error| Error::internal(error.to_string()))?;
        if !self.target.storage.create(&key, content.into())? && self.read(&key)?.token != self.marker.token {
            return Err(self.fenced());
        }
        let mut markers = self.numbered(&self.markers)?;
        if markers.pop().is_none_or(|(newest, _)| newest != self.number) {
            return Err(self.fenced());
        }
        markers.iter().try_for_each(|(_, key)| self.target.storage.delete(key))
    }

    /// Completes the last commit: renames its staged files to their final names, and deletes orphaned staged files.
    fn recover(&self) -> Result<()> {
        let storage = &self.target.storage;
        // Higher numbers belong to a successor.
        for (_, key) in self.numbered(&self.staging)?.iter().filter(|(number, _)| *number <= self.number) {
            let listed = self.marker.files.iter().find(|(staged, _)| key.strip_prefix(&self.staging) == Some(staged));
            match listed.map(|(_, name)| self.target.key_of(name)) {
                // A second copy would change the ETag under a reader.
                Some(name) if storage.head(&name)?.is_none() => storage.rename(key, &name)?,
                _ => storage.delete(key)?,
            }
        }
        self.target.delete(&self.marker.remove)
    }

    /// The keys in `directory` whose names begin with a number, in its order.
    fn numbered(&self, directory: &str) -> Result<Vec<(u64, String)>> {
        let number = |key: &str| key.strip_prefix(directory)?.split('-').next()?.parse().ok();
        let objects = self.target.storage.list(directory, None)?;
        Ok(objects.into_iter().filter_map(|object| Some((number(&object.key)?, object.key))).collect())
    }

    fn fenced(&self) -> Error {
        Error::new(ErrorKind::Fenced, "another run of the pipeline is writing the table now")
            .within(self.target.storage.place(&self.target.key))
    }
}

impl Destination for MarkedFiles {
    fn upload(&mut self, part: &mut Part) -> Result<()> {
        if self.target.files.single() {
            return part.upload(&self.target.storage, &self.target.key);
        }
        let name = format!("{:020}-{}", self.number + 1, self.staged.len());
        part.upload(&self.target.storage, &format!("{}{name}", self.staging))?;
        self.staged.push((name, part.partition.clone()));
        Ok(())
    }

    fn commit(&mut self, epoch: Option<Epoch>) -> Result<()> {
        // a new marker would hide that the store has lost commits; the next publisher finds out which case it is
        if self.target.storage.head(&self.marker_key())?.is_none() {
            let error = "the last commit marker is gone: another run is writing the table now, or files were lost";
            return Err(Error::new(ErrorKind::Fenced, error).within(self.target.storage.place(&self.target.key)));
        }
        self.marker.remove = if self.needs_commit() { self.target.replaced()? } else { Vec::new() };
        self.marker.epoch = epoch;
        let number = self.marker.offset.saturating_add(epoch.unwrap_or(0));
        let named = |(index, (staged, directory)): (usize, (String, String))| {
            (staged, self.target.part_name(&directory, format!("{number}-{index}")))
        };
        self.marker.files = self.staged.drain(..).enumerate().map(named).collect();
        self.append()?;
        for (staged, name) in &self.marker.files {
            fail::point("publish.committed")?;
            self.target.storage.rename(&format!("{}{staged}", self.staging), &self.target.key_of(name))?;
        }
        self.target.delete(&self.marker.remove)
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        self.other_copies.markers(&self.target.storage, self.number)
    }

    fn needs_commit(&self) -> bool {
        self.target.files.overwrite && self.marker.epoch.is_none()
    }
}
