//! This program as a child: `highwater run`, or `highwater server`.

use crate::meter::ResourceUsage;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_runtime::process::spawn::descendants;
use highwater_runtime::process::usage;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const STOP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The supervising process. Dropping it ends all processes.
pub struct Supervised {
    child: Child,
    /// File with its standard error.
    log: PathBuf,
}

impl Supervised {
    /// Starts the program in the folder of `log`, the file for its standard error. Its output goes to a file beside that.
    pub fn start(arguments: &[&str], log: &Path) -> Result<Self> {
        Supervised::start_with_input(arguments, log, Stdio::null())
    }

    /// As [`Supervised::start`], with a standard input.
    pub fn start_with_input(arguments: &[&str], log: &Path, input: Stdio) -> Result<Self> {
        let cannot = |error: std::io::Error| Error::unavailable(format!("the pipeline cannot be started: {error}"));
        let stderr = File::create(log).map_err(cannot)?;
        let mut command = Command::new(std::env::current_exe().map_err(cannot)?);
        command.args(arguments).current_dir(log.parent().unwrap_or(log));
        command.stdin(input).stdout(File::create(log.with_extension("out")).map_err(cannot)?).stderr(stderr);
        command.spawn().map(|child| Supervised { child, log: log.to_owned() }).map_err(cannot)
    }

    /// Id of the process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Calls `look` until it finds something. Fails if that takes longer than `timeout`, or if the process ends.
    pub fn until<T>(
        &mut self,
        what: &str,
        timeout: Duration,
        clock: &SystemClock,
        mut look: impl FnMut() -> Result<Option<T>>,
    ) -> Result<T> {
        let since = clock.monotonic();
        loop {
            if let Some(found) = look()? {
                return Ok(found);
            }
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(self.ended(&format!("with {status} before {what}")));
            }
            if clock.monotonic().saturating_sub(since) > timeout {
                return Err(Error::internal(format!("timed out after {timeout:?} waiting until {what}")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The standard output so far.
    pub fn printed(&self) -> String {
        printed(&self.log)
    }

    /// Waits until the process has printed `text`, as [`Supervised::until`] does.
    pub fn until_printed(&mut self, text: &str, timeout: Duration, clock: &SystemClock) -> Result<()> {
        let log = self.log.clone();
        self.until(&format!("it prints '{text}'"), timeout, clock, || Ok(printed(&log).contains(text).then_some(())))
    }

    /// Waits for a process that has just started to end by itself, and returns the resources that it has used.
    pub fn finish(&mut self, timeout: Duration) -> Result<ResourceUsage> {
        let (clock, cpu_before, mut memory_peak_bytes) = (SystemClock::default(), usage::cpu_of_children()?, 0);
        loop {
            memory_peak_bytes = usage::of_process(self.id()).1.max(memory_peak_bytes);
            match self.child.try_wait() {
                Ok(Some(status)) if status.success() => break,
                Ok(Some(status)) => return Err(self.ended(&format!("with {status}"))),
                _ if clock.monotonic() > timeout => return Err(Error::internal("the pipeline does not end")),
                _ => std::thread::sleep(POLL_INTERVAL.min(clock.monotonic() / 20)),
            }
        }
        Ok(ResourceUsage {
            prepare_seconds: 0.0,
            wall_seconds: clock.monotonic().as_secs_f64(),
            cpu_seconds: usage::cpu_of_children()?.saturating_sub(cpu_before).as_secs_f64(),
            memory_before_bytes: 0,
            memory_peak_bytes,
        })
    }

    fn ended(&self, how: &str) -> Error {
        let logged = std::fs::read_to_string(&self.log).unwrap_or_default();
        Error::internal(format!(
            "the pipeline ended {how}; it said last: {}",
            logged.lines().last().unwrap_or("nothing")
        ))
    }

    /// Stops the pipeline, which commits a last checkpoint.
    pub fn stop(&mut self, clock: &SystemClock) -> Result<()> {
        signal(self.child.id(), Signal::SIGTERM);
        let since = clock.monotonic();
        loop {
            match self.child.try_wait() {
                Ok(Some(status)) if status.success() => return Ok(()),
                Ok(Some(status)) => return Err(self.ended(&format!("with {status}"))),
                _ if clock.monotonic().saturating_sub(since) > STOP_TIMEOUT => {
                    return Err(Error::internal("the pipeline does not stop"));
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|status| status.is_none()) {
            let children = descendants(self.child.id());
            signal(self.child.id(), Signal::SIGKILL);
            let _ = self.child.wait();
            children.into_iter().for_each(|id| signal(id, Signal::SIGKILL));
        }
    }
}

/// Sends `signal` to a process, which may have ended.
pub fn signal(id: u32, signal: Signal) {
    if let Ok(id) = i32::try_from(id) {
        kill(Pid::from_raw(id), signal).unwrap_or_default();
    }
}

fn printed(log: &Path) -> String {
    std::fs::read_to_string(log.with_extension("out")).unwrap_or_default()
}
