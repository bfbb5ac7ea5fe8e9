//! Bounds the memory with which a worker reads ahead, however many splits it has.
//!
//! A split downloads only while it has a permit. One without a permit still gets one when no holder is polled any more: an epoch
//! that needs rows of every split, as in a replay, would never end otherwise.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::ThreadId;

/// Bytes for each worker and source.
const BUDGET_BYTES: u64 = 128 << 20;
/// The least that a split counts, which bounds the number of open small files.
const SPLIT_BYTES_MIN: u64 = 8 << 20;

/// The budgets of one source, by worker.
#[derive(Default)]
pub struct Budgets(Mutex<HashMap<ThreadId, Arc<Budget>>>);

#[derive(Default)]
struct Budget {
    used: AtomicU64,
    /// Number of polls of splits that hold a permit.
    polls: AtomicU64,
}

impl Budgets {
    /// A permit, not yet acquired, for a split of the calling worker that keeps about `bytes` in memory.
    pub fn permit(&self, bytes: u64) -> Permit {
        let mut budgets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let budget = Arc::clone(budgets.entry(std::thread::current().id()).or_default());
        Permit { budget, bytes: bytes.clamp(SPLIT_BYTES_MIN, BUDGET_BYTES / 2), held: false, polls_seen: None }
    }
}

/// A split's share of the budget.
pub struct Permit {
    budget: Arc<Budget>,
    bytes: u64,
    held: bool,
    polls_seen: Option<u64>,
}

impl Permit {
    /// True if the split may read. Called in each of its polls.
    pub fn acquire(&mut self) -> bool {
        if !self.held {
            let polls = self.budget.polls.load(Relaxed);
            let stalled = self.polls_seen.replace(polls) == Some(polls);
            if !stalled && self.budget.used.load(Relaxed) + self.bytes > BUDGET_BYTES {
                return false;
            }
            self.budget.used.fetch_add(self.bytes, Relaxed);
            self.held = true;
        }
        self.budget.polls.fetch_add(1, Relaxed);
        true
    }

    /// Returns the share, at the end of the split.
    pub fn release(&mut self) {
        if std::mem::take(&mut self.held) {
            self.budget.used.fetch_sub(self.bytes, Relaxed);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}
