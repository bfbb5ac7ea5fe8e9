//! Writes parts as rows come, without markers. A thread uploads them while the worker encodes the next ones.

use super::{Destination, Parts};
use crate::storage::retry_pause;
use highwater_connector::Shard;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use tracing::warn;

/// Number of retries of an upload or commit before the run fails: about ten minutes.
const RETRIES_MAX: u32 = 80;

/// A shard whose destination can repeat a failed upload or commit.
pub(crate) struct UploadShard {
    parts: Parts,
    each_epoch: bool,
    /// None while the thread has it.
    destination: Option<Box<dyn Destination>>,
    thread: Option<JoinHandle<Result<Box<dyn Destination>>>>,
    retried_error: Arc<Mutex<Option<String>>>,
    bytes: u64,
    /// When the last thread was started.
    started: Duration,
}

impl UploadShard {
    pub fn new(parts: Parts, destination: Box<dyn Destination>, each_epoch: bool) -> Self {
        UploadShard {
            started: parts.clock.monotonic(),
            parts,
            each_epoch,
            destination: Some(destination),
            thread: None,
            retried_error: Arc::default(),
            bytes: 0,
        }
    }

    /// Starts a thread that uploads the complete parts, or that completes, uploads and commits all. With neither to do, it
    /// maintains the destination.
    fn start(&mut self, commit: bool) -> Result<()> {
        let mut destination =
            self.destination.take().ok_or_else(|| Error::internal("a shard is used after it has failed"))?;
        if commit {
            self.parts.close_all()?;
        }
        self.started = self.parts.clock.monotonic();
        let parts = std::mem::take(&mut self.parts.complete);
        self.bytes += parts.iter().map(|part| part.size).sum::<u64>();
        let (clock, status) = (Arc::clone(&self.parts.clock), Arc::downgrade(&self.retried_error));
        let thread = std::thread::Builder::new().name("upload".into()).spawn(move || {
            if parts.is_empty() && !commit {
                destination.maintain();
            }
            for mut part in parts {
                retry(clock.as_ref(), &status, || destination.upload(&mut part))?;
            }
            if commit {
                retry(clock.as_ref(), &status, || destination.commit(None))?;
            }
            Ok(destination)
        });
        self.thread = Some(thread.map_err(|error| Error::unavailable(format!("cannot start a thread: {error}")))?);
        Ok(())
    }

    fn join(&mut self) -> Result<()> {
        if let Some(thread) = self.thread.take() {
            self.destination =
                Some(thread.join().map_err(|_| Error::internal("a thread that uploads files panicked"))??);
        }
        Ok(())
    }
}

/// Repeats `attempt` while the store is unavailable and the shard, which owns `status`, exists.
fn retry(
    clock: &dyn Clock,
    status: &Weak<Mutex<Option<String>>>,
    mut attempt: impl FnMut() -> Result<()>,
) -> Result<()> {
    for failures in 0..RETRIES_MAX {
        let status = status.upgrade().ok_or_else(|| Error::unavailable("the run has ended"))?;
        let outcome = attempt();
        *status.lock().unwrap_or_else(PoisonError::into_inner) = outcome.as_ref().err().map(Error::to_string);
        match outcome {
            Err(error) if error.kind() == ErrorKind::Unavailable => warn!(%error, "cannot write now; trying again"),
            other => return other,
        }
        clock.sleep(retry_pause(failures));
    }
    attempt()
}

impl Shard for UploadShard {
    fn write(&mut self, rows: Batch) -> Result<()> {
        self.parts.write(&rows)
    }

    fn flush(&mut self) -> Result<bool> {
        let commit = self.parts.is_due() || (self.each_epoch && self.parts.has_rows());
        let has_work = commit || !self.parts.complete.is_empty();
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Ok(!has_work && !self.each_epoch);
        }
        self.join()?;
        let interval = self.destination.as_ref().and_then(|destination| destination.maintenance_interval());
        if has_work || interval.is_some_and(|interval| self.parts.clock.monotonic() >= self.started + interval) {
            self.start(commit)?;
        }
        Ok(!has_work || !self.each_epoch)
    }

    fn retried_error(&self) -> Option<String> {
        self.retried_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn finish(&mut self) -> Result<()> {
        self.join()?;
        if self.parts.has_rows()
            || self.parts.is_single()
            || self.destination.as_ref().is_some_and(|to| to.needs_commit())
        {
            self.start(true)?;
        }
        self.join()
    }

    fn take_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.bytes)
    }
}
