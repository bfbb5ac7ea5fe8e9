//! `sink.append`: the numbers that parts have had in a directory.
//!
//! Readers know files by their names, and would skip or refuse a new part with the name of a deleted one. So the directory keeps the next
//! number of each shard in an extended attribute, which outlasts the parts and is in no listing. Without attributes it is always 0.

use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;
use tracing::debug;

/// Attempts to lock the directory, a millisecond apart. A frozen writer or `flock` may hold it for good.
const LOCK_ATTEMPTS: usize = 20;

/// The numbers that one shard of any pipeline has used in a directory.
pub(super) struct UsedNumbers {
    root: PathBuf,
    attribute: String,
}

impl UsedNumbers {
    pub fn new(root: &Path, shard: usize) -> Self {
        // a short name, as ext4 has 4 KiB for all attributes of a directory
        UsedNumbers { root: root.to_owned(), attribute: format!("user.highwater.{shard}") }
    }

    fn next(&self) -> u64 {
        let mut text = [0; 20];
        let length = getxattr(&self.root, &self.attribute, &mut text[..]).unwrap_or_default();
        String::from_utf8_lossy(&text[..length]).parse().unwrap_or_default()
    }

    /// Calls `choose` with the next unused number, and marks the one that it returns as used.
    pub fn take(&self, choose: impl FnOnce(u64) -> u64) -> u64 {
        let _lock = self.lock();
        let next = self.next();
        let number = choose(next);
        let text = next.max(number.saturating_add(1)).to_string();
        if let Err(error) = setxattr(&self.root, &self.attribute, text.as_bytes(), XattrFlags::empty()) {
            debug!(%error, "the directory cannot keep the number of its last part");
        }
        number
    }

    fn lock(&self) -> Option<File> {
        let directory = File::open(&self.root).ok()?;
        for _ in 0..LOCK_ATTEMPTS {
            match directory.try_lock() {
                Err(TryLockError::WouldBlock) => sleep(Duration::from_millis(1)),
                _ => break,
            }
        }
        Some(directory)
    }
}

/// Allocates part numbers for one shard of an appending sink without checkpoints, skipping those that other writers have taken.
pub(super) struct PartNumbers {
    used: UsedNumbers,
    /// Added to the count of parts in each directory of a partition.
    offset: u64,
    /// The next number as this shard has left it. A higher one is another writer's.
    next: u64,
}

impl PartNumbers {
    pub fn new(used: UsedNumbers, first: u64) -> Self {
        PartNumbers { used, offset: first, next: first }
    }

    /// The number of the part that comes after `count` others in its directory.
    pub fn take(&mut self, count: u64) -> u64 {
        let number = self.used.take(|next| {
            if next > self.next {
                self.offset = next;
            }
            self.offset.saturating_add(count)
        });
        self.next = self.next.max(number.saturating_add(1));
        number
    }
}
