//! The committer's work in the store, which is done outside the worker: it writes manifests and log records, and sweeps.

use super::manifest_builder::Job;
use crate::checkpointing::savepoint_copier::SavepointCopier;
use crate::checkpointing::sweeper::Sweeper;
use crate::context::checkpoints::{Checkpoints, Maintenance};
use crate::context::local::Local;
use crate::source::leftovers::Leftovers;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::ManifestRef;
use highwater_checkpoint::old_records;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::{find_garbage, find_old_records};
use highwater_core::error::{ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Micros};
use std::sync::Arc;
use std::time::Duration;
use tracing::debug;

/// The number of a generation's first checkpoint that is followed by a sweep. It is early, so that short-lived generations do
/// not leave more and more objects behind, but not before anything was published.
const SWEEP_FIRST: u64 = 2;

/// Sweeps list all objects at most this often within [`Maintenance::sweep_age`]: the store has all checkpoints of that time, and few of
/// them have become old enough since the last listing.
const LISTINGS_PER_SWEEP_AGE: u32 = 10;

/// Background work of the committer.
pub(super) enum Task {
    Commit(Box<Job>),
    /// Check the log for a newer generation.
    CheckFenced,
    /// Delete objects that no shadow checkpoint needs any more.
    Delete(Vec<String>),
    /// The follower has taken over, and has these reservations to release.
    TakeOver(Option<Box<Leftovers>>),
}

pub(super) enum Done {
    Committed,
    Checked,
    Nothing,
}

/// Writes manifests and log records, and sweeps old objects. It runs outside the worker.
pub(super) struct LogWriter {
    store: Store,
    log: Option<Log>,
    generation: u64,
    retain: usize,
    clock: Arc<dyn Clock>,
    commits: u64,
    /// When a sweep last listed all objects, by the wall clock.
    listed_at: Option<Micros>,
    maintenance: Maintenance,
    leftovers: Option<Leftovers>,
    savepoints: SavepointCopier,
    sweeper: Sweeper,
}

impl LogWriter {
    pub fn new(local: &Local, checkpoints: &Checkpoints, leftovers: Option<Leftovers>) -> Result<Self> {
        let Checkpoints { store, offload, .. } = checkpoints;
        Ok(LogWriter {
            store: store.clone(),
            log: None,
            generation: checkpoints.beginning.generation,
            retain: local.plan.settings.checkpoint_retain,
            clock: Arc::clone(&local.context.clock),
            commits: 0,
            listed_at: None,
            maintenance: checkpoints.maintenance,
            leftovers,
            savepoints: SavepointCopier::start(store, offload, Arc::clone(&local.budget))?,
            sweeper: Sweeper::start(store, offload, Arc::clone(&local.metrics))?,
        })
    }

    pub fn work(&mut self, task: Task) -> Result<Done> {
        match task {
            Task::Commit(job) => self.commit(*job).map(|()| Done::Committed),
            Task::Delete(paths) => paths.iter().try_for_each(|path| self.store.delete(path)).map(|()| Done::Nothing),
            Task::TakeOver(leftovers) => {
                self.leftovers = leftovers.map(|leftovers| *leftovers);
                Ok(Done::Nothing)
            }
            Task::CheckFenced => self.check_fenced().map(|()| Done::Checked),
        }
    }

    /// Fails if the log has a newer generation.
    fn check_fenced(&mut self) -> Result<()> {
        let newest = read(&mut self.log, &self.store).and_then(|log| {
            log.refresh()?;
            log.expect_newest(self.generation)
        });
        match newest {
            Err(error) if error.kind() != ErrorKind::Fenced => {
                // the store matters only for the next commit, which reads the log again
                debug!(%error, "cannot look for a newer generation now");
                self.log = None;
                Ok(())
            }
            newest => newest,
        }
    }

    fn commit(&mut self, job: Job) -> Result<()> {
        let epoch = job.manifest.epoch;
        let _span = tracing::debug_span!("commit checkpoint", epoch, bytes = job.bytes).entered();
        fail::point("commit.begin")?;
        let ManifestRef { path, blake3, bytes } = job.manifest.write(&self.store)?;
        job.feed.iter().try_for_each(|feed| feed.write(&self.store))?;
        fail::point("commit.manifest")?;

        let record = Record::Checkpoint {
            generation: self.generation,
            epoch,
            manifest: path,
            blake3,
            bytes,
            ended: job.ended,
            stopped: job.stopped,
            bindings: job.bindings,
        };
        let log = read(&mut self.log, &self.store)?;
        log.append(self.generation, record)?;
        fail::point("commit.recorded")?;

        // until this commit the earlier definition could be resumed
        if let Some(leftovers) = self.leftovers.take() {
            leftovers.release(&self.store, log);
        }
        self.savepoints.on_commit(log, job.ended);

        self.commits += 1;
        let (every, first) = (self.maintenance.sweep_every, SWEEP_FIRST.min(self.maintenance.sweep_every));
        if self.commits % every == first % every {
            let pause = self.maintenance.sweep_age / LISTINGS_PER_SWEEP_AGE;
            let is_recent = |at: Micros| Duration::from_micros(self.clock.wall().abs_diff(at)) < pause;
            let skips_objects = self.sweeper.has_succeeded() && self.listed_at.is_some_and(is_recent);
            self.sweeper.sweep(|| {
                if self.maintenance.sweep_age > old_records::REACH {
                    old_records::save(&self.store, log, self.retain)?;
                }
                if skips_objects {
                    return find_old_records(&self.store, log, self.retain);
                }
                self.listed_at = Some(self.clock.wall());
                // objects' ages are by the store's clock, and the newest of them was written just now
                let written = self.store.list(&format!("g{}/e{epoch}", self.generation))?;
                let now = written.iter().map(|entry| entry.modified).max();
                let now = now.map_or(self.clock.wall(), |now| now.min(self.clock.wall()));
                find_garbage(&self.store, log, self.retain, &job.pinned, now, self.maintenance.sweep_age)
            });
        }
        Ok(())
    }
}

/// The log; read from the store at the first use.
fn read<'a>(log: &'a mut Option<Log>, store: &Store) -> Result<&'a mut Log> {
    match log {
        Some(log) => Ok(log),
        None => Ok(log.insert(Log::read(store)?)),
    }
}
