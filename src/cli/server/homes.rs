//! Recognises home folders, whose hidden files are where programs keep their passwords and keys.

use std::path::{Path, PathBuf};

/// The folders in which systems create homes, also for the accounts of a directory service, which `/etc/passwd` does not list.
const HOME_PARENTS: [&str; 2] = ["/home", "/Users"];

/// True if `folder`, a resolved path, is the home of some account or lies above one.
pub(super) fn has_home(folder: &Path) -> bool {
    let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let listed = accounts.lines().filter_map(|account| account.split(':').nth(5)).map(PathBuf::from);
    let usual = HOME_PARENTS.into_iter().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let mut homes = std::env::home_dir().into_iter().chain(listed).chain(usual).filter(|home| home.is_absolute());
    // A home may be a symbolic link, so both its path and its target are compared.
    homes.any(|home| home.starts_with(folder) || home.canonicalize().is_ok_and(|home| home.starts_with(folder)))
}
