//! Deletes the expired entries of a table's log, as Delta's protocol describes under "Metadata Cleanup", and vacuums Highwater's own files.
//!
//! The newest checkpoint that is older than the retention stays with all that follows it, so each version within the retention can be
//! read. Entries are deleted from the oldest on: an interrupted cleanup leaves no gap.

use super::checkpoint::{EXTENSION, LARGE_BYTES};
use super::log::{Log, parse_lines};
use super::properties::{self, Declared, Retention};
use super::read::keys_of;
use crate::file::partition::unescape;
use crate::lake::parquet_file::ParquetFile;
use crate::lake::{HOUR, ORPHAN_AGE, ORPHAN_INTERVAL, Signature};
use crate::storage::{Object, is_inside};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, Schema};
use delta_kernel::{Snapshot, SnapshotRef, Version};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

const DAY: Micros = 24 * HOUR;
/// Longest time between cleanups by one writer, each of which lists the whole log.
const INTERVAL: Micros = HOUR;
/// Maximum number of entries that one cleanup deletes. The writer cannot commit while a cleanup runs.
const DELETIONS_MAX: usize = 1000;

/// The first version after a feature was dropped from the table. Clients without that feature rely on the checkpoints before it.
const PROTECTED_BEFORE: &str = "delta.requireCheckpointProtectionBeforeVersion";

/// See the module.
pub(super) struct Cleanup {
    declared: Declared,
    next_expiry: Micros,
    next_sidecars: Micros,
    next_vacuum: Micros,
    /// The last commit whose removed files have been vacuumed.
    vacuumed: Option<Version>,
}

impl Cleanup {
    pub fn new(declared: &Declared) -> Cleanup {
        Cleanup { declared: declared.clone(), next_expiry: 0, next_sidecars: 0, next_vacuum: 0, vacuumed: None }
    }

    pub fn is_due(&self, now: Micros) -> bool {
        now >= self.next_expiry.min(self.next_vacuum)
    }

    /// Does what is due. `table` has the current properties.
    pub fn run(&mut self, log: &Log, table: &Snapshot, signature: &Signature, now: Micros) -> Result<()> {
        let retention = Retention::of(table, &self.declared);
        let next = |retention: Option<Duration>, longest: Micros| {
            now + retention.map_or(INTERVAL, |retention| longest.min(retention.as_micros() as Micros / 4))
        };
        if now >= self.next_vacuum {
            let is_prompt = self.declared.sets_file_retention() || retention.files.is_none();
            self.next_vacuum = if is_prompt { next(retention.files, ORPHAN_INTERVAL) } else { now + ORPHAN_INTERVAL };
            if let Some(retention) = retention.files {
                self.vacuum(log, signature, before(now, retention), now)?;
            }
        }
        if now >= self.next_expiry {
            self.next_expiry = next(retention.log, INTERVAL);
            if let Some(retention) = retention.log {
                self.expire_log(log, table, before(now, retention), now)?;
            }
        }
        Ok(())
    }

    fn expire_log(&mut self, log: &Log, table: &Snapshot, cutoff: Micros, now: Micros) -> Result<()> {
        let entries = list_entries(log)?;
        let last_expired = version_at(&entries, cutoff);
        let checkpoints = entries.iter().filter(|entry| entry.extension == EXTENSION);
        let first_kept = checkpoints.map(|entry| entry.version).filter(|version| Some(*version) <= last_expired).max();
        let unprotected =
            properties::values(table, PROTECTED_BEFORE).map(|text| text.trim().parse().unwrap_or(Version::MAX));
        let unprotected = unprotected.max().unwrap_or(0);
        let mut protected = Vec::from_iter(entries.iter().take_while(|entry| entry.version < unprotected));
        if !protected.is_empty() {
            if first_kept < Some(unprotected) {
                return Ok(());
            }
            // The protocol lets these go only all at once, and their commits before their checkpoints.
            protected.sort_by_key(|entry| entry.extension.starts_with("checkpoint."));
            self.next_expiry = now;
            return protected.iter().try_for_each(|entry| log.storage.delete(&entry.object.key));
        }

        let (expired, kept) = entries.split_at(entries.partition_point(|entry| Some(entry.version) < first_kept));
        let mut deleted = Vec::from_iter(expired);
        if table.table_properties().checkpoint_interval.is_none() {
            deleted.extend(redundant_checkpoints(kept, now));
        }
        deleted.iter().take(DELETIONS_MAX).try_for_each(|entry| log.storage.delete(&entry.object.key))?;
        if deleted.len() > DELETIONS_MAX {
            self.next_expiry = now;
        } else if !expired.is_empty() && now >= self.next_sidecars {
            self.next_sidecars = now + DAY;
            delete_unused_sidecars(log, now)?;
        }
        Ok(())
    }

    /// Deletes the files with `signature` that no version since `cutoff` has, as VACUUM does.
    fn vacuum(&mut self, log: &Log, signature: &Signature, cutoff: Micros, now: Micros) -> Result<()> {
        // listed first, so that the snapshot has each of these files that is ever committed in time
        let mut old = list_own_files(log, signature)?;
        let (removed, last) = self.recently_removed(log, cutoff, now)?;
        old.retain(|object| {
            object.modified < cutoff && (object.modified < now - ORPHAN_AGE || removed.contains(&object.key))
        });
        if !old.is_empty() {
            let snapshot = log.snapshot(None)?;
            let is_same_table =
                Signature::of(snapshot.table_configuration().metadata().id()).as_str() == signature.as_str();
            let retention = Retention::of(&snapshot, &self.declared).files;
            if !is_same_table || retention.is_none_or(|retention| before(now, retention) < cutoff) {
                return Ok(());
            }
            let needed = needed_since(log, snapshot, cutoff)?;
            old.retain(|object| !needed.contains(&object.key));
        }
        // A partition may be a link into another table.
        old.retain(|object| is_inside(&log.storage.url(&object.key), &log.storage.url(&log.directory)));
        old.iter().try_for_each(|object| log.storage.delete(&object.key))?;
        self.vacuumed = last;
        Ok(())
    }

    /// The keys of the removed files and change files of the commits between [`ORPHAN_AGE`] ago and `cutoff`, and the last of these commits.
    ///
    /// They are too young to be orphans. The definition must ask for so short a retention: a table may have it only for a manual VACUUM.
    fn recently_removed(&self, log: &Log, cutoff: Micros, now: Micros) -> Result<(HashSet<String>, Option<Version>)> {
        let mut keys = HashSet::new();
        if !self.declared.sets_file_retention() || cutoff <= now - ORPHAN_AGE {
            return Ok((keys, None));
        }
        let entries = list_entries(log)?;
        let done = self.vacuumed.max(version_at(&entries, now - ORPHAN_AGE));
        let last = version_at(&entries, cutoff);
        let versions = entries.iter().filter(|entry| entry.extension == "json").map(|entry| entry.version);
        for version in versions.filter(|version| done < Some(*version) && Some(*version) <= last) {
            for action in log.commit(version)?.unwrap_or_default() {
                if let Some(removed) = action.remove {
                    keys.extend(keys_of(log, &removed.path, removed.deletion_vector.as_ref())?);
                } else if let Some(changes) = action.cdc {
                    keys.extend(keys_of(log, &changes.path, None)?);
                }
            }
        }
        Ok((keys, last))
    }
}

/// A file of the log.
struct Entry {
    version: Version,
    /// The name after the version and its dot.
    extension: String,
    object: Object,
}

/// The files of the log, the oldest version first.
fn list_entries(log: &Log) -> Result<Vec<Entry>> {
    let directory = log.log_directory();
    let entry = |object: Object| {
        let (version, extension) = object.key.strip_prefix(&directory)?.split_once('.')?;
        if version.len() != 20 || extension.contains('/') {
            return None;
        }
        Some(Entry { version: version.parse().ok()?, extension: extension.to_owned(), object })
    };
    Ok(log.storage.list(&directory, None)?.into_iter().filter_map(entry).collect())
}

/// The version that was the latest at `time`, if the log has it.
fn version_at(entries: &[Entry], time: Micros) -> Option<Version> {
    let commits = entries.iter().filter(|entry| entry.extension == "json");
    commits.take_while(|entry| entry.object.modified < time).map(|entry| entry.version).max()
}

/// The large checkpoints that were superseded over a day ago, except the first of each day. Their versions can be read from that one.
fn redundant_checkpoints(entries: &[Entry], now: Micros) -> Vec<&Entry> {
    let commits: HashSet<Version> =
        entries.iter().filter(|entry| entry.extension == "json").map(|entry| entry.version).collect();
    let checkpoints: Vec<&Entry> = entries.iter().filter(|entry| entry.extension == EXTENSION).collect();
    let mut redundant = Vec::new();
    for &[previous, entry, next] in checkpoints.array_windows() {
        if entry.object.size >= LARGE_BYTES
            && next.object.modified < now - DAY
            && previous.object.modified / DAY == entry.object.modified / DAY
            && (previous.version + 1..=entry.version).all(|version| commits.contains(&version))
        {
            redundant.push(entry);
        }
    }
    redundant
}

/// Deletes the sidecar files that no checkpoint refers to. Those of the last day may belong to one that is being written.
fn delete_unused_sidecars(log: &Log, now: Micros) -> Result<()> {
    let file_name = |path: &str| path.rsplit('/').next().unwrap_or(path).to_owned();
    let mut unused = log.storage.list(&format!("{}_sidecars/", log.log_directory()), None)?;
    unused.retain(|object| object.modified < now - DAY && object.key.ends_with(".parquet"));
    if unused.is_empty() {
        return Ok(());
    }
    let mut used = HashSet::new();
    for checkpoint in list_entries(log)?.iter().filter(|entry| entry.extension.starts_with("checkpoint.")) {
        used.extend(sidecar_paths(log, &checkpoint.object)?.iter().map(|path| file_name(&unescape(path))));
    }
    unused.retain(|object| !used.contains(&file_name(&object.key)));
    unused.iter().try_for_each(|object| log.storage.delete(&object.key))
}

fn sidecar_paths(log: &Log, checkpoint: &Object) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    if checkpoint.key.ends_with(".parquet") {
        let column = Field::new_struct("sidecar", vec![Field::new("path", DataType::Utf8, true)], true);
        let file = ParquetFile::open(&log.storage, checkpoint.key.clone(), checkpoint.size)?;
        file.read(&Arc::new(Schema::new(vec![column])), &mut |rows| {
            paths.extend(rows.column(0).as_struct().column(0).as_string::<i32>().iter().flatten().map(str::to_owned));
            Ok(())
        })?;
    } else if let Some((_, content)) = log.storage.get(&checkpoint.key, None)? {
        let actions: Vec<Value> = parse_lines(&content)?;
        paths.extend(actions.iter().filter_map(|action| action["sidecar"]["path"].as_str()).map(str::to_owned));
    }
    Ok(paths)
}

/// The files that Highwater has written for the table. A copy of the table inside its directory has the same signature, and is left out.
fn list_own_files(log: &Log, signature: &Signature) -> Result<Vec<Object>> {
    let mut objects = log.storage.list(&log.directory, None)?;
    let tables = objects.iter().filter_map(|object| Some(object.key.rsplit_once("_delta_log/")?.0));
    let nested: HashSet<String> = tables.filter(|table| table.len() > log.directory.len()).map(str::to_owned).collect();
    objects.retain(|object| {
        object
            .key
            .strip_prefix(&log.directory)
            .is_some_and(|path| signature.matches_layout(path.trim_start_matches("_change_data/")))
            && !nested.iter().any(|table| object.key.starts_with(table))
    });
    Ok(objects)
}

/// The keys of the files that the versions from `cutoff` up to `latest` need.
fn needed_since(log: &Log, latest: SnapshotRef, cutoff: Micros) -> Result<HashSet<String>> {
    let mut needed = HashSet::new();
    for removed in log.tombstones(&latest)? {
        if removed.deletion_timestamp.is_none_or(|millis| millis >= cutoff / 1000) {
            needed.extend(keys_of(log, &removed.path, removed.deletion_vector.as_ref())?);
        }
    }
    // Checkpoints that were written under a shorter retention have dropped tombstones, so the oldest retained version is read, too.
    let entries = list_entries(log)?;
    let first_readable = entries.iter().find(|entry| entry.version == 0 || entry.extension.starts_with("checkpoint."));
    let oldest = version_at(&entries, cutoff).max(first_readable.map(|entry| entry.version));
    for snapshot in [log.snapshot(oldest)?, latest] {
        for file in log.files(snapshot, false)? {
            needed.extend(keys_of(log, &file.path, file.deletion_vector.as_ref())?);
        }
    }
    Ok(needed)
}

fn before(now: Micros, time: Duration) -> Micros {
    now.saturating_sub(time.as_micros().try_into().unwrap_or(Micros::MAX))
}
