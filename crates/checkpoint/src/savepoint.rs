//! Savepoints: a checkpoint with all of its objects in one folder, to keep or to move elsewhere.
//!
//! `manifest.json` is written last. Paths in it are relative to the folder, so the folder can be moved.
//!
//! The savepoint before a change must not delay the pipeline, so it begins as a *pin*: a manifest that names the pipeline's own objects,
//! which the sweep then keeps. It can be restored from then on, and any later generation can finish the copy (ADR 71).

use crate::log::{Log, Record};
use crate::manifest::Manifest;
use crate::object::{ObjectRef, bytes_of};
use crate::seal::seal;
use crate::store::{Created, Entry, Store, check_name, chunks_within, is_name};
use bytes::Bytes;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::fail;
use highwater_core::time::{Epoch, Micros};
use highwater_plan::is_comparable_fingerprint;
use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const MANIFEST: &str = "manifest.json";
const PIN: &str = "pin.json";
const MANIFEST_BYTES_MAX: u64 = 1 << 30;

/// Limit for the objects that are copied at a time, which are in memory.
const COPY_BYTES_MAX: u64 = 64 << 20;

/// A checkpoint of at most this many objects and bytes is copied at once, which takes hardly longer than to pin it.
const SMALL_OBJECTS_MAX: usize = 32;
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// Well below the ten minutes after which a sweep takes the writer of a savepoint for dead.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Savepoints that are taken automatically before a change: the start of their names, and the number that is kept.
const AUTOMATIC_PREFIX: &str = "before-change-";
const AUTOMATIC_MAX: usize = 3;

/// A change counts as recent until the log has this many later records, most of which are checkpoints.
const RECENT_RECORDS: u64 = 100;

/// Copies the checkpoint of `epoch` into the savepoint `name`, and returns the path or URL by which it can be opened anywhere.
///
/// # Errors
/// `Invalid` if the name is malformed or taken, or the checkpoint is not kept; `Corrupt` if it is damaged; `Fenced` as for [`Log::append`].
pub fn save(store: &Store, log: &mut Log, generation: u64, epoch: Epoch, name: &str) -> Result<String> {
    check_name("savepoint", name)?;
    log.refresh()?;
    if log.savepoints().any(|(_, known, ..)| known == name) {
        return Err(name_is_taken(name));
    }
    let mut manifest = manifest_to_save(store, log, epoch)?;
    let path = format!("savepoints/{name}");
    let folder = store.below(&path);
    with_heartbeats(&folder, HEARTBEAT_INTERVAL, || {
        copy_objects(&mut manifest, store, &folder, &path_in_savepoint, &|_| Ok(()))
    })?;
    // repeated after a crash, this creates the same bytes; other bytes are another savepoint of this name
    if let Created::Existed(_) = folder.create(MANIFEST, seal(&manifest)?)? {
        return Err(name_is_taken(name));
    }
    log.append(generation, Record::Savepoint { name: name.to_owned(), epoch, path })?;
    Ok(folder.location().to_owned())
}

fn name_is_taken(name: &str) -> Error {
    Error::invalid(format!("there is a savepoint '{name}' already")).help("choose another name")
}

fn path_in_savepoint(hash: &str) -> String {
    format!("objects/{hash}")
}

fn manifest_to_save(store: &Store, log: &Log, epoch: Epoch) -> Result<Manifest> {
    let committed = log.checkpoint(epoch).ok_or_else(|| Error::invalid(format!("checkpoint {epoch} is not kept")))?;
    let mut manifest = Manifest::read(store, &committed.manifest_ref())?;
    // a copy of them would never expire
    manifest.targets.drop_kept_keys(|_| true);
    // a stopped pipeline has published everything; otherwise the pipeline that restores this publishes what may be missing outside
    let after = log.records().iter().filter(|(number, _)| *number > committed.number);
    if after.clone().any(|(_, record)| matches!(record, Record::Stop { .. })) {
        manifest.outputs.clear();
    }
    Ok(manifest)
}

/// Copies the objects of `manifest` to the paths that `path_of` gives for their hashes, and sets these paths in it. Objects that an
/// interrupted copy has left are skipped. `proceed` is called with the size of each object. It may delay the copy, or end it with an error.
fn copy_objects(
    manifest: &mut Manifest,
    from: &Store,
    to: &Store,
    path_of: &dyn Fn(&str) -> String,
    proceed: &(dyn Fn(u64) -> Result<()> + Sync),
) -> Result<()> {
    let mut missing: BTreeMap<String, ObjectRef> = BTreeMap::new();
    for object in manifest.objects_mut() {
        let path = path_of(object.blake3.get(..32).unwrap_or_default());
        missing.insert(path.clone(), object.clone());
        object.path = path;
    }
    for entry in to.list(path_of("").rsplit_once('/').map_or("", |(folder, _)| folder))? {
        missing.remove(&entry.path);
    }
    let missing = Vec::from_iter(missing);
    for chunk in chunks_within(&missing, COPY_BYTES_MAX, |(_, object)| object.bytes) {
        to.concurrently(chunk, |(path, object)| {
            proceed(object.bytes)?;
            fail::point("savepoint.copy")?;
            to.put(path, bytes_of(from, object)?)
        })?;
    }
    Ok(())
}

/// Runs `copy`, and meanwhile adds an empty object to `folder` at each `interval`. A sweep spares a savepoint without a record, and all that it may
/// read, as long as it has a young object.
fn with_heartbeats(folder: &Store, interval: Duration, copy: impl FnOnce() -> Result<()>) -> Result<()> {
    let (copying, ended) = channel::<()>();
    let path = |number: usize| format!("heartbeats/{number}");
    let beat = move || {
        let mut beats = 0;
        while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            // the copy reports a store that fails
            _ = folder.put(&path(beats), Bytes::new());
            beats += 1;
        }
        beats
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("savepoint".into()).spawn_scoped(scope, beat);
        let thread = thread.map_err(|error| Error::unavailable("cannot start a thread").caused_by(error))?;
        let copied = copy();
        drop(copying);
        let beats = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        copied?;
        (0..beats).try_for_each(|number| folder.delete(&path(number)))
    })
}

/// Keeps the newest checkpoint as `before-change-EPOCH`, unless that was done already, and removes the oldest savepoints of this kind,
/// except the one that is being `restored`, and the newest one without unpublished records. It takes a few requests whatever the size of the
/// state, and leaves the rest to [`Unfinished`].
pub fn save_before_change(store: &Store, log: &mut Log, generation: u64, restored: Option<&str>) -> Result<()> {
    let Some(epoch) = log.latest_checkpoint().map(|committed| committed.epoch) else { return Ok(()) };
    let name_of = |epoch| format!("{AUTOMATIC_PREFIX}{epoch}");
    let automatic = log.savepoints().filter(|(_, name, epoch, _)| is_automatic(name, *epoch));
    let earlier: Vec<String> = automatic.map(|(_, name, ..)| name.to_owned()).collect();
    if earlier.contains(&name_of(epoch)) {
        return Ok(());
    }
    let name = name_of(epoch);
    let path = format!("savepoints/{name}");
    let folder = store.below(&path);
    let manifest = manifest_to_save(store, log, epoch)?;
    let bytes: u64 = manifest.objects().map(|object| object.bytes).sum();
    if manifest.objects().count() <= SMALL_OBJECTS_MAX && bytes <= SMALL_BYTES_MAX {
        save(store, log, generation, epoch, &name)?;
    } else {
        // a pin that a crash has left is of the same checkpoint
        folder.create(PIN, seal(&manifest)?)?;
        log.append(generation, Record::Savepoint { name: name.clone(), epoch, path })?;
    }
    tracing::info!("savepoint {name} in {}", folder.location());
    let is_restored = |name: &str| restored.is_some_and(|place| place.trim_end_matches('/').ends_with(name));
    // Every later savepoint has the records that a sink refuses, so attempts to get past them must not remove this one.
    let is_published = |name: &&String| open_savepoint(name, store).is_ok_and(|(_, saved)| saved.outputs.is_empty());
    let spared = if manifest.outputs.is_empty() { None } else { earlier.iter().rev().find(is_published) };
    earlier
        .iter()
        .rev()
        .skip(AUTOMATIC_MAX - 1)
        .filter(|name| !is_restored(name) && Some(*name) != spared)
        .try_for_each(|name| unregister(store, log, name))
}

/// True if the definition was changed recently, and before checkpoint `epoch`. An automatic savepoint shows that, or a start with another plan.
pub fn follows_recent_change(log: &Log, epoch: Epoch) -> bool {
    let newest = log.records().last().map_or(0, |(number, _)| *number);
    let mut earlier = log.savepoints().filter(|(_, name, saved, _)| is_automatic(name, *saved) && *saved < epoch);
    earlier.any(|(number, ..)| newest - number <= RECENT_RECORDS) || recent_change_of_plan(log).is_some()
}

/// The numbers of the two `Start` records between which the plan has last changed, if that was recently. A sweep keeps them.
pub(crate) fn recent_change_of_plan(log: &Log) -> Option<[u64; 2]> {
    let (newest, _) = log.records().last()?;
    let starts = Vec::from_iter(log.records().iter().filter_map(|(number, record)| match record {
        Record::Start { fingerprint, .. } => Some((*number, fingerprint)),
        _ => None,
    }));
    // An upgrade that brings another version of the fingerprint is no change of the plan.
    let differ = |old: &str, new: &str| old != new && is_comparable_fingerprint(old) == is_comparable_fingerprint(new);
    let [(before, _), (after, _)] = starts.array_windows().rfind(|[(_, old), (_, new)]| differ(old, new))?;
    (newest - after <= RECENT_RECORDS).then_some([*before, *after])
}

/// The work that [`save_before_change`] may have left, in this generation or an earlier one.
pub struct Unfinished {
    /// The folders of the automatic savepoints that exist, and of those that were removed.
    kept: Vec<String>,
    removed: Vec<String>,
}

impl Unfinished {
    /// `None` if `log` has no automatic savepoint.
    pub fn of(log: &Log) -> Option<Self> {
        let is_gone =
            |name: &str| name.starts_with(AUTOMATIC_PREFIX) && log.savepoints().all(|(_, kept, ..)| kept != name);
        let removed = log.records().iter().filter_map(|(_, record)| match record {
            Record::RemoveSavepoint { name } if is_gone(name) => Some(format!("savepoints/{name}")),
            _ => None,
        });
        let kept = automatic_folders(log);
        (!kept.is_empty()).then(|| Unfinished { kept, removed: removed.collect() })
    }

    /// Deletes the objects of the removed savepoints, and copies those of the pinned ones until `proceed` fails. Several processes may do
    /// this at the same time.
    pub fn finish(&self, store: &Store, proceed: &(dyn Fn(u64) -> Result<()> + Sync)) -> Result<()> {
        self.removed.iter().try_for_each(|folder| delete_folder(store, folder))?;
        // the newest comes first, so that a damaged older one cannot hold it up
        for folder in self.kept.iter().rev().map(|path| store.below(path)) {
            let Some(mut manifest) = read(&folder, PIN)? else { continue };
            if folder.get(MANIFEST)?.is_some() {
                continue;
            }
            copy_objects(&mut manifest, store, &folder, &path_in_savepoint, proceed)?;
            // if the savepoint was removed meanwhile, the sweep deletes the copies
            if folder.get(PIN)?.is_some() {
                folder.create(MANIFEST, seal(&manifest)?)?;
                tracing::info!("the savepoint in {} is complete", folder.location());
            }
        }
        Ok(())
    }
}

fn automatic_folders(log: &Log) -> Vec<String> {
    let automatic = log.savepoints().filter(|(_, name, epoch, _)| is_automatic(name, *epoch));
    automatic.map(|(_, name, ..)| format!("savepoints/{name}")).collect()
}

/// The paths of the pipeline's objects that savepoints have pinned. A pin holds until the `listing` shows that the copy was complete before
/// `cutoff`, so that a restore which has begun from the pin can finish.
pub(crate) fn pinned_objects(store: &Store, log: &Log, listing: &[Entry], cutoff: Micros) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for folder in automatic_folders(log) {
        let manifest = format!("{folder}/{MANIFEST}");
        if !listing.iter().any(|entry| entry.path == manifest && entry.modified < cutoff)
            && let Some(pin) = read(&store.below(&folder), PIN)?
        {
            paths.extend(pin.objects().map(|object| object.path.clone()));
        }
    }
    Ok(paths)
}

/// Keeps the newest checkpoint of `log` as savepoint `name`, and returns its epoch and the savepoint's place.
pub fn save_newest(store: &Store, log: &mut Log, name: &str) -> Result<(Epoch, String)> {
    let newest = log.latest_checkpoint().map(|committed| committed.epoch);
    let epoch = newest.ok_or_else(|| Error::invalid("the pipeline has no checkpoint yet"))?;
    Ok((epoch, save(store, log, log.generation(), epoch, name)?))
}

/// Parses the epoch out of a savepoint name of the form `before-change-EPOCH`.
pub fn parse_automatic_name(name: &str) -> Option<Epoch> {
    name.strip_prefix(AUTOMATIC_PREFIX)?.parse().ok()
}

/// True if the savepoint `name` of `epoch` was taken by [`save_before_change`].
pub fn is_automatic(name: &str, epoch: Epoch) -> bool {
    name == format!("{AUTOMATIC_PREFIX}{epoch}")
}

/// Removes the savepoint `name` of `store`. It is removed once the log records that; objects that a crash leaves behind
/// are swept later.
///
/// # Errors
/// `Invalid` if there is no savepoint of this name.
pub fn remove(store: &Store, log: &mut Log, name: &str) -> Result<()> {
    check_name("savepoint", name)?;
    log.refresh()?;
    if !log.savepoints().any(|(_, known, ..)| known == name) {
        let names: Vec<&str> = log.savepoints().map(|(_, known, ..)| known).collect();
        let error = Error::invalid(format!("there is no savepoint '{name}'"));
        return Err(match nearest(name, names.iter().copied()) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None if names.is_empty() => error.help("there are no savepoints"),
            None => error.help(format!("the savepoints are {}", names.join(", "))),
        });
    }
    unregister(store, log, name)?;
    delete_folder(store, &format!("savepoints/{name}"))
}

/// Removes a savepoint from the log, and deletes the manifests without which its objects are no savepoint.
fn unregister(store: &Store, log: &mut Log, name: &str) -> Result<()> {
    log.append(log.generation(), Record::RemoveSavepoint { name: name.to_owned() })?;
    [PIN, MANIFEST].iter().try_for_each(|file| store.delete(&format!("savepoints/{name}/{file}")))
}

fn delete_folder(store: &Store, folder: &str) -> Result<()> {
    store.concurrently(&store.list(folder)?, |entry| store.delete(&entry.path)).map(drop)
}

/// Opens a savepoint: one of `store` by its name, or any folder by its path or URL. Returns its manifest and the store that has its objects.
///
/// # Errors
/// `Invalid` if there is no savepoint; `Corrupt` if it is damaged.
pub fn open_savepoint(place: &str, store: &Store) -> Result<(Store, Manifest)> {
    if is_name(place) {
        let folder = store.below(&format!("savepoints/{place}"));
        if let Some(manifest) = read(&folder, MANIFEST)? {
            return Ok((folder, manifest));
        }
        if let Some(pin) = read(&folder, PIN)? {
            return Ok((store.clone(), pin));
        }
    }
    let none = |error: Error| {
        let mut names = store.folders("savepoints").unwrap_or_default();
        // a directory keeps the empty folder of a removed savepoint
        let has = |name: &str, file: &str| matches!(store.get(&format!("savepoints/{name}/{file}")), Ok(Some(_)));
        names.retain(|name| has(name, MANIFEST) || has(name, PIN));
        let near = nearest(place, names.iter().map(String::as_str)).filter(|_| is_name(place));
        match near {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error.help("name a savepoint of the pipeline, or the directory or URL of one"),
        }
    };
    let missing = || none(Error::invalid(format!("there is no savepoint '{place}'")));
    if is_name(place) && !std::path::Path::new(place).is_dir() {
        return Err(missing());
    }
    savepoint_at(place).map_err(none)?.ok_or_else(missing)
}

/// The manifest of the savepoint `name` of `store`, with the paths that its objects have in that store.
pub fn open_in_store(name: &str, store: &Store) -> Result<Manifest> {
    let (folder, mut manifest) = open_savepoint(name, store)?;
    if folder.location() != store.location() {
        manifest.objects_mut().for_each(|object| object.path = format!("savepoints/{name}/{}", object.path));
    }
    Ok(manifest)
}

/// Opens the savepoint in the directory or at the URL `place`; none if there is no savepoint.
///
/// # Errors
/// `Invalid` if the directory or URL does not exist; `Corrupt` if the savepoint is damaged.
pub fn savepoint_at(place: &str) -> Result<Option<(Store, Manifest)>> {
    let folder = Store::at(place, false)?;
    if let Some(manifest) = read(&folder, MANIFEST)? {
        return Ok(Some((folder, manifest)));
    }
    let Some(pin) = read(&folder, PIN)? else { return Ok(None) };
    let whole =
        std::fs::canonicalize(place).map_or_else(|_| folder.location().to_owned(), |path| path.display().to_string());
    let pipeline = whole.rsplit_once('/').and_then(|(parent, _)| parent.strip_suffix("/savepoints"));
    let moved = || {
        Error::invalid(format!(
            "the savepoint '{place}' was moved out of its pipeline's store before it had a {MANIFEST}"
        ))
        .help("restore it from its original path, or copy it again once it has that file")
    };
    Ok(Some((Store::at(pipeline.ok_or_else(moved)?, false)?, pin)))
}

/// Copies the objects of `manifest`, opened from the savepoint `folder`, into `store`, for `generation` to restore.
pub fn import(folder: &Store, mut manifest: Manifest, store: &Store, generation: u64) -> Result<Manifest> {
    copy_objects(&mut manifest, folder, store, &|hash| format!("g{generation}/import/{hash}.hw"), &|_| Ok(()))?;
    Ok(manifest)
}

/// The names of the savepoints that `store` has, complete or not.
pub fn names(store: &Store) -> Result<Vec<String>> {
    store.folders("savepoints")
}

fn read(folder: &Store, file: &str) -> Result<Option<Manifest>> {
    let Some(bytes) = folder.get_within(file, MANIFEST_BYTES_MAX)? else { return Ok(None) };
    Manifest::parse(&bytes).map(Some).map_err(|error| folder.about(file, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_copy_leaves_heartbeats_until_it_has_ended() {
        let folder = Store::in_memory("p").below("savepoints/slow");
        let copy = || {
            while folder.list("")?.len() < 3 {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        };
        with_heartbeats(&folder, Duration::from_millis(1), copy).unwrap();
        assert!(folder.list("").unwrap().is_empty());
    }
}
