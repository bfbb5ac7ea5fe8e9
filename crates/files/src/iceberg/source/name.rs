//! The names of splits.
//!
//! They are all that a checkpoint keeps, so each has the table's id and the last snapshot that was listed. A split without a file records that
//! for an empty table, and for snapshots without new rows.

use super::start::Position;
use crate::iceberg::manifest::{ContentFile, Manifest, read_list};
use crate::iceberg::metadata::{Metadata, Snapshot};
use crate::iceberg::scan::TableFile;
use crate::iceberg::table::Table;
use crate::lake::read_schema::SchemaVersion;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A name has up to so many delete files for one side of a change. There may be thousands, which are looked up in their snapshot.
const DELETES_MAX: usize = 4;

/// The name of a split, as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct SplitName {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Arc<ContentFile>>,
    /// True if the file has deletes in the snapshot of `position`. Without `change` they are looked up there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_deletes: bool,
    pub position: Position,
    pub table: String,
    /// That of the snapshot of `position`. This and the following fields are new in 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifest_list: Option<String>,
    pub schema: Option<SchemaVersion>,
    /// None if all rows of the file are added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// If there are any, the split has the rows that these changes add and do not retract.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub net_of: Vec<(Arc<ContentFile>, Change)>,
    /// See [`crate::lake::pruning`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
    /// True in the initial snapshot of an append-only stream, of which a checkpoint may have a part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_divisible: bool,
    /// If the snapshot of `position` is inside a transaction: the id of that transaction's last snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction_end: Option<i64>,
}

/// The rows of a file that one snapshot has, and another has not.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Change {
    pub retracts: bool,
    pub own: Deletes,
    /// None if the other snapshot lacks the file.
    pub other: Option<Deletes>,
}

/// The deletes of a data file in one snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Deletes {
    pub snapshot: SnapshotAddress,
    /// None if they have to be looked up.
    pub files: Option<Vec<Arc<ContentFile>>>,
}

/// Finds the files of a snapshot, also when the catalog no longer shows it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SnapshotAddress {
    pub id: i64,
    manifest_list: Option<String>,
}

impl SplitName {
    /// The name of a split without a file.
    pub fn new(metadata: &Metadata, position: Position, schema: &SchemaVersion) -> SplitName {
        let manifest_list = position.snapshot_id.and_then(|id| SnapshotAddress::new(id, metadata).manifest_list);
        let table = metadata.table_uuid.clone();
        SplitName { position, table, manifest_list, schema: Some(schema.clone()), ..SplitName::default() }
    }

    /// The texts of `names`, followed by `end` unless the last has its position.
    pub fn encode(mut names: Vec<SplitName>, end: SplitName) -> Vec<String> {
        if names.last().is_none_or(|last| last.position != end.position || last.schema != end.schema) {
            names.push(end);
        }
        names.iter().map(|name| serde_json::to_string(name).expect("its keys are strings")).collect()
    }

    pub fn parse(name: &str) -> Result<SplitName> {
        serde_json::from_str(name).map_err(|_| Error::invalid(format!("'{name}' is no split of an Iceberg table")))
    }

    /// The snapshot of its position.
    pub fn snapshot(&self) -> Option<SnapshotAddress> {
        Some(SnapshotAddress { id: self.position.snapshot_id?, manifest_list: self.manifest_list.clone() })
    }

    /// The files that it reads, each with the choice of its rows.
    pub fn parts(&self) -> Vec<(Arc<ContentFile>, Change)> {
        if !self.net_of.is_empty() {
            return self.net_of.clone();
        }
        let insertion = || {
            let own = Deletes { snapshot: self.snapshot()?, files: (!self.has_deletes).then(Vec::new) };
            Some(Change { retracts: false, own, other: None })
        };
        self.file.clone().zip(self.change.clone().or_else(insertion)).into_iter().collect()
    }

    /// True if a file that it needs does not exist.
    pub fn has_expired(&self, table: &Table, metadata: &Metadata) -> Result<bool> {
        for (data, change) in self.parts() {
            for file in change.sides().flat_map(|side| side.files.iter().flatten()).chain([&data]) {
                if !table.exists(&file.path)? {
                    return Ok(true);
                }
            }
            for side in change.sides().filter(|side| side.files.is_none()) {
                if !side.snapshot.exists(table, metadata)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

impl Change {
    pub fn sides(&self) -> impl Iterator<Item = &Deletes> {
        std::iter::once(&self.own).chain(&self.other)
    }
}

impl Deletes {
    pub fn new(file: &TableFile, snapshot: &SnapshotAddress) -> Deletes {
        let files = || file.deletes.iter().map(|deletes| without_statistics(deletes)).collect();
        Deletes { snapshot: snapshot.clone(), files: (file.deletes.len() <= DELETES_MAX).then(files) }
    }
}

pub(super) fn without_statistics(file: &ContentFile) -> Arc<ContentFile> {
    Arc::new(file.clone().keep_statistics(&[]))
}

impl SnapshotAddress {
    pub fn new(id: i64, metadata: &Metadata) -> SnapshotAddress {
        let manifest_list = metadata.snapshot(id).map(|snapshot| snapshot.manifest_list.clone());
        SnapshotAddress { id, manifest_list: manifest_list.filter(|url| !url.is_empty()) }
    }

    pub fn exists(&self, table: &Table, metadata: &Metadata) -> Result<bool> {
        self.manifest_list.as_ref().map_or(Ok(metadata.snapshot(self.id).is_some()), |url| table.exists(url))
    }

    pub fn manifests(&self, table: &Table, metadata: &Metadata) -> Result<Vec<Manifest>> {
        match (metadata.snapshot(self.id), self.manifest_list.clone()) {
            (Some(snapshot), _) => read_list(table, snapshot),
            (None, Some(manifest_list)) => {
                read_list(table, &Snapshot { snapshot_id: self.id, manifest_list, ..Snapshot::default() })
            }
            (None, None) => Err(Error::invalid(format!("snapshot {} has expired", self.id))),
        }
    }
}
