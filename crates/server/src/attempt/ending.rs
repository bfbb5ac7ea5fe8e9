//! The outcome of an attempt whose process has ended: the pipeline's resulting status, and whether another attempt follows.

use crate::child::ExitReport;
use crate::cluster::record::{Definition, Ended, Name, Outcome};
use crate::cluster::state::Pipeline;
use crate::problem::Problem;
use crate::restarts::{End, Next, Restarts, Termination, crash_loop_error, leave_out};
use highwater_checkpoint::control::{LeftBacklog, StopRequest};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::savepoint;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use std::time::Duration;

/// The server's view of an attempt that has ended.
#[derive(Clone)]
pub struct EndedAttempt {
    /// The pipeline.
    pub name: Name,
    /// State of the pipeline, before the end is in the log.
    pub pipeline: Pipeline,
    /// True if the server has asked the process to stop.
    pub stop_requested: bool,
    /// True if the server ends, too, or a node of the attempt is drained.
    pub interrupted: bool,
    /// Lifetime of the process.
    pub uptime: Duration,
}

/// Summary of the pipeline's own log after an attempt.
#[derive(Default)]
struct LogSummary {
    checkpoint: Option<Epoch>,
    /// True if the pipeline has finished.
    finished: bool,
    /// True if a stop was requested through the store.
    requested: bool,
}

impl EndedAttempt {
    /// The outcome of an attempt whose process was never started.
    pub fn skipped(&self) -> Ended {
        let store = self.store();
        self.saved(store.as_ref(), self.stopped(log_summary(store.as_ref()).checkpoint))
    }

    /// Derives the outcome of an attempt from its exit status, exit report and log, and decides whether another one follows.
    pub fn outcome(&self, end: &End, notes: ExitReport) -> Ended {
        let (name, pipeline) = (&self.name, &self.pipeline);
        let last = pipeline.last();
        let before = last.and_then(|last| last.checkpoint);
        let (definition, store) = (self.definition(), self.store());
        let log_summary = log_summary(store.as_ref());
        let mut ended = self.stopped(log_summary.checkpoint);
        let wanted = self.stop_requested || self.interrupted;
        let end = if notes.replan.is_some() { End::Success } else { end.clone().with_report(&notes, store.as_ref()) };
        // A follower may have given up just before its promotion. New processes tell whether the error is the pipeline's.
        let is_fenced = notes.error.clone().is_some_and(|error| error.into_error().kind() == ErrorKind::Fenced);
        let has_given_up =
            is_fenced && last.is_some_and(|last| last.follower.is_some()) && log_summary.checkpoint <= before;
        let end =
            if has_given_up { End::Restartable { how: "it could not take over".into(), crashed: false } } else { end };
        let (how, crashed) = match &end {
            End::Success if log_summary.finished => {
                ended.how = Outcome::Finished;
                ended.restart = false;
                return self.saved(store.as_ref(), ended);
            }
            // neither a new plan nor a signal from outside, such as a service manager's, changes the desired state
            End::Success if !wanted && !log_summary.requested => {
                ended.restart = true;
                if notes.replan.is_some() {
                    ended.restarts = pipeline.restarts(last.map(|last| last.spec));
                    ended.pause_ms = ended.restarts.after_replan(log_summary.checkpoint > before).as_millis() as u64;
                }
                return ended;
            }
            End::Success => return self.saved(store.as_ref(), ended),
            End::SignalledEarly { .. } if wanted => return self.saved(store.as_ref(), ended),
            End::Fatal(code) => {
                let error = || Problem::of(&Error::unavailable(format!("it ended with code {code}")));
                return Ended {
                    how: Outcome::Failed,
                    error: Some(notes.error.unwrap_or_else(error)),
                    restart: false,
                    ..ended
                };
            }
            End::SignalledEarly { how } => (how, false),
            End::Restartable { how, crashed } => (how, *crashed),
        };
        ended.how = Outcome::Failed;
        let error = notes.error.unwrap_or_else(|| Problem::of(&Error::unavailable(how.clone())));
        if wanted {
            ended.error = Some(error);
            return ended;
        }
        let mut restarts = pipeline.restarts(last.map(|last| last.spec));
        let termination = Termination {
            crashed,
            advanced: log_summary.checkpoint > before,
            refused: notes.refused.is_some(),
            uptime: self.uptime,
            read: notes.suspect,
        };
        let tolerant = |table: &str| definition.is_some_and(|known| known.tolerant.iter().any(|name| name == table));
        match restarts.next(termination, tolerant) {
            Next::Restart { pause, leave_out: row } => {
                if let (Some(row), Some(store)) = (row, &store)
                    && let Err(error) = leave_out(store, &row)
                {
                    tracing::warn!(pipeline = name.as_str(), "a row cannot be left out: {error}");
                }
                Ended { error: Some(error), restart: true, pause_ms: pause.as_millis() as u64, restarts, ..ended }
            }
            Next::GiveUp { row } => {
                let error = crash_loop_error(&error.detail, log_summary.checkpoint, row.as_ref());
                Ended { error: Some(Problem::of(&error)), restart: false, ..ended }
            }
        }
    }

    /// The outcome of an attempt that has stopped with the last `checkpoint`.
    fn stopped(&self, checkpoint: Option<Epoch>) -> Ended {
        // if the desired state did not change, the pipeline continues with another server
        let restart = (self.interrupted || self.stop_requested) && self.pipeline.is_wanted();
        Ended {
            how: Outcome::Stopped,
            error: None,
            checkpoint,
            restart,
            pause_ms: 0,
            restarts: Restarts::default(),
            is_undone: false,
        }
    }

    fn definition(&self) -> Option<&Definition> {
        self.pipeline.definition(self.pipeline.last()?.version)
    }

    fn store(&self) -> Option<Store> {
        self.definition()?.open_store(&self.name).ok()
    }

    /// Keeps the last checkpoint of a stopped pipeline as a savepoint, if that was requested. Reports a backlog that the stop has left.
    pub fn saved(&self, store: Option<&Store>, mut ended: Ended) -> Ended {
        // A stop may overtake a restart, for which the process has not waited.
        if !ended.restart && store.is_some_and(|store| has_left_backlog(store).unwrap_or(false)) {
            let error = Error::unavailable(
                "it has stopped before a slow target took all rows; they are kept in its checkpoint",
            );
            let help = format!("to write them, run `highwater start {0}`, and then `highwater stop {0}`", self.name);
            ended.error = Some(Problem::of(&error.help(help)));
        }
        let wanted = self.pipeline.spec.as_ref().and_then(|recorded| recorded.spec.savepoint.as_deref());
        let (Some(savepoint), Some(store), false) = (wanted, store, ended.restart) else { return ended };
        let save = || {
            let mut log = Log::read(store)?;
            let epoch = ended.checkpoint.ok_or_else(|| Error::invalid("the pipeline has no checkpoint"))?;
            let generation = log.generation();
            savepoint::save(store, &mut log, generation, epoch, savepoint)
        };
        match save() {
            Ok(place) => {
                tracing::info!(pipeline = self.name.as_str(), "savepoint {savepoint} in {place}");
                ended
            }
            Err(error) => {
                let error = error.within(format!("savepoint '{savepoint}'"));
                Ended { error: Some(Problem::of(&error)), ..ended }
            }
        }
    }
}

/// Summarizes the log in `store`; none if it cannot be read.
fn log_summary(store: Option<&Store>) -> LogSummary {
    store.and_then(|store| read_left(store).ok()).unwrap_or_default()
}

fn has_left_backlog(store: &Store) -> Result<bool> {
    Ok(LeftBacklog::find(store, Log::read(store)?.generation())?.is_some())
}

fn read_left(store: &Store) -> Result<LogSummary> {
    let log = Log::read(store)?;
    let finished = match log.records().last() {
        Some((_, Record::Stop { how, .. })) => how == "finished",
        _ => false,
    };
    let requested = StopRequest::find(store, log.generation())?.is_some();
    Ok(LogSummary { checkpoint: log.last_epoch(), finished, requested })
}
