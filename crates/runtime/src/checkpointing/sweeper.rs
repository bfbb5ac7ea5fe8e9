//! Deletes garbage beside the commits, which a store that deletes slowly must not hold up.

use crate::context::checkpoints::Maintenance;
use crate::metrics::Metrics;
use crate::process::io_thread::{IoThread, Offload};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::{self, Garbage, Swept};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, warn};

/// Number of requests to a bucket at a time.
const REQUESTS: usize = 8;

/// How long a commit waits for its sweep in a bucket and in a directory, so that a short run leaves no garbage behind.
const BUCKET_TIMEOUT: Duration = Duration::from_millis(200);
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of failed sweeps in a row from which the pipeline is reported as unhealthy.
const FAILURES_REPORTED: u32 = 3;

/// Deletes old garbage for a run that cannot start or commit. Sweeps follow commits, so a disk that is full of garbage would stay so.
pub fn make_room(store: &Store, retain: usize, now: Micros) {
    if store.is_local() {
        let age = Maintenance::default().sweep_age;
        let swept = Log::read(store).and_then(|mut log| sweep::make_room(store, &mut log, retain, now, age));
        debug!(?swept, "swept before the start");
    }
}

/// The thread that deletes.
pub struct Sweeper {
    thread: IoThread<Garbage, Result<Swept>>,
    patience: Duration,
    metrics: Arc<Metrics>,
    /// Number of the last sweeps that have failed.
    failures: u32,
}

impl Sweeper {
    pub fn start(store: &Store, offload: &Offload, metrics: Arc<Metrics>) -> Result<Self> {
        let requests = if store.is_local() || matches!(offload, Offload::Inline(_)) { 1 } else { REQUESTS };
        let patience = if store.is_local() { LOCAL_TIMEOUT } else { BUCKET_TIMEOUT };
        let store = store.clone();
        let thread = IoThread::start("sweep", offload, move |garbage: Garbage| garbage.delete(&store, requests))?;
        Ok(Sweeper { thread, patience, metrics, failures: 0 })
    }

    /// Deletes the garbage that `find` returns, unless earlier garbage is still being deleted. A failure leaves garbage, but no wrong results.
    pub fn sweep(&mut self, find: impl FnOnce() -> Result<Garbage>) {
        if self.thread.in_flight() > 0 && !self.finish_within(Duration::ZERO) {
            return;
        }
        match find() {
            Ok(garbage) => {
                self.thread.submit(garbage);
                self.finish_within(self.patience);
            }
            Err(error) => self.note_failure(&error),
        }
    }

    /// True if the last sweep has ended without an error.
    pub fn has_succeeded(&self) -> bool {
        self.failures == 0 && self.thread.in_flight() == 0
    }

    /// True if the sweep in flight ends within `time`.
    fn finish_within(&mut self, time: Duration) -> bool {
        match self.thread.wait_within(time).and_then(Option::transpose) {
            Ok(None) => return false,
            Ok(Some(swept)) => {
                debug!(?swept, "swept");
                self.failures = 0;
                self.metrics.set_sweep_error(None);
            }
            Err(error) => self.note_failure(&error),
        }
        true
    }

    fn note_failure(&mut self, error: &Error) {
        warn!(%error, "old checkpoints cannot be removed now");
        self.failures += 1;
        if self.failures >= FAILURES_REPORTED {
            self.metrics.set_sweep_error(Some(error.to_string()));
        }
    }
}
