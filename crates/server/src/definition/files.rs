//! The files of a version: included texts, code, descriptors and the chunks of its Python project. They are kept in the cluster's store by
//! their checksums, so each node finds them, and an edit on a disk changes nothing that runs.

use crate::node::Server;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::store::Store;
use highwater_core::bundle::{Bundle, name_of_sent};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use utoipa::ToSchema;

/// The store's folder for the contents.
pub(super) const CONTENTS: &str = "files";

/// The content of a file that is part of a definition
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SentFile {
    /// Its bytes
    Base64(String),
    /// The checksum under which a version has it
    Blake3(String),
}

/// Files by their paths as the definition writes them.
pub type SentFiles = BTreeMap<String, SentFile>;

/// The files of `bundle` with their bytes.
pub fn encoded(bundle: &Bundle) -> SentFiles {
    bundle.0.iter().map(|(name, content)| (name.clone(), SentFile::Base64(BASE64_STANDARD.encode(content)))).collect()
}

/// The checksums of the files of `bundle`.
pub(crate) fn checksums(bundle: &Bundle) -> BTreeMap<String, String> {
    bundle.0.iter().map(|(name, content)| (name.clone(), checksum(content))).collect()
}

impl Server {
    /// The contents of `files`.
    pub(crate) fn received(&self, files: &SentFiles) -> Result<Bundle> {
        let content = |file: &SentFile| match file {
            SentFile::Base64(text) => {
                BASE64_STANDARD.decode(text).map_err(|error| Error::invalid(format!("it is not Base64: {error}")))
            }
            SentFile::Blake3(checksum) => read(&self.cluster_store()?, checksum)?.ok_or_else(|| {
                Error::invalid("no version has a file with this checksum")
                    .help("send the file's content under 'base64', instead of its checksum under 'blake3'")
            }),
        };
        let named = |(name, file): (&String, &SentFile)| {
            let content = content(file).map_err(|error| error.within(format!("file \"{name}\"")))?;
            Ok((name_of_sent(Path::new(name)), content))
        };
        files.iter().map(named).collect::<Result<_>>().map(Bundle)
    }

    /// Stores the files of `bundle`, before the record of their version.
    pub(crate) fn keep_files(&self, bundle: &Bundle) -> Result<()> {
        let store = self.cluster_store()?;
        let keep = |content: &Vec<u8>| store.create(&path(&checksum(content)), Bytes::from(content.clone())).map(drop);
        bundle.0.values().try_for_each(keep)
    }

    /// The stored files that have these `checksums`.
    pub(crate) fn kept_files(&self, checksums: &BTreeMap<String, String>) -> Result<Bundle> {
        let store = self.cluster_store()?;
        let kept = |(name, checksum): (&String, &String)| {
            let missing = || {
                Error::corrupt(format!("{}/{}, the copy of \"{name}\", is missing", store.location(), path(checksum)))
            };
            Ok((name.clone(), read(&store, checksum)?.ok_or_else(missing)?))
        };
        checksums.iter().map(kept).collect::<Result<_>>().map(Bundle)
    }

    pub(super) fn cluster_store(&self) -> Result<Store> {
        self.with_log(|log| Ok(log.store()))
    }
}

pub(super) fn path(checksum: &str) -> String {
    format!("{CONTENTS}/{checksum}")
}

pub(super) fn read(store: &Store, expected: &str) -> Result<Option<Vec<u8>>> {
    if blake3::Hash::from_hex(expected).is_err() {
        return Ok(None);
    }
    match store.get(&path(expected))? {
        Some(content) if checksum(&content) != expected => {
            Err(Error::corrupt(format!("{}/{} does not have its checksum", store.location(), path(expected))))
        }
        content => Ok(content.map(|content| content.to_vec())),
    }
}
