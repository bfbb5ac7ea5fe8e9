//! Credentials that are read again when their files change.

use crate::error::Result;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// Inode, size and time of the last change of each file. The inode changes when Kubernetes swaps the link to a secret.
type Versions = Vec<Option<(u64, u64, i64, i64)>>;

/// A value that is read from files. While they are unusable, as between the writes of a certificate and its key, the
/// last good one stays in use.
pub struct Reloading<T> {
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T> + Send + Sync>,
    last: Mutex<(Versions, Arc<T>)>,
}

impl<T> Reloading<T> {
    /// Calls `read` now, and whenever one of `files` has changed.
    pub fn new(files: Vec<PathBuf>, read: impl Fn() -> Result<T> + Send + Sync + 'static) -> Result<Self> {
        let last = Mutex::new((versions(&files), Arc::new(read()?)));
        Ok(Reloading { files, read: Box::new(read), last })
    }

    /// The value of the files as they are now.
    pub fn current(&self) -> Arc<T> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let now = versions(&self.files);
        if now != last.0 {
            last.0 = now;
            match (self.read)() {
                Ok(value) => {
                    tracing::info!(files = ?self.files, "read again");
                    last.1 = Arc::new(value);
                }
                Err(error) => tracing::warn!("{error}; the version from before stays in use"),
            }
        }
        Arc::clone(&last.1)
    }
}

impl<T> std::fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reloading").field("files", &self.files).finish_non_exhaustive()
    }
}

fn versions(files: &[PathBuf]) -> Versions {
    files.iter().map(|file| file.metadata().ok().map(|of| (of.ino(), of.size(), of.ctime(), of.ctime_nsec()))).collect()
}
