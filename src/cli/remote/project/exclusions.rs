//! Recognizes the files and folders that lie among those of a Python project, but are no part of it.

use glob::{MatchOptions, Pattern};
use highwater_core::access::{holds_credential, resolve};
use highwater_core::text::decode_lossy;
use highwater_sql::{Outline, Text, graph};
use std::ffi::OsStr;
use std::fs;
use std::path::Path;

/// With these options `*` stays within one name.
pub const WITHIN_NAMES: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// Larger files are not searched for keys or tables.
const TEXT_BYTES_MAX: u64 = 256 << 10;

const SECRET_EXTENSIONS: [&str; 10] =
    ["env", "jks", "key", "keystore", "keytab", "p12", "password", "pem", "pfx", "secret"];
const SECRET_STEMS: [&str; 6] = ["credentials", "password", "passwords", "secret", "secrets", "token"];

/// The reason for which a file or folder is not sent. The weightier ones come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Hidden,
    Environment,
    Checkpoints,
    Server,
    Secret,
    Unreadable,
    NamedLikeSecret,
    Ignored,
    TableData,
    Generated,
    Link,
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Reason::Hidden => "hidden",
            Reason::Environment => "a virtual environment",
            Reason::Checkpoints => "checkpoints",
            Reason::Server => "a server's directory",
            Reason::Secret => "a secret",
            Reason::Unreadable => "not a readable file",
            Reason::NamedLikeSecret => "named like a secret",
            Reason::Ignored => "in .gitignore",
            Reason::TableData => "a table's data",
            Reason::Generated => "a log or a cache",
            Reason::Link => "a symbolic link",
        }
    }

    /// True if `python.files` cannot overrule it by naming the path.
    pub fn is_final(self) -> bool {
        use Reason::{Checkpoints, Environment, Hidden, Secret, Server, Unreadable};
        matches!(self, Hidden | Environment | Checkpoints | Server | Secret | Unreadable)
    }
}

/// The paths that definitions use for tables, checkpoints and secrets.
#[derive(Default)]
pub struct UsedPaths(Vec<(Pattern, Reason)>);

impl UsedPaths {
    /// Adds those of a definition in `folder`. It may be run from there or from the current directory.
    pub fn add(&mut self, outline: &Outline, folder: &Path) {
        for (name, value) in &outline.options {
            let references = value.split("${file:").skip(1).filter_map(|rest| rest.split_once('}'));
            let paths = references.map(|(path, _)| (path, Reason::Secret));
            for (path, reason) in paths.chain(use_of_option(name).map(|reason| (value.as_str(), reason))) {
                let path = path.strip_prefix("file:").unwrap_or(path);
                let patterns = [Path::new("."), folder].into_iter().filter_map(|base| pattern_of(base, path));
                self.0.extend(patterns.map(|pattern| (pattern, reason)));
            }
        }
    }

    /// The use of `path`, which has no symbolic links.
    pub fn find(&self, path: &Path) -> Option<Reason> {
        let matching = self.0.iter().filter(|(pattern, _)| pattern.matches_path_with(path, WITHIN_NAMES));
        matching.map(|(_, reason)| *reason).min()
    }
}

fn use_of_option(name: &str) -> Option<Reason> {
    match name {
        // the arguments of sources and sinks in Python may well name files of the project
        _ if name.starts_with("arg.") => None,
        _ if name.ends_with("path") || name == "warehouse" => Some(Reason::TableData),
        _ if [".location", ".keytab", "tls.key"].iter().any(|end| name.ends_with(end)) => Some(Reason::Secret),
        "checkpoint_store" => Some(Reason::Checkpoints),
        _ => None,
    }
}

fn pattern_of(base: &Path, written: &str) -> Option<Pattern> {
    let (fixed, wildcards) = split_at_wildcards(written);
    join_pattern(&resolve(&base.join(fixed)).ok()?, wildcards)
}

/// Splits a path before its first name that has a wildcard.
pub fn split_at_wildcards(path: &str) -> (&str, &str) {
    let Some(wildcard) = path.find(['*', '?', '[']) else { return (path, "") };
    path.split_at(path[..wildcard].rfind('/').map_or(0, |slash| slash + 1))
}

/// The pattern for `wildcards` below `folder`, whose own characters have no special meaning.
pub fn join_pattern(folder: &Path, wildcards: &str) -> Option<Pattern> {
    Pattern::new(format!("{}/{wildcards}", Pattern::escape(folder.to_str()?)).trim_end_matches('/')).ok()
}

/// True for a module of Python.
pub fn is_code(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "py")
}

/// The outline of the file at `path`, if that is a pipeline's definition. It may have passwords, and an edit of it is no new project.
pub fn outline_of_definition(path: &Path) -> Option<Outline> {
    let name = path.to_str().filter(|name| name.ends_with(".sql") || graph::is_graph(name))?;
    let content = read_small_text(path)?;
    let text = Text { name, sql: &content };
    let outline = if graph::is_graph(name) { graph::outline(text) } else { Outline::of_sql(text) };
    outline.options.iter().any(|(name, _)| name == "connector").then_some(outline)
}

/// The reason to leave `path` out that its name or content gives.
pub fn recognize(path: &Path) -> Option<Reason> {
    let Some(name) = path.file_name().and_then(OsStr::to_str) else { return Some(Reason::Unreadable) };
    if name.starts_with('.') {
        Some(Reason::Hidden)
    } else if path.is_dir() {
        recognize_folder(path, name)
    } else if !path.is_file() || fs::File::open(path).is_err() {
        Some(Reason::Unreadable)
    } else if is_code(path) {
        None
    } else {
        recognize_file(path, &name.to_lowercase())
    }
}

fn recognize_folder(path: &Path, name: &str) -> Option<Reason> {
    let has = |entry: &str| path.join(entry).exists();
    if has("pyvenv.cfg") || has("conda-meta") {
        Some(Reason::Environment)
    } else if path.join("lock").is_file() && ["doors", "store", "notes", "projects"].into_iter().any(has) {
        Some(Reason::Server)
    } else if has("_cluster") || has_checkpoints(path) {
        Some(Reason::Checkpoints)
    } else if has("_delta_log") || has("metadata/version-hint.text") {
        Some(Reason::TableData)
    } else if has("CACHEDIR.TAG") || matches!(name, "__pycache__" | "node_modules") || name.ends_with(".egg-info") {
        Some(Reason::Generated)
    } else {
        (SECRET_STEMS.contains(&name) && !has("__init__.py")).then_some(Reason::NamedLikeSecret)
    }
}

/// True if `folder` has a pipeline's log, whose records are named by 20 digits.
fn has_checkpoints(folder: &Path) -> bool {
    let is_record =
        |name: &str| name.strip_suffix(".json").is_some_and(|stem| stem.len() == 20 && stem.parse::<u64>().is_ok());
    let mut entries = fs::read_dir(folder.join("log")).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(is_record))
}

fn recognize_file(path: &Path, name: &str) -> Option<Reason> {
    let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
    if holds_credential(path) || read_small_text(path).is_some_and(|text| text.contains("PRIVATE KEY-----")) {
        Some(Reason::Secret)
    } else if SECRET_EXTENSIONS.contains(&extension) || SECRET_STEMS.contains(&stem) {
        Some(Reason::NamedLikeSecret)
    } else if extension == "hw" {
        Some(Reason::Checkpoints)
    } else {
        (matches!(extension, "log" | "pyc") || matches!(name, "log" | "nohup.out")).then_some(Reason::Generated)
    }
}

fn read_small_text(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|metadata| metadata.is_file() && metadata.len() <= TEXT_BYTES_MAX)?;
    Some(decode_lossy(&fs::read(path).ok()?).into_owned())
}
