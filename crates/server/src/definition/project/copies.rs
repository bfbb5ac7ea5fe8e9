//! A node's copies of projects, as folders from which Python imports.

use super::{CHUNK_BYTES, ProjectFile, links, not_stored};
use crate::definition::files;
use crate::node::Server;
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::store::Store;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use tempfile::NamedTempFile;

/// The folder of the copies in the server's directory.
const COPIES: &str = "projects";

/// The file in a copy whose time tells when the copy was last asked for.
const LAST_USE: &str = "last-use";

/// Keeps a copy from being taken into use while it is removed.
static REMOVAL: Mutex<()> = Mutex::new(());

impl Server {
    /// Makes this node's copy of project `name` complete, and returns the definition's folder in it. Files that it has already are
    /// verified: a crash may have cut them short, and Python may have overwritten them.
    pub(crate) fn copy_project(&self, name: &str) -> Result<PathBuf> {
        let project = self.project(name)?;
        let store = self.cluster_store()?;
        let copy = self.places.directory.join(COPIES).join(name);
        let top = copy.join("files");
        let origin = project.origin.as_deref().map(Path::new);
        let root =
            top.join(origin.map(|origin| links::root_in_copy(origin, Path::new(&project.folder))).unwrap_or_default());
        let folder = root.join(&project.folder);
        {
            let _removal = lock(&REMOVAL);
            fs::create_dir_all(&folder).and_then(|()| fs::write(copy.join(LAST_USE), "\n")).map_err(cannot_copy)?;
        }
        for (path, file) in &project.files {
            let target = root.join(path);
            if !is_intact(file, &target).unwrap_or(false) {
                if target.exists() {
                    tracing::warn!(
                        "{} is reset to its submitted content: let Python write outside its project",
                        target.display()
                    );
                }
                fetch(&store, file, &copy, &target).map_err(|error| error.within(format!("file \"{path}\"")))?;
            }
        }
        let copied = folder.ancestors().take_while(|above| above.starts_with(&top));
        for (copied, disk) in copied.zip(origin.into_iter().flat_map(Path::ancestors)) {
            links::link_missing(copied, disk, &self.places.directory).map_err(cannot_copy)?;
        }
        Ok(folder)
    }

    /// Removes the copies that no pipeline runs, and that were last asked for before `cutoff`.
    pub(super) fn remove_unused_copies(&self, cutoff: Micros) -> io::Result<()> {
        let state = self.state();
        let mut running = BTreeSet::new();
        for pipeline in state.pipelines.values() {
            let attempts =
                pipeline.open().into_iter().chain(state.follower(pipeline).map(|follower| &follower.attempt));
            running.extend(attempts.filter_map(|open| pipeline.definition(open.version)?.project.as_deref()));
        }
        for copy in fs::read_dir(self.places.directory.join(COPIES)).into_iter().flatten() {
            let copy = copy?;
            let _removal = lock(&REMOVAL);
            let is_recent = copy.path().join(LAST_USE).metadata().is_ok_and(|used| used.mtime() >= cutoff / 1_000_000);
            if !is_recent && copy.file_name().to_str().is_some_and(|name| !running.contains(name)) {
                fs::remove_dir_all(copy.path())?;
            }
        }
        Ok(())
    }
}

impl ProjectFile {
    /// Describes the file at `path`.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn of(path: &Path) -> io::Result<ProjectFile> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let bytes = metadata.len();
        let mut rest = file.take(bytes);
        let mut chunks = Vec::new();
        let mut chunk = Vec::new();
        for _ in 0..bytes.div_ceil(CHUNK_BYTES) {
            chunk.clear();
            rest.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            chunks.push(checksum(&chunk));
        }
        Ok(ProjectFile { bytes, chunks, executable: metadata.mode() & 0o100 != 0 })
    }
}

fn is_intact(file: &ProjectFile, path: &Path) -> io::Result<bool> {
    Ok(ProjectFile::of(path)?.chunks == file.chunks)
}

/// Writes `file` in the folder `scratch`, and then moves it to `target`, which other processes may be reading.
fn fetch(store: &Store, file: &ProjectFile, scratch: &Path, target: &Path) -> Result<()> {
    let mut written = NamedTempFile::new_in(scratch).map_err(cannot_copy)?;
    let mut remaining = file.bytes;
    for chunk in &file.chunks {
        let bytes = remaining.min(CHUNK_BYTES);
        let content = files::read(store, chunk)?.filter(|content| content.len() as u64 == bytes);
        written.write_all(&content.ok_or_else(|| not_stored("this file of the project"))?).map_err(cannot_copy)?;
        remaining -= bytes;
    }
    let mode = if file.executable { 0o500 } else { 0o400 };
    written.as_file().set_permissions(Permissions::from_mode(mode)).map_err(cannot_copy)?;
    target.parent().map_or(Ok(()), fs::create_dir_all).map_err(cannot_copy)?;
    written.persist(target).map(drop).map_err(|failed| cannot_copy(failed.error))
}

fn cannot_copy(error: io::Error) -> Error {
    Error::unavailable(format!("the Python project cannot be copied into the server's directory: {error}"))
}
