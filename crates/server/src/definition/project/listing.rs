//! The files of a version, as the web console shows them.

use super::{ProjectFile, not_stored};
use crate::cluster::record::Name;
use crate::definition::files;
use crate::node::Server;
use highwater_checkpoint::seal::checksum;
use highwater_core::batch::format_bytes;
use highwater_core::error::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use utoipa::ToSchema;

/// The size of the largest file that is shown.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// A file of a version
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct VersionFile {
    /// Its path in the Python project, or else in the definition
    pub path: String,
    /// Its size
    pub bytes: u64,
    /// A text that changes with its content
    pub digest: String,
}

impl Server {
    /// The files of a version of pipeline `name`; without `version` of the present one.
    pub(crate) fn list_files(&self, name: &Name, version: Option<u64>) -> Result<Vec<VersionFile>> {
        let describe = |(path, file): (String, ProjectFile)| VersionFile {
            path,
            bytes: file.bytes,
            digest: checksum(file.chunks.concat().as_bytes()),
        };
        Ok(self.files_of(name, version)?.into_iter().map(describe).collect())
    }

    /// The content of one of these files.
    pub(crate) fn file_text(&self, name: &Name, version: Option<u64>, path: &str) -> Result<String> {
        let unknown = || Error::new(ErrorKind::NotFound, format!("this version of '{name}' has no file {path:?}"));
        let file = self.files_of(name, version)?.remove(path).ok_or_else(unknown)?;
        if file.bytes > TEXT_BYTES_MAX {
            let limit = format_bytes(TEXT_BYTES_MAX);
            return Err(Error::invalid(format!("{path} is not shown, because it has more than {limit}")));
        }
        let Some(chunk) = file.chunks.first() else { return Ok(String::new()) };
        let content = files::read(&self.cluster_store()?, chunk)?.ok_or_else(|| not_stored(path))?;
        let text = String::from_utf8(content).ok().filter(|text| !text.contains('\0'));
        text.ok_or_else(|| Error::invalid(format!("{path} is not shown, because it is not a text in UTF-8")))
    }

    /// The project's files, and those that only the definition names.
    fn files_of(&self, name: &Name, version: Option<u64>) -> Result<BTreeMap<String, ProjectFile>> {
        let (_, definition) = self.version_of(name, version)?;
        let project = definition.project.as_deref().map(|project| self.project(project)).transpose()?;
        let mut files = project.map(|project| project.files).unwrap_or_default();
        for (path, content) in self.kept_files(&definition.files)?.0 {
            let chunks = vec![checksum(&content)];
            let has_name = |known: &String| Path::new(known).file_name() == Path::new(&path).file_name();
            if !files.iter().any(|(known, file)| has_name(known) && file.chunks == chunks) {
                files.insert(path, ProjectFile { bytes: content.len() as u64, chunks, executable: false });
            }
        }
        Ok(files)
    }
}
