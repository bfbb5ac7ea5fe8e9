//! Ctrl-C and SIGTERM, from the first moment of a process.
//!
//! The first signal stops the run cleanly, the second one ends the process at once. Before the run has begun there is nothing to write, so
//! the first signal ends the process, too.

use super::local::run::child_process::Supervised;
use super::shell::ask::SessionControl;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_runtime::process::control::RunControl;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::{self, Handle};
use std::process::exit;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Signals within this time of the first one count as the same request.
pub const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(500);

/// Exit code after the second signal.
pub const FORCED_EXIT_CODE: i32 = 130;

/// State of the run.
enum Stage {
    /// The run has not begun.
    Preparing,
    /// Workers are being started. If `stop_requested`, the run is stopped once they have started.
    Starting {
        stop_requested: bool,
    },
    Running {
        run_control: Arc<RunControl>,
        control: Option<SessionControl>,
    },
    /// The pipeline runs in a child process.
    Supervising(Arc<Supervised>),
}

/// Handles signals, on a dedicated thread.
pub struct Signals {
    stage: Arc<Mutex<Stage>>,
    handle: Handle,
    listener: JoinHandle<()>,
}

impl Signals {
    /// Begins to handle signals. A `member`, started by process 0 on this machine, ignores Ctrl-C: the terminal sends it to all processes,
    /// and process 0 acts on it.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the handler cannot be installed.
    pub fn listen(member: bool, clock: &Arc<dyn Clock>) -> Result<Signals> {
        let mut signals = iterator::Signals::new([SIGINT, SIGTERM])
            .map_err(|error| Error::unavailable(format!("signals cannot be handled: {error}")))?;
        let (handle, clock) = (signals.handle(), Arc::clone(clock));
        let stage = Arc::new(Mutex::new(Stage::Preparing));
        let known = Arc::clone(&stage);
        let listen = move || {
            let mut first: Option<Duration> = None;
            for signal in signals.forever() {
                if member && signal == SIGINT {
                    continue;
                }
                let mut stage = lock(&known);
                if let Stage::Running { control: Some(session), .. } = &*stage {
                    if signal == SIGINT && session.interrupt() {
                        continue;
                    }
                    session.close();
                }
                // one request may arrive twice: from the terminal or the service manager, and from the supervisor
                if first.is_some_and(|since| clock.monotonic().saturating_sub(since) < DEBOUNCE_INTERVAL) {
                    continue;
                }
                if let Stage::Supervising(supervised) = &*stage {
                    supervised.forward(signal);
                }
                if first.replace(clock.monotonic()).is_some() {
                    exit(FORCED_EXIT_CODE);
                }
                match &mut *stage {
                    Stage::Supervising(_) => continue,
                    Stage::Preparing => {
                        if !member {
                            tracing::info!("stopped before it began");
                        }
                        exit(0);
                    }
                    Stage::Starting { stop_requested: requested } => *requested = true,
                    Stage::Running { run_control, .. } => run_control.stop(),
                }
                if !member {
                    tracing::info!("stopping: what was read is written first; a second signal ends at once");
                }
            }
        };
        let listener = std::thread::Builder::new().name("signals".into()).spawn(listen);
        let listener = listener.map_err(|error| Error::unavailable("no thread is left").caused_by(error))?;
        Ok(Signals { stage, handle, listener })
    }

    /// Called when workers are about to start.
    pub fn starting(&self) {
        *lock(&self.stage) = Stage::Starting { stop_requested: false };
    }

    /// Called when workers have started: a signal now stops the run by `run_control`. With `control`, Ctrl-C first
    /// interrupts the statement that a user watches.
    pub fn running(&self, run_control: Arc<RunControl>, control: Option<SessionControl>) {
        let mut stage = lock(&self.stage);
        if matches!(*stage, Stage::Starting { stop_requested: true }) {
            run_control.stop();
            control.iter().for_each(SessionControl::close);
        }
        *stage = Stage::Running { run_control, control };
    }

    /// Called before the first child process starts: from now on signals are forwarded to it.
    ///
    /// This handler stays the only one, because a signal that another one had received, but not handled when it was closed, would be lost.
    pub fn supervising(&self, supervised: &Arc<Supervised>) {
        *lock(&self.stage) = Stage::Supervising(Arc::clone(supervised));
    }

    /// Stops handling signals.
    pub fn close(self) {
        self.handle.close();
        // the thread only ends; its result does not matter
        let _ = self.listener.join();
    }
}

fn lock(stage: &Mutex<Stage>) -> MutexGuard<'_, Stage> {
    stage.lock().unwrap_or_else(PoisonError::into_inner)
}
