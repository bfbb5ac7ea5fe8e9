//! Folders that only their owner can enter: those of stores, logs and temporary files, which hold rows and passwords.
//!
//! Only the outermost folder is closed. The files in it keep the umask, so the owner can still read what root has added.
//! A folder with the setgid bit was set up for a group, and stays open to that group.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{ErrorKind, Result};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use tempfile::TempDir;

const OWNER: u32 = 0o700;
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const SETGID: u32 = 0o2000;

/// Creates `folder` as a private one, durably. An existing folder keeps its mode, and missing parents get that of the umask.
pub fn create_folder(folder: &Path) -> Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let folder = std::path::absolute(folder)?;
    let parent = folder.parent().unwrap_or(&folder);
    fs::create_dir_all(parent)?;
    let mode = if parent.metadata()?.permissions().mode() & SETGID == 0 { OWNER } else { OWNER | GROUP };
    match DirBuilder::new().mode(mode).create(&folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists || !folder.is_dir() => return Err(error),
        _ => {}
    }
    // Some file systems cannot sync a folder, and a parent need not be readable.
    let _ = File::open(parent).and_then(|parent| parent.sync_all());
    Ok(())
}

/// True if all accounts have some access to `path`.
pub fn is_open_to_all(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.permissions().mode() & OTHERS != 0)
}

/// Makes `path` private if all accounts have access to it, as they have to the folders of earlier releases. The caller must know that it
/// holds nothing of the user's. Any other mode was the owner's choice, and stays.
pub fn restrict(path: &Path) {
    let Ok(mode) = path.metadata().map(|found| found.permissions().mode()) else { return };
    if mode & OTHERS != 0 {
        let closed = if mode & SETGID == 0 { GROUP | OTHERS } else { OTHERS };
        // This fails for another account's folder, and on a file system that is read-only or has no modes.
        let _ = fs::set_permissions(path, Permissions::from_mode(mode & !closed));
    }
}

/// Creates a private folder that is removed when the result is dropped.
pub fn temporary_folder() -> Result<TempDir> {
    tempfile::Builder::new().permissions(Permissions::from_mode(OWNER)).tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_that_are_open_to_all_are_restricted() {
        let folder = temporary_folder().unwrap();
        let mode = || folder.path().metadata().unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode() & 0o777, 0o700);
        for (before, after) in [(0o755, 0o700), (0o775, 0o700), (0o750, 0o750), (0o2775, 0o2770)] {
            fs::set_permissions(folder.path(), Permissions::from_mode(before)).unwrap();
            restrict(folder.path());
            assert_eq!(mode(), after, "{before:o}");
        }
    }
}
