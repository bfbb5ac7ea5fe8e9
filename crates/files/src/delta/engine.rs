//! Connects Delta's kernel to a [`Storage`].
//!
//! Through an adapter the kernel sees every table at [`ROOT`], and nothing beside it: no path in a log leads to other
//! files of the store.

use crate::storage::{Object, Storage, runtime};
use async_trait::async_trait;
use bytes::Bytes;
use delta_kernel::object_store::path::Path;
use delta_kernel::object_store::{self as store, GetRange, ObjectMeta};
use delta_kernel::{Engine, KernelError, KernelResult};
use delta_kernel_default_engine::DefaultEngineBuilder;
use delta_kernel_default_engine::executor::tokio::TokioMultiThreadExecutor;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, Result};
use std::fmt;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

/// The table's URL for Delta Kernel, and the path in that URL.
pub(super) const ROOT: &str = "memory:///table/";
const ROOT_PATH: &str = "table/";

/// Number of files of the log that are read at once.
const CONCURRENT_FILES: NonZero<usize> = NonZero::new(16).expect("it is not 0");

/// Delta Kernel's engine for one table, used by one thread at a time.
pub(super) struct Kernel {
    engine: Box<dyn Engine>,
    adapter: Adapter,
}

impl Kernel {
    pub fn new(storage: &Storage, directory: &str) -> Result<Kernel> {
        let adapter = Adapter { storage: storage.clone(), directory: directory.to_owned(), failure: Arc::default() };
        let engine = DefaultEngineBuilder::new(Arc::new(adapter.clone()))
            .with_task_executor(Arc::new(TokioMultiThreadExecutor::new(runtime()?)))
            .with_buffer_size(CONCURRENT_FILES)
            .with_batch_size(NonZero::new(BATCH_ROWS).expect("a batch has rows"));
        Ok(Kernel { engine: Box::new(engine.build()), adapter })
    }

    /// Calls Delta Kernel, and converts its error. Its Parquet reader may panic on a damaged file.
    pub fn call<T>(&self, work: impl FnOnce(&dyn Engine) -> KernelResult<T>) -> Result<T> {
        // Delta Kernel logs each of its steps, and an error for a table that is about to be created.
        let _no_logging = tracing::dispatcher::set_default(&tracing::Dispatch::none());
        let outcome = catch_unwind(AssertUnwindSafe(|| work(self.engine.as_ref())));
        outcome.unwrap_or_else(|_| Err(KernelError::generic("a file is corrupt"))).map_err(|mut error| {
            while let KernelError::Backtraced { source, .. } = error {
                error = *source;
            }
            let Adapter { storage, directory, failure } = &self.adapter;
            let failure = failure.lock().unwrap_or_else(PoisonError::into_inner).take();
            if matches!(error, KernelError::MaxCatalogVersion(_)) {
                let error = Error::invalid(
                    "catalog-managed tables are not supported, because their log lacks the newest commits",
                );
                return error.help("use a table without the feature catalogManaged").within(storage.place(directory));
            }
            let text = error.to_string().replace(ROOT, &storage.url(directory));
            failure.unwrap_or_else(|| Error::invalid(text).within(storage.place(directory)))
        })
    }
}

#[derive(Clone)]
struct Adapter {
    storage: Storage,
    directory: String,
    /// The last error of the storage. Delta Kernel passes on only its text, but its kind decides about retries.
    failure: Arc<Mutex<Option<Error>>>,
}

impl Adapter {
    fn key(&self, path: &Path) -> store::Result<String> {
        let name = path
            .as_ref()
            .strip_prefix(ROOT_PATH)
            .ok_or_else(|| unsupported("a file outside of the table's directory"))?;
        Ok(format!("{}{name}", self.directory))
    }

    fn meta(&self, object: &Object) -> store::Result<ObjectMeta> {
        let name = object.key.strip_prefix(&self.directory).unwrap_or(&object.key);
        Ok(ObjectMeta {
            location: Path::parse(format!("{ROOT_PATH}{name}"))?,
            last_modified: chrono::DateTime::from_timestamp_micros(object.modified).unwrap_or_default(),
            size: object.size,
            e_tag: None,
            version: None,
        })
    }

    async fn request<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Storage, &str) -> Result<T> + Send + 'static,
    ) -> store::Result<T> {
        let (storage, key) = (self.storage.clone(), self.key(path)?);
        tokio::task::spawn_blocking(move || work(&storage, &key)).await?.map_err(|error| {
            *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.clone());
            store::Error::Generic { store: "storage", source: Box::new(error) }
        })
    }

    fn listing(&self, prefix: Option<&Path>, after: Option<Path>) -> BoxStream<'static, store::Result<ObjectMeta>> {
        let (adapter, prefix) = (self.clone(), prefix.cloned().unwrap_or_default());
        let listed = async move {
            let after = after.map(|after| adapter.key(&after)).transpose()?;
            let objects = adapter.request(&prefix, move |storage, key| storage.list(key, after.as_deref())).await?;
            // A key that is no path is no entry of the log.
            let entries = objects.into_iter().filter_map(move |object| adapter.meta(&object).ok());
            store::Result::<_>::Ok(stream::iter(entries).map(Ok))
        };
        stream::once(listed).try_flatten().boxed()
    }
}

fn unsupported(what: &str) -> store::Error {
    store::Error::NotSupported { source: what.into() }
}

#[async_trait]
impl store::ObjectStore for Adapter {
    async fn put_opts(
        &self,
        path: &Path,
        payload: store::PutPayload,
        options: store::PutOptions,
    ) -> store::Result<store::PutResult> {
        let content = Bytes::from(payload);
        let put = move |storage: &Storage, key: &str| match options.mode {
            store::PutMode::Overwrite => storage.upload(key, &mut &content[..], content.len() as u64).map(|()| true),
            _ => storage.create(key, content),
        };
        match self.request(path, put).await? {
            true => Ok(store::PutResult { e_tag: None, version: None, extensions: Default::default() }),
            false => Err(store::Error::AlreadyExists { path: path.to_string(), source: "it exists".into() }),
        }
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _options: store::PutMultipartOptions,
    ) -> store::Result<Box<dyn store::MultipartUpload>> {
        Ok(Box::new(BufferedUpload { adapter: self.clone(), path: path.clone(), parts: Vec::new() }))
    }

    async fn get_opts(&self, path: &Path, options: store::GetOptions) -> store::Result<store::GetResult> {
        let range = match options.range {
            None => None,
            Some(GetRange::Bounded(range)) => Some(range),
            Some(_) => return Err(unsupported("a file whose size is not in the log")),
        };
        let start = range.as_ref().map_or(0, |range| range.start);
        let get = move |storage: &Storage, key: &str| match options.head {
            true => Ok(storage.head(key)?.map(|object| (object, Bytes::new()))),
            false => storage.get(key, range),
        };
        let Some((object, bytes)) = self.request(path, get).await? else {
            return Err(store::Error::NotFound {
                path: self.storage.url(&self.key(path)?),
                source: "it does not exist".into(),
            });
        };
        Ok(store::GetResult {
            meta: self.meta(&object)?,
            range: start..start + bytes.len() as u64,
            payload: store::GetResultPayload::Stream(stream::iter([Ok(bytes)]).boxed()),
            attributes: store::Attributes::new(),
            extensions: Default::default(),
        })
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, store::Result<ObjectMeta>> {
        self.listing(prefix, None)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, store::Result<ObjectMeta>> {
        self.listing(prefix, Some(offset.clone()))
    }

    async fn list_with_delimiter(&self, _prefix: Option<&Path>) -> store::Result<store::ListResult> {
        Err(unsupported("listing directories"))
    }

    fn delete_stream(&self, paths: BoxStream<'static, store::Result<Path>>) -> BoxStream<'static, store::Result<Path>> {
        paths.map(|_| Err(unsupported("deleting files"))).boxed()
    }

    async fn copy_opts(&self, _from: &Path, _to: &Path, _options: store::CopyOptions) -> store::Result<()> {
        Err(unsupported("copying files"))
    }
}

impl fmt::Display for Adapter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.storage.url(&self.directory))
    }
}

impl fmt::Debug for Adapter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Collects a large checkpoint of the log, and uploads it when it is complete.
#[derive(Debug)]
struct BufferedUpload {
    adapter: Adapter,
    path: Path,
    parts: Vec<Bytes>,
}

#[async_trait]
impl store::MultipartUpload for BufferedUpload {
    fn put_part(&mut self, data: store::PutPayload) -> store::UploadPart {
        self.parts.extend(data);
        Box::pin(async { Ok(()) })
    }

    async fn complete(&mut self) -> store::Result<store::PutResult> {
        let payload = self.parts.drain(..).collect();
        store::ObjectStoreExt::put(&self.adapter, &self.path, payload).await
    }

    async fn abort(&mut self) -> store::Result<()> {
        Ok(())
    }
}
