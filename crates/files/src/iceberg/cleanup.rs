//! Expires tags, branches and snapshots, and deletes the files that no remaining snapshot has.
//!
//! Iceberg does not record who else uses a file, so a file is deleted only if all of these hold:
//! - The table is not a copy, and its catalog shows all its snapshots.
//! - No remaining snapshot refers to the file, on whichever branch.
//! - The file is inside the table's location, or was written through this catalog entry.
//! - No foreign manifest list in the metadata directory refers to it. Copies, second registrations and other tables with the same
//!   location all write their lists there.

use super::manifest::{Manifest, read_list, read_manifest};
use super::metadata::{Change, MAIN, Metadata, Snapshot};
use super::properties;
use super::references::{Name, References, name_of};
use super::retention::{DeclaredRetention, Retention};
use super::table::{Table, concurrently};
use crate::lake::{HOUR, ORPHAN_AGE, ORPHAN_INTERVAL, Signature, Warnings};
use crate::storage::is_inside;
use highwater_core::error::Result;
use highwater_core::time::Micros;
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of snapshots that expire at once. Commits wait meanwhile.
const EXPIRED_MAX: usize = 200;
/// Nessie adds this property to every table that it serves.
const NESSIE_PROPERTY: &str = "nessie.commit.id";

/// See the module.
pub(super) struct Cleanup {
    table: Table,
    signature: Signature,
    declared: DeclaredRetention,
    warnings: Warnings,
    own: References,
    foreign: References,
    /// True if the catalog's answer to the last commit lacked that commit's parent.
    hides_history: bool,
    next_expiry: Micros,
    next_orphans: Micros,
}

impl Cleanup {
    /// Warns at once of anything that restricts the cleanup of the table with `metadata`, and of properties without effect.
    pub fn new(table: &Table, metadata: &Metadata, declared: &DeclaredRetention) -> Cleanup {
        let mut cleanup = Cleanup {
            table: table.clone(),
            signature: table.signature(&metadata.table_uuid),
            declared: declared.clone(),
            warnings: Warnings::new(table.describe()),
            own: References::default(),
            foreign: References::skipping_missing_files(),
            hides_history: false,
            next_expiry: 0,
            next_orphans: 0,
        };
        cleanup.retention(metadata);
        properties::warnings(&declared.0, metadata).iter().for_each(|warning| cleanup.warnings.log(warning));
        cleanup
    }

    /// Notes that the catalog has answered the commit of `snapshot` with `metadata`.
    pub fn on_commit(&mut self, snapshot: &Snapshot, metadata: &Metadata) {
        self.hides_history = snapshot.parent_snapshot_id.is_some_and(|id| metadata.snapshot(id).is_none());
    }

    /// True if [`Cleanup::run`] has anything to do.
    pub fn is_due(&mut self, metadata: &Metadata) -> bool {
        let Some(retention) = self.retention(metadata) else { return false };
        let now = self.table.clock.wall();
        now >= self.next_orphans || (now >= self.next_expiry && retention.snapshot_age_ms.is_some())
    }

    /// Does what is due in the table, whose `metadata` was just loaded.
    pub fn run(&mut self, metadata: &Arc<Metadata>) -> Result<()> {
        let Some(retention) = self.retention(metadata) else { return Ok(()) };
        let now = self.table.clock.wall();
        if let Some(age_ms) = retention.snapshot_age_ms.filter(|_| now >= self.next_expiry) {
            self.next_expiry = now + HOUR.min(age_ms.saturating_mul(1000) / 4);
            let Some(metadata) = &self.expire_references(metadata, retention.reference_age_ms, now / 1000)? else {
                self.next_expiry = now;
                return Ok(());
            };
            let expired = expired(metadata, age_ms, retention.snapshots_min, now / 1000);
            if !self.expire(metadata, &expired[..expired.len().min(EXPIRED_MAX)])? || expired.len() > EXPIRED_MAX {
                self.next_expiry = now;
            }
        }
        if now >= self.next_orphans {
            self.next_orphans = now + ORPHAN_INTERVAL;
            self.delete_orphans(metadata, now)?;
        }
        Ok(())
    }

    /// The retention of the table with `metadata`, or none if nothing may be deleted. Logs the reasons.
    fn retention(&mut self, metadata: &Metadata) -> Option<Retention> {
        let retention = self.declared.merge(&metadata.properties);
        retention.warnings.iter().for_each(|warning| self.warnings.log(warning));
        if !retention.deletes_files {
            return None;
        }
        let reason = if self.table.is_copy(metadata) {
            format!(
                "the table is a copy that reads and writes files in its original's location {:?}: \
                 for an independent table, insert the rows into a new one",
                metadata.location
            )
        } else if self.hides_history || metadata.properties.contains_key(NESSIE_PROPERTY) {
            "the catalog does not show the snapshots of its other branches and commits: \
             use its own garbage collection, such as Nessie GC, and set gc.enabled to false"
                .to_owned()
        } else {
            return Some(retention);
        };
        self.warnings.log(&format!("no snapshot expires and no data file is deleted, because {reason}"));
        None
    }

    /// Removes the tags and branches whose snapshots are too old. Returns the metadata without them; none if another writer was first.
    fn expire_references(
        &self,
        metadata: &Arc<Metadata>,
        default_age_ms: i64,
        now_ms: i64,
    ) -> Result<Option<Arc<Metadata>>> {
        let mut names = Vec::new();
        for (name, reference) in &metadata.refs {
            let cutoff = now_ms.saturating_sub(reference.max_ref_age_ms.unwrap_or(default_age_ms));
            if name != MAIN && metadata.head(name).is_some_and(|snapshot| snapshot.timestamp_ms < cutoff) {
                names.push(name.clone());
            }
        }
        if names.is_empty() {
            return Ok(Some(Arc::clone(metadata)));
        }
        self.table.commit(metadata, &Change::RemoveReferences(names))
    }

    /// Removes the `expired` snapshots, and deletes their files. False if another writer was first.
    fn expire(&mut self, metadata: &Arc<Metadata>, expired: &[&Snapshot]) -> Result<bool> {
        if expired.is_empty() {
            return Ok(true);
        }
        let table = &self.table;
        let ids = expired.iter().map(|snapshot| snapshot.snapshot_id).collect();
        let lists = concurrently(expired, |snapshot| read_list(table, snapshot))?;
        let Some(after) = table.commit(metadata, &Change::RemoveSnapshots(ids))? else { return Ok(false) };
        let needed = self.own.collect(table, &after.snapshots)?;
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
        urls.retain(|url| !needed.contains(&name_of(url)));
        self.delete_unshared(&after, expired, Vec::from_iter(urls)).map(|()| true)
    }

    /// Deletes old files of Highwater's that no snapshot has: those of commits that never happened.
    fn delete_orphans(&mut self, metadata: &Metadata, now: Micros) -> Result<()> {
        let mut old = Vec::new();
        for directory in own_directories(metadata) {
            for (path, object) in self.table.list(&directory)? {
                if self.signature.matches_layout(&path) && object.modified < now - ORPHAN_AGE {
                    old.push(format!("{directory}{path}"));
                }
            }
        }
        // loaded after the listing, so that it has each of these files that is ever committed in time
        let latest = if old.is_empty() { None } else { self.table.load()? };
        let Some(latest) = latest.filter(|latest| latest.table_uuid == metadata.table_uuid) else { return Ok(()) };
        let needed = self.own.collect(&self.table, &latest.snapshots)?;
        old.retain(|url| !needed.contains(&name_of(url)));
        self.delete_unshared(&latest, &[], old)
    }

    /// Deletes the files at `urls`, which the table with `metadata` does not need, except those that another table may need.
    fn delete_unshared(&mut self, metadata: &Metadata, expired: &[&Snapshot], mut urls: Vec<String>) -> Result<()> {
        urls.retain(|url| self.owns(metadata, url));
        // The properties may have changed since the cleanup began.
        if urls.is_empty() || self.retention(metadata).is_none() {
            return Ok(());
        }
        let foreign = self.foreign_snapshots(metadata, expired)?;
        let shared = self.foreign.collect(&self.table, &foreign)?;
        let count = urls.len();
        urls.retain(|url| !shared.contains(&name_of(url)));
        if urls.len() < count {
            self.warnings.log(
                "some unused files are kept, because manifest lists that may belong to a copy or another registration of the table \
                 refer to them: if there is no such table, remove orphan files with another engine",
            );
        }
        concurrently(&urls, |url| self.table.delete(url)).map(drop)
    }

    /// False for a file that was added from elsewhere. Several tables may share a `write.data.path` outside of their locations.
    fn owns(&self, metadata: &Metadata, url: &str) -> bool {
        own_directories(metadata).iter().any(|directory| is_inside(url, directory))
            && (self.signature.is_of_this_entry(url) || is_inside(url, &metadata.location))
    }

    /// A snapshot for each manifest list in the metadata directory that another table may use.
    fn foreign_snapshots(&self, metadata: &Metadata, expired: &[&Snapshot]) -> Result<Vec<Arc<Snapshot>>> {
        let remaining = metadata.snapshots.iter().map(|snapshot| &snapshot.manifest_list);
        // A snapshot that was inherited from another entry may still be that entry's current one.
        let expired = expired.iter().map(|snapshot| &snapshot.manifest_list);
        let expired = expired.filter(|url| !self.signature.is_of_other_entry(url));
        let own: HashSet<Name> = remaining.chain(expired).map(|url| name_of(url)).collect();
        let directory = metadata.directory("metadata");
        let mut foreign = Vec::new();
        for (path, object) in self.table.list(&directory)? {
            let is_list = path.starts_with("snap-") && path.ends_with(".avro") && object.size > 0;
            if is_list && !own.contains(&name_of(&path)) && !self.signature.is_of_this_entry(&path) {
                foreign.push(Arc::new(Snapshot { manifest_list: format!("{directory}{path}"), ..Snapshot::default() }));
            }
        }
        Ok(foreign)
    }
}

fn own_directories(metadata: &Metadata) -> [String; 2] {
    ["data", "metadata"].map(|kind| metadata.directory(kind))
}

/// The snapshots that the table's retention does not keep, the oldest first.
fn expired(metadata: &Metadata, age_ms: i64, count_min: usize, now_ms: i64) -> Vec<&Snapshot> {
    let mut kept: HashSet<i64> = metadata.refs.values().map(|reference| reference.snapshot_id).collect();
    for (name, branch) in metadata.refs.iter().filter(|(_, reference)| reference.kind == "branch") {
        let cutoff = now_ms.saturating_sub(age_ms.max(branch.max_snapshot_age_ms.unwrap_or(0)));
        let history = metadata.history(name);
        // The newest snapshot before the cutoff was still current after it, so a reader may have begun with it.
        let recent = history.iter().take_while(|snapshot| snapshot.timestamp_ms >= cutoff).count() + 1;
        kept.extend(
            history
                .iter()
                .take(recent.max(count_min).max(branch.min_snapshots_to_keep.unwrap_or(0)))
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
