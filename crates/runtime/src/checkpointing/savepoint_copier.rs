//! Finishes the savepoints that were pinned before a change, beside the commits.

use crate::process::budget::Budget;
use crate::process::io_thread::{IoThread, Offload};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::savepoint::Unfinished;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::warn;

/// The number of commits after a failed copy before the next try.
const RETRY_COMMITS: u32 = 16;

/// The thread that copies. It ends with the run, and the next generation continues.
pub struct SavepointCopier {
    thread: IoThread<Unfinished, Result<()>>,
    /// The number of commits before the copy begins; `None` once it has begun.
    due_in: Option<u32>,
    /// True if the copy is not throttled, because the run waits for it. The thread stops when this is dropped.
    is_awaited: Arc<AtomicBool>,
}

impl SavepointCopier {
    pub fn start(store: &Store, offload: &Offload, budget: Arc<Budget>) -> Result<Self> {
        let is_awaited = Arc::new(AtomicBool::new(false));
        let watched = Arc::downgrade(&is_awaited);
        let proceed = move |bytes: u64| {
            if watched.upgrade().is_some_and(|is_awaited| !is_awaited.load(Ordering::Relaxed)) {
                // A copy transfers each byte twice: a download and an upload.
                budget.throttle.wait(2 * bytes);
            }
            watched.upgrade().map(drop).ok_or_else(|| Error::unavailable("the run has ended"))
        };
        let store = store.clone();
        let thread = IoThread::start("savepoint", offload, move |work: Unfinished| work.finish(&store, &proceed))?;
        Ok(SavepointCopier { thread, due_in: Some(0), is_awaited })
    }

    /// Called after each commit, so the copy does not compete with the restore. It waits for the copy if the input `has_ended`, because no
    /// generation will follow.
    pub fn on_commit(&mut self, log: &Log, has_ended: bool) {
        self.is_awaited.store(has_ended, Ordering::Relaxed);
        if self.due_in.take_if(|commits| *commits == 0 || has_ended).is_some() {
            Unfinished::of(log).into_iter().for_each(|work| self.thread.submit(work));
        }
        self.due_in = self.due_in.map(|commits| commits - 1);
        if self.thread.in_flight() == 0 {
            return;
        }
        let result = if has_ended { self.thread.wait().map(Some) } else { self.thread.poll() };
        if let Err(error) = result.and_then(Option::transpose) {
            warn!(%error, "the savepoint before a change cannot be copied, so its checkpoint stays in the store");
            self.due_in = (error.kind() == ErrorKind::Unavailable).then_some(RETRY_COMMITS);
        }
    }
}
