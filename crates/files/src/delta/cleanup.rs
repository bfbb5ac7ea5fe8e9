//! Deletes the expired entries of a table's log, as Delta's protocol describes under "Metadata Cleanup", and vacuums Highwater's own files.
//!
//! The newest checkpoint that is older than the retention stays with all that follows it, so each version within the retention can be
//! read. Entries are deleted from the oldest on: an interrupted cleanup leaves no gap.

use super::log::Log;
use super::read::keys_of;
use crate::lake::{HOUR, ORPHAN_AGE, Signature};
use delta_kernel::{Snapshot, Version};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use std::collections::HashSet;
use std::time::Duration;

/// Time between cleanups by one writer, each of which lists the whole log.
const INTERVAL: Micros = HOUR;
/// Maximum number of entries that one cleanup deletes. The writer cannot commit while a cleanup runs.
const DELETIONS_MAX: usize = 1000;

/// How long the table keeps the entries of its log; none for ever. Without the property nothing is deleted, unlike in Spark: tables of
/// earlier releases do not have it, and their users may rely on old versions.
pub(super) fn retention(snapshot: &Snapshot) -> Option<Duration> {
    let properties = snapshot.table_properties();
    properties.log_retention_duration.filter(|_| properties.enable_expired_log_cleanup != Some(false))
}

/// Deletes expired entries, and returns the time at which the next cleanup is due.
pub(super) fn delete_expired(log: &Log, retention: Duration, now: Micros) -> Result<Micros> {
    let cutoff = before(now, retention);
    let directory = log.log_directory();
    let objects = log.storage.list(&directory, None)?;
    let entries = objects.iter().filter_map(|object| {
        let (version, extension) = object.key.strip_prefix(&directory)?.split_once('.')?;
        Some((version.parse::<Version>().ok()?, extension, object))
    });
    let expired = entries.clone().take_while(|(_, extension, object)| *extension != "json" || object.modified < cutoff);
    let last_expired = expired.filter(|(_, extension, _)| *extension == "json").map(|(version, ..)| version).max();
    let checkpoints = entries.clone().filter(|(_, extension, _)| *extension == "checkpoint.parquet");
    let first_kept = checkpoints.map(|(version, ..)| version).filter(|version| Some(*version) <= last_expired).max();
    let mut deleted = entries.take_while(|(version, ..)| Some(*version) < first_kept);
    deleted.by_ref().take(DELETIONS_MAX).try_for_each(|(.., object)| log.storage.delete(&object.key))?;
    Ok(if deleted.next().is_some() { now } else { now + INTERVAL })
}

/// Deletes the files with `signature` that no version within `retention` has, as VACUUM does.
pub(super) fn vacuum(log: &Log, signature: &Signature, retention: Duration, now: Micros) -> Result<()> {
    let cutoff = before(now, retention);
    // listed first, so that the snapshot has each of these files that is ever committed in time
    let mut old = log.storage.list(&log.directory, None)?;
    old.retain(|object| signature.is_in(&object.key) && object.modified < cutoff.min(now - ORPHAN_AGE));
    if old.is_empty() {
        return Ok(());
    }
    let snapshot = log.snapshot(None)?;
    let mut needed = HashSet::new();
    for removed in log.tombstones(&snapshot)? {
        if removed.deletion_timestamp.is_none_or(|millis| millis >= cutoff / 1000) {
            needed.extend(keys_of(log, &removed.path, removed.deletion_vector.as_ref())?);
        }
    }
    for file in log.files(snapshot, false)? {
        needed.extend(keys_of(log, &file.path, file.deletion_vector.as_ref())?);
    }
    old.iter().filter(|object| !needed.contains(&object.key)).try_for_each(|object| log.storage.delete(&object.key))
}

fn before(now: Micros, time: Duration) -> Micros {
    now.saturating_sub(time.as_micros().try_into().unwrap_or(Micros::MAX))
}
