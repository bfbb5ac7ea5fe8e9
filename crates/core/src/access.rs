//! Access policy of a process: the files and environment variables that a definition may name.
//!
//! A server passes its [`Policy`] to every process that it starts. Code that opens a path from a definition calls [`check_file`] first. A
//! process without a policy, such as `highwater run` in a terminal, may use everything.
//!
//! Paths are compared after `..` and symbolic links are resolved. This confines definitions, which cannot create links. It is no sandbox
//! against a local user who replaces a link between the check and its use.
//!
//! Keys and tokens are closed even within the allowed directories: with one of them role `operate` could act as an admin or as a node.

mod credentials;

pub use credentials::{ClusterFiles, TOKEN_PREFIX};

use crate::error::{Error, Result};
use credentials::{Credential, has_reserved_name};
use serde::{Deserialize, Serialize};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The environment variable with the policy, as JSON.
pub const POLICY_ENV: &str = "HIGHWATER_ACCESS";

/// Variables with credentials of the cluster, which no `*` in [`Policy::variables`] matches.
const CREDENTIAL_VARIABLES: [&str; 2] = ["HIGHWATER_TOKEN", "HIGHWATER_MESH_SECRET"];

static HAS_CHECKED_FILES: AtomicBool = AtomicBool::new(false);
static IS_READ_ONLY: AtomicBool = AtomicBool::new(false);
/// The number of [`WithoutAcknowledgements`] that are alive.
static OPEN_QUERIES: AtomicUsize = AtomicUsize::new(0);

/// Allow lists for definitions. All directories are [resolved](resolve). Of those that contain a path, the innermost decides.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Policy {
    /// Directories for tables, functions, included files and checkpoints.
    pub files: Vec<PathBuf>,
    /// True if the hidden files and folders below [`Policy::files`] are closed, because nobody has chosen that directory and it has a home folder.
    #[serde(default)]
    pub refuses_hidden: bool,
    /// Directories for `${file:…}` and TLS keys only.
    pub secrets: Vec<PathBuf>,
    /// The server's own directories, which no definition may use.
    pub private: Vec<PathBuf>,
    /// The server's certificate and list of tokens.
    #[serde(default)]
    pub cluster: ClusterFiles,
    /// Names of variables for `${env:…}`. A `*` at the end matches any suffix.
    pub variables: Vec<String>,
    /// The interpreter for functions in Python, which no list here confines. Without one they are refused.
    #[serde(default)]
    pub python: Option<PathBuf>,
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
        // the environment of a process has the token of whoever started it
        let process = path.strip_prefix("/proc").ok().and_then(|rest| rest.iter().next()?.to_str());
        if process.is_some_and(|id| id.parse::<u32>().is_ok()) {
            return None;
        }
        let zones = [(Zone::Files, &self.files), (Zone::Secrets, &self.secrets), (Zone::Private, &self.private)];
        let roots = zones.into_iter().flat_map(|(zone, roots)| roots.iter().map(move |root| (root, zone)));
        let around = roots.filter(|(root, _)| path.starts_with(root));
        around.map(|(root, zone)| (root.components().count(), zone)).max().map(|(_, zone)| zone)
    }

    /// Refuses `path` if the policy closes hidden files, and it or its `resolved` form is one or lies in a hidden folder.
    fn check_visible(&self, path: &Path, resolved: &Path, option: &str) -> Result<()> {
        if !self.refuses_hidden {
            return Ok(());
        }
        let is_hidden = |entry: &Path| {
            entry.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
                && entry.parent().is_some_and(|folder| self.zone(folder) == Some(Zone::Files))
        };
        // The copy of a project has links to the user's files, and lies in the server's own hidden folder.
        let is_open = |entry: &&Path| !matches!(self.zone(entry), Some(Zone::Private | Zone::Secrets));
        let given = std::path::absolute(path).unwrap_or_default();
        if !given.ancestors().take_while(is_open).chain(resolved.ancestors()).any(is_hidden) {
            return Ok(());
        }
        let message =
            format!("'{}' is among the hidden files of a home folder, which are closed to pipelines", path.display());
        Err(Error::invalid(message).help(format!("use another path, or start the server with `{option} DIR`")))
    }

    /// Refuses a path outside of [`Policy::files`], without telling whether it exists, and a file with a key or a token.
    pub fn check_file(&self, path: &Path) -> Result<()> {
        let zone = self.zone(path);
        if zone != Some(Zone::Files) {
            return Err(refusal(path, zone, "--files", &self.files));
        }
        let resolved = resolve(path).map_err(|_| refusal(path, None, "--files", &self.files))?;
        self.check_visible(path, &resolved, "--files")?;
        if let Some(credential) = self.cluster.find_credential(&resolved) {
            return Err(closed(path, credential).help("keep keys and tokens apart from the files of pipelines"));
        }
        if has_reserved_name(path) || has_reserved_name(&resolved) {
            let message = format!(
                "'{}' is named like a certificate, a key or a token, so it is closed to pipelines",
                path.display()
            );
            return Err(Error::invalid(message).help("if it is a file of data, give it another name"));
        }
        Ok(())
    }

    /// Refuses a path outside of [`Policy::files`] and [`Policy::secrets`], and the credentials of the cluster. Of those a token or a
    /// node's key is allowed if its own folder is one for secrets: then it is meant for pipelines.
    fn check_secret(&self, path: &Path) -> Result<()> {
        let zone = self.zone(path);
        if !matches!(zone, Some(Zone::Files | Zone::Secrets)) {
            return Err(refusal(path, zone, "--secrets", &self.secrets));
        }
        let resolved = resolve(path).map_err(|_| refusal(path, None, "--secrets", &self.secrets))?;
        if zone == Some(Zone::Files) {
            self.check_visible(path, &resolved, "--secrets")?;
        }
        let folder = path.parent().and_then(|folder| resolve(&Path::new(".").join(folder)).ok());
        let is_given = folder.is_some_and(|folder| self.secrets.contains(&folder));
        match self.cluster.find_credential(&resolved) {
            None | Some(Credential::OtherKey) => Ok(()),
            Some(key @ Credential::AuthorityKey) => {
                Err(closed(path, key).help("use a key that was made for the pipeline"))
            }
            Some(_) if is_given => Ok(()),
            Some(credential) => Err(closed(path, credential).help(
                "if role operate may learn it, start the server with `--secrets DIR` for the folder that it is in",
            )),
        }
    }

    /// The interpreter for Python.
    ///
    /// # Errors
    /// If the policy does not allow Python.
    pub fn interpreter(&self) -> Result<PathBuf> {
        self.python.clone().ok_or_else(|| {
            Error::invalid("the server does not let pipelines run Python").help(
                "start it with `--python PATH`, if whoever may submit a pipeline may run any program as the server's user",
            )
        })
    }

    fn check_variable(&self, name: &str) -> Result<()> {
        let matches = |allowed: &String| match allowed.strip_suffix('*') {
            Some(start) => name.starts_with(start) && !CREDENTIAL_VARIABLES.contains(&name),
            None => allowed == name,
        };
        match self.variables.iter().any(matches) {
            true => Ok(()),
            false => {
                Err(Error::invalid(format!("the server does not let pipelines read environment variable '{name}'"))
                    .help(format!("start it with `--env {name}`")))
            }
        }
    }
}

fn closed(path: &Path, credential: Credential) -> Error {
    Error::invalid(format!("'{}' holds {}, so it is closed to pipelines", path.display(), credential.text()))
}

fn refusal(path: &Path, zone: Option<Zone>, option: &str, allowed: &[PathBuf]) -> Error {
    let place = match zone {
        Some(Zone::Private) => "in the server's own directory",
        Some(Zone::Secrets) => "in a directory for secrets",
        Some(Zone::Files) | None => "outside of the directories that the server allows",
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
    check_part(path)
}

/// As [`check_file`], for a file that becomes a [part of the definition](crate::bundle), so that other nodes need not have it.
pub fn check_part(path: &Path) -> Result<()> {
    policy().map_or(Ok(()), |policy| policy.check_file(path))
}

/// True if a definition that this process has planned has a table in a local file.
pub fn has_checked_files() -> bool {
    HAS_CHECKED_FILES.load(Ordering::Relaxed)
}

/// Refuses a file from which definitions may not read a secret in this process.
pub fn check_secret(path: &Path) -> Result<()> {
    policy().map_or(Ok(()), |policy| policy.check_secret(path))
}

/// True if the file at `path` holds a private key or a token of some cluster, or has the name of one that does.
pub fn holds_credential(path: &Path) -> bool {
    has_reserved_name(path) || ClusterFiles::default().find_credential(path).is_some()
}

/// Refuses an environment variable that definitions may not read in this process.
pub fn check_variable(name: &str) -> Result<()> {
    policy().map_or(Ok(()), |policy| policy.check_variable(name))
}

/// The interpreter that the policy names for functions in Python; none without a policy.
///
/// # Errors
/// If the policy does not allow Python.
pub fn python() -> Result<Option<PathBuf>> {
    policy().map(Policy::interpreter).transpose()
}

/// True if a server has started this process. Viewers can then read its errors and its log.
pub fn is_on_server() -> bool {
    policy().is_some()
}

/// True if this process checks or previews a definition, so that sources must have no side effects.
pub fn is_read_only() -> bool {
    IS_READ_ONLY.load(Ordering::Relaxed) || policy().is_some_and(|policy| policy.read_only)
}

/// Makes this process [read-only](is_read_only) for good, also if it has no policy.
pub fn set_read_only() {
    IS_READ_ONLY.store(true, Ordering::Relaxed);
}

/// False while this process only looks at tables. It must then leave each message for the pipeline that reads it, but unless it is
/// [read-only](is_read_only) it may create what it needs for reading, such as a temporary replication slot.
pub fn may_acknowledge() -> bool {
    OPEN_QUERIES.load(Ordering::SeqCst) == 0 && !is_read_only()
}

/// While it lives, no source of this process [may acknowledge](may_acknowledge). A shell has one for each SELECT, and none for an INSERT.
#[derive(Debug)]
#[must_use]
pub struct WithoutAcknowledgements(());

impl WithoutAcknowledgements {
    /// Turns acknowledgements off until the result is dropped.
    pub fn begin() -> Self {
        OPEN_QUERIES.fetch_add(1, Ordering::SeqCst);
        WithoutAcknowledgements(())
    }
}

impl Drop for WithoutAcknowledgements {
    fn drop(&mut self) {
        OPEN_QUERIES.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::authority::Authority;
    use std::fs;

    /// The layout of docs/operations/cluster.md as node `a` sees it, and the one token that it accepts.
    fn layout(root: &Path) -> (Policy, String) {
        let authority = Authority::open(&root.join("certs")).unwrap();
        for folder in ["certs/a", "certs/b", "moved/c"] {
            authority.issue(&root.join(folder), &["localhost".to_owned()], 1).unwrap();
        }
        let foreign = Authority::open(&root.join("foreign")).unwrap();
        foreign.issue(&root.join("certs/kafka"), &["localhost".to_owned()], 1).unwrap();
        let token = format!("hw_{}", "ab".repeat(32));
        fs::write(root.join("tokens"), format!("# ours\nops admin {}\n", blake3::hash(token.as_bytes()))).unwrap();
        let policy = Policy {
            files: vec![root.to_owned()],
            private: vec![root.join("certs/a"), root.join("tokens")],
            cluster: ClusterFiles { tls: Some(root.join("certs/a")), tokens: Some(root.join("tokens")) },
            ..Policy::default()
        };
        (policy, token)
    }

    /// Checks the refusal of `path` as a table and as a secret; an empty text stands for none.
    #[track_caller]
    fn check(policy: &Policy, path: &Path, as_table: &str, as_secret: &str) {
        for (result, expected) in [(policy.check_file(path), as_table), (policy.check_secret(path), as_secret)] {
            let found = result.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{path:?}: '{found}'");
        }
    }

    #[test]
    fn keys_and_tokens_are_closed_under_any_name() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let (policy, token) = layout(&root);
        let read = |name: &str| fs::read_to_string(root.join(name)).unwrap();
        let unknown_token = token.replace("ab", "cd");
        for (name, text) in [
            ("ca.key", read("certs/ca-key.pem")),
            ("backup.txt", format!("node a:\n{}", read("certs/a/key.pem"))),
            ("b.txt", read("certs/b/key.pem")),
            ("tokens-of-b", read("tokens")),
            ("env.sh", format!("export HIGHWATER_TOKEN={token}\n")),
            ("other-cluster", format!("{unknown_token}\n")),
            ("kafka.token", "of another service".to_owned()),
            ("rows.txt", format!("GET /{unknown_token}\n{}x admin {}\n", read("certs/kafka/key.pem"), "0".repeat(64))),
        ] {
            fs::write(root.join(name), text).unwrap();
        }
        let wide: Vec<u8> = format!("\u{feff}{token}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(root.join("powershell.txt"), wide).unwrap();
        std::os::unix::fs::symlink(root.join("certs/b/ca.pem"), root.join("link")).unwrap();
        for (names, refusal) in [
            (&["certs/ca-key.pem", "foreign/ca-key.pem", "new/ca-key.pem", "ca.key"][..], "a certificate authority"),
            (&["certs/b/key.pem", "moved/c/key.pem", "backup.txt", "b.txt"], "the key of a node"),
            (&["env.sh", "other-cluster", "powershell.txt"], "an API token"),
            (&["tokens-of-b"], "list of tokens"),
            (&["certs/a/key.pem", "tokens"], "the server's own"),
            (&["rows.txt", "new.txt", "certs"], ""),
        ] {
            names.iter().for_each(|name| check(&policy, &root.join(name), refusal, refusal));
        }
        check(&policy, &root.join("certs/kafka/key.pem"), "a private key", "");
        for name in ["certs/ca.pem", "certs/b/cert.pem", "link", "kafka.token", "new.token"] {
            check(&policy, &root.join(name), "is named like", "");
        }
    }

    #[test]
    fn a_folder_for_secrets_opens_its_own_keys_but_never_that_of_the_authority() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let policy = Policy { secrets: vec![root.join("certs"), root.join("moved/c")], ..layout(&root).0 };
        check(&policy, &root.join("moved/c/key.pem"), "for secrets", "");
        check(&policy, &root.join("certs/b/key.pem"), "for secrets", "the key of a node");
        check(&policy, &root.join("certs/ca-key.pem"), "for secrets", "a certificate authority");
    }

    #[test]
    fn hidden_files_of_a_home_folder_are_closed_by_any_path() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().canonicalize().unwrap();
        for name in [".ssh", ".secrets", ".local/state", "dotfiles"] {
            fs::create_dir_all(home.join(name)).unwrap();
        }
        for (link, target) in [("keys", ".ssh"), (".config", "dotfiles"), (".local/state/project", "dotfiles")] {
            std::os::unix::fs::symlink(home.join(target), home.join(link)).unwrap();
        }
        let (files, secrets) = (vec![home.clone()], vec![home.join(".secrets")]);
        let private = vec![home.join(".local/state")];
        let policy = Policy { files, secrets, private, refuses_hidden: true, ..Policy::default() };
        for name in [".pgpass", ".*", ".ssh/id", "keys/id", ".config/new", "shop/.env", "dotfiles/../.pgpass"] {
            check(&policy, &home.join(name), "hidden files", "hidden files");
        }
        for name in ["rows.csv", "./dotfiles/../rows.csv", ".local/state/project/rows.csv"] {
            check(&policy, &home.join(name), "", "");
        }
        check(&policy, &home.join(".secrets/password"), "for secrets", "");
        check(&Policy { refuses_hidden: false, ..policy }, &home.join(".pgpass"), "", "");
    }

    #[test]
    fn the_environment_does_not_give_credentials_away() {
        let policy = Policy { files: vec!["/".into()], variables: vec!["*".into()], ..Policy::default() };
        check(&policy, Path::new("/proc/self/environ"), "outside of", "outside of");
        assert!(policy.check_variable("HIGHWATER_LOG").is_ok());
        assert!(policy.check_variable("HIGHWATER_TOKEN").unwrap_err().to_string().contains("does not let"));
        let policy = Policy { variables: vec!["HIGHWATER_TOKEN".into()], ..policy };
        assert!(policy.check_variable("HIGHWATER_TOKEN").is_ok());
    }
}
