//! Garbage collection: deletes the records and objects that no kept checkpoint needs.
//!
//! The order makes a crash between any two steps harmless. First the boundary of the log records which records may be
//! missing; then those records are deleted, then manifests, then other objects. The next sweep deletes what a crash has
//! left.
//!
//! Objects are listed before the log is read to its end, and only objects that are older than a checkpoint takes are deleted: an object
//! that a later record may refer to is younger, or belongs to a kept checkpoint. Clocks may jump, so age is not the only guard. The objects
//! that the newest generation has written since its last checkpoint stay, and so do the newest base and the newest merged deltas of each of its workers.
//!
//! Garbage ages from when it became garbage, so that a reader of a checkpoint has that long to finish. The writer of a savepoint and a fold
//! have as long as they need.

use crate::feed::{Base, FollowerId};
use crate::journal::{Boundary, Dropped};
use crate::log::{Committed, Log, Record};
use crate::manifest::Manifest;
use crate::object::ObjectRef;
use crate::probation;
use crate::savepoint::{is_automatic, pinned_objects, recent_change_of_plan};
use crate::starts;
use crate::store::{Entry, Store, map_concurrently};
use crate::{markers, skipped};
use highwater_core::error::Result;
use highwater_core::fail;
use highwater_core::time::{Epoch, Micros};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Statistics of a sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Swept {
    /// Number of manifests and other objects.
    pub objects: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Number of records of the log.
    pub records: u64,
}

/// Keeps the last `retain` checkpoints, the one that a restart needs, all savepoints, and the `pinned` objects. Deletes all other state, unless
/// it was written or needed within `age_min` before `now`, by the store's clock.
///
/// # Errors
/// `Corrupt` if a kept manifest is damaged: nothing is deleted. `Fenced` if another process sweeps.
pub fn sweep(
    store: &Store,
    log: &mut Log,
    retain: usize,
    pinned: &[String],
    now: Micros,
    age_min: Duration,
) -> Result<Swept> {
    find_garbage(store, log, retain, pinned, now, age_min)?.delete(store, 1)
}

/// Objects and records that nothing will need again. Their names are never used again, so they can be deleted at any later time.
pub struct Garbage {
    records: Vec<String>,
    boundaries: Vec<String>,
    manifests: Vec<String>,
    objects: Vec<String>,
    swept: Swept,
}

impl Garbage {
    /// Deletes it, with up to `requests` at a time.
    pub fn delete(self, store: &Store, requests: usize) -> Result<Swept> {
        delete_all(store, &self.records, requests)?;
        fail::point("sweep.log")?;
        delete_all(store, &self.boundaries, requests)?;
        fail::point("sweep.objects")?;
        delete_all(store, &self.manifests, requests)?;
        delete_all(store, &self.objects, requests)?;
        store
            .remove_empty_folders(|folder| (self.swept.objects > 0 && is_generation(folder)) || folder == "savepoints");
        Ok(self.swept)
    }
}

fn delete_all(store: &Store, paths: &[String], requests: usize) -> Result<()> {
    map_concurrently(paths, requests, |path| store.delete(path)).map(drop)
}

/// As [`sweep`], but leaves most of the deleting to the caller.
pub fn find_garbage(
    store: &Store,
    log: &mut Log,
    retain: usize,
    pinned: &[String],
    now: Micros,
    age_min: Duration,
) -> Result<Garbage> {
    let objects = list_state(store)?;
    let mut needed = advance_boundary(store, log, retain)?;
    needed.paths.extend(pinned.iter().cloned());
    unneeded_among(&objects, store, log, needed, now, age_min)
}

/// As [`find_garbage`], but only in the log. That needs no listing of all objects.
pub fn find_old_records(store: &Store, log: &mut Log, retain: usize) -> Result<Garbage> {
    advance_boundary(store, log, retain)?;
    dropped_records(log)
}

/// Moves the boundary of `log` up to the checkpoints that are kept, and returns what these need.
fn advance_boundary(store: &Store, log: &mut Log, retain: usize) -> Result<Needed> {
    log.refresh()?;
    let needed = mark(store, log, retain)?;
    fail::point("sweep.begin")?;
    if let Some(boundary) = boundary(log, needed.oldest) {
        log.journal_mut().advance(boundary)?;
    }
    fail::point("sweep.boundary")?;
    Ok(needed)
}

fn dropped_records(log: &Log) -> Result<Garbage> {
    let Dropped { records, boundaries } = log.journal().dropped()?;
    let swept = Swept { records: records.len() as u64, ..Swept::default() };
    Ok(Garbage { records, boundaries, manifests: Vec::new(), objects: Vec::new(), swept })
}

/// Deletes what a [`sweep`] would, without writing anything first, so that a disk that is full of garbage gets room again. The log has
/// records of the deleted checkpoints until the next sweep.
pub fn make_room(store: &Store, log: &mut Log, retain: usize, now: Micros, age_min: Duration) -> Result<Swept> {
    let objects = list_state(store)?;
    log.refresh()?;
    unneeded_among(&objects, store, log, mark(store, log, retain)?, now, age_min)?.delete(store, 1)
}

/// The dropped records of `log`, and the `objects` that have not been needed for `age_min`.
fn unneeded_among(
    objects: &[Entry],
    store: &Store,
    log: &Log,
    mut needed: Needed,
    now: Micros,
    age_min: Duration,
) -> Result<Garbage> {
    let mut garbage = dropped_records(log)?;
    let age_min = Micros::try_from(age_min.as_micros()).unwrap_or(Micros::MAX);
    // a savepoint without a record is still being written, or was never finished
    let young = objects.iter().filter(|entry| entry.modified >= now.saturating_sub(age_min));
    let unfinished: BTreeSet<&str> =
        young.filter_map(savepoint_of).filter(|name| !needed.savepoints.contains(*name)).collect();
    let copied = objects.iter().filter(|entry| savepoint_of(entry).is_some_and(|name| unfinished.contains(name)));
    let cutoff = copied.map(|entry| entry.modified).fold(now, Micros::min).saturating_sub(age_min);
    needed.paths.extend(needed_around(store, objects, cutoff)?);
    needed.paths.extend(pinned_objects(store, log, objects, cutoff)?);
    let manifests = manifests_by_epoch(objects);
    let before_unpublished = needed.unpublished.iter().filter_map(|records| last_before(&manifests, *records));
    needed.paths.extend(before_unpublished.map(str::to_owned));
    let unneeded = |entry: &&Entry| match savepoint_of(entry) {
        Some(name) => !needed.savepoints.contains(name) && !unfinished.contains(name),
        None => {
            let is_kept =
                ["log/", "gaps/", "gc/", "pins/", "repairs/", "reservations/", "schemas/", "skipped/", "worked/"]
                    .iter()
                    .any(|folder| entry.path.starts_with(folder));
            let is_kept = is_kept || (needed.has_unchecked_markers && entry.path.starts_with(markers::FOLDER));
            !is_kept && !needed.paths.contains(&entry.path) && !starts::is_current(&entry.path, log)
        }
    };
    let in_progress = in_progress(log, objects, needed.follower);
    let unneeded = |entry: &&Entry| unneeded(entry) && !in_progress.contains(&entry.path);
    let mut old: Vec<&Entry> = objects.iter().filter(|entry| entry.modified < cutoff).filter(unneeded).collect();
    old.sort_by_key(|entry| !is_manifest(entry));
    for entry in old {
        match parse_path(&entry.path) {
            Some(_) if is_manifest(entry) => garbage.manifests.push(entry.path.clone()),
            Some(_) => garbage.objects.push(entry.path.clone()),
            // the name of a savepoint may be given again
            None => store.delete(&entry.path)?,
        }
        garbage.swept.objects += 1;
        garbage.swept.bytes += entry.bytes;
    }
    Ok(garbage)
}

fn list_state(store: &Store) -> Result<Vec<Entry>> {
    Ok(store.list("")?.into_iter().filter(|entry| is_state(&entry.path)).collect())
}

/// False for files that only share the pipeline's folder, such as those of a sink.
pub fn is_state(path: &str) -> bool {
    let folder = path.split_once('/').map_or("", |(folder, _)| folder);
    is_generation(folder)
        || [
            "control",
            "gaps",
            "gc",
            "log",
            markers::FOLDER,
            "pins",
            probation::FOLDER,
            "repairs",
            "reservations",
            "savepoints",
            "schemas",
            skipped::FOLDER,
            "starts",
            "worked",
        ]
        .contains(&folder)
}

fn is_generation(folder: &str) -> bool {
    folder.strip_prefix('g').is_some_and(|number| number.parse::<u64>().is_ok())
}

fn is_manifest(entry: &Entry) -> bool {
    entry.path.rsplit('/').next().is_some_and(|name| name.starts_with("manifest"))
}

/// The name of the savepoint that `entry` belongs to.
fn savepoint_of(entry: &Entry) -> Option<&str> {
    entry.path.strip_prefix("savepoints/")?.split('/').next()
}

/// The generation and the epoch for which the object at `path` was written, and its name.
fn parse_path(path: &str) -> Option<(u64, u64, &str)> {
    let (generation, rest) = path.strip_prefix('g')?.split_once("/e")?;
    let (epoch, name) = rest.split_once('/')?;
    Some((generation.parse().ok()?, epoch.parse().ok()?, name))
}

/// The paths of the manifests among `objects`, by their generations and epochs.
fn manifests_by_epoch(objects: &[Entry]) -> BTreeMap<(u64, Epoch), &str> {
    let paths = objects.iter().filter(|entry| is_manifest(entry)).map(|entry| entry.path.as_str());
    paths.filter_map(|path| parse_path(path).map(|(generation, epoch, _)| ((generation, epoch), path))).collect()
}

/// The last of `manifests` before an epoch, in its own generation. The last one of an earlier generation may never have been committed.
fn last_before<'a>(manifests: &BTreeMap<(u64, Epoch), &'a str>, (generation, epoch): (u64, Epoch)) -> Option<&'a str> {
    manifests.range((generation, 0)..(generation, epoch)).next_back().map(|(_, path)| *path)
}

/// The manifest before the unpublished `records`, even if the log no longer lists it. Its objects may have been deleted.
pub fn manifest_before(store: &Store, records: &ObjectRef) -> Result<Option<Manifest>> {
    let objects = store.list(&format!("g{}", records.generation))?;
    let path = last_before(&manifests_by_epoch(&objects), (records.generation, records.epoch));
    let bytes = path.map_or(Ok(None), |path| store.get(path))?;
    bytes.map(|bytes| Manifest::parse(&bytes)).transpose()
}

/// The last manifest before `cutoff` and the first one after it, with their objects. An older object that neither names has been garbage
/// since then.
fn needed_around(store: &Store, objects: &[Entry], cutoff: Micros) -> Result<Vec<String>> {
    let manifests = objects.iter().filter(|entry| is_manifest(entry));
    let manifests = manifests.filter_map(|entry| Some((parse_path(&entry.path)?, entry)));
    let (old, young): (Vec<_>, Vec<_>) = manifests.partition(|(_, entry)| entry.modified < cutoff);
    let last = old.into_iter().max_by_key(|(order, _)| *order);
    let first = young.into_iter().min_by_key(|(order, _)| *order);
    let mut paths = Vec::new();
    for (_, entry) in last.into_iter().chain(first) {
        // nobody can be reading the objects of a damaged manifest
        if let Some(Ok(manifest)) = store.get(&entry.path)?.map(|bytes| Manifest::parse(&bytes)) {
            paths.push(entry.path.clone());
            paths.extend(manifest.objects().map(|object| object.path.clone()));
        }
    }
    Ok(paths)
}

/// Paths of the objects that a checkpoint in progress may refer to, whatever their age.
fn in_progress(log: &Log, objects: &[Entry], follower: Option<FollowerId>) -> BTreeSet<String> {
    let (generation, committed) = (log.generation(), log.last_epoch());
    let mut paths = BTreeSet::new();
    let mut bases: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for path in objects.iter().map(|entry| entry.path.as_str()) {
        let Some((of, epoch, name)) = parse_path(path) else { continue };
        // The objects of a dismissed follower are garbage, although they are of a future generation.
        let is_ahead = FollowerId::of_path(path).map_or(of > generation, |owner| Some(owner) == follower);
        if is_ahead || of == generation && Some(epoch) > committed {
            paths.insert(path.to_owned());
        } else if of == generation && (name.starts_with("base-") || name.starts_with("merged-")) {
            let newest = bases.entry(name).or_insert((epoch, path));
            *newest = (*newest).max((epoch, path));
        }
    }
    paths.extend(bases.into_values().map(|(_, path)| path.to_owned()));
    paths
}

/// The records and objects that stay.
#[derive(Default)]
struct Needed {
    /// Number of the oldest record that stays with all later ones.
    oldest: Option<u64>,
    paths: BTreeSet<String>,
    savepoints: BTreeSet<String>,
    /// The follower that may take over at the latest checkpoint.
    follower: Option<FollowerId>,
    /// True if that checkpoint may need a record of a passed comparison.
    has_unchecked_markers: bool,
    /// The generation and the epoch of its unpublished records. A rollback computes them again from the positions before each.
    unpublished: BTreeSet<(u64, Epoch)>,
}

/// The last `retain` checkpoints, and the one that a restart needs.
pub(crate) fn kept_checkpoints(log: &Log, retain: usize) -> impl Iterator<Item = Committed<'_>> {
    log.checkpoints().rev().take(retain).chain(log.latest_checkpoint())
}

fn mark(store: &Store, log: &Log, retain: usize) -> Result<Needed> {
    let kept = Vec::from_iter(kept_checkpoints(log, retain));
    let mut needed = Needed { oldest: kept.iter().map(|committed| committed.number).min(), ..Needed::default() };
    for committed in &kept {
        if needed.paths.insert(committed.manifest.to_owned()) {
            let manifest = Manifest::read(store, &committed.manifest_ref())?;
            if log.latest_checkpoint().is_some_and(|latest| latest.number == committed.number) {
                needed.follower = FollowerId::of(&manifest);
                needed.has_unchecked_markers = manifest.sinks.iter().any(|sink| !sink.unchecked.is_empty());
                if log.savepoints().any(|(_, name, epoch, _)| is_automatic(name, epoch)) {
                    needed.unpublished.extend(manifest.outputs.iter().map(|object| (object.generation, object.epoch)));
                }
            }
            needed.paths.extend(manifest.objects().map(|object| object.path.clone()));
        }
    }
    if let Some(follower) = needed.follower
        && let Some(base) = Base::read(store, follower)?
    {
        needed.paths.extend(base.manifest.state_objects().map(|object| object.path.clone()));
    }
    needed.savepoints.extend(log.savepoints().map(|(_, name, ..)| name.to_owned()));
    Ok(needed)
}

/// The boundary before record `oldest`, if it is further than the current one.
fn boundary(log: &Log, oldest: Option<u64>) -> Option<Boundary> {
    let number = oldest?.checked_sub(1).filter(|number| *number > log.journal().boundary().number)?;
    let newest_start = log
        .records()
        .iter()
        .rev()
        .find(|(_, record)| matches!(record, Record::Start { .. }))
        .map(|(number, _)| *number);
    let savepoints: BTreeSet<u64> = log.savepoints().map(|(number, ..)| number).collect();
    let starts = Vec::from_iter(recent_change_of_plan(log).into_iter().flatten().chain(newest_start));
    let is_retained = |number: u64, record: &Record| {
        matches!(record, Record::SkipRow { .. }) || savepoints.contains(&number) || starts.contains(&number)
    };
    let kept =
        log.journal().with_checksums().filter(|(known, record, _)| *known <= number && is_retained(*known, record));
    Some(Boundary { number, kept: kept.map(|(known, _, sum)| (known, sum.to_owned())).collect() })
}
