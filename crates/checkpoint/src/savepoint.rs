//! Savepoints: a checkpoint with all of its objects in one folder, to keep or to move elsewhere.
//!
//! `manifest.json` is written last: a folder without it is no savepoint. Paths in it are relative to the folder, so the folder can be
//! moved.

use crate::log::{Log, Record};
use crate::manifest::Manifest;
use crate::object::bytes_of;
use crate::seal::seal;
use crate::store::{Created, Store, check_name, is_name};
use bytes::Bytes;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::Epoch;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const MANIFEST: &str = "manifest.json";
const MANIFEST_BYTES_MAX: u64 = 1 << 30;

/// Well below the ten minutes after which a sweep takes the writer of a savepoint for dead.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Savepoints that are taken automatically before a change: the start of their names, and the number that is kept.
const AUTOMATIC_PREFIX: &str = "before-change-";
const AUTOMATIC_MAX: usize = 3;

/// Copies the checkpoint of `epoch` into the savepoint `name`, and returns the path or URL by which it can be opened anywhere.
///
/// # Errors
/// `Invalid` if the name is malformed or taken, or the checkpoint is not kept; `Corrupt` if it is damaged; `Fenced` as for [`Log::append`].
pub fn save(store: &Store, log: &mut Log, generation: u64, epoch: Epoch, name: &str) -> Result<String> {
    check_name("savepoint", name)?;
    log.refresh()?;
    let taken = || Error::invalid(format!("there is a savepoint '{name}' already")).help("choose another name");
    if log.savepoints().any(|(_, known, ..)| known == name) {
        return Err(taken());
    }
    let committed = log.checkpoint(epoch).ok_or_else(|| Error::invalid(format!("checkpoint {epoch} is not kept")))?;
    let mut manifest = Manifest::read(store, &committed.manifest_ref())?;
    // a stopped pipeline has published everything; otherwise the pipeline that restores this publishes what may be missing outside
    let after = log.records().iter().filter(|(number, _)| *number > committed.number);
    if after.clone().any(|(_, record)| matches!(record, Record::Stop { .. })) {
        manifest.outputs.clear();
    }
    let path = format!("savepoints/{name}");
    let folder = store.below(&path);
    let mut copied: Vec<String> = Vec::new();
    with_heartbeats(&folder, HEARTBEAT_INTERVAL, || {
        for object in manifest.objects_mut() {
            let bytes = bytes_of(store, object)?;
            object.path = format!("objects/{}", &object.blake3[..32]);
            // an object with state and records is in both lists
            if !copied.contains(&object.path) {
                folder.put(&object.path, bytes)?;
                copied.push(object.path.clone());
            }
        }
        Ok(())
    })?;
    // repeated after a crash, this creates the same bytes; other bytes are another savepoint of this name
    if let Created::Existed(_) = folder.create(MANIFEST, seal(&manifest)?)? {
        return Err(taken());
    }
    log.append(generation, Record::Savepoint { name: name.to_owned(), epoch, path })?;
    Ok(folder.location().to_owned())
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
/// except the one that is being `restored`.
pub fn save_before_change(store: &Store, log: &mut Log, generation: u64, restored: Option<&str>) -> Result<()> {
    let Some(epoch) = log.latest_checkpoint().map(|committed| committed.epoch) else { return Ok(()) };
    let name_of = |epoch| format!("{AUTOMATIC_PREFIX}{epoch}");
    let automatic = log.savepoints().filter(|(_, name, epoch, _)| is_automatic(name, *epoch));
    let earlier: Vec<String> = automatic.map(|(_, name, ..)| name.to_owned()).collect();
    if earlier.contains(&name_of(epoch)) {
        return Ok(());
    }
    let place = save(store, log, generation, epoch, &name_of(epoch))?;
    tracing::info!("savepoint {} in {place}", name_of(epoch));
    let is_restored = |name: &str| restored.is_some_and(|place| place.trim_end_matches('/').ends_with(name));
    earlier
        .iter()
        .rev()
        .skip(AUTOMATIC_MAX - 1)
        .filter(|name| !is_restored(name))
        .try_for_each(|name| remove(store, log, name))
}

/// Keeps the newest checkpoint of `log` as savepoint `name`, and returns its epoch and the savepoint's place.
pub fn save_newest(store: &Store, log: &mut Log, name: &str) -> Result<(Epoch, String)> {
    let newest = log.latest_checkpoint().map(|committed| committed.epoch);
    let epoch = newest.ok_or_else(|| Error::invalid("the pipeline has no checkpoint yet"))?;
    Ok((epoch, save(store, log, log.generation(), epoch, name)?))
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
    log.append(log.generation(), Record::RemoveSavepoint { name: name.to_owned() })?;
    let folder = format!("savepoints/{name}");
    // the manifest first: without it the rest is no savepoint
    store.delete(&format!("{folder}/{MANIFEST}"))?;
    store.list(&folder)?.iter().try_for_each(|entry| store.delete(&entry.path))
}

/// Opens a savepoint: one of `store` by its name, or any folder by its path or URL.
///
/// # Errors
/// `Invalid` if there is no savepoint; `Corrupt` if it is damaged.
pub fn open_savepoint(place: &str, store: &Store) -> Result<(Store, Manifest)> {
    if is_name(place) {
        let folder = store.below(&format!("savepoints/{place}"));
        if let Some(manifest) = read(&folder)? {
            return Ok((folder, manifest));
        }
    }
    let none = |error: Error| {
        let names = store.folders("savepoints").unwrap_or_default();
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

/// Opens the savepoint in the directory or at the URL `place`; none if there is no savepoint.
///
/// # Errors
/// `Invalid` if the directory or URL does not exist; `Corrupt` if the savepoint is damaged.
pub fn savepoint_at(place: &str) -> Result<Option<(Store, Manifest)>> {
    let folder = Store::at(place, false)?;
    Ok(read(&folder)?.map(|manifest| (folder, manifest)))
}

/// Copies the objects of `manifest`, opened from the savepoint `folder`, into `store`, for `generation` to restore.
pub fn import(folder: &Store, mut manifest: Manifest, store: &Store, generation: u64) -> Result<Manifest> {
    for object in manifest.objects_mut() {
        let bytes = bytes_of(folder, object)?;
        object.path = format!("g{generation}/import/{}.hw", &object.blake3[..32]);
        // repeated after a crash, this writes the same bytes
        store.put(&object.path, bytes)?;
    }
    Ok(manifest)
}

/// The names of the savepoints that `store` has, complete or not.
pub fn names(store: &Store) -> Result<Vec<String>> {
    store.folders("savepoints")
}

fn read(folder: &Store) -> Result<Option<Manifest>> {
    let Some(bytes) = folder.get_within(MANIFEST, MANIFEST_BYTES_MAX)? else { return Ok(None) };
    Manifest::parse(&bytes).map(Some).map_err(|error| folder.about(MANIFEST, error))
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
