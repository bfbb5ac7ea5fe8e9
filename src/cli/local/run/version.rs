//! The version of the definition that a run has: whether it has worked before, and the record that it has now.
//!
//! The [restart policy](highwater_server::restarts) retries external errors only for a version that has worked.

use super::POLL_INTERVAL;
use super::stale_secrets::RefusalTimer;
use crate::cli::local::definition::{Definition, Planned};
use crate::resume::Purpose;
use highwater_checkpoint::probation;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::worked::VersionDigest;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Connectors;
use highwater_runtime::StartFrom;
use highwater_runtime::process::control::RunControl;
use highwater_server::restarts::BACKOFF;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The limit for the retries of `definition`.
pub fn refusal_timer(definition: &Definition) -> RefusalTimer {
    RefusalTimer::new(&definition.parts().unwrap_or_default())
}

/// Plans `definition` for a supervisor, which nothing restarts. If the version has worked, it waits for the external systems that planning
/// needs, such as the database of a mirror.
pub fn plan_with_retries(definition: &Definition, from: &StartFrom, connectors: &dyn Connectors) -> Result<Planned> {
    let may_pass = |error: &Error| error.is_external() || error.kind() == ErrorKind::Unavailable;
    let clock = SystemClock::default();
    let mut timer = refusal_timer(definition);
    let mut pause = Duration::ZERO;
    loop {
        match definition.planned_as_run(Purpose::Supervise, from, connectors) {
            Err(error) if may_pass(&error) && has_worked(definition, connectors).unwrap_or(false) => {
                if timer.gives_up(true, Duration::ZERO, clock.monotonic()) {
                    return Err(error);
                }
                pause = BACKOFF.after(pause);
                let wait = humantime::format_duration(pause);
                tracing::warn!(
                    "{error}; this definition has worked before, so the error may pass; trying again in {wait}"
                );
                thread::sleep(pause);
            }
            planned => return planned,
        }
    }
}

fn has_worked(definition: &Definition, connectors: &dyn Connectors) -> Result<bool> {
    let Some(version) = definition.digest() else { return Ok(false) };
    let resumed = definition.with_existing_default_store(connectors)?;
    let settings = resumed.as_ref().unwrap_or(definition).settings(connectors)?;
    let Some(location) = &settings.checkpoint_store else { return Ok(false) };
    version.has_worked(&Store::existing(location, &settings.name)?)
}

/// A thread that records in the store that a version has worked, and then that it has passed its probation, as soon as its run has.
pub struct Recorder {
    /// Dropped at the end of the run.
    running: Sender<()>,
    thread: JoinHandle<()>,
}

impl Recorder {
    /// Starts to watch the run of `control`. Only a server asks about its probation, so that is recorded only if the run `is_attempt` of one.
    pub fn start(version: VersionDigest, store: Store, control: Arc<RunControl>, is_attempt: bool) -> Result<Self> {
        let (running, ended) = channel();
        let record = move || {
            let has_worked = || (control.has_worked() && !control.handover().is_following()).then_some(());
            if record_when(has_worked, |()| version.record_worked(&store), &ended) && is_attempt {
                // A publisher that fails in another process looks like one that is done, until its error has arrived.
                let has_passed = || control.proven_since().filter(|_| !control.failed());
                record_when(has_passed, |epoch| probation::record_passed(&store, epoch), &ended);
            }
        };
        let thread = thread::Builder::new().name("worked".into()).spawn(record);
        let thread = thread.map_err(|error| Error::unavailable("no thread is left").caused_by(error))?;
        Ok(Recorder { running, thread })
    }

    /// Waits for a record that is due, unless the run's `result` may mean that the store does not respond.
    pub fn finish(self, result: &Result<()>) {
        drop(self.running);
        if result.as_ref().err().is_none_or(Error::is_external) {
            // the thread has reported its own failure
            let _ = self.thread.join();
        }
    }
}

/// Waits until there is a `fact`, and calls `record` with it until that succeeds. Returns false if the run has `ended` before.
fn record_when<T>(fact: impl Fn() -> Option<T>, record: impl Fn(T) -> Result<()>, ended: &Receiver<()>) -> bool {
    let mut pause = POLL_INTERVAL;
    let mut is_running = true;
    while is_running {
        is_running = ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
        if let Some(fact) = fact() {
            let Err(error) = record(fact) else { return true };
            tracing::warn!(%error, "cannot record that this definition has worked");
            pause = BACKOFF.after(pause);
        }
    }
    false
}
