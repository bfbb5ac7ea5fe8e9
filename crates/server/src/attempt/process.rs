//! The process of an attempt: `highwater run`, with its output captured.

use super::log_relay::LogRelay;
use crate::admin_socket::is_unresponsive;
use crate::child::{ChildEnvironment, UNAVAILABLE};
use crate::node::output::Output;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader, PipeReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// Stack of the threads that wait for a process and for its output: they do little, and there are many.
const STACK_BYTES: usize = 128 << 10;

/// Time for which a process may leave its admin socket unanswered before it is killed. That socket has a thread of its own, so a process
/// that is only busy answers.
pub const FROZEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of probes in that time. They are counted, so that a pause of the whole machine is one missed probe at most.
const PROBES: u32 = 6;

/// Length at which a line of output is passed on in pieces.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// A process that runs.
#[derive(Clone)]
pub struct Process {
    /// `None` once it has been waited for: its id may then be that of another process.
    child: Arc<Mutex<Option<Child>>>,
    was_frozen: Arc<AtomicBool>,
}

impl Process {
    /// Starts `highwater` with the arguments of `command`. `ended` is called with the exit status, on a dedicated thread.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if there are no more processes or threads.
    pub fn start(
        mut command: Command,
        orders: &ChildEnvironment,
        output: Output,
        log: LogRelay,
        ended: impl FnOnce(ExitStatus) + Send + 'static,
    ) -> Result<Process> {
        let cannot = |error: std::io::Error| {
            Error::unavailable(format!("cannot start a process: {error}"))
                .help("see the limits on processes and memory")
        };
        orders.apply_to(&mut command)?;
        let (reader, writer) = std::io::pipe().map_err(cannot)?;
        // printed rows stay out of the server's log, so log lines have a pipe of their own
        let (log_reader, log_writer) = std::io::pipe().map_err(cannot)?;
        command.stdin(Stdio::null()).stdout(writer).stderr(log_writer);
        // in its own process group it gets no Ctrl-C from the terminal: the server stops it
        let child = command.process_group(0).spawn().map_err(cannot)?;
        // the command has the writing ends of the pipes, which must close with the process
        drop(command);
        let id = Pid::from_raw(child.id() as i32);
        let child = Arc::new(Mutex::new(Some(child)));
        let process = Process { child: Arc::clone(&child), was_frozen: Arc::default() };
        let thread = |name: &str| thread::Builder::new().name(name.into()).stack_size(STACK_BYTES);
        let output = Arc::new(Mutex::new(output));
        let log_output = Arc::clone(&output);
        let copying = thread("output").spawn(move || copy(reader, &output, None)).map_err(cannot)?;
        let logging = thread("log").spawn(move || copy(log_reader, &log_output, Some(&log))).map_err(cannot)?;
        let wait = move || {
            // does not reap the process, so that its id cannot be reused before the lock is held
            while let Err(nix::errno::Errno::EINTR) = waitid(Id::Pid(id), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {
            }
            let status = lock(&child).take().map(|mut child| child.wait());
            // all output is written before `ended` is called; children of the process hold the pipe, too, and end with it
            let _ = copying.join();
            let _ = logging.join();
            // a failed wait counts as a failed process
            ended(status.and_then(std::io::Result::ok).unwrap_or_else(|| ExitStatus::from_raw(UNAVAILABLE << 8)));
        };
        thread("process").spawn(wait).map_err(cannot)?;
        if let Some(socket) = orders.admin_socket.map(Path::to_owned) {
            let watched = process.clone();
            let watch = thread::Builder::new()
                .name("probe".into())
                .spawn(move || watched.kill_if_frozen(&socket, FROZEN_TIMEOUT));
            if let Err(error) = watch {
                tracing::warn!(%error, "a process that freezes will not be noticed");
            }
        }
        Ok(process)
    }

    /// Probes the admin `socket` until the process has ended, or has not answered for `timeout`.
    fn kill_if_frozen(&self, socket: &Path, timeout: Duration) {
        let Ok(runtime) = local_runtime() else { return };
        let half_interval = timeout / PROBES / 2;
        let mut missed = 0;
        while missed < PROBES && lock(&self.child).is_some() {
            thread::sleep(half_interval);
            missed = if runtime.block_on(is_unresponsive(socket, half_interval)) { missed + 1 } else { 0 };
        }
        if let Some(child) = lock(&self.child).as_ref() {
            self.was_frozen.store(true, Relaxed);
            // its children may be frozen, too, and then do not end with it
            killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL).unwrap_or_default();
        }
    }

    /// True if the process was killed because it did not answer.
    pub fn was_frozen(&self) -> bool {
        self.was_frozen.load(Relaxed)
    }

    /// Sends `signal` if the process still runs.
    pub fn signal(&self, signal: Signal) {
        if let Some(child) = lock(&self.child).as_ref() {
            // the process has not been reaped, so its id is not reused
            kill(Pid::from_raw(child.id() as i32), signal).unwrap_or_default();
        }
    }
}

/// Copies whole lines, so that the two pipes of a process do not cut into each other's lines.
fn copy(reader: PipeReader, output: &Mutex<Output>, log: Option<&LogRelay>) {
    let mut reader = BufReader::with_capacity(16 << 10, reader);
    let mut full = false;
    loop {
        let mut lines = Vec::new();
        let Ok(1..) = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut lines) else { return };
        let buffered = reader.buffer().iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        lines.extend_from_slice(&reader.buffer()[..buffered]);
        reader.consume(buffered);
        if let Some(log) = log {
            log.relay(&lines);
        }
        // a pipeline does not stop because its output cannot be kept
        if let Err(error) = lock(output).write(&lines)
            && !std::mem::replace(&mut full, true)
        {
            tracing::warn!(%error, "the output of a pipeline is not kept");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    #[test]
    fn a_process_is_killed_once_its_socket_takes_connections_and_answers_none() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("admin");
        let child = Command::new("sleep").arg("60").process_group(0).spawn().unwrap();
        let process = Process { child: Arc::new(Mutex::new(Some(child))), was_frozen: Arc::default() };
        thread::scope(|scope| {
            let watch = scope.spawn(|| process.kill_if_frozen(&socket, Duration::from_millis(60)));
            // a process that is starting has no socket yet
            thread::sleep(Duration::from_millis(150));
            assert!(!process.was_frozen());
            let _silent = UnixListener::bind(&socket).unwrap();
            watch.join().unwrap();
        });
        let status = lock(&process.child).take().unwrap().wait().unwrap();
        assert_eq!((process.was_frozen(), status.signal()), (true, Some(9)));
    }
}
