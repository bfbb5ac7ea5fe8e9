//! A supervisor's child process, shared between the thread that waits for its end and the one that handles signals.

use nix::libc::c_int;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::process::{Child, Command, ExitStatus, exit};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// Interval at which the supervisor checks whether the process has ended, if it cannot wait for that.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The process that runs a supervisor's pipeline.
#[derive(Default)]
pub struct Supervised {
    /// Id of the process; none between two generations. Locked while the process starts or is reaped, so that a signal always finds it,
    /// and never another process with the same id.
    child: Mutex<Option<Pid>>,
    stop_requested: AtomicBool,
}

impl Supervised {
    /// Runs `command` to its end.
    pub fn run(&self, command: &mut Command) -> std::io::Result<ExitStatus> {
        let mut child = self.child();
        let mut running = command.spawn()?;
        *child = i32::try_from(running.id()).ok().map(Pid::from_raw);
        drop(child);
        loop {
            let mut child = self.child();
            if let Some(status) = running.try_wait()? {
                *child = None;
                return Ok(status);
            }
            drop(child);
            if !wait_without_reaping(&running) {
                thread::sleep(EXIT_POLL_INTERVAL);
            }
        }
    }

    fn child(&self) -> MutexGuard<'_, Option<Pid>> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True after a signal.
    pub fn stop_requested(&self) -> bool {
        self.stop_requested.load(Ordering::SeqCst)
    }

    /// Forwards `signal` to the child. If there is none at the first signal, there is nothing to stop, and this process ends; after a second
    /// one the caller ends it.
    pub fn forward(&self, signal: c_int) {
        let repeated = self.stop_requested.swap(true, Ordering::SeqCst);
        match (*self.child(), Signal::try_from(signal)) {
            // a child that has just exited needs no signal
            (Some(child), Ok(signal)) => kill(child, signal).unwrap_or_default(),
            _ if repeated => {}
            _ => {
                tracing::info!("stopped: the next run resumes from the last checkpoint");
                exit(0);
            }
        }
    }
}

/// Blocks until `child` has ended, and leaves its id reserved. False if the wait has failed.
#[cfg(target_os = "linux")]
fn wait_without_reaping(child: &Child) -> bool {
    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    waitid(Id::Pid(Pid::from_raw(child.id().cast_signed())), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn wait_without_reaping(_: &Child) -> bool {
    false
}
