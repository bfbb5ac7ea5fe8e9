//! The Python project of a version: its modules, packages and data files.
//!
//! A client announces a manifest, and uploads the chunks that the store lacks. Manifest and chunks are [stored by checksum](super::files),
//! and the cluster's log has only the checksum of the manifest. No process holds more than a few chunks in memory.

mod copies;
mod links;
mod listing;
pub(crate) mod sweep;

pub use listing::VersionFile;

use super::files::{self, CONTENTS};
use crate::node::Server;
use bytes::Bytes;
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::store::{Store, nonce};
use highwater_core::batch::format_bytes;
use highwater_core::error::{Error, Result};
use highwater_plan::{Plan, StepId, upstream};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use utoipa::ToSchema;

/// The size of each chunk of a file but the last.
pub const CHUNK_BYTES: u64 = 4 << 20;

/// The largest size of a project.
pub const PROJECT_BYTES_MAX: u64 = 1 << 30;

/// The largest number of files in a project.
pub const PROJECT_FILES_MAX: usize = 10_000;

/// The store's folder with an empty object `CHECKSUM-NONCE` for each announcement. It protects the project until a version has it.
const UPLOADS: &str = "uploads";

/// The manifest of a Python project
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Project {
    /// The folder of the definition within the project; empty for its root
    #[serde(default)]
    pub folder: String,
    /// The files, by their paths from the project's root
    pub files: BTreeMap<String, ProjectFile>,
    /// The folder of the definition on the nodes, if its code may also open the files around it that the project lacks. The server's
    /// current directory stands for a folder that it does not have
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
}

/// A file of a Python project
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectFile {
    /// Its size
    pub bytes: u64,
    /// The BLAKE3 checksum of each 4 MiB of it
    pub chunks: Vec<String>,
    /// True if it may be run as a program
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub executable: bool,
}

/// A project whose manifest the server has stored
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Announced {
    /// The checksum by which a submission names the project
    pub project: String,
    /// The chunks that have to be uploaded before that
    pub missing: BTreeSet<String>,
}

impl Project {
    /// The total size of the files.
    pub fn bytes(&self) -> u64 {
        self.files.values().fold(0, |total, file| total.saturating_add(file.bytes))
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = &String> {
        self.files.values().flat_map(|file| &file.chunks)
    }

    /// The manifest with this `checksum`. It is checked again, since anything can be uploaded as a chunk.
    fn read(store: &Store, checksum: &str) -> Result<Option<Project>> {
        let content = files::read(store, checksum)?;
        let project = content.and_then(|content| serde_json::from_slice::<Project>(&content).ok());
        project.map(|project| project.check().map(|()| project)).transpose()
    }

    fn check(&self) -> Result<()> {
        if self.bytes() > PROJECT_BYTES_MAX || self.files.len() > PROJECT_FILES_MAX {
            let limit = format_bytes(PROJECT_BYTES_MAX);
            return Err(Error::invalid(format!("a project may have at most {limit} in {PROJECT_FILES_MAX} files")));
        }
        let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
        for path in self.files.keys().chain((!self.folder.is_empty()).then_some(&self.folder)) {
            let is_below_file = path.match_indices('/').any(|(end, _)| self.files.contains_key(&path[..end]));
            if is_below_file || !path.split('/').all(is_name) {
                return Err(Error::invalid(format!("{path:?} is not a path within the project"))
                    .help("write it from the project's root, without '.' and '..'"));
            }
        }
        for (path, file) in &self.files {
            let are_checksums = file.chunks.iter().all(|chunk| blake3::Hash::from_hex(chunk).is_ok());
            if !are_checksums || file.chunks.len() as u64 != file.bytes.div_ceil(CHUNK_BYTES) {
                return Err(Error::invalid(format!("the chunks of {path:?} do not fit its size"))
                    .help(format!("list the BLAKE3 checksum of each {CHUNK_BYTES} bytes, in hex digits")));
            }
        }
        Ok(())
    }

    fn missing_chunks(&self, store: &Store) -> Result<BTreeSet<String>> {
        let stored: BTreeSet<String> = store.list(CONTENTS)?.into_iter().map(|entry| entry.path).collect();
        Ok(self.chunks().filter(|chunk| !stored.contains(&files::path(chunk))).cloned().collect())
    }
}

impl Server {
    /// Stores the manifest `project`.
    pub(crate) fn announce(&self, mut project: Project) -> Result<Announced> {
        self.places.policy.interpreter()?;
        project.check()?;
        if project.origin.as_deref().map(Path::new).is_some_and(|origin| origin.is_relative() || !origin.is_dir()) {
            project.origin = std::env::current_dir().ok().map(|directory| directory.display().to_string());
        }
        let manifest = serde_json::to_vec(&project).map_err(|error| Error::internal(error.to_string()))?;
        let name = checksum(&manifest);
        let store = self.cluster_store()?;
        store.put(&format!("{UPLOADS}/{name}-{}", nonce()?), Bytes::new())?;
        store.create(&files::path(&name), manifest.into())?;
        Ok(Announced { project: name, missing: project.missing_chunks(&store)? })
    }

    /// Stores a chunk that must have the checksum `expected`.
    pub(crate) fn keep_chunk(&self, expected: &str, content: Bytes) -> Result<()> {
        self.places.policy.interpreter()?;
        if checksum(&content) != expected {
            return Err(Error::invalid("the uploaded content does not have its checksum")
                .help("if the file has changed while it was sent, submit again"));
        }
        self.cluster_store()?.create(&files::path(expected), content).map(drop)
    }

    /// The project with this `checksum`, if the store has all of it.
    pub(crate) fn complete_project(&self, checksum: &str) -> Result<Project> {
        let project = self.project(checksum)?;
        let missing = project.missing_chunks(&self.cluster_store()?)?;
        match project.files.iter().find(|(_, file)| file.chunks.iter().any(|chunk| missing.contains(chunk))) {
            Some((path, _)) => Err(not_stored(&format!("the project's file \"{path}\""))),
            None => Ok(project),
        }
    }

    fn project(&self, checksum: &str) -> Result<Project> {
        Project::read(&self.cluster_store()?, checksum)?.ok_or_else(|| not_stored(&format!("project {checksum:?}")))
    }
}

/// True if step `id`, or one upstream of it, calls a Python function. Its rows then depend on the project.
pub fn calls_python(plan: &Plan, id: StepId) -> bool {
    upstream(&plan.steps, id, |step| &step.inputs).any(|id| !plan.steps[id].action.external_functions().is_empty())
}

fn not_stored(subject: &str) -> Error {
    Error::invalid(format!("the cluster's store does not have {subject}")).help("send it with `highwater submit`")
}
