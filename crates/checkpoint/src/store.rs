//! The checkpoint store: a directory, a bucket, or memory.
//!
//! Objects are immutable: a path is created once, or not at all. If the response to a create was lost, reading the
//! object back tells whether it is this process's or another's. All calls block. Errors that may be transient are
//! retried, for about half a minute.

mod concurrent;
mod faults;
mod latency;
mod memory;
mod objects;
mod privacy;

pub use concurrent::chunks_within;
pub(crate) use concurrent::map_concurrently;
pub use faults::{Fault, Faults, Operation};
pub use latency::Latency;

use bytes::Bytes;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Backoff, Clock, Micros, SystemClock};
use rand::TryRng;
use rand::rngs::SysRng;
use std::ffi::OsStr;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// The largest object that is read: 4 GiB.
pub const OBJECT_BYTES_MAX: u64 = 4 << 30;

/// A request without a response counts as this many tries, as it has taken far longer than one that fails.
const TRIES_PER_TIMEOUT: u32 = 4;

/// A store for the objects of one pipeline, below `<location>/<pipeline>/`. Clones refer to the same store.
#[derive(Clone)]
pub struct Store {
    backend: Arc<dyn Backend>,
    /// Prefix of each path, with a slash at its end; empty for the backend's own root.
    root: String,
    location: Arc<str>,
    retry_policy: RetryPolicy,
    latency: Arc<Latency>,
}

/// Result of [`Store::create`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Created {
    /// The object exists now, with the given bytes.
    New,
    /// Another process had created it, with these bytes.
    Existed(Bytes),
}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Path below the pipeline's folder.
    pub path: String,
    /// Size in bytes.
    pub bytes: u64,
    /// Time at which it was written, by the store's clock.
    pub modified: Micros,
}

/// Retry policy for errors that may be transient: number of tries, first and longest pause.
#[derive(Debug, Clone, Copy)]
struct RetryPolicy {
    tries: u32,
    backoff: Backoff,
}

impl RetryPolicy {
    /// About half a minute.
    const REMOTE: RetryPolicy = RetryPolicy {
        tries: 12,
        backoff: Backoff { first: Duration::from_millis(50), longest: Duration::from_millis(5000) },
    };
    /// Few retries: errors of a local file system are rarely transient.
    const LOCAL: RetryPolicy = RetryPolicy {
        tries: 3,
        backoff: Backoff { first: Duration::from_millis(20), longest: Duration::from_millis(100) },
    };
    /// Without pauses: there is nothing to wait for.
    const MEMORY: RetryPolicy =
        RetryPolicy { tries: 30, backoff: Backoff { first: Duration::ZERO, longest: Duration::ZERO } };

    /// Sleeps after `attempts` attempts: exponential backoff with jitter.
    fn pause(&self, attempts: u32) {
        if !self.backoff.first.is_zero() {
            let wait = (0..attempts).fold(self.backoff.first, |pause, _| self.backoff.after(pause));
            std::thread::sleep(wait.mul_f64(rand::random_range(0.5..1.0)));
        }
    }
}

/// A storage backend. Paths include the prefix and were checked.
trait Backend: Send + Sync {
    /// Creates `path` with the concatenation of `chunks`, or returns [`BackendError::Exists`].
    fn create(&self, path: &str, chunks: &[Bytes]) -> Result<(), BackendError>;
    /// Reads an object of at most `bytes_max` bytes; none if it does not exist.
    fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>, BackendError>;
    /// Reads `range` of an object that has to exist with `size` bytes.
    fn get_range(&self, path: &str, size: u64, range: Range<u64>) -> Result<Bytes, BackendError>;
    /// The number of requests that one caller should send at a time. A simulation needs them in order.
    fn concurrency(&self) -> usize;
    /// Lists the objects below the folder `path`, in any order.
    fn list(&self, path: &str) -> Result<Vec<Entry>, BackendError>;
    /// Deletes an object; a missing one is no error.
    fn delete(&self, path: &str) -> Result<(), BackendError>;
    /// The names of the folders in the folder `path`.
    fn folders(&self, path: &str) -> Result<Vec<String>, BackendError>;
    /// True for a directory of this machine.
    fn is_local(&self) -> bool {
        false
    }
    /// The file of an object, if it can be read in place.
    fn file(&self, _path: &str) -> Option<PathBuf> {
        None
    }
}

/// Why a backend has failed.
#[derive(Debug)]
enum BackendError {
    /// The object exists already, or the store could not decide between two concurrent creates.
    Exists,
    /// Possibly transient. The operation may have been done.
    Transient(Error),
    /// There was no response within this time. The operation may have been done.
    TimedOut(Duration),
    /// Permanent: a retry would fail, too.
    Permanent(Error),
}

impl BackendError {
    /// The error for an object that should have `size` bytes, and is missing or was `found` with another size.
    fn of_size(found: Option<u64>, size: u64) -> Self {
        let wrong =
            found.map_or("it is missing".to_owned(), |found| format!("it has {found} bytes and should have {size}"));
        BackendError::Permanent(Error::corrupt(wrong))
    }
}

const SCHEMES: [&str; 4] = ["file", "s3", "gs", "az"];

impl Store {
    /// Opens the store of `pipeline` at `location`: a directory, which is created, or a URL that begins with `file://`, `s3://`, `gs://` or
    /// `az://`. Credentials come from the environment: `AWS_…`, `GOOGLE_…`, `AZURE_…`. In a directory, the pipeline's folder is private.
    ///
    /// # Errors
    /// `Invalid` for a malformed location, or a name outside `[A-Za-z0-9_-]{1,64}`; `Unavailable` if the directory cannot be created.
    pub fn open(location: &str, pipeline: &str) -> Result<Store> {
        check_name("pipeline", pipeline)?;
        let store = Store::at(location, true)?;
        if let Some(directory) = directory_of(location) {
            privacy::restrict(&directory, pipeline);
        }
        Ok(store.below(pipeline))
    }

    /// Opens a store that exists, as [`Store::open`] does: no directory is created.
    ///
    /// # Errors
    /// As [`Store::open`]; `Invalid` if the directory does not exist.
    pub fn existing(location: &str, pipeline: &str) -> Result<Store> {
        check_name("pipeline", pipeline)?;
        Ok(Store::at(location, false)?.below(pipeline))
    }

    /// A store in memory.
    pub fn in_memory(pipeline: &str) -> Store {
        Store::in_memory_by(pipeline, Arc::new(SystemClock::default()))
    }

    /// A store in memory that takes the times of its objects from `clock`.
    pub fn in_memory_by(pipeline: &str, clock: Arc<dyn Clock>) -> Store {
        let backend = Arc::new(memory::Memory::new(clock));
        let all = Store {
            backend,
            root: String::new(),
            location: "memory".into(),
            retry_policy: RetryPolicy::MEMORY,
            latency: Arc::default(),
        };
        all.below(pipeline)
    }

    /// Wraps `inner` so that its operations fail according to `faults`.
    pub fn faulty(inner: Store, faults: Arc<dyn Faults>) -> Store {
        let backend = Arc::new(faults::Faulty { inner: Arc::clone(&inner.backend), faults, root: inner.root.clone() });
        Store { backend, ..inner }
    }

    /// Opens the root of `location`, above all pipelines. A missing directory is created or refused.
    pub(crate) fn at(location: &str, create: bool) -> Result<Store> {
        let place = || format!("checkpoint store '{location}'");
        let (backend, retries): (Arc<dyn Backend>, _) = match parse(location).map_err(|e| e.within(place()))? {
            Location::Directory(path) => {
                (Arc::new(objects::local(&path, create).map_err(|e| e.within(place()))?), RetryPolicy::LOCAL)
            }
            Location::Bucket { scheme, bucket, prefix } => {
                (Arc::new(objects::bucket(scheme, bucket, prefix).map_err(|e| e.within(place()))?), RetryPolicy::REMOTE)
            }
        };
        Ok(Store {
            backend,
            root: String::new(),
            location: location.trim_end_matches('/').into(),
            retry_policy: retries,
            latency: Arc::default(),
        })
    }

    /// The subfolder `folder` as a store of its own.
    pub(crate) fn below(&self, folder: &str) -> Store {
        Store {
            root: format!("{}{folder}/", self.root),
            location: format!("{}/{folder}", self.location).into(),
            ..self.clone()
        }
    }

    /// True for a directory of this machine.
    pub fn is_local(&self) -> bool {
        self.backend.is_local()
    }

    /// Location for messages, including the pipeline's folder.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// The [location](Store::location), with the absolute path of a directory.
    pub fn full_location(&self) -> String {
        let directory = self.is_local().then(|| std::fs::canonicalize(self.location()).ok()).flatten();
        directory.map_or_else(|| self.location().to_owned(), |path| path.display().to_string())
    }

    /// The latency that this store and its clones observe.
    pub fn latency(&self) -> Arc<Latency> {
        Arc::clone(&self.latency)
    }

    /// Creates `path` with `bytes`, or returns the bytes that another process has put there.
    ///
    /// # Errors
    /// `Unavailable` if the store does not respond: the object may exist nevertheless.
    pub fn create(&self, path: &str, bytes: Bytes) -> Result<Created> {
        self.create_from_chunks(path, &[bytes])
    }

    /// The bytes at `path`, which is created with those of `generate` if it is absent. They must differ in each call: a second creation
    /// tests whether the store has conditional writes. None if it has not, so that no log is safe there.
    ///
    /// # Errors
    /// Those of `generate` and of [`Store::create`].
    pub fn create_and_verify(&self, path: &str, generate: impl Fn() -> Result<String>) -> Result<Option<Bytes>> {
        for _ in 0..2 {
            if let Created::Existed(bytes) = self.create(path, Bytes::from(generate()?))? {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    fn create_from_chunks(&self, path: &str, chunks: &[Bytes]) -> Result<Created> {
        let is_own = |existing: &[u8]| {
            let rest = chunks.iter().try_fold(existing, |rest, chunk| rest.strip_prefix(&chunk[..]));
            rest.is_some_and(<[u8]>::is_empty)
        };
        let create = |full_path: &str| match self.backend.create(full_path, chunks) {
            Ok(()) => Ok(Created::New),
            Err(BackendError::Exists) => match self.backend.get(full_path, OBJECT_BYTES_MAX)? {
                Some(existing) if is_own(&existing) => Ok(Created::New),
                Some(existing) => Ok(Created::Existed(existing)),
                // the store could not decide between two creates, or the object was deleted at once
                None => Err(BackendError::Transient(Error::unavailable(
                    "the store reports that the object exists, but does not return it",
                ))),
            },
            Err(other) => Err(other),
        };
        self.latency.measure(chunks.iter().map(Bytes::len).sum(), || self.retry_at("create", path, create))
    }

    /// Creates an object at a path that no other process writes.
    ///
    /// # Errors
    /// `Internal` if the path has other bytes; otherwise as [`Store::create`].
    pub fn put(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.put_chunks(path, &[bytes])
    }

    /// As [`Store::put`], with the concatenation of `chunks`.
    pub(crate) fn put_chunks(&self, path: &str, chunks: &[Bytes]) -> Result<()> {
        match self.create_from_chunks(path, chunks)? {
            Created::New => Ok(()),
            Created::Existed(_) => Err(self.about(path, Error::internal("something else has this name already"))),
        }
    }

    /// Reads `path`; none if it does not exist.
    pub fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.get_within(path, OBJECT_BYTES_MAX)
    }

    /// Reads `path`, an object of at most `bytes_max` bytes; none if it does not exist.
    ///
    /// # Errors
    /// `Corrupt` if it is larger.
    pub fn get_within(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>> {
        self.retry_at("read", path, |full_path| self.backend.get(full_path, bytes_max))
    }

    /// Reads `range` of the object `path`, within its `size`.
    ///
    /// # Errors
    /// `Corrupt` if the object is missing or has another size.
    pub(crate) fn get_range(&self, path: &str, size: u64, range: Range<u64>) -> Result<Bytes> {
        self.retry_at("read", path, |full_path| self.backend.get_range(full_path, size, range.clone()))
    }

    /// The number of requests that one caller should send at a time.
    pub(crate) fn concurrency(&self) -> usize {
        self.backend.concurrency()
    }

    /// Calls `request` for all `items`, as many at a time as suits this store, and returns the results in their order.
    pub fn concurrently<T: Sync, R: Send>(
        &self,
        items: &[T],
        request: impl Fn(&T) -> Result<R> + Sync,
    ) -> Result<Vec<R>> {
        map_concurrently(items, self.concurrency(), request)
    }

    /// Opens `path` to read it in place, if it is a file of this machine and has `bytes` bytes.
    pub(crate) fn open_file(&self, path: &str, bytes: u64) -> Option<File> {
        check_path(path).ok()?;
        let path = self.backend.file(&format!("{}{path}", self.root))?;
        path.metadata().ok().filter(|found| found.is_file() && found.len() == bytes).and_then(|_| File::open(path).ok())
    }

    /// Lists the objects below the folder `prefix`, sorted by path; all objects of the pipeline if it is empty.
    pub fn list(&self, prefix: &str) -> Result<Vec<Entry>> {
        let folder = prefix.trim_end_matches('/');
        let mut entries = if folder.is_empty() {
            let root = self.root.trim_end_matches('/');
            self.retry("list", "", || self.backend.list(root))?
        } else {
            self.retry_at("list", folder, |full_path| self.backend.list(full_path))?
        };
        for entry in &mut entries {
            entry.path = entry.path.strip_prefix(&self.root).unwrap_or(&entry.path).to_owned();
        }
        // paths that this program would never write belong to others
        entries.retain(|entry| check_path(&entry.path).is_ok());
        entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Ok(entries)
    }

    /// Deletes `path`; a missing object is no error.
    pub fn delete(&self, path: &str) -> Result<()> {
        self.retry_at("delete", path, |full_path| self.backend.delete(full_path))
    }

    /// Removes the folders without objects in the subfolders that `is_own` selects by name. Only a directory has such folders.
    pub(crate) fn remove_empty_folders(&self, is_own: impl Fn(&str) -> bool) {
        let folders = self.backend.file(&self.root).into_iter().flat_map(|root| subfolders(&root));
        let own = folders.filter(|folder| folder.file_name().and_then(OsStr::to_str).is_some_and(&is_own));
        own.for_each(|folder| remove_if_empty(&folder));
    }

    /// The names of the folders in the folder `path`, sorted.
    pub(crate) fn folders(&self, path: &str) -> Result<Vec<String>> {
        let full_path = format!("{}{path}", self.root);
        let mut names = self.retry("list", path, || self.backend.folders(full_path.trim_end_matches('/')))?;
        names.sort_unstable();
        Ok(names)
    }

    fn retry_at<T>(&self, what: &str, path: &str, call: impl Fn(&str) -> Result<T, BackendError>) -> Result<T> {
        check_path(path).map_err(|error| self.about(path, error))?;
        let full_path = format!("{}{path}", self.root);
        self.retry(what, path, || call(&full_path))
    }

    fn retry<T>(&self, what: &str, path: &str, call: impl Fn() -> Result<T, BackendError>) -> Result<T> {
        let mut attempts = 0;
        loop {
            let error = match call() {
                Ok(done) => return Ok(done),
                Err(BackendError::Transient(error)) => error,
                Err(BackendError::TimedOut(limit)) => {
                    warn!(store = %self.location, path, "a request to {what} got no answer within {} s", limit.as_secs());
                    attempts += TRIES_PER_TIMEOUT - 1;
                    Error::unavailable(format!("no answer within {} s", limit.as_secs()))
                }
                Err(BackendError::Permanent(error)) => return Err(self.about(path, error)),
                Err(BackendError::Exists) => Error::internal(format!("to {what} answered that something exists")),
            };
            attempts += 1;
            if attempts >= self.retry_policy.tries {
                return Err(self.about(path, error));
            }
            self.retry_policy.pause(attempts - 1);
        }
    }

    /// Adds the store and the object to `error` as context.
    pub(crate) fn about(&self, path: &str, error: Error) -> Error {
        let place = match path {
            "" => format!("checkpoint store '{}'", self.location),
            path => format!("checkpoint store '{}', \"{path}\"", self.location),
        };
        error.within(place)
    }
}

fn subfolders(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

/// Removes `folder` if there is no file below it. A writer that was about to use it creates it again.
fn remove_if_empty(folder: &Path) {
    subfolders(folder).iter().for_each(|folder| remove_if_empty(folder));
    std::fs::remove_dir(folder).unwrap_or_default();
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Store").field(&self.location).finish()
    }
}

/// Names of the pipelines at `location`. A folder that begins with `_` is no pipeline's, but a server's own.
pub fn pipelines(location: &str) -> Result<Vec<String>> {
    let mut names = Store::at(location, false)?.folders("")?;
    names.retain(|name| !name.starts_with('_'));
    Ok(names)
}

/// Makes the folders of all pipelines at `location` private, also of those that are not opened any more. A bucket has no modes.
pub fn restrict_pipelines(location: &str) {
    let Some(directory) = directory_of(location) else { return };
    pipelines(location).unwrap_or_default().iter().for_each(|pipeline| privacy::restrict(&directory, pipeline));
}

/// The directory at `location`; none for a bucket.
pub fn directory_of(location: &str) -> Option<PathBuf> {
    if let Ok(Location::Directory(path)) = parse(location) { Some(path) } else { None }
}

/// The identity with which the bucket at `location` is reached, in words. May block until a service answers.
pub fn identity_of(location: &str) -> Option<String> {
    if let Ok(Location::Bucket { scheme, .. }) = parse(location) { objects::identity(scheme) } else { None }
}

enum Location<'a> {
    Directory(PathBuf),
    Bucket { scheme: &'static str, bucket: &'a str, prefix: &'a str },
}

fn parse(location: &str) -> Result<Location<'_>> {
    if location.is_empty() {
        return Err(Error::invalid("it is empty").help("name a directory, or a URL such as s3://bucket/prefix"));
    }
    let Some((scheme, rest)) = location.split_once("://") else {
        // `s3:/bucket` would become a directory of that name
        let mistyped = location.split_once(':').and_then(|(scheme, rest)| Some((scheme, rest.strip_prefix('/')?)));
        return match mistyped.filter(|(scheme, _)| SCHEMES.contains(scheme)) {
            Some((scheme, rest)) => Err(Error::invalid("this is neither a directory nor a URL")
                .help(format!("did you mean '{scheme}://{}'?", rest.trim_start_matches('/')))),
            None => Ok(Location::Directory(Path::new(location).to_owned())),
        };
    };
    let scheme = match scheme {
        "file" if rest.starts_with('/') => return Ok(Location::Directory(Path::new(rest).to_owned())),
        "file" => {
            return Err(Error::invalid("a file URL names no host")
                .help(format!("for a directory of this machine write 'file:///{rest}' or its path")));
        }
        "s3" | "s3a" => "s3",
        "gs" => "gs",
        "az" | "azure" | "abfs" | "abfss" => "az",
        other => {
            let error = Error::invalid(format!("'{other}://' is not known"));
            return Err(match nearest(other, SCHEMES) {
                Some(near) => error.help(format!("did you mean '{near}://{rest}'?")),
                None => error.help("name a directory, or a URL that begins with file://, s3://, gs:// or az://"),
            });
        }
    };
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let prefix = prefix.trim_matches('/');
    if bucket.is_empty() {
        return Err(Error::invalid("it names no bucket").help(format!("write {scheme}://bucket/prefix")));
    }
    if let Some(text) = bucket
        .contains(['?', '#', '@'])
        .then_some(bucket)
        .or_else(|| prefix.split('/').find(|part| !part.is_empty() && !is_valid_segment(part)))
    {
        return Err(Error::invalid(format!("'{text}' is not a valid bucket name or path segment"))
            .help("use letters, digits, '-', '_', '.' and '=' only; credentials come from the environment"));
    }
    Ok(Location::Bucket { scheme, bucket, prefix })
}

fn is_valid_segment(segment: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '=' | '-');
    !matches!(segment, "" | "." | "..") && segment.len() <= 200 && segment.chars().all(is_allowed)
}

/// Checks that `path` stays below the pipeline's folder: segments of `[A-Za-z0-9_.=-]`, none of them `.` or `..`.
pub(crate) fn check_path(path: &str) -> Result<()> {
    match path.len() <= 1000 && path.split('/').all(is_valid_segment) {
        true => Ok(()),
        false => Err(Error::corrupt("this is not a path in a checkpoint store")),
    }
}

/// Checks that `name` matches `[A-Za-z0-9_-]{1,64}`.
pub(crate) fn check_name(what: &str, name: &str) -> Result<()> {
    match is_name(name) {
        true => Ok(()),
        false => Err(Error::invalid(format!("'{name}' is not a name for a {what}"))
            .help("a name has up to 64 letters, digits, '-' and '_'")),
    }
}

/// True if `name` matches `[A-Za-z0-9_-]{1,64}`.
pub(crate) fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    (1..=64).contains(&name.len()) && name.chars().all(is_allowed)
}

/// 16 random hex digits, unique in practice.
pub fn nonce() -> Result<String> {
    let mut bytes = [0; 8];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| Error::unavailable(format!("no random bytes: {error}")))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(location: &str) -> String {
        let error = Store::open(location, "orders").expect_err(location);
        format!("{error} ({})", error.advice().unwrap_or_default())
    }

    #[test]
    fn invalid_location_gets_a_hint() {
        assert!(refused("s4://bucket/here").contains("did you mean 's3://bucket/here'?"));
        assert!(refused("s3:/bucket/here").contains("did you mean 's3://bucket/here'?"));
        assert!(refused("file://host/here").contains("'file:///host/here'"));
        assert!(refused("hdfs://name/here").contains("s3://, gs:// or az://"));
        assert!(refused("s3:///here").contains("names no bucket"));
        assert!(refused("s3://key:secret@bucket/here").contains("credentials come from the environment"));
        assert!(refused("gs://bucket/../here").contains("'..' is not a valid bucket name or path segment"));
        assert!(refused("").contains("it is empty"));
    }

    #[test]
    fn opening_a_bucket_sends_no_request() {
        let store = Store::open("s3://bucket/some/prefix", "orders").unwrap();
        assert_eq!(store.location(), "s3://bucket/some/prefix/orders");
        assert!(!store.is_local());
    }

    #[test]
    fn paths_outside_the_pipeline_are_rejected() {
        let store = Store::in_memory("orders");
        for path in ["../other/log", "/etc/passwd", "a//b", "", "a/./b", "a b", "a/\u{e9}", "a\\b", "a/b/"] {
            assert_eq!(store.get(path).expect_err(path).kind(), highwater_core::error::ErrorKind::Corrupt);
        }
        assert!(store.get("g1/e2/worker-0.a=b").unwrap().is_none());
        assert!(Store::open("/nowhere", "a/b").is_err());
    }
}
