//! Garbage collection: deletes the records and objects that no kept checkpoint needs.
//!
//! The order makes a crash between any two steps harmless. First the boundary of the log records which records may be
//! missing; then those records are deleted, then manifests, then other objects. The next sweep deletes what a crash has
//! left.
//!
//! Objects are listed before the log is read to its end, and only objects that are older than a checkpoint takes are deleted: an object
//! that a later record may refer to is younger, or belongs to a kept checkpoint. Clocks may jump, so age is not the only guard. The objects
//! that the newest generation has written since its last checkpoint stay, and so does the newest base of each of its workers.

use crate::journal::Boundary;
use crate::log::{Committed, Log, Record};
use crate::manifest::Manifest;
use crate::store::{Entry, Store};
use highwater_core::error::Result;
use highwater_core::fail;
use highwater_core::time::Micros;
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

/// Keeps the last `retain` checkpoints, the one that a restart needs, and all savepoints. Deletes all other state, except objects younger
/// than `age_min` at `now`, by the store's clock.
///
/// # Errors
/// `Corrupt` if a kept manifest is damaged: nothing is deleted. `Fenced` if another process sweeps.
pub fn sweep(store: &Store, log: &mut Log, retain: usize, now: Micros, age_min: Duration) -> Result<Swept> {
    let mut objects = store.list("")?;
    objects.retain(|entry| is_state(&entry.path));
    log.refresh()?;
    let needed = mark(store, log, retain)?;
    let mut swept = Swept::default();
    fail::point("sweep.begin")?;
    if let Some(boundary) = boundary(log, needed.oldest) {
        log.journal_mut().advance(boundary)?;
    }
    fail::point("sweep.boundary")?;
    swept.records = log.journal().delete_dropped()?;
    let old = |entry: &Entry| {
        let age = u64::try_from(now.saturating_sub(entry.modified)).unwrap_or(0);
        u128::from(age) > age_min.as_micros()
    };
    // a savepoint without a record is still being written, or was never finished
    let savepoint = |entry: &Entry| {
        entry.path.strip_prefix("savepoints/").map(|rest| rest.split('/').next().unwrap_or(rest).to_owned())
    };
    let unfinished: BTreeSet<String> = objects.iter().filter(|entry| !old(entry)).filter_map(savepoint).collect();
    let unneeded = |entry: &&Entry| match savepoint(entry) {
        Some(name) => !needed.savepoints.contains(&name) && !unfinished.contains(&name),
        None => {
            let is_kept = ["log/", "gc/", "reservations/"].iter().any(|folder| entry.path.starts_with(folder));
            !is_kept && !needed.paths.contains(&entry.path)
        }
    };
    let in_progress = in_progress(log, &objects);
    let unneeded = |entry: &&Entry| unneeded(entry) && !in_progress.contains(&entry.path);
    let is_manifest = |entry: &Entry| entry.path.rsplit('/').next().is_some_and(|name| name.starts_with("manifest"));
    let mut garbage: Vec<&Entry> = objects.iter().filter(|entry| old(entry)).filter(unneeded).collect();
    garbage.sort_by_key(|entry| !is_manifest(entry));
    fail::point("sweep.objects")?;
    for entry in garbage {
        store.delete(&entry.path)?;
        swept.objects += 1;
        swept.bytes += entry.bytes;
    }
    Ok(swept)
}

/// False for files that only share the pipeline's folder, such as those of a sink.
pub fn is_state(path: &str) -> bool {
    let folder = path.split_once('/').map_or("", |(folder, _)| folder);
    let is_generation = folder.strip_prefix('g').is_some_and(|number| number.parse::<u64>().is_ok());
    is_generation || ["control", "gc", "log", "reservations", "savepoints"].contains(&folder)
}

/// Paths of the objects that a checkpoint in progress may refer to, whatever their age.
fn in_progress(log: &Log, objects: &[Entry]) -> BTreeSet<String> {
    let (generation, committed) = (log.generation(), log.last_epoch());
    let mut paths = BTreeSet::new();
    let mut bases: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for path in objects.iter().map(|entry| entry.path.as_str()) {
        let parts: Vec<&str> = path.split('/').collect();
        let [of, epoch, name] = parts[..] else { continue };
        let number = |text: &str, letter| text.strip_prefix(letter).and_then(|digits| digits.parse::<u64>().ok());
        let (Some(of), Some(epoch)) = (number(of, 'g'), number(epoch, 'e')) else { continue };
        if of > generation || of == generation && Some(epoch) > committed {
            paths.insert(path.to_owned());
        } else if of == generation && name.starts_with("base-") {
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
}

fn mark(store: &Store, log: &Log, retain: usize) -> Result<Needed> {
    let mut kept: Vec<Committed> = log.checkpoints().rev().take(retain).collect();
    kept.extend(log.latest_checkpoint());
    let mut needed = Needed { oldest: kept.iter().map(|committed| committed.number).min(), ..Needed::default() };
    for committed in &kept {
        if needed.paths.insert(committed.manifest.to_owned()) {
            let manifest = Manifest::read(store, &committed.manifest_ref())?;
            needed.paths.extend(manifest.objects().map(|object| object.path.clone()));
        }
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
    let is_retained = |number: u64, record: &Record| {
        matches!(record, Record::SkipRow { .. }) || savepoints.contains(&number) || Some(number) == newest_start
    };
    let kept =
        log.journal().with_checksums().filter(|(known, record, _)| *known <= number && is_retained(*known, record));
    Some(Boundary { number, kept: kept.map(|(known, _, sum)| (known, sum.to_owned())).collect() })
}
