//! Expires snapshots, and deletes the files that no remaining snapshot has.
//!
//! A file is deleted only if no manifest of any remaining snapshot lists its name, on whichever branch. That takes every manifest list and
//! manifest of the table, so what they list is remembered from one cleanup to the next.

use super::manifest::{Manifest, read_list, read_manifest};
use super::metadata::{Change, Metadata, Snapshot};
use super::table::{Table, concurrently};
use crate::lake::{HOUR, ORPHAN_AGE, ORPHAN_INTERVAL, Signature};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Without this property no snapshot expires: the table's owner may rely on its history.
pub(super) const AGE_PROPERTY: &str = "history.expire.max-snapshot-age-ms";
/// Maximum number of snapshots that expire at once. Commits wait meanwhile.
const EXPIRED_MAX: usize = 200;

/// The hash of the last part of a file's URL. Two URLs of one file have the same, and a collision only keeps a file.
type Name = u64;

fn name_of(url: &str) -> Name {
    xxh3_64(url.rsplit('/').next().unwrap_or(url).as_bytes())
}

/// See the module.
#[derive(Default)]
pub(super) struct Cleanup {
    /// The manifests of each remaining snapshot, by the snapshot's id.
    lists: HashMap<i64, Vec<Name>>,
    /// The files in each of these manifests.
    manifests: HashMap<Name, Vec<Name>>,
    next_expiry: Micros,
    next_orphans: Micros,
}

impl Cleanup {
    /// True if [`Cleanup::run`] has anything to do.
    pub fn is_due(&self, metadata: &Metadata, now: Micros) -> bool {
        let expires = now >= self.next_expiry && metadata.property::<i64>(AGE_PROPERTY).is_some();
        metadata.allows_deletion() && (expires || now >= self.next_orphans)
    }

    /// Does what is due in the table, whose `metadata` was just loaded.
    pub fn run(&mut self, table: &Table, metadata: &Arc<Metadata>, signature: &Signature) -> Result<()> {
        let now = table.clock.wall();
        if let Some(age_ms) = metadata.property::<i64>(AGE_PROPERTY).filter(|_| now >= self.next_expiry) {
            self.next_expiry = now + HOUR.min(age_ms.saturating_mul(1000) / 4);
            let expired = expired(metadata, age_ms, now / 1000);
            if !self.expire(table, metadata, &expired[..expired.len().min(EXPIRED_MAX)])? || expired.len() > EXPIRED_MAX
            {
                self.next_expiry = now;
            }
        }
        if now >= self.next_orphans {
            self.next_orphans = now + ORPHAN_INTERVAL;
            self.delete_orphans(table, metadata, signature, now)?;
        }
        Ok(())
    }

    /// Removes the `expired` snapshots, and deletes their files. False if another writer was first.
    fn expire(&mut self, table: &Table, metadata: &Arc<Metadata>, expired: &[&Snapshot]) -> Result<bool> {
        if expired.is_empty() {
            return Ok(true);
        }
        let ids = expired.iter().map(|snapshot| snapshot.snapshot_id).collect();
        let lists = concurrently(expired, |snapshot| read_list(table, snapshot))?;
        let Some(after) = table.commit(metadata, &Change::RemoveSnapshots(ids))? else { return Ok(false) };
        let needed = self.needed(table, &after)?;
        let mut manifests: Vec<Manifest> =
            lists.into_iter().flatten().filter(|manifest| !needed.contains(&name_of(&manifest.path))).collect();
        manifests.sort_by(|one, other| one.path.cmp(&other.path));
        manifests.dedup_by(|one, other| one.path == other.path);
        let paths = |manifest: &Manifest| {
            let paths = read_manifest(table, manifest, false)?.into_iter().map(|entry| entry.file.path);
            Ok(Vec::from_iter(paths.filter(|path| !needed.contains(&name_of(path)))))
        };
        let mut urls: HashSet<String> = concurrently(&manifests, paths)?.into_iter().flatten().collect();
        urls.extend(manifests.into_iter().map(|manifest| manifest.path));
        urls.extend(expired.iter().map(|snapshot| snapshot.manifest_list.clone()));
        // a file that was added from elsewhere may be another table's, too
        let directories = own_directories(&after);
        urls.retain(|url| {
            !needed.contains(&name_of(url)) && directories.iter().any(|directory| url.starts_with(directory))
        });
        concurrently(&Vec::from_iter(urls), |url| table.delete(url)).map(|_| true)
    }

    /// Deletes old files of Highwater's that no snapshot has: those of commits that never happened.
    fn delete_orphans(&mut self, table: &Table, metadata: &Metadata, signature: &Signature, now: Micros) -> Result<()> {
        let mut old = Vec::new();
        for directory in own_directories(metadata) {
            let (storage, key) = table.resolve(&directory)?;
            let objects = storage.list(&key, None)?.into_iter();
            let objects = objects.filter(|object| signature.is_in(&object.key) && object.modified < now - ORPHAN_AGE);
            old.extend(objects.map(|object| (storage.clone(), object.key)));
        }
        // loaded after the listing, so that it has each of these files that is ever committed in time
        let latest = if old.is_empty() { None } else { table.load()? };
        let Some(latest) = latest.filter(|latest| latest.table_uuid == metadata.table_uuid) else { return Ok(()) };
        let needed = self.needed(table, &latest)?;
        old.retain(|(_, key)| !needed.contains(&name_of(key)));
        concurrently(&old, |(storage, key)| storage.delete(key)).map(drop)
    }

    /// The names of all manifest lists, manifests and files of the snapshots in `metadata`.
    fn needed(&mut self, table: &Table, metadata: &Metadata) -> Result<HashSet<Name>> {
        let ids: HashSet<i64> = metadata.snapshots.iter().map(|snapshot| snapshot.snapshot_id).collect();
        self.lists.retain(|id, _| ids.contains(id));
        let unread: Vec<_> =
            metadata.snapshots.iter().filter(|snapshot| !self.lists.contains_key(&snapshot.snapshot_id)).collect();
        for snapshots in unread.chunks(EXPIRED_MAX) {
            let lists = concurrently(snapshots, |snapshot| read_list(table, snapshot))?;
            let named = lists.iter().flatten().map(|manifest| (name_of(&manifest.path), manifest));
            let new: BTreeMap<Name, &Manifest> = named.filter(|(name, _)| !self.manifests.contains_key(name)).collect();
            self.manifests.extend(concurrently(&Vec::from_iter(new), |(name, manifest)| {
                Ok((
                    *name,
                    read_manifest(table, manifest, false)?.iter().map(|entry| name_of(&entry.file.path)).collect(),
                ))
            })?);
            for (snapshot, list) in snapshots.iter().zip(&lists) {
                self.lists.insert(snapshot.snapshot_id, list.iter().map(|manifest| name_of(&manifest.path)).collect());
            }
        }
        let mut needed: HashSet<Name> = self.lists.values().flatten().copied().collect();
        self.manifests.retain(|name, _| needed.contains(name));
        needed.extend(self.manifests.values().flatten());
        needed.extend(metadata.snapshots.iter().map(|snapshot| name_of(&snapshot.manifest_list)));
        Ok(needed)
    }
}

fn own_directories(metadata: &Metadata) -> [String; 2] {
    ["data", "metadata"].map(|kind| metadata.directory(kind))
}

/// The snapshots that the table's retention does not keep, the oldest first.
fn expired(metadata: &Metadata, age_ms: i64, now_ms: i64) -> Vec<&Snapshot> {
    let count_min = metadata.property("history.expire.min-snapshots-to-keep").unwrap_or(1);
    let mut kept: HashSet<i64> = metadata.refs.values().map(|reference| reference.snapshot_id).collect();
    for (name, branch) in metadata.refs.iter().filter(|(_, reference)| reference.kind == "branch") {
        let cutoff = now_ms.saturating_sub(branch.max_snapshot_age_ms.unwrap_or(age_ms));
        let history = metadata.history(name);
        // The newest snapshot before the cutoff was still current after it, so a reader may have begun with it.
        let recent = history.iter().take_while(|snapshot| snapshot.timestamp_ms >= cutoff).count() + 1;
        kept.extend(
            history
                .iter()
                .take(recent.max(branch.min_snapshots_to_keep.unwrap_or(count_min)))
                .map(|snapshot| snapshot.snapshot_id),
        );
    }
    let is_expired = |snapshot: &&Snapshot| {
        snapshot.timestamp_ms < now_ms.saturating_sub(age_ms) && !kept.contains(&snapshot.snapshot_id)
    };
    let mut expired: Vec<&Snapshot> = metadata.snapshots.iter().map(AsRef::as_ref).filter(is_expired).collect();
    expired.sort_by_key(|snapshot| (snapshot.sequence_number, snapshot.timestamp_ms));
    expired
}
