//! Finds the data files of a snapshot, and the delete files that apply to each.

use super::manifest::{Content, ContentFile, Manifest, read_manifest};
use super::metadata::Metadata;
use super::partition::Partition;
use super::table::{Table, concurrently};
use crate::lake;
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A data file with its deletes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TableFile {
    pub data: Arc<ContentFile>,
    pub deletes: Vec<Arc<ContentFile>>,
}

impl TableFile {
    pub fn new(data: ContentFile) -> TableFile {
        TableFile { data: Arc::new(data), deletes: Vec::new() }
    }

    pub fn deletes_of(&self, content: Content) -> impl Iterator<Item = &Arc<ContentFile>> {
        self.deletes.iter().filter(move |deletes| deletes.content == content)
    }

    /// The delete files that apply to no other file, and so come and go with this one.
    pub fn own_deletes(&self) -> impl Iterator<Item = &Arc<ContentFile>> {
        self.deletes_of(Content::PositionDeletes).filter(|deletes| deletes.referenced_file.is_some())
    }
}

impl lake::DataFile for TableFile {
    fn path(&self) -> &str {
        &self.data.path
    }

    fn partition(&self) -> String {
        format!("{} {:?}", self.data.spec_id, self.data.partition)
    }

    fn size(&self) -> u64 {
        self.data.size.max(0) as u64
    }

    fn rows(&self) -> u64 {
        self.data.rows.max(0) as u64
    }

    fn deleted_count(&self) -> u64 {
        self.own_deletes().map(|deletes| deletes.rows.max(0) as u64).sum()
    }

    fn deletes_version(&self) -> String {
        let mut ids: Vec<_> = self.deletes_of(Content::PositionDeletes).map(|deletes| deletes.id()).collect();
        ids.sort_unstable();
        format!("{ids:?}")
    }
}

/// The files in manifests, by the manifest's path. A manifest never changes, and most are in many snapshots.
#[derive(Default)]
pub(super) struct ManifestCache {
    files: HashMap<String, Vec<Arc<ContentFile>>>,
    /// The ids of the columns whose statistics are kept.
    statistics: Vec<i32>,
}

impl ManifestCache {
    /// Keeps the statistics of the columns with these `ids`, for the manifests that are read from now on.
    pub fn keep_statistics(&mut self, ids: Vec<i32>) {
        self.statistics = ids;
    }

    /// Reads those of `manifests` that it lacks, and forgets all others. Of data files it keeps those that are `wanted`.
    pub fn load(
        &mut self,
        table: &Table,
        manifests: &[Manifest],
        wanted: impl Fn(&ContentFile) -> bool + Sync,
    ) -> Result<()> {
        let paths: HashSet<&String> = manifests.iter().map(|manifest| &manifest.path).collect();
        self.files.retain(|path, _| paths.contains(path));
        let missing: Vec<&Manifest> =
            manifests.iter().filter(|manifest| !self.files.contains_key(&manifest.path)).collect();
        self.files.extend(concurrently(&missing, |manifest| {
            let entries = read_manifest(table, manifest, !self.statistics.is_empty())?;
            let files = entries.into_iter().map(|entry| entry.file.keep_statistics(&self.statistics));
            Ok((
                manifest.path.clone(),
                files.filter(|file| manifest.has_deletes || wanted(file)).map(Arc::new).collect(),
            ))
        })?);
        Ok(())
    }

    /// The files of a `manifest` that is loaded.
    pub fn files_in(&self, manifest: &Manifest) -> &[Arc<ContentFile>] {
        self.files.get(&manifest.path).map_or(&[], Vec::as_slice)
    }

    /// The data files in the loaded manifests, the oldest first.
    pub fn table_files(&self, metadata: &Metadata) -> Result<Vec<TableFile>> {
        let (mut data, deletes): (Vec<_>, Vec<_>) =
            self.files.values().flatten().partition(|file| file.content == Content::Data);
        let mut by_scope: HashMap<Scope, Vec<&Arc<ContentFile>>> = HashMap::new();
        for file in deletes {
            by_scope.entry(Scope::of(file, metadata)?).or_default().push(file);
        }
        data.sort_by_key(|file| (file.sequence_number, &file.path));
        let with_deletes = |data: &Arc<ContentFile>| {
            let scopes = [Scope::File(&data.path), Scope::Partition(data.spec_id, &data.partition), Scope::Table];
            let candidates = scopes.iter().filter_map(|scope| by_scope.get(scope)).flatten();
            let applies = |deletes: &&&Arc<ContentFile>| match deletes.content {
                Content::EqualityDeletes => deletes.sequence_number > data.sequence_number,
                _ => deletes.sequence_number >= data.sequence_number,
            };
            let mut deletes: Vec<_> = candidates.filter(applies).map(|deletes| Arc::clone(deletes)).collect();
            // a deletion vector has all positions of earlier delete files
            if deletes.iter().any(|deletes| deletes.vector.is_some()) {
                deletes.retain(|deletes| deletes.vector.is_some() || deletes.content == Content::EqualityDeletes);
            }
            TableFile { data: Arc::clone(data), deletes }
        };
        Ok(data.into_iter().map(with_deletes).collect())
    }
}

/// The data files that a delete file may apply to.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Scope<'a> {
    File(&'a str),
    Partition(i32, &'a Partition),
    Table,
}

impl<'a> Scope<'a> {
    pub fn of(deletes: &'a ContentFile, metadata: &Metadata) -> Result<Scope<'a>> {
        Ok(match (deletes.content, &deletes.referenced_file) {
            (Content::PositionDeletes, Some(path)) => Scope::File(path),
            (Content::EqualityDeletes, _) if metadata.spec(deletes.spec_id)?.active_fields().next().is_none() => {
                Scope::Table
            }
            _ => Scope::Partition(deletes.spec_id, &deletes.partition),
        })
    }
}
