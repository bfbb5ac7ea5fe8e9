//! The memory that the state of a process may take, and the sizes that follow from it.

use crate::process::io_thread::Offload;
use highwater_connector::options::bytes;
use highwater_core::error::Result;
use highwater_plan::Settings;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Environment variable with the `state_memory` of pipelines that do not set it.
const VARIABLE: &str = "HIGHWATER_STATE_MEMORY";

/// By default state takes this part of the memory limit. Spilling, folding and the doubling of a hash table each need as much again for a
/// moment, and filters and rows in flight need the rest.
const PARTS_OF_LIMIT: u64 = 4;

/// State whose keys have more bytes than this on average stays in memory: nearly all of it would be read for each epoch.
pub const KEY_BYTES_MAX: u64 = 256 << 10;

/// The budget of a process, which all of its workers share.
pub struct Budget {
    /// State that is in memory and could be spilled.
    pub state: Arc<Pool>,
    /// Indexes and filters of spilled state.
    pub filters: Arc<Pool>,
    /// Runs merges outside the workers.
    pub offload: Offload,
    workers: u64,
}

impl Budget {
    /// The budget that `settings` give a process with `workers` workers.
    pub fn of(settings: &Settings, workers: usize, offload: &Offload) -> Result<Arc<Self>> {
        let preset = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
        let preset = preset.map(|text| bytes(&text).map_err(|error| error.within(VARIABLE))).transpose()?;
        let of_limit = settings.memory_limit.map_or(u64::MAX, |limit| limit / PARTS_OF_LIMIT);
        let pool = |limit| Arc::new(Pool { limit, ..Pool::default() });
        Ok(Arc::new(Budget {
            state: pool(settings.state_memory.or(preset).unwrap_or(of_limit)),
            filters: pool(of_limit),
            offload: offload.clone(),
            workers: workers.max(1) as u64,
        }))
    }

    /// True if some state of the process is on disk.
    pub fn has_spilled(&self) -> bool {
        self.filters.used.load(Relaxed) > 0
    }

    /// One worker's share of the budget, in bytes.
    pub fn of_worker(&self) -> u64 {
        self.state.limit / self.workers
    }

    /// Bytes to process at a time, of `total`: few enough for the processor's cache.
    pub fn slice_bytes(&self, total: u64) -> u64 {
        self.portion(total, 1 << 20)
    }

    /// Size of the SSTables in a run of `total` bytes. One is in memory while it is sent to the store.
    pub fn sstable_bytes(&self, total: u64) -> u64 {
        self.portion(total, (self.filters.limit / self.workers / 8).clamp(1 << 20, 32 << 20))
    }

    /// At most `most`. A budget below that divides work further, but only into a few parts, or a tiny one would make thousands.
    pub fn portion(&self, total: u64, most: u64) -> u64 {
        self.of_worker().max(total / 3).clamp(1, most)
    }
}

/// A memory pool with a soft limit, shared by several consumers.
#[derive(Default)]
pub struct Pool {
    limit: u64,
    used: AtomicU64,
    consumers: AtomicU64,
}

impl Pool {
    /// Registers a consumer and returns its empty reservation.
    pub fn reserve(self: &Arc<Self>) -> Reservation {
        self.consumers.fetch_add(1, Relaxed);
        Reservation { pool: Arc::clone(self), bytes: 0 }
    }

    /// Bytes that are left.
    pub fn free(&self) -> u64 {
        self.limit.saturating_sub(self.used.load(Relaxed))
    }
}

/// One consumer's part of a [`Pool`].
pub struct Reservation {
    pool: Arc<Pool>,
    bytes: u64,
}

impl Reservation {
    /// Records the consumer's size.
    pub fn resize(&mut self, bytes: usize) {
        self.pool.used.fetch_add((bytes as u64).wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes as u64;
    }

    /// True if the pool is exceeded, and this consumer has at least the average. Small consumers stay as they are.
    pub fn must_shrink(&self) -> bool {
        let used = self.pool.used.load(Relaxed);
        used > self.pool.limit && self.bytes * self.pool.consumers.load(Relaxed) >= used
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
        self.pool.consumers.fetch_sub(1, Relaxed);
    }
}
