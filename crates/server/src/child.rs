//! Interface between a supervisor and the process that runs a pipeline: environment variables on the way in, an exit report on the way out.
//!
//! The process is `highwater run`. It writes the files of its exit report into a folder that the supervisor reads after
//! the end. An unsupervised process has neither.

use crate::problem::Problem;
use highwater_checkpoint::log::Attempt;
use highwater_checkpoint::worked::VersionDigest;
use highwater_core::access::{POLICY_ENV, Policy};
use highwater_core::bundle::BUNDLE_ENV;
use highwater_core::error::{Error, Result};
use highwater_runtime::Suspect;
use nix::unistd::getppid;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

/// The supervisor's process id.
const SUPERVISOR_ENV: &str = "HIGHWATER_SUPERVISOR";
/// The file for the rows that a dying process read last.
const SUSPECT_ENV: &str = "HIGHWATER_SUSPECT";
/// The suspect rows of an earlier process, as JSON. A process that has this variable reads them row by row.
const ISOLATE_ENV: &str = "HIGHWATER_CAREFUL";
/// The file for the error that ends the process.
const ERROR_ENV: &str = "HIGHWATER_ERROR";
/// The file for the version of the definition, if an external system has refused it.
const REFUSED_ENV: &str = "HIGHWATER_REFUSED";
/// The file for the reason why the pipeline is to be planned again.
const REPLAN_ENV: &str = "HIGHWATER_REPLAN";
/// The server's attempt: its cluster and number.
const ATTEMPT_ENV: &str = "HIGHWATER_ATTEMPT";
/// The number under which the process follows the attempt before its own.
const FOLLOWER_ENV: &str = "HIGHWATER_FOLLOWER";
/// Base folder for the definition's relative paths, if it is not the definition's own.
const FOLDER_ENV: &str = "HIGHWATER_FOLDER";
/// Path of the process's [admin socket](crate::admin_socket).
const ADMIN_SOCKET_ENV: &str = "HIGHWATER_DOOR";
/// The address of the supervisor's development broker.
pub const BROKER_ENV: &str = "HIGHWATER_EMBEDDED_BROKER";

/// Files of an exit report.
const SUSPECT_FILE: &str = "suspect.json";
const ERROR_FILE: &str = "error.json";
const REFUSED_FILE: &str = "refused.json";
const REPLAN_FILE: &str = "replan.json";

/// Interval at which a child checks that its supervisor is alive.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Exit code of a process that could not continue: an external system, or its supervisor, is gone.
pub const UNAVAILABLE: i32 = 4;

/// Environment variables for a supervised process.
#[derive(Debug, Default)]
pub struct ChildEnvironment<'a> {
    /// Folder for the exit report.
    pub notes: PathBuf,
    /// The rows after which earlier processes died.
    pub suspect: Option<&'a Suspect>,
    /// Address of the development broker.
    pub broker: Option<&'a str>,
    /// The server's attempt.
    pub attempt: Option<&'a Attempt>,
    /// Its number as a follower, if it begins as one.
    pub follower: Option<u64>,
    /// Base folder for the definition's relative paths.
    pub folder: Option<&'a Path>,
    /// Folder with the definition's [files](highwater_core::bundle).
    pub bundle: Option<&'a Path>,
    /// Path of the process's admin socket.
    pub admin_socket: Option<&'a Path>,
    /// The files and variables that the definition may name; none for those of this process.
    pub policy: Option<&'a Policy>,
}

impl ChildEnvironment<'_> {
    /// Sets the variables for `command`.
    pub fn apply_to(&self, command: &mut Command) -> Result<()> {
        // variables that this process has from its own supervisor must not be inherited
        for name in [ISOLATE_ENV, ATTEMPT_ENV, FOLLOWER_ENV, FOLDER_ENV, BUNDLE_ENV, ADMIN_SOCKET_ENV] {
            command.env_remove(name);
        }
        command.env(SUPERVISOR_ENV, std::process::id().to_string());
        command.env(SUSPECT_ENV, self.notes.join(SUSPECT_FILE)).env(ERROR_ENV, self.notes.join(ERROR_FILE));
        command.env(REFUSED_ENV, self.notes.join(REFUSED_FILE)).env(REPLAN_ENV, self.notes.join(REPLAN_FILE));
        if let Some(suspect) = self.suspect {
            let text = serde_json::to_string(suspect).map_err(|error| Error::internal(error.to_string()))?;
            command.env(ISOLATE_ENV, text);
        }
        if let Some(policy) = self.policy {
            let text = serde_json::to_string(policy)
                .map_err(|error| Error::invalid(format!("a directory of the server: {error}")))?;
            command.env(POLICY_ENV, text);
        }
        if let Some(address) = self.broker {
            command.env(BROKER_ENV, address);
        }
        if let Some(attempt) = self.attempt {
            command.env(ATTEMPT_ENV, format!("{}/{}", attempt.cluster, attempt.number));
        }
        if let Some(number) = self.follower {
            command.env(FOLLOWER_ENV, number.to_string());
        }
        if let Some(folder) = self.folder {
            command.env(FOLDER_ENV, folder);
        }
        if let Some(bundle) = self.bundle {
            command.env(BUNDLE_ENV, bundle);
        }
        if let Some(admin_socket) = self.admin_socket {
            command.env(ADMIN_SOCKET_ENV, admin_socket);
        }
        Ok(())
    }
}

/// Exit report of a process: why it ended, as far as it could tell.
#[derive(Clone, Debug, Default)]
pub struct ExitReport {
    /// The rows that it read last before it died.
    pub suspect: Option<Suspect>,
    /// The error that ended it.
    pub error: Option<Problem>,
    /// The version that it ran, if that error is [external](Error::external).
    pub refused: Option<VersionDigest>,
    /// The reason, if it has ended to be [planned again](Error::replan).
    pub replan: Option<String>,
}

impl ExitReport {
    /// Reads the report from `folder` after the end of the process, and removes it.
    pub fn take(folder: &Path) -> ExitReport {
        let notes = ExitReport {
            suspect: parsed(&folder.join(SUSPECT_FILE)),
            error: parsed(&folder.join(ERROR_FILE)),
            refused: parsed(&folder.join(REFUSED_FILE)),
            replan: parsed(&folder.join(REPLAN_FILE)),
        };
        for note in [SUSPECT_FILE, ERROR_FILE, REFUSED_FILE, REPLAN_FILE] {
            // a process that succeeded has written no report
            let _ = std::fs::remove_file(folder.join(note));
        }
        notes
    }
}

fn parsed<T: serde::de::DeserializeOwned>(note: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(note).ok()?).ok()
}

fn write<T: serde::Serialize>(name: &str, note: &T) {
    let (Some(path), Ok(text)) = (std::env::var_os(name), serde_json::to_string(note)) else { return };
    if let Err(error) = std::fs::write(path, text) {
        tracing::warn!(%error, "the reason for this exit cannot be reported to the supervisor");
    }
}

/// Writes the rows that this process read last before its failure into the exit report.
pub fn write_suspect(suspect: &Suspect) {
    write(SUSPECT_ENV, suspect);
}

/// Writes into the exit report that an [external](Error::external) error has ended this process, which ran `version`.
pub fn write_refused(version: &VersionDigest) {
    write(REFUSED_ENV, version);
}

/// Ends a supervised process with the request to be [planned again](Error::replan). Any other process gets `reason` back.
pub fn exit_to_replan(reason: Error) -> Error {
    if std::env::var_os(REPLAN_ENV).is_none() {
        return reason.help(
            "start the pipeline again; with a 'checkpoint_store' that is automatic, unless restarts are turned off",
        );
    }
    tracing::info!("{reason}; the pipeline is planned again");
    write(REPLAN_ENV, &reason.to_string());
    std::process::exit(UNAVAILABLE)
}

/// Writes the error that ends this process into the exit report.
pub fn write_error(error: &Error) {
    if std::env::var_os(ERROR_ENV).is_some() {
        write(ERROR_ENV, &Problem::of(error));
    }
}

/// True if this process is a supervisor's child. A thread then ends the process when its supervisor has ended.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if that thread cannot be started.
pub fn watch_supervisor() -> Result<bool> {
    let Some(parent) = supervisor() else { return Ok(false) };
    let watch = move || {
        while getppid().as_raw() as u32 == parent {
            thread::sleep(PARENT_POLL_INTERVAL);
        }
        // an orphaned run could not be managed; committed results are safe
        std::process::exit(UNAVAILABLE);
    };
    let spawned = thread::Builder::new().name("supervisor".into()).spawn(watch);
    spawned.map(|_| true).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

/// Id of the process that a user or a service manager has started: this one, or its supervisor.
pub fn root_process() -> u32 {
    supervisor().unwrap_or_else(std::process::id)
}

/// Id of the process that supervises this one, if there is one.
fn supervisor() -> Option<u32> {
    std::env::var(SUPERVISOR_ENV).ok()?.parse().ok()
}

/// The rows that earlier processes read last before they died, if this one is to read them row by row.
pub fn known_suspect() -> Option<Suspect> {
    serde_json::from_str(&std::env::var(ISOLATE_ENV).ok()?).ok()
}

/// The server's attempt that this process belongs to.
///
/// # Errors
/// `Invalid` if the variable cannot be parsed.
pub fn attempt() -> Result<Option<Attempt>> {
    let Ok(text) = std::env::var(ATTEMPT_ENV) else { return Ok(None) };
    let parsed = text.split_once('/').and_then(|(cluster, number)| Some((cluster.to_owned(), number.parse().ok()?)));
    match parsed {
        Some((cluster, number)) => Ok(Some(Attempt { cluster, number, over: false })),
        None => Err(Error::invalid(format!("{ATTEMPT_ENV} is '{text}', which is no CLUSTER/NUMBER"))
            .help("a server sets it for its own processes; do not set it by hand")),
    }
}

/// The number of the follower that this process belongs to, if it begins as one.
pub fn follower() -> Option<u64> {
    std::env::var(FOLLOWER_ENV).ok()?.parse().ok()
}

/// Base folder for the definition's relative paths, if a server has copied the definition elsewhere.
pub fn folder() -> Option<PathBuf> {
    std::env::var_os(FOLDER_ENV).map(PathBuf::from)
}

/// The path of the admin socket of the run's process 0, if a server has started it.
pub fn admin_socket() -> Option<PathBuf> {
    std::env::var_os(ADMIN_SOCKET_ENV).map(PathBuf::from)
}

/// Name of this host, for messages.
pub fn host() -> String {
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().or_else(|| std::env::var("HOSTNAME").ok());
    hostname
        .map(|name| name.trim().to_owned())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "this host".to_owned())
}
