//! Links the files that a project lacks into its copy, from the node's own disk.
//!
//! Code may open files beside itself that are never sent, such as an ignored model or a `.env`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The number of folders above the project that a copy has, too, for paths such as `../models`.
const LEVELS_ABOVE: usize = 2;

/// The path of the project's root in its copy. The definition is in the project's `folder`, which is `origin` on the disk.
pub fn root_in_copy(origin: &Path, folder: &Path) -> PathBuf {
    let above = origin.ancestors().skip(folder.components().count()).take(LEVELS_ABOVE);
    let names: Vec<&OsStr> = above.filter_map(Path::file_name).collect();
    names.into_iter().rev().collect()
}

/// Links each entry of `disk` into `copy`, unless that has its own. A link to the `server`'s directory would form a cycle.
pub fn link_missing(copy: &Path, disk: &Path, server: &Path) -> io::Result<()> {
    let sent = entries(copy).filter(|entry| !entry.path().is_symlink());
    let series: BTreeSet<String> = sent.map(|entry| without_digits(&entry.file_name())).collect();
    for entry in entries(disk) {
        let name = entry.file_name();
        let link = copy.join(&name);
        // These two would change what the project's own modules are called, or contain.
        if name == "__init__.py" || name == "__pycache__" || entry.path() == server || link.is_symlink() {
            continue;
        }
        if link.is_dir() {
            link_missing(&link, &entry.path(), server)?;
        } else if !series.contains(&without_digits(&name))
            && let Err(error) = symlink(entry.path(), &link)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
    }
    Ok(())
}

/// A folder that this node lacks or may not read has no entries.
fn entries(folder: &Path) -> impl Iterator<Item = DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// Code that picks the newest of `model-*.pkl` must not find a successor of the submitted one, so such names count as the same.
fn without_digits(name: &OsStr) -> String {
    name.to_string_lossy().replace(|c: char| c.is_ascii_digit(), "")
}
