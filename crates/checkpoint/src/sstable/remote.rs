//! Tracks which pages of an SSTable in a bucket have been copied to its local file, and fetches the others by ranged reads.
//!
//! No lock is held during a request, so a worker never waits for the download in the background. Both may fetch a page: they write the
//! same bytes.

use super::scratch::Content;
use crate::object::ObjectRef;
use crate::store::Store;
use highwater_core::error::Result;
use std::ops::Range;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// The unit in which an SSTable is fetched.
pub const PAGE_BYTES: u64 = 16 << 10;

/// Up to so many pages between two wanted ones are fetched with them, which is faster than another request.
const GAP_PAGES_MAX: usize = 16;

/// Limit for the pages of one request, whose response is in memory.
const REQUEST_PAGES_MAX: usize = 128;

/// The object behind a local file that is incomplete.
pub struct Remote {
    /// The store that has the object.
    pub store: Store,
    path: String,
    bytes: u64,
    is_cached: Vec<AtomicBool>,
    missing: AtomicUsize,
}

impl Remote {
    /// Begins without any page of `object`.
    pub fn new(store: &Store, object: &ObjectRef) -> Self {
        let pages = object.bytes.div_ceil(PAGE_BYTES) as usize;
        Remote {
            store: store.clone(),
            path: object.path.clone(),
            bytes: object.bytes,
            is_cached: (0..pages).map(|_| AtomicBool::new(false)).collect(),
            missing: AtomicUsize::new(pages),
        }
    }

    /// True if the local file has all pages.
    pub fn is_complete(&self) -> bool {
        self.missing.load(Acquire) == 0
    }

    /// The ranges of pages to fetch before the byte `ranges` can be read, which must ascend.
    pub fn requests(&self, ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<usize>> {
        let pages_of = |range: Range<u64>| {
            (range.start / PAGE_BYTES) as usize..range.end.min(self.bytes).div_ceil(PAGE_BYTES) as usize
        };
        let mut requests: Vec<Range<usize>> = Vec::new();
        for page in ranges.into_iter().flat_map(pages_of).filter(|page| !self.is_cached[*page].load(Acquire)) {
            match requests.last_mut() {
                Some(last) if page <= last.end + GAP_PAGES_MAX && page < last.start + REQUEST_PAGES_MAX => {
                    last.end = last.end.max(page + 1);
                }
                _ => requests.push(page..page + 1),
            }
        }
        requests
    }

    /// Copies `pages` into `file` with one request.
    pub fn fetch(&self, pages: &Range<usize>, file: &Content) -> Result<()> {
        let start = pages.start as u64 * PAGE_BYTES;
        let end = self.bytes.min(pages.end as u64 * PAGE_BYTES);
        file.write_at(&self.store.get_range(&self.path, self.bytes, start..end)?, start)?;
        let new = self.is_cached[pages.clone()].iter().filter(|is_cached| !is_cached.swap(true, AcqRel)).count();
        self.missing.fetch_sub(new, AcqRel);
        Ok(())
    }
}
