//! Writes to the dead letter table the records that a sink has [skipped](highwater_checkpoint::skipped).
//!
//! Their epochs are long over, so their source emits them in its open one, on worker 0. They are deleted from the store once that is
//! committed. After a crash in between they become dead letters again.

use super::acknowledgements::Acknowledgements;
use crate::context::local::Local;
use crate::process::io_thread::IoThread;
use highwater_checkpoint::skipped::SkippedRecords;
use highwater_connector::bad::{Origin, Refused};
use highwater_connector::threads::SharedThread;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// The interval at which a run with `--skip-refused` polls the store. Any other run lists it once.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

enum Job {
    List,
    Delete(String),
}

type Found = Vec<(String, SkippedRecords)>;

/// Fetches the skipped records for all sources of a worker.
pub struct SkippedLetters {
    thread: Rc<RefCell<IoThread<Job, Result<Found>>>>,
    next_poll: Duration,
    found: Found,
}

impl SkippedLetters {
    /// `None` unless the worker of `local` emits such letters.
    pub(super) fn new(local: &Local) -> Option<Self> {
        let checkpoints = local.mode.checkpoints_to().filter(|_| local.worker == 0)?;
        let store = checkpoints.store.clone();
        let mut fetched = HashSet::new();
        let work = move |job| match job {
            Job::List => {
                let found = SkippedRecords::list(&store, |path| !fetched.contains(path))?;
                fetched.extend(found.iter().map(|(path, _)| path.clone()));
                Ok(found)
            }
            Job::Delete(path) => store.delete(&path).inspect(|()| _ = fetched.remove(&path)).map(|()| Vec::new()),
        };
        let thread = IoThread::on_thread(SharedThread::new("skipped"), &checkpoints.offload, work);
        Some(SkippedLetters { thread: Rc::new(RefCell::new(thread)), next_poll: Duration::ZERO, found: Vec::new() })
    }

    /// The bad records that the source of `table` is to emit in `epoch`.
    pub(super) fn take(
        &mut self,
        table: &str,
        epoch: Epoch,
        acknowledgements: &Acknowledgements,
        local: &Local,
    ) -> Result<Vec<Refused>> {
        self.poll(local)?;
        let mut refused = Vec::new();
        for (path, skipped) in self.found.extract_if(.., |(_, skipped)| skipped.source == table) {
            let origin = Origin { place: skipped.place, ..Origin::default() };
            refused.extend(skipped.records.into_iter().map(|(_, text)| Refused {
                record: text.map(String::into_bytes),
                reason: skipped.reason.clone(),
                origin: origin.clone(),
            }));
            let thread = Rc::clone(&self.thread);
            acknowledgements.add(epoch, Some(Box::new(move || thread.borrow_mut().submit(Job::Delete(path)))));
        }
        Ok(refused)
    }

    fn poll(&mut self, local: &Local) -> Result<()> {
        let now = local.context.clock.monotonic();
        let mut thread = self.thread.borrow_mut();
        while let Some(found) = thread.poll()? {
            match found {
                Ok(found) => self.found.extend(found),
                Err(error) => {
                    warn!(%error, "cannot move skipped records to their dead letters now");
                    self.next_poll = now + POLL_INTERVAL;
                }
            }
        }
        if now >= self.next_poll && thread.in_flight() == 0 {
            thread.submit(Job::List);
            self.next_poll = if local.beginning().skip_refused { now + POLL_INTERVAL } else { Duration::MAX };
        }
        Ok(())
    }
}
