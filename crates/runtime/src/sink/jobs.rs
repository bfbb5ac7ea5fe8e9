//! Background jobs of a sink, one at a time, each repeated while the sink's target is unavailable.

use crate::context::checkpoints::Checkpoints;
use crate::process::io_thread::IoThread;
use crate::sink::shard::{BACKOFF, newer_generation};
use crate::sink::stop_timer::StopTimer;
use crate::steps::Site;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::Action;
use std::task::Waker;
use std::time::Duration;
use tracing::warn;

/// The failure of an attempt at a job.
pub(super) enum Failure {
    /// The job is tried again.
    Transient(Error),
    /// The generation ends.
    Final(Error),
}

impl Failure {
    pub fn into_error(self) -> Error {
        let (Failure::Transient(error) | Failure::Final(error)) = self;
        error
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::Unavailable => Failure::Transient(error),
            // unless the log shows a newer generation, this one is restarted
            ErrorKind::Fenced => Failure::Final(Error::unavailable(error.to_string())),
            _ => Failure::Final(error),
        }
    }
}

/// A thread for jobs of type `J` with results of type `T`.
pub(super) struct Jobs<J: Send + 'static, T: Send + 'static> {
    thread: IoThread<J, (J, Result<T, Failure>)>,
    /// A job that failed, and when to try it again.
    retry: Option<(J, Duration)>,
    /// The pause before the last retry; zero while jobs succeed.
    pause: Duration,
    stop_timer: StopTimer,
    site: Site,
    table: String,
}

impl<J: Send + 'static, T: Send + 'static> Jobs<J, T> {
    /// The jobs of the sink at `site`, on a thread called `name`. `attempt` may note in a job how far it has come.
    pub fn start(
        name: &str,
        site: &Site,
        checkpoints: &Checkpoints,
        mut attempt: impl FnMut(&mut J) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Self> {
        let Action::Sink(sink) = &site.local.plan.steps[site.id].action else {
            return Err(Error::internal("the step is not a sink"));
        };
        let store = checkpoints.store.clone();
        let generation = checkpoints.beginning.generation;
        let work = move |mut job: J| {
            let outcome = attempt(&mut job);
            (job, outcome.map_err(|failure| newer_generation(&store, generation).map_or(failure, Failure::Final)))
        };
        Ok(Jobs {
            thread: IoThread::on_thread(checkpoints.threads.assign(name, sink), &checkpoints.offload, work),
            retry: None,
            pause: Duration::ZERO,
            stop_timer: StopTimer::default(),
            site: site.clone(),
            table: sink.table.clone(),
        })
    }

    /// See [`IoThread::wake_with`].
    pub fn wake_with(&self, waker: Waker) {
        self.thread.wake_with(waker);
    }

    /// Lets a run that is stopping wait longer for a job that advances, unless it is being repeated.
    pub fn note_progress(&mut self) {
        if self.pause.is_zero() {
            self.stop_timer.reset();
        }
    }

    pub fn is_idle(&self) -> bool {
        self.thread.in_flight() == 0 && self.retry.is_none()
    }

    pub fn submit(&mut self, job: J) {
        self.thread.submit(job);
    }

    /// The job and its result, once it has succeeded.
    ///
    /// # Errors
    /// If it has failed for good, or a run that is stopping has waited too long.
    pub fn poll(&mut self) -> Result<Option<(J, T)>> {
        let (counters, clock) = (&self.site.counters, &self.site.local.context.clock);
        match self.thread.poll()? {
            Some((job, Ok(result))) => {
                // two operators on worker 0 share the counters, so each clears only its own error
                if !std::mem::take(&mut self.pause).is_zero() {
                    counters.set_retry(None, 0);
                }
                counters.publishing().busy_since = None;
                self.stop_timer.reset();
                return Ok(Some((job, result)));
            }
            Some((job, Err(Failure::Transient(error)))) => {
                warn!(table = self.table, %error, "cannot publish now; trying again");
                counters.failed();
                counters.set_retry(Some(error.to_string()), clock.wall());
                self.pause = BACKOFF.after(self.pause);
                self.retry = Some((job, clock.monotonic() + self.pause));
            }
            Some((_, Err(Failure::Final(error)))) => return Err(error),
            None => {}
        }
        if let Some((job, _)) = self.retry.take_if(|(_, at)| clock.monotonic() >= *at) {
            self.thread.submit(job);
        }
        if !self.is_idle() {
            counters.publishing().busy_since.get_or_insert_with(|| clock.wall());
            self.stop_timer.check(&self.site.local)?;
        }
        Ok(None)
    }
}
