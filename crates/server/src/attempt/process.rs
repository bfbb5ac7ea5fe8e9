//! The process of an attempt: `highwater run`, with its output captured.

use super::child::{ChildEnvironment, UNAVAILABLE};
use super::output::Output;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::io::{PipeReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

/// Stack of the threads that wait for a process and for its output: they do little, and there are many.
const STACK_BYTES: usize = 128 << 10;

/// A process that runs.
pub struct Process {
    /// `None` once it has been waited for: its id may then be that of another process.
    child: Arc<Mutex<Option<Child>>>,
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
        ended: impl FnOnce(ExitStatus) + Send + 'static,
    ) -> Result<Process> {
        let cannot = |error: std::io::Error| {
            Error::unavailable(format!("cannot start a process: {error}"))
                .help("see the limits on processes and memory")
        };
        orders.apply_to(&mut command)?;
        let (reader, writer) = std::io::pipe().map_err(cannot)?;
        command.stdin(Stdio::null()).stdout(writer.try_clone().map_err(cannot)?).stderr(writer);
        // in its own process group it gets no Ctrl-C from the terminal: the server stops it
        let child = command.process_group(0).spawn().map_err(cannot)?;
        // the command has the writing end of the pipe, which must close with the process
        drop(command);
        let id = Pid::from_raw(child.id() as i32);
        let child = Arc::new(Mutex::new(Some(child)));
        let process = Process { child: Arc::clone(&child) };
        let thread = |name: &str| thread::Builder::new().name(name.into()).stack_size(STACK_BYTES);
        let copying = thread("output").spawn(move || copy(reader, output)).map_err(cannot)?;
        let wait = move || {
            // does not reap the process, so that its id cannot be reused before the lock is held
            while let Err(nix::errno::Errno::EINTR) = waitid(Id::Pid(id), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {
            }
            let status = lock(&child).take().map(|mut child| child.wait());
            // all output is written before `ended` is called; children of the process hold the pipe, too, and end with it
            let _ = copying.join();
            // a failed wait counts as a failed process
            ended(status.and_then(std::io::Result::ok).unwrap_or_else(|| ExitStatus::from_raw(UNAVAILABLE << 8)));
        };
        thread("process").spawn(wait).map_err(cannot)?;
        Ok(process)
    }

    /// Sends `signal` if the process still runs.
    pub fn signal(&self, signal: Signal) {
        if let Some(child) = lock(&self.child).as_ref() {
            // the process has not been reaped, so its id is not reused
            kill(Pid::from_raw(child.id() as i32), signal).unwrap_or_default();
        }
    }
}

fn copy(mut reader: PipeReader, mut output: Output) {
    let mut bytes = vec![0; 16 << 10];
    let mut full = false;
    while let Ok(read @ 1..) = reader.read(&mut bytes) {
        // a pipeline does not stop because its output cannot be kept
        if let Err(error) = output.write(&bytes[..read])
            && !std::mem::replace(&mut full, true)
        {
            tracing::warn!(%error, "the output of a pipeline is not kept");
        }
    }
}
