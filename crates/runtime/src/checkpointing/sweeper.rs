//! Deletes garbage beside the commits, which a store that deletes slowly must not hold up.

use crate::process::io_thread::{IoThread, Offload};
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::{Garbage, Swept};
use highwater_core::error::Result;
use std::time::Duration;
use tracing::{debug, warn};

/// Number of requests to a bucket at a time.
const REQUESTS: usize = 8;

/// How long a commit waits for its sweep in a bucket and in a directory, so that a short run leaves no garbage behind.
const BUCKET_TIMEOUT: Duration = Duration::from_millis(200);
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The thread that deletes.
pub struct Sweeper {
    thread: IoThread<Garbage, Result<Swept>>,
    patience: Duration,
}

impl Sweeper {
    pub fn start(store: &Store, offload: &Offload) -> Result<Self> {
        let requests = if store.is_local() || matches!(offload, Offload::Inline(_)) { 1 } else { REQUESTS };
        let patience = if store.is_local() { LOCAL_TIMEOUT } else { BUCKET_TIMEOUT };
        let store = store.clone();
        let thread = IoThread::start("sweep", offload, move |garbage: Garbage| garbage.delete(&store, requests))?;
        Ok(Sweeper { thread, patience })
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
            Err(error) => warn!(%error, "old checkpoints cannot be removed now"),
        }
    }

    /// True if the sweep in flight ends within `time`.
    fn finish_within(&mut self, time: Duration) -> bool {
        match self.thread.wait_within(time).and_then(Option::transpose) {
            Ok(None) => return false,
            Ok(Some(swept)) => debug!(?swept, "swept"),
            Err(error) => warn!(%error, "old checkpoints cannot be removed now"),
        }
        true
    }
}
