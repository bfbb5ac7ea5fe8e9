//! Several processes on one machine: process 0 starts the others and ends them.
//!
//! A child is this program again, with the same arguments. It gets its index, the address of process 0 and the secret in its
//! environment. Its standard input is a pipe that only the parent holds open, so a child that outlives its parent notices that.
//! Signals are sent only to children that have not been reaped, so never to a process that was not started here.

use highwater_core::error::{Error, ErrorKind, Result};
use highwater_mesh::{Peers, SECRET_ENV, Secret};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::PipeWriter;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

const MEMBER_ENV: &str = "HIGHWATER_MESH_MEMBER";
/// Interval at which children are polled.
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// Time from the end of a child's connections until its exit status is expected.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// Time from the request to end until a child is killed.
const GRACE: Duration = Duration::from_secs(3);

/// A child's place among the processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The child's index, from 1.
    pub process: usize,
    /// Number of processes.
    pub processes: usize,
    /// The address on which process 0 listens.
    pub coordinator: SocketAddr,
}

impl Assignment {
    /// The assignment in this process's environment; `None` if it is no child.
    ///
    /// # Errors
    /// `Invalid` if the variable cannot be parsed.
    pub fn from_env() -> Result<Option<Self>> {
        std::env::var(MEMBER_ENV).ok().map(|text| Self::parse(&text)).transpose()
    }

    fn parse(text: &str) -> Result<Self> {
        let parts = || {
            let (place, coordinator) = text.split_once('@')?;
            let (process, processes) = place.split_once('/')?;
            let (process, processes) = (process.parse().ok()?, processes.parse().ok()?);
            Some(Assignment { process, processes, coordinator: coordinator.parse().ok()? })
        };
        parts().ok_or_else(|| {
            Error::invalid(format!("{text:?} is not process/processes@address"))
                .within(MEMBER_ENV)
                .help("unset it; it is for the children of --processes")
        })
    }

    fn text(&self) -> String {
        format!("{}/{}@{}", self.process, self.processes, self.coordinator)
    }

    /// Ends this process a few seconds after its parent, if it is still running then. Uses up the standard input.
    ///
    /// # Errors
    /// `Unavailable` if there is no thread to wait on.
    pub fn end_with_parent(&self) -> Result<()> {
        let wait = || {
            // the parent never writes, so the end and an error both mean that it is gone
            std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink()).unwrap_or_default();
            thread::sleep(GRACE);
            std::process::exit(1);
        };
        let spawned = thread::Builder::new().name("mesh:parent".into()).spawn(wait);
        spawned.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
    }
}

/// The processes that this one has started. Clones share them. When the last clone is dropped, those that still run are ended.
#[derive(Debug, Clone)]
pub struct Children(Arc<Running>);

/// The child at index `i` is process `i + 1`.
#[derive(Debug)]
struct Running(Mutex<Vec<Child>>);

/// Starts processes 1 to `processes - 1` as this program with `args`, and `envs` added to their environment.
///
/// # Errors
/// `Unavailable` if one cannot be started; those before it are ended.
pub fn spawn_local(
    processes: usize,
    coordinator: SocketAddr,
    secret: &Secret,
    args: &[OsString],
    envs: &[(OsString, OsString)],
) -> Result<Children> {
    spawn_with_errors(processes, coordinator, secret, args, envs, None)
}

/// As [`spawn_local`], but the children's standard error goes to the pipe `errors`, if there is one.
///
/// # Errors
/// As [`spawn_local`].
pub fn spawn_with_errors(
    processes: usize,
    coordinator: SocketAddr,
    secret: &Secret,
    args: &[OsString],
    envs: &[(OsString, OsString)],
    errors: Option<&PipeWriter>,
) -> Result<Children> {
    let cannot = |error: std::io::Error| {
        Error::unavailable(format!("cannot start another process: {error}"))
            .help("see the limits on processes and memory, or use threads instead")
            .caused_by(error)
    };
    let program = own_program().map_err(cannot)?;
    let children = Children(Arc::new(Running(Mutex::default())));
    for process in 1..processes {
        let errors = errors.map(PipeWriter::try_clone).transpose().map_err(cannot)?;
        let child = Command::new(&program)
            .args(args)
            .envs(envs.iter().map(|(name, value)| (name, value)))
            .env(MEMBER_ENV, Assignment { process, processes, coordinator }.text())
            .env(SECRET_ENV, secret.reveal())
            .stdin(Stdio::piped())
            .stderr(errors.map_or_else(Stdio::inherit, Stdio::from))
            .spawn()
            .map_err(cannot)?;
        children.0.lock().push(child);
    }
    Ok(children)
}

impl Children {
    /// An error for the first child that ended with a status other than 0.
    pub fn failure(&self) -> Option<Error> {
        let mut children = self.0.lock();
        let ended = children.iter_mut().enumerate().find_map(|(index, child)| Some((index, bad_end(child)?)));
        ended.map(|(index, status)| ended_with(index + 1, status))
    }

    /// A better reason for `failure`, if that is a lost peer that gave none: the way in which the child ended. Otherwise
    /// `failure` itself.
    pub fn explain(&self, failure: Error, peers: &Peers) -> Error {
        let Some(process) = peers.lost_peer().filter(|process| *process > 0) else { return failure };
        let status = self.0.poll(EXIT_WAIT, |children| bad_end(&mut children[process - 1]));
        match status {
            Some(status) => ended_with(process, status).caused_by(failure),
            None => failure,
        }
    }

    /// As [`Children::explain`], for a `failure` of the start, when it is not known which process is lost.
    pub fn explain_start(&self, failure: Error) -> Error {
        let find = |children: &mut [Child]| {
            let mut ends = (1..).zip(children).filter_map(|(process, child)| Some((process, bad_end(child)?)));
            ends.find(|(_, status)| status.signal().is_some())
        };
        match (failure.kind() == ErrorKind::Unavailable).then(|| self.0.poll(EXIT_WAIT, find)).flatten() {
            Some((process, status)) => ended_with(process, status).caused_by(failure),
            None => failure,
        }
    }

    /// The process ids of the children that still run.
    pub fn ids(&self) -> Vec<u32> {
        self.0.lock().iter_mut().filter_map(|child| runs(child).then(|| child.id())).collect()
    }

    /// Waits for all children to end, at most for `timeout`.
    ///
    /// # Errors
    /// `Unavailable` with the first child that ended badly, or that did not end.
    pub fn wait(&self, timeout: Duration) -> Result<()> {
        let ended = self.0.poll(timeout, |children| children.iter_mut().all(|child| !runs(child)).then_some(()));
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        ended.ok_or_else(|| {
            let timeout = humantime::format_duration(timeout);
            Error::unavailable(format!("a child process has not ended within {timeout} after this one"))
        })
    }
}

impl Running {
    fn lock(&self) -> MutexGuard<'_, Vec<Child>> {
        // a panic leaves the list of children intact
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `check` repeatedly until it returns something, at most for `timeout`.
    fn poll<T>(&self, timeout: Duration, mut check: impl FnMut(&mut [Child]) -> Option<T>) -> Option<T> {
        let mut waited = Duration::ZERO;
        loop {
            let seen = check(&mut self.lock());
            if seen.is_some() || waited >= timeout {
                return seen;
            }
            thread::sleep(POLL_PAUSE);
            waited += POLL_PAUSE;
        }
    }

    fn signal(&self, signal: Signal) {
        for child in self.lock().iter_mut() {
            if let (true, Ok(id)) = (runs(child), i32::try_from(child.id())) {
                // the child is running or not reaped yet, so its id is not reused
                kill(Pid::from_raw(id), signal).unwrap_or_default();
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let all_ended = |children: &mut [Child]| children.iter_mut().all(|child| !runs(child)).then_some(());
        self.signal(Signal::SIGTERM);
        if self.poll(GRACE, all_ended).is_none() {
            self.signal(Signal::SIGKILL);
            self.poll(GRACE, all_ended);
        }
    }
}

/// All descendants of process `root`: its children, their children, and so on.
pub fn descendants(root: u32) -> Vec<u32> {
    let parent = |id: u32| u32::try_from(stat(id, 0)?).ok();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parents: BTreeMap<u32, u32> = ids.filter_map(|id: u32| Some((id, parent(id)?))).collect();
    let mut found = vec![root];
    let mut next = 0;
    while let Some(&of) = found.get(next) {
        found.extend(parents.iter().filter(|(_, parent)| **parent == of).map(|(id, _)| *id));
        next += 1;
    }
    found.split_off(1)
}

/// When process `id` began, in clock ticks since the system's start. Together with the id this identifies a process, as
/// ids are reused. `None` if it does not run, or if the system does not report it.
pub fn start_ticks(id: u32) -> Option<u64> {
    stat(id, 18)
}

/// Field number `place` after the state in `/proc/id/stat`; `None` if process `id` does not run.
fn stat(id: u32, place: usize) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // the name is in parentheses and may contain anything, so fields are counted from its end
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    (fields.next()? != "Z").then_some(())?;
    fields.nth(place)?.parse().ok()
}

fn runs(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}

fn bad_end(child: &mut Child) -> Option<ExitStatus> {
    child.try_wait().ok().flatten().filter(|status| !status.success())
}

fn ended_with(process: usize, status: ExitStatus) -> Error {
    match (status.signal(), status.code()) {
        (Some(number), _) => {
            let name = Signal::try_from(number).map(|signal| format!(" ({signal})")).unwrap_or_default();
            Error::unavailable(format!("process {process} was killed by signal {number}{name}"))
                .help("an unexplained signal 9 is most often the kernel's out-of-memory killer")
        }
        (None, code) => Error::unavailable(format!("process {process} ended with status {}", code.unwrap_or_default()))
            .help("its own messages say why"),
    }
}

/// A path that starts the program of this process, also after an upgrade has replaced its file.
pub fn own_program() -> std::io::Result<std::path::PathBuf> {
    // Linux adds " (deleted)" to the name of a file that was replaced
    std::env::current_exe().map(|path| if path.exists() { path } else { "/proc/self/exe".into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_round_trips() {
        let assignment = Assignment { process: 2, processes: 3, coordinator: "127.0.0.1:4711".parse().unwrap() };
        assert_eq!(Assignment::parse(&assignment.text()).unwrap(), assignment);
        for invalid in ["", "1/2", "1@127.0.0.1:1", "x/2@127.0.0.1:1", "1/2@nowhere"] {
            assert!(Assignment::parse(invalid).unwrap_err().to_string().contains(MEMBER_ENV), "{invalid}");
        }
    }
}
