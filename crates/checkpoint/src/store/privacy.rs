//! Keeps the directory of a store from other accounts, because it has rows and, on a server, definitions with their passwords.
//!
//! The location of a store may be any folder of the user's, such as `.`, so it is the folder of each pipeline that is closed. If even
//! that one has other files, the store's own folders in it are closed instead.

use highwater_core::private;
use std::path::{Path, PathBuf};

/// The folders of a pipeline beside those of its generations, as far as releases before 0.6.0 have left them open.
const FOLDERS: [&str; 14] = [
    "control",
    "gaps",
    "gc",
    "log",
    "markers",
    "pins",
    "proven",
    "repairs",
    "reservations",
    "savepoints",
    "schemas",
    "skipped",
    "starts",
    "worked",
];

/// Creates the outermost folder of the object at `path` that is missing in `directory`, unless a private one is around it.
pub fn prepare(directory: &Path, path: &str) {
    let mut folder = directory.to_owned();
    let folders = path.rsplit_once('/').into_iter().flat_map(|(folders, _)| folders.split('/'));
    for name in folders.take(2) {
        folder.push(name);
        // The write of the object fails for the same reason, and reports it.
        if private::create_folder(&folder).is_err() || !private::is_open_to_all(&folder) {
            return;
        }
    }
}

/// Closes the folder of `pipeline` in `directory`, if an earlier release has left it open.
pub fn restrict(directory: &Path, pipeline: &str) {
    let folder = directory.join(pipeline);
    if !private::is_open_to_all(&folder) || !has_log(&folder) {
        return;
    }
    let (own, others): (Vec<_>, Vec<_>) = entries(&folder).partition(|entry| is_own(entry));
    // Only a server has names that begin with an underscore.
    if others.is_empty() || pipeline.starts_with('_') {
        private::restrict(&folder);
    } else {
        own.iter().for_each(|entry| private::restrict(entry));
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn has_log(folder: &Path) -> bool {
    let is_record =
        |name: &str| name.strip_suffix(".json").is_some_and(|number| number.len() == 20 && is_number(number));
    entries(&folder.join("log")).any(|entry| is_record(name_of(&entry)))
}

fn is_own(entry: &Path) -> bool {
    let name = name_of(entry);
    FOLDERS.contains(&name) || name.strip_prefix('g').is_some_and(is_number)
}

fn name_of(entry: &Path) -> &str {
    entry.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}
