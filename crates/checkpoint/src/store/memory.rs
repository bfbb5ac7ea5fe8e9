//! Objects in memory, for tests and simulation.

use super::{Backend, BackendError, Entry};
use bytes::Bytes;
use highwater_core::error::Error;
use highwater_core::time::{Clock, Micros};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Objects by path, with the time at which each was written.
pub struct Memory {
    objects: Mutex<BTreeMap<String, (Bytes, Micros)>>,
    clock: Arc<dyn Clock>,
}

impl Memory {
    /// An empty store.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Memory { objects: Mutex::default(), clock }
    }

    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, (Bytes, Micros)>> {
        // no call leaves the map half changed
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of `path` below `folder`; none if it is not in there.
fn inside<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    match folder {
        "" => Some(path),
        folder => path.strip_prefix(folder)?.strip_prefix('/'),
    }
}

impl Backend for Memory {
    fn create(&self, path: &str, chunks: &[Bytes]) -> Result<(), BackendError> {
        let mut objects = self.objects();
        if objects.contains_key(path) {
            return Err(BackendError::Exists);
        }
        objects.insert(path.to_owned(), (chunks.concat().into(), self.clock.wall()));
        Ok(())
    }

    fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>, BackendError> {
        match self.objects().get(path) {
            Some((bytes, _)) if bytes.len() as u64 > bytes_max => Err(too_large(bytes.len() as u64, bytes_max)),
            found => Ok(found.map(|(bytes, _)| bytes.clone())),
        }
    }

    fn get_range(&self, path: &str, size: u64, range: Range<u64>) -> Result<Bytes, BackendError> {
        match self.objects().get(path) {
            Some((bytes, _)) if bytes.len() as u64 == size => Ok(bytes.slice(range.start as usize..range.end as usize)),
            found => Err(BackendError::of_size(found.map(|(bytes, _)| bytes.len() as u64), size)),
        }
    }

    fn concurrency(&self) -> usize {
        1
    }

    fn list(&self, path: &str) -> Result<Vec<Entry>, BackendError> {
        let objects = self.objects();
        let found = objects.iter().filter(|(name, _)| inside(name, path).is_some());
        let entry = |(name, (bytes, modified)): (&String, &(Bytes, Micros))| Entry {
            path: name.clone(),
            bytes: bytes.len() as u64,
            modified: *modified,
        };
        Ok(found.map(entry).collect())
    }

    fn delete(&self, path: &str) -> Result<(), BackendError> {
        self.objects().remove(path);
        Ok(())
    }

    fn folders(&self, path: &str) -> Result<Vec<String>, BackendError> {
        let objects = self.objects();
        let names = objects.keys().filter_map(|name| Some(inside(name, path)?.split_once('/')?.0));
        Ok(names.map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect())
    }
}

/// The error for an object of `bytes` bytes where at most `bytes_max` are allowed.
pub fn too_large(bytes: u64, bytes_max: u64) -> BackendError {
    BackendError::Permanent(Error::corrupt(format!(
        "it has {bytes} bytes; the limit for such an object is {bytes_max}"
    )))
}
