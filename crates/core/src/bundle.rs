//! The files that are part of a definition: included texts, functions and Protobuf descriptors.
//!
//! A server keeps them with each version, and hands them to the processes that it starts. Planning reads them through [`read`], which
//! prefers that bundle to the disk. A file's name in a bundle is its path as the definition writes it, so it is the same on every machine.

use crate::access;
use crate::error::{Error, Result};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The environment variable with the folder that [`Bundle::write_to`] has filled.
pub const BUNDLE_ENV: &str = "HIGHWATER_BUNDLE";

/// The file in that folder with the names, as a JSON list. The contents are in files that are named by their index in it.
const NAMES: &str = "names.json";

/// The link in that folder to the definition's folder within the node's copy of its Python project.
const PROJECT: &str = "project";

/// The contents of files, by their [names](name_of).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bundle(pub BTreeMap<String, Vec<u8>>);

impl Bundle {
    /// Writes the files into `folder`, for a process that has it in [`BUNDLE_ENV`]. `project` becomes its [`project_folder`].
    pub fn write_to(&self, folder: &Path, project: Option<&Path>) -> std::io::Result<()> {
        fs::create_dir_all(folder)?;
        let link = folder.join(PROJECT);
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        if let Some(project) = project {
            std::os::unix::fs::symlink(project, link)?;
        }
        for (index, content) in self.0.values().enumerate() {
            fs::write(folder.join(index.to_string()), content)?;
        }
        fs::write(folder.join(NAMES), serde_json::to_vec(&Vec::from_iter(self.0.keys()))?)
    }

    fn read_from(folder: &Path) -> std::io::Result<Bundle> {
        let names: Vec<String> = serde_json::from_slice(&fs::read(folder.join(NAMES))?)?;
        let read = |(index, name): (usize, String)| Ok((name, fs::read(folder.join(index.to_string()))?));
        names.into_iter().enumerate().map(read).collect::<std::io::Result<_>>().map(Bundle)
    }
}

/// The bundle that this process was given; an empty one if none.
fn given() -> Result<&'static Bundle> {
    static GIVEN: OnceLock<std::io::Result<Bundle>> = OnceLock::new();
    let load =
        || std::env::var_os(BUNDLE_ENV).map_or(Ok(Bundle::default()), |folder| Bundle::read_from(folder.as_ref()));
    let lost =
        |error| Error::unavailable(format!("the server's copy of the definition's files cannot be read: {error}"));
    GIVEN.get_or_init(load).as_ref().map_err(lost)
}

/// The folder from which the Python of a definition in `folder` imports. A server's process has a copy of the submitted project instead,
/// or none if its version has no project.
pub fn project_folder(folder: &Path) -> Option<PathBuf> {
    match std::env::var_os(BUNDLE_ENV) {
        Some(bundle) => fs::read_link(Path::new(&bundle).join(PROJECT)).ok(),
        None => std::path::absolute(Path::new(".").join(folder)).ok(),
    }
}

/// `written` without `.`. With `folds` also without each `..` and the folder before it.
fn normalized(written: &Path, folds: bool) -> String {
    let mut name = PathBuf::new();
    for part in written.components() {
        match (part, name.components().next_back()) {
            (Component::CurDir, _) | (Component::ParentDir, Some(Component::RootDir)) => {}
            (Component::ParentDir, Some(Component::Normal(_))) if folds => drop(name.pop()),
            _ => name.push(part),
        }
    }
    name.to_string_lossy().into_owned()
}

/// The name in a bundle of a file that a client has sent as `written`.
pub fn name_of_sent(written: &Path) -> String {
    normalized(written, false)
}

/// The name under which the bundle of this process has the file that a definition calls `written`.
pub fn find(written: &Path) -> Option<String> {
    let bundle = given().ok()?;
    [false, true].map(|folds| normalized(written, folds)).into_iter().find(|name| bundle.0.contains_key(name))
}

/// The name in a bundle of the file that a definition calls `written`, and that is at `path` unless the bundle has it. `a/../b` is `b`,
/// except where `a` is a symbolic link.
pub fn name_of(written: &Path, path: &Path) -> String {
    let leaves_link = |above: &Path| above.ends_with("..") && above.parent().is_some_and(Path::is_symlink);
    find(written).unwrap_or_else(|| normalized(written, !path.ancestors().any(leaves_link)))
}

/// Reads the file that a definition calls `written`: from the bundle of this process, or else from `path`.
///
/// # Errors
/// If the [access policy](access) closes `path`. The inner error is that of reading it, which the caller puts into its own words.
pub fn read(written: &Path, path: &Path) -> Result<std::io::Result<Vec<u8>>> {
    let name = name_of(written, path);
    let content = match given()?.0.get(&name).cloned().or_else(|| read_from_project(&name)) {
        Some(content) => Ok(content),
        None => access::check_part(path).map(|()| fs::read(path))?,
    };
    if let Some(recording) = recording().as_mut() {
        match &content {
            Ok(content) => drop(recording.found.0.insert(name, content.clone())),
            Err(_) => recording.missing.push(name),
        }
    }
    Ok(content)
}

/// A module of the submitted project, which a definition has come to name by an edit in the web console.
fn read_from_project(name: &str) -> Option<Vec<u8>> {
    let is_inside = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    let bundle = std::env::var_os(BUNDLE_ENV).filter(|_| is_inside && name.ends_with(".py"))?;
    fs::read(Path::new(&bundle).join(PROJECT).join(name)).ok()
}

/// Records `name` as an empty file, because it is a link to one that was included before. A machine without the link could not tell.
pub fn record_repetition(name: String) {
    if let Some(recording) = recording().as_mut() {
        recording.found.0.insert(name, Vec::new());
    }
}

/// The files that were asked for by [`read`].
#[derive(Debug, Default)]
pub struct Recording {
    /// Those that were read.
    pub found: Bundle,
    /// The names of those that could not be read.
    pub missing: Vec<String>,
}

fn recording() -> MutexGuard<'static, Option<Recording>> {
    static RECORDING: Mutex<Option<Recording>> = Mutex::new(None);
    RECORDING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work`, and returns its result with the files that any thread of this process has asked for meanwhile. An enclosing recording
/// goes on afterwards, without these.
pub fn record<T>(work: impl FnOnce() -> T) -> (T, Recording) {
    let enclosing = recording().replace(Recording::default());
    let result = work();
    (result, std::mem::replace(&mut *recording(), enclosing).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_path_have_one_name() {
        for (written, name) in [
            ("./a.sql", "a.sql"),
            ("jobs/../common/./a.sql", "common/a.sql"),
            ("jobs/../../../a.sql", "../../a.sql"),
            ("/x/../../a.sql", "/a.sql"),
        ] {
            assert_eq!(name_of(Path::new(written), Path::new(written)), name);
        }
    }
}
