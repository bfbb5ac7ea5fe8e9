//! Copies restored SSTables from a bucket to the local disk, while the run already reads them by ranges.
//!
//! The sweep needs no notice of this: every checkpoint names the SSTables that are still in use, and the others are not downloaded.

use crate::process::budget::Budget;
use crate::process::io_thread::IoThread;
use highwater_checkpoint::spilled::Fragment;
use highwater_checkpoint::sstable::SsTable;
use highwater_core::error::Result;
use std::sync::{Arc, Weak};
use tracing::warn;

/// Downloads begin after so many epochs, so that the requests for the first results have the network to themselves.
const QUIET_EPOCHS: u64 = 8;

/// The downloads of one tree or view.
#[derive(Default)]
pub struct Downloads {
    /// The number of epochs since the restore.
    epochs: u64,
    waiting: Vec<Fragment<Weak<SsTable>>>,
    thread: Option<IoThread<Fragment<Weak<SsTable>>, ()>>,
}

impl Downloads {
    /// Adds `fragment`, unless it is on the local disk.
    pub fn add(&mut self, Fragment { sstable, range }: &Fragment) {
        if sstable.is_remote() {
            self.waiting.push(Fragment { sstable: Arc::downgrade(sstable), range: *range });
        }
    }

    /// True if no download is left.
    pub fn are_done(&self) -> bool {
        self.waiting.is_empty() && self.thread.is_none()
    }

    /// Counts an epoch, and [advances](Downloads::advance).
    pub fn end_epoch(&mut self, budget: &Arc<Budget>) -> Result<()> {
        self.epochs += 1;
        self.advance(budget)
    }

    /// Hands the next downloads to the thread.
    pub fn advance(&mut self, budget: &Arc<Budget>) -> Result<()> {
        if self.are_done() || self.epochs < QUIET_EPOCHS {
            return Ok(());
        }
        let shared = Arc::clone(budget);
        let start = || IoThread::start("download", &budget.offload, move |fragment| download(fragment, &shared));
        let mut thread = self.thread.take().map_or_else(start, Ok)?;
        self.waiting.drain(..).for_each(|fragment| thread.submit(fragment));
        while thread.poll()?.is_some() {}
        self.thread = Some(thread).filter(|thread| thread.in_flight() > 0);
        Ok(())
    }
}

fn download(Fragment { sstable, range }: Fragment<Weak<SsTable>>, budget: &Budget) {
    let Some(sstable) = sstable.upgrade() else { return };
    if let Err(error) = sstable.download(range, &|bytes| budget.throttle.wait(bytes)) {
        warn!(%error, "a part of the state cannot be copied to the local disk now, and will be fetched when it is needed");
    }
}
