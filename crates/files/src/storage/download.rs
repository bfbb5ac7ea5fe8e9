//! Reads an object in chunks that are fetched ahead, so that a worker decodes from memory and does not wait for the network.

use super::{Object, REQUEST_TIMEOUT, Storage, retry_pause, timed};
use bytes::Bytes;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::ReadAt;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fmt, io};
use tokio::task::JoinHandle;
use tracing::warn;

/// Size of a request.
pub const CHUNK_BYTES: u64 = 2 << 20;

/// An object with some of its chunks in memory. A read of any other chunk waits for it.
pub struct Download {
    storage: Storage,
    object: Object,
    chunks: Mutex<BTreeMap<u64, Chunk>>,
    last_read: AtomicU64,
}

enum Chunk {
    Requested(JoinHandle<Result<Bytes>>),
    Received(Result<Bytes>),
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if let Chunk::Requested(task) = self {
            task.abort();
        }
    }
}

impl Download {
    pub fn new(storage: Storage, object: Object) -> Download {
        Download { storage, object, chunks: Mutex::default(), last_read: AtomicU64::new(0) }
    }

    /// Requests the chunks of `range`, which may reach beyond the object. True once all are in memory. Never waits.
    pub fn prefetch(&self, range: Range<u64>) -> Result<bool> {
        let mut chunks = self.chunks();
        let mut complete = true;
        for number in range.start / CHUNK_BYTES..range.end.min(self.object.size).div_ceil(CHUNK_BYTES) {
            match chunks.entry(number).or_insert_with(|| self.request(number)) {
                Chunk::Requested(task) if !task.is_finished() => complete = false,
                chunk => drop(self.receive(chunk)?),
            }
        }
        Ok(complete)
    }

    /// Fetches the chunks of `ranges`, and waits for them. Unlike a read, it keeps the kind of an error.
    pub fn load(&self, ranges: &[Range<u64>]) -> Result<()> {
        ranges.iter().try_for_each(|range| self.prefetch(range.clone()).map(drop))?;
        self.chunks().values_mut().try_for_each(|chunk| self.receive(chunk).map(drop))
    }

    /// The offset of the last read.
    pub fn last_read(&self) -> u64 {
        self.last_read.load(Relaxed)
    }

    /// Frees the chunks that end before `offset`.
    pub fn release_before(&self, offset: u64) {
        self.chunks().retain(|number, _| *number >= offset / CHUNK_BYTES);
    }

    fn chunks(&self) -> MutexGuard<'_, BTreeMap<u64, Chunk>> {
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, number: u64) -> Chunk {
        let range = number * CHUNK_BYTES..self.object.size.min((number + 1) * CHUNK_BYTES);
        Chunk::Requested(self.storage.runtime.spawn(fetch(self.storage.clone(), self.object.clone(), range)))
    }

    fn receive(&self, chunk: &mut Chunk) -> Result<Bytes> {
        let task = match chunk {
            Chunk::Received(bytes) => return bytes.clone(),
            Chunk::Requested(task) => task,
        };
        let _entered = self.storage.runtime.enter();
        let bytes = match futures_executor::block_on(tokio::time::timeout(REQUEST_TIMEOUT, task)) {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(error)) => Err(Error::internal(format!("a download failed: {error}"))),
            Err(_) => Err(Error::unavailable("the store does not answer")),
        };
        *chunk = Chunk::Received(bytes.clone());
        bytes
    }
}

/// Fetches `range` of `object`, and waits for a store that is unavailable.
async fn fetch(storage: Storage, object: Object, range: Range<u64>) -> Result<Bytes> {
    let _permit = storage.downloads.acquire().await;
    let path = storage.path(&object.key)?;
    let mut failures = 0;
    let change = loop {
        match timed("read", storage.fetch(&path, Some(range.clone()))).await {
            Ok(Some((now, bytes))) if now.is_same(&object) && bytes.len() as u64 == range.end - range.start => {
                return Ok(bytes);
            }
            Ok(Some(_)) => break "replaced",
            Ok(None) => break "deleted",
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                warn!(file = storage.url(&object.key), %error, "cannot read now; trying again");
                tokio::time::sleep(retry_pause(failures)).await;
                failures += 1;
            }
            Err(error) => return Err(error),
        }
    };
    Err(Error::invalid(format!("it was {change} after it was listed"))
        .help("a file must stay as it is until it is read"))
}

impl ReadAt for Download {
    fn size(&self) -> u64 {
        self.object.size
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.object.size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.last_read.store(offset, Relaxed);
        let mut chunks = self.chunks();
        while !buffer.is_empty() {
            let number = offset / CHUNK_BYTES;
            let bytes =
                self.receive(chunks.entry(number).or_insert_with(|| self.request(number))).map_err(io::Error::other)?;
            offset += io::Write::write(&mut buffer, &bytes[(offset % CHUNK_BYTES) as usize..])? as u64;
        }
        Ok(())
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.object.fmt(f)
    }
}
