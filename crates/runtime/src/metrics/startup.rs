//! The progress of each worker from the start of its process until it works on new rows.

use super::Metrics;
use highwater_core::error::poison::lock;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering::Relaxed;

/// What a worker does before it works on new rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Startup {
    /// It waits for the checkpoint store, the server of a table, or other workers.
    Opening,
    /// It reads its state from the checkpoint.
    Loading {
        /// Bytes that are read.
        done: u64,
        /// Bytes in all.
        total: u64,
    },
    /// It replays restored rows for the steps that rebuild their state from them.
    Rebuilding {
        /// Rounds that the whole dataflow has finished.
        done: u64,
        /// Rounds in all.
        total: u64,
    },
}

impl Metrics {
    /// Records the progress of `worker`, which must be one of this process.
    pub(crate) fn set_startup(&self, worker: usize, phase: Startup) {
        lock(&self.startups).insert(worker, phase);
    }

    /// True while `worker` restores its checkpoint.
    pub(super) fn is_starting(&self, worker: usize) -> bool {
        lock(&self.startups).contains_key(&worker)
    }

    /// Records that `worker` works on new rows from now on. The time of the restore does not count against its steps.
    pub(crate) fn finish_startup(&self, worker: usize) {
        let now = self.clock.monotonic();
        for counters in self.steps.iter().filter_map(|step| step.workers[worker - self.first].get()) {
            counters.restart_measurements(now);
        }
        self.ready_since.store(self.clock.wall(), Relaxed);
        lock(&self.startups).remove(&worker);
    }
}
