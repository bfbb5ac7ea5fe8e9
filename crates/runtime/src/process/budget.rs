//! The memory budget of a process, and its division among the consumers (docs/operations/sizing.md has the table).
//!
//! The consumers' own counts are estimates. So `process/memory.rs` compares what the kernel counts with the budget, and the parts shrink
//! with the [`Pressure`] that it finds.

use super::io_thread::Offload;
use super::throttle::Throttle;
use arrow::array::AsArray;
use highwater_connector::options::bytes;
use highwater_core::batch::{Batch, bytes_of};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::Settings;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Environment variable with the `state_memory` of pipelines that do not set it.
const VARIABLE: &str = "HIGHWATER_STATE_MEMORY";

/// State whose keys have more bytes than this on average stays in memory: nearly all of it would be read for each epoch.
pub const KEY_BYTES_MAX: u64 = 256 << 10;

/// The bytes that a row with a new key may add to a step besides its own: in hash tables, lists of changes, results and deltas.
pub const ROW_OVERHEAD: u64 = 256;

/// Bytes of spilled rows that a worker replays in one round.
const ROUND_BYTES: u64 = 16 << 20;

/// Replayed rows take up to this many times their size on disk in the steps that index them.
const REPLAY_MEMORY_FACTOR: u64 = 8;

/// How much of its budget a process uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pressure {
    /// There is room for every part.
    Low,
    /// State has to spill while there is still room for the copy that this takes.
    Tight,
    /// Everything that can wait has to.
    Short,
}

/// The bytes for each kind of consumer. They add up to more than the budget: few pipelines fill all, and then the pressure rises.
pub struct Parts {
    state: u64,
    filters: u64,
    in_flight: u64,
    staged: u64,
    /// For the input that connectors fetch ahead.
    pub prefetch: u64,
    /// For the output that connectors queue.
    pub sink_queues: u64,
}

impl Parts {
    /// Divides a budget of `bytes`.
    pub fn of(bytes: u64, pressure: Pressure) -> Self {
        let part = |low: u64, tight: u64, short: u64| match pressure {
            Pressure::Low => bytes / low,
            Pressure::Tight => bytes / tight,
            Pressure::Short => bytes / short,
        };
        Parts {
            // spilling and the doubling of a hash table each need as much again for a moment
            state: part(4, 16, 16),
            filters: part(4, 4, 8),
            in_flight: part(4, 8, 32),
            staged: part(4, 8, 16),
            prefetch: part(8, 8, 32),
            sink_queues: part(16, 16, 64),
        }
    }
}

/// The budget of a process, which all of its workers share.
pub struct Budget {
    /// State that is in memory and could be spilled.
    pub state: Arc<Pool>,
    /// Indexes and filters of spilled state.
    pub filters: Arc<Pool>,
    /// The rows of unfinished epochs, with the state that they are expected to add.
    pub in_flight: Arc<Pool>,
    /// What steps have in fact added in their open epochs. It cannot spill until these end.
    pub growth: Arc<Pool>,
    /// The records of exactly-once sinks that are not published yet.
    pub staged: Arc<Pool>,
    /// Queries of views and their unsent results. They have a limit even without a budget, and check it themselves.
    pub queries: Arc<Pool>,
    /// The number of queries that are being planned or run.
    pub running_queries: AtomicU64,
    /// True while the process is beyond its limit, and waits for its queries to end.
    pub is_exceeded: AtomicBool,
    /// Runs merges outside the workers.
    pub offload: Offload,
    /// Limits the downloads of restored state, and the copies of savepoints.
    pub throttle: Throttle,
    /// The whole budget; `u64::MAX` without a limit.
    bytes: AtomicU64,
    is_short: AtomicBool,
    /// Epochs before this one should end without waiting for their tick.
    full_before: AtomicU64,
    /// The sum of all that has entered `in_flight`.
    admitted: AtomicU64,
    /// The user's choice, which holds under any pressure.
    state_memory: Option<u64>,
    workers: u64,
}

impl Budget {
    /// The budget that `settings` give a process with `workers` workers.
    pub fn of(settings: &Settings, workers: usize, offload: &Offload) -> Result<Arc<Self>> {
        let preset = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
        let preset = preset.map(|text| bytes(&text).map_err(|error| error.within(VARIABLE))).transpose()?;
        let workers = workers.max(1) as u64;
        let budget = Budget {
            state: Arc::default(),
            filters: Arc::default(),
            in_flight: Arc::default(),
            growth: Arc::default(),
            staged: Arc::default(),
            queries: Arc::default(),
            running_queries: AtomicU64::default(),
            is_exceeded: AtomicBool::default(),
            offload: offload.clone(),
            throttle: Throttle::new(workers, offload),
            bytes: AtomicU64::default(),
            is_short: AtomicBool::default(),
            full_before: AtomicU64::default(),
            admitted: AtomicU64::default(),
            state_memory: settings.state_memory.or(preset),
            workers,
        };
        budget.resize(settings.memory_limit.unwrap_or(u64::MAX), Pressure::Low);
        Ok(Arc::new(budget))
    }

    /// Sets the budget to `bytes`, and the limits of its pools to their parts under `pressure`.
    pub fn resize(&self, bytes: u64, pressure: Pressure) {
        let parts = Parts::of(bytes, pressure);
        self.bytes.store(bytes, Relaxed);
        self.is_short.store(pressure == Pressure::Short, Relaxed);
        self.state.limit.store(self.state_memory.unwrap_or(parts.state), Relaxed);
        self.filters.limit.store(parts.filters, Relaxed);
        self.in_flight.limit.store(parts.in_flight, Relaxed);
        self.growth.limit.store(parts.in_flight / 2, Relaxed);
        self.staged.limit.store(parts.staged, Relaxed);
    }

    /// The whole budget; `None` without a limit.
    pub fn bytes(&self) -> Option<u64> {
        Some(self.bytes.load(Relaxed)).filter(|bytes| *bytes < u64::MAX)
    }

    /// True if state may have to spill.
    pub fn limits_state(&self) -> bool {
        self.bytes().is_some() || self.state_memory.is_some()
    }

    /// True under [`Pressure::Short`].
    pub fn is_short(&self) -> bool {
        self.is_short.load(Relaxed)
    }

    /// Asks for `epoch` to end early. Only the process with the metronome hears it; the sources of others wait for the tick.
    pub fn end_early(&self, epoch: Epoch) {
        self.full_before.fetch_max(epoch + 1, Relaxed);
    }

    /// True if a source has asked for `epoch` to end early.
    pub fn is_full(&self, epoch: Epoch) -> bool {
        epoch < self.full_before.load(Relaxed)
    }

    /// Records that a source has read rows with a footprint of `bytes`.
    pub fn admit(&self, bytes: u64) {
        self.admitted.fetch_add(bytes, Relaxed);
    }

    /// The footprint of all rows so far.
    pub fn admitted(&self) -> u64 {
        self.admitted.load(Relaxed)
    }

    /// The footprint of the rows that one worker may take in between two chances to spill.
    pub fn epoch_bytes(&self) -> u64 {
        (self.growth.limit() / self.workers).max(1)
    }

    /// The memory that a worker's fold of checkpoints may take.
    pub fn fold_bytes(&self) -> u64 {
        self.of_worker().min(self.epoch_bytes())
    }

    /// The stored bytes whose rows a worker has room to replay at once.
    pub fn replay_bytes(&self) -> u64 {
        self.epoch_bytes().div_ceil(REPLAY_MEMORY_FACTOR)
    }

    /// The number of rounds in which a worker replays `bytes` of spilled rows.
    pub fn replay_rounds(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.portion(bytes, self.replay_bytes().min(ROUND_BYTES)))
    }

    /// True if some state of the process is on disk.
    pub fn has_spilled(&self) -> bool {
        self.filters.used.load(Relaxed) > 0
    }

    /// One worker's share of the memory for state, in bytes.
    pub fn of_worker(&self) -> u64 {
        self.state.limit() / self.workers
    }

    /// Bytes to process at a time, of `total`: few enough for the processor's cache.
    pub fn slice_bytes(&self, total: u64) -> u64 {
        self.portion(total, 1 << 20)
    }

    /// Size of the SSTables in a run of `total` bytes. One is in memory while it is sent to the store.
    pub fn sstable_bytes(&self, total: u64) -> u64 {
        self.portion(total, (self.filters.limit() / self.workers / 8).clamp(1 << 20, 32 << 20))
    }

    /// At most `most`. A budget below that divides work further, but only into a few parts, or a tiny one would make thousands.
    pub fn portion(&self, total: u64, most: u64) -> u64 {
        self.of_worker().max(total / 3).clamp(1, most)
    }
}

/// The size of `rows` in bytes, with the text that their string views point to.
pub(crate) fn bytes_with_strings(rows: &Batch) -> usize {
    let strings = rows.columns().iter().filter_map(|column| column.as_string_view_opt());
    bytes_of([rows]) + strings.map(|column| column.total_buffer_bytes_used()).sum::<usize>()
}

/// A memory pool with a soft limit, shared by several consumers.
#[derive(Default)]
pub struct Pool {
    limit: AtomicU64,
    used: AtomicU64,
    consumers: AtomicU64,
}

impl Pool {
    /// Registers a consumer and returns its empty reservation.
    pub fn reserve(self: &Arc<Self>) -> Reservation {
        self.consumers.fetch_add(1, Relaxed);
        Reservation { pool: Arc::clone(self), bytes: 0 }
    }

    /// The present limit, in bytes.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// The bytes of all consumers.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Bytes that are left.
    pub fn free(&self) -> u64 {
        self.limit().saturating_sub(self.used())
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

    /// The limit, divided evenly among the consumers.
    pub fn fair_share(&self) -> u64 {
        self.pool.limit() / self.pool.consumers.load(Relaxed)
    }

    /// True if the pool is exceeded, and this consumer has at least the average. Small consumers stay as they are.
    pub fn must_shrink(&self) -> bool {
        let used = self.pool.used.load(Relaxed);
        used > self.pool.limit() && self.bytes * self.pool.consumers.load(Relaxed) >= used
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
        self.pool.consumers.fetch_sub(1, Relaxed);
    }
}
