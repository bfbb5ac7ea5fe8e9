//! Objects in a directory or a bucket, through the object_store crate.
//!
//! The crate's calls are asynchronous, those of this module block. A directory is read and written on the calling thread. The connections
//! of all buckets live on one thread of their own, and callers wait for it.

use super::memory::too_large;
use super::{Backend, BackendError, Entry, privacy};
use bytes::Bytes;
use futures_executor::block_on;
use highwater_connector::cloud::announce;
use highwater_connector::refusals::Refusal;
use highwater_connector::{aws, buckets, google};
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::tasks::local_runtime;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientConfigKey, GetResultPayload, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig};
use std::fs::File;
use std::future::poll_fn;
use std::io::Read;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;

/// The time limit of a request to a bucket is this, and what its bytes take at [`BYTES_PER_SECOND_MIN`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// Requests of one caller at a time. Those to a bucket spend most of their time waiting.
const BUCKET_CONCURRENCY: usize = 16;
const DIRECTORY_CONCURRENCY: usize = 4;

/// A directory or a bucket.
pub struct Objects {
    store: Arc<dyn ObjectStore>,
    /// Prefix of each path, with a slash at its end; empty for none.
    base: String,
    /// Runtime of the connections; none for a directory.
    connections: Option<Handle>,
    request_timeout: Duration,
    /// The directory; none for a bucket.
    directory: Option<PathBuf>,
}

/// Opens the directory at `path`. Each write is on the disk (fsync) when the call returns.
pub fn local(path: &std::path::Path, create: bool) -> Result<Objects> {
    match create {
        true => private::create_folder(path).map_err(|error| {
            Error::unavailable(format!("the directory cannot be created: {error}")).caused_by(error)
        })?,
        false if !path.is_dir() => return Err(Error::invalid("there is no such directory")),
        false => {}
    }
    let store = LocalFileSystem::new_with_prefix(path).map_err(|error| Error::invalid(error.to_string()))?;
    Ok(Objects {
        store: Arc::new(store.with_fsync(true)),
        base: String::new(),
        connections: None,
        request_timeout: Duration::MAX,
        directory: Some(path.to_owned()),
    })
}

/// Opens a bucket, with credentials from the environment.
pub fn bucket(scheme: &str, bucket: &str, prefix: &str) -> Result<Objects> {
    // `Store` retries, and knows which operations may be repeated; this retry is for credentials and reads
    let retry = RetryConfig { max_retries: 1, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
    // the crate has one limit for all requests, and ours go by their sizes
    let (timeout, time) = (ClientConfigKey::Timeout, "1day");
    let built: Result<Arc<dyn ObjectStore>, object_store::Error> = match scheme {
        "s3" => s3_builder()?
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_config(AmazonS3ConfigKey::Client(timeout), time)
            .build()
            .map(|store| Arc::new(store) as _),
        "gs" => google_builder()
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_config(GoogleConfigKey::Client(timeout), time)
            .build()
            .map(|store| Arc::new(store) as _),
        _ => azure_builder()
            .with_container_name(bucket)
            .with_retry(retry)
            .with_config(AzureConfigKey::Client(timeout), time)
            .build()
            .map(|store| Arc::new(store) as _),
    };
    let store = built.map_err(|error| {
        let variables = match scheme {
            "s3" => "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL",
            "gs" => "GOOGLE_SERVICE_ACCOUNT",
            _ => "AZURE_STORAGE_ACCOUNT_NAME, AZURE_STORAGE_ACCOUNT_KEY",
        };
        Error::invalid(error.to_string()).help(format!("it is set up by the environment: {variables}"))
    })?;
    let base = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
    Ok(Objects { store, base, connections: Some(connections()?), request_timeout: REQUEST_TIMEOUT, directory: None })
}

fn aws_identity() -> aws::Identity {
    aws::Identity::of_process(AmazonS3Builder::from_env().get_config_value(&AmazonS3ConfigKey::Region))
}

fn s3_builder() -> Result<AmazonS3Builder> {
    let identity = aws_identity();
    let mut builder = AmazonS3Builder::from_env();
    let has_endpoint = builder.get_config_value(&AmazonS3ConfigKey::Endpoint).is_some();
    if let Some(url) = identity.s3_endpoint_of_profile().filter(|_| !has_endpoint) {
        builder = builder.with_endpoint(url);
    }
    Ok(builder.with_region(identity.region()).with_credentials(buckets::for_s3(identity)?))
}

fn google_builder() -> GoogleCloudStorageBuilder {
    // Bulk deletes use GCS's JSON API, but a proxy or an emulator may implement only the XML API.
    let builder = GoogleCloudStorageBuilder::from_env().with_disable_bulk_delete(true);
    let identity = google::Identity::of_process();
    if builder.get_config_value(&GoogleConfigKey::BearerToken).is_some() {
        return builder;
    }
    if identity.is_needed_by_buckets() {
        return builder.with_credentials(buckets::for_google(identity));
    }
    announce("google", &identity.name());
    builder
}

fn azure_builder() -> MicrosoftAzureBuilder {
    let builder = MicrosoftAzureBuilder::from_env();
    announce("azure", &buckets::azure_identity(&builder));
    builder
}

/// The identity with which buckets of `scheme` are reached, in words; none if it cannot be found.
pub fn identity(scheme: &str) -> Option<String> {
    match scheme {
        "s3" => Some(aws_identity().keys().ok()?.name),
        "gs" => Some(google::Identity::of_process().name()),
        _ => Some(buckets::azure_identity(&MicrosoftAzureBuilder::from_env())),
    }
}

/// The thread on which the connections of all buckets live.
fn connections() -> Result<Handle> {
    static THREAD: OnceLock<Handle> = OnceLock::new();
    if let Some(handle) = THREAD.get() {
        return Ok(handle.clone());
    }
    let failed = |error: std::io::Error| Error::unavailable(format!("no thread for connections: {error}"));
    let runtime = local_runtime()?;
    let handle = runtime.handle().clone();
    // if two threads come at once, one runtime is kept; the thread of the other stays idle
    std::thread::Builder::new()
        .name("store".into())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))
        .map_err(failed)?;
    Ok(THREAD.get_or_init(|| handle).clone())
}

impl Objects {
    fn path(&self, path: &str) -> Result<Path, BackendError> {
        let full_path = format!("{}{path}", self.base);
        let wrong = |error: object_store::path::Error| BackendError::Permanent(Error::corrupt(error.to_string()));
        Path::parse(full_path.trim_end_matches('/')).map_err(wrong)
    }

    /// Strips the prefix from a path of the crate.
    fn relative_path(&self, path: &Path) -> String {
        let path = path.as_ref();
        path.strip_prefix(&self.base).unwrap_or(path).to_owned()
    }

    /// Waits for `request`, which sends or receives `bytes`. A connection that was dropped on the way gives no error, so a bucket has a time
    /// limit.
    fn wait<T>(&self, bytes: u64, request: impl Future<Output = T>) -> Result<T, BackendError> {
        let Some(connections) = &self.connections else { return Ok(block_on(request)) };
        let _entered = connections.enter();
        let limit = self.request_timeout + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        block_on(tokio::time::timeout(limit, request)).map_err(|_| BackendError::TimedOut(limit))
    }
}

/// The crate's own way first fills its buffer with zeros, a byte at a time, which was a tenth of a fold.
fn read_whole(file: &File, size: u64) -> object_store::Result<Bytes> {
    let mut bytes = Vec::with_capacity(size as usize);
    let failed = |error: std::io::Error| object_store::Error::Generic { store: "directory", source: error.into() };
    file.take(size).read_to_end(&mut bytes).map_err(failed)?;
    Ok(bytes.into())
}

fn backend_error(error: object_store::Error) -> BackendError {
    use object_store::Error as Cause;
    let text = error.to_string();
    let permanent = match (&error, Refusal::of(&error)) {
        (Cause::AlreadyExists { .. }, None) => return BackendError::Exists,
        (Cause::NotFound { .. }, _) | (_, Some(Refusal::NoBucket)) => {
            Error::unavailable("the bucket or directory is not there").help("create it, then start again")
        }
        (_, Some(Refusal::Denied)) => Error::unavailable(text).help(
            "the user or the credentials in the environment must be allowed to read, create, list and delete; a policy of S3 may also demand AWS_SERVER_SIDE_ENCRYPTION",
        ),
        // not `Invalid`: a pipeline is restarted, and goes on once the store is set right
        (_, Some(refusal)) => Error::unavailable(text).help(refusal.advice()),
        (Cause::InvalidPath { .. } | Cause::NotSupported { .. } | Cause::NotImplemented { .. }, None) => Error::invalid(text),
        (_, None) => return BackendError::Transient(Error::unavailable(text).caused_by(error)),
    };
    BackendError::Permanent(permanent.caused_by(error))
}

impl Backend for Objects {
    fn create(&self, path: &str, chunks: &[Bytes]) -> Result<(), BackendError> {
        if let Some(directory) = &self.directory {
            privacy::prepare(directory, path);
        }
        let path = self.path(path)?;
        let payload: PutPayload = chunks.iter().cloned().collect();
        let size = payload.content_length() as u64;
        let put = self.store.put_opts(&path, payload, PutMode::Create.into());
        self.wait(size, put)?.map(|_| ()).map_err(backend_error)
    }

    fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>, BackendError> {
        let path = self.path(path)?;
        let found = match self.wait(0, self.store.get(&path))? {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(backend_error)?,
        };
        let bytes = match (found.meta.size, &found.payload) {
            (size, _) if size > bytes_max => return Err(too_large(size, bytes_max)),
            (size, GetResultPayload::File(file, _)) => read_whole(file, size),
            (size, _) => self.wait(size, found.bytes())?,
        };
        bytes.map(Some).map_err(backend_error)
    }

    fn get_range(&self, path: &str, size: u64, range: Range<u64>) -> Result<Bytes, BackendError> {
        let path = self.path(path)?;
        let length = range.end - range.start;
        let error = match self.wait(length, self.store.get_range(&path, range))? {
            Ok(bytes) if bytes.len() as u64 == length => return Ok(bytes),
            Ok(_) => BackendError::Transient(Error::unavailable("the response is incomplete")),
            Err(object_store::Error::NotFound { .. }) => return Err(BackendError::of_size(None, size)),
            Err(error) => backend_error(error),
        };
        // stores differ in their answers to a range beyond the end of a truncated object
        match self.wait(0, self.store.head(&path))? {
            Ok(found) if found.size != size => Err(BackendError::of_size(Some(found.size), size)),
            _ => Err(error),
        }
    }

    fn concurrency(&self) -> usize {
        if self.is_local() { DIRECTORY_CONCURRENCY } else { BUCKET_CONCURRENCY }
    }

    fn list(&self, path: &str) -> Result<Vec<Entry>, BackendError> {
        let path = self.path(path)?;
        let _entered = self.connections.as_ref().map(Handle::enter);
        let mut listing = self.store.list(Some(&path));
        let mut entries = Vec::new();
        // each page has the time limit to itself
        while let Some(found) = self.wait(0, poll_fn(|context| listing.as_mut().poll_next(context)))? {
            let found = found.map_err(backend_error)?;
            let modified = found.last_modified.timestamp_micros();
            entries.push(Entry { path: self.relative_path(&found.location), bytes: found.size, modified });
        }
        Ok(entries)
    }

    fn delete(&self, path: &str) -> Result<(), BackendError> {
        let path = self.path(path)?;
        match self.wait(0, self.store.delete(&path))? {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(backend_error(error)),
        }
    }

    fn folders(&self, path: &str) -> Result<Vec<String>, BackendError> {
        let path = self.path(path)?;
        let found = self.wait(0, self.store.list_with_delimiter(Some(&path)))?.map_err(backend_error)?;
        Ok(found.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    fn is_local(&self) -> bool {
        self.connections.is_none()
    }

    fn file(&self, path: &str) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn every_request_to_a_silent_bucket_has_a_time_limit() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let store = AmazonS3Builder::new().with_bucket_name("b").with_skip_signature(true).with_allow_http(true);
        let store = store.with_endpoint(format!("http://{}", silent.local_addr().unwrap())).build().unwrap();
        let bucket = Objects {
            store: Arc::new(store),
            base: String::new(),
            connections: Some(connections().unwrap()),
            request_timeout: Duration::from_millis(20),
            directory: None,
        };
        let limit = |result: Result<(), BackendError>| match result {
            Err(BackendError::TimedOut(limit)) => limit.as_millis(),
            other => panic!("{other:?}"),
        };
        assert_eq!(limit(bucket.get("a", 10).map(drop)), 20);
        assert_eq!(limit(bucket.get_range("a", 10, 2..5).map(drop)), 20);
        assert_eq!(limit(bucket.list("a").map(drop)), 20);
        assert_eq!(limit(bucket.folders("a").map(drop)), 20);
        assert_eq!(limit(bucket.delete("a")), 20);
        assert_eq!(limit(bucket.create("a", &[vec![0; 300 << 10].into()])), 1020);
    }
}
