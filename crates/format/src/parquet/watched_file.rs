//! Distinguishes I/O errors from corruption: while it decodes pages, the `parquet` crate turns both into strings.

use crate::objects::ReadAt;
use highwater_core::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};

/// A file that remembers its first failed read.
pub(super) struct WatchedFile {
    file: Arc<dyn ReadAt>,
    failure: OnceLock<String>,
}

impl WatchedFile {
    pub(super) fn new(file: Arc<dyn ReadAt>) -> Arc<Self> {
        Arc::new(WatchedFile { file, failure: OnceLock::new() })
    }

    /// The first I/O error, if there was one.
    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.get().map(|cause| Error::unavailable(format!("cannot read it: {cause}")))
    }
}

impl ReadAt for WatchedFile {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset).inspect_err(|error| {
            self.failure.get_or_init(|| error.to_string());
        })
    }
}
