//! Access policy of a process: the files and environment variables that a definition may name.
//!
//! A server passes its [`Policy`] to every process that it starts. Code that opens a path from a definition calls [`check_file`] first. A
//! process without a policy, such as `highwater run` in a terminal, may use everything.
//!
//! Paths are compared after `..` and symbolic links are resolved. This confines definitions, which cannot create links. It is no sandbox
//! against a local user who replaces a link between the check and its use.

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The environment variable with the policy, as JSON.
pub const POLICY_ENV: &str = "HIGHWATER_ACCESS";

static HAS_CHECKED_FILES: AtomicBool = AtomicBool::new(false);

/// Allow lists for definitions. All directories are [resolved](resolve). Of those that contain a path, the innermost decides.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Policy {
    /// Directories for tables, functions, included files and checkpoints.
    pub files: Vec<PathBuf>,
    /// Directories for `${file:…}` and TLS keys only.
    pub secrets: Vec<PathBuf>,
    /// The server's own directories, which no definition may use.
    pub private: Vec<PathBuf>,
    /// Names of variables for `${env:…}`. A `*` at the end matches any suffix.
    pub variables: Vec<String>,
    /// True while a definition is checked or previewed: reading must have no side effects.
    pub read_only: bool,
}

/// Kind of a directory. If one is given twice, the later kind wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Zone {
    Files,
    Secrets,
    Private,
}

impl Policy {
    fn zone(&self, path: &Path) -> Option<Zone> {
        let path = resolve(path).ok()?;
        let zones = [(Zone::Files, &self.files), (Zone::Secrets, &self.secrets), (Zone::Private, &self.private)];
        let roots = zones.into_iter().flat_map(|(zone, roots)| roots.iter().map(move |root| (root, zone)));
        let around = roots.filter(|(root, _)| path.starts_with(root));
        around.map(|(root, zone)| (root.components().count(), zone)).max().map(|(_, zone)| zone)
    }

    /// Refuses a path outside of [`Policy::files`]. The error does not tell whether the path exists.
    pub fn check_file(&self, path: &Path) -> Result<()> {
        match self.zone(path) {
            Some(Zone::Files) => Ok(()),
            zone => Err(refusal(path, zone, "--files", &self.files)),
        }
    }

    fn check_secret(&self, path: &Path) -> Result<()> {
        match self.zone(path) {
            Some(Zone::Files | Zone::Secrets) => Ok(()),
            zone => Err(refusal(path, zone, "--secrets", &self.secrets)),
        }
    }

    fn check_variable(&self, name: &str) -> Result<()> {
        let matches =
            |allowed: &String| allowed.strip_suffix('*').map_or(allowed == name, |start| name.starts_with(start));
        match self.variables.iter().any(matches) {
            true => Ok(()),
            false => {
                Err(Error::invalid(format!("the server does not let pipelines read environment variable '{name}'"))
                    .help(format!("start it with `--env {name}`")))
            }
        }
    }
}

fn refusal(path: &Path, zone: Option<Zone>, option: &str, allowed: &[PathBuf]) -> Error {
    let place = match zone {
        Some(Zone::Private) => "in the server's own directory",
        Some(Zone::Secrets) => "in a directory for secrets",
        Some(Zone::Files) | None => "outside of the directories that the server was given",
    };
    let allowed: Vec<String> = allowed.iter().map(|root| root.display().to_string()).collect();
    let instead = if allowed.is_empty() {
        String::new()
    } else {
        format!("use another path below {}, or ", allowed.join(" or "))
    };
    Error::invalid(format!("'{}' is {place}", path.display()))
        .help(format!("{instead}start the server with `{option} DIR`"))
}

/// The absolute form of `path`, without `..` and symbolic links. The path need not exist.
///
/// # Errors
/// If a link in it has no target, or if there is no current directory.
pub fn resolve(path: &Path) -> std::io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        if part == Component::ParentDir {
            resolved.pop();
            continue;
        }
        resolved.push(part);
        if resolved.is_symlink() {
            resolved = resolved.canonicalize()?;
        }
    }
    Ok(resolved)
}

/// The policy of this process. A policy that cannot be parsed allows no file and no variable.
fn policy() -> Option<&'static Policy> {
    static POLICY: OnceLock<Option<Policy>> = OnceLock::new();
    let read =
        || std::env::var_os(POLICY_ENV).map(|text| serde_json::from_slice(text.as_encoded_bytes()).unwrap_or_default());
    POLICY.get_or_init(read).as_ref()
}

/// Refuses a file or directory that definitions may not use in this process.
pub fn check_file(path: &Path) -> Result<()> {
    HAS_CHECKED_FILES.store(true, Ordering::Relaxed);
    policy().map_or(Ok(()), |policy| policy.check_file(path))
}

/// True if a definition that this process has planned names a local file: a table, a function or an included one.
pub fn has_checked_files() -> bool {
    HAS_CHECKED_FILES.load(Ordering::Relaxed)
}

/// Refuses a file from which definitions may not read a secret in this process.
pub fn check_secret(path: &Path) -> Result<()> {
    policy().map_or(Ok(()), |policy| policy.check_secret(path))
}

/// Refuses an environment variable that definitions may not read in this process.
pub fn check_variable(name: &str) -> Result<()> {
    policy().map_or(Ok(()), |policy| policy.check_variable(name))
}

/// True if this process checks or previews a definition, so that sources must have no side effects.
pub fn is_read_only() -> bool {
    policy().is_some_and(|policy| policy.read_only)
}
