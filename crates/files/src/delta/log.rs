//! Reads a table's log: snapshots through Delta Kernel, single commits as JSON.

use super::engine::{Kernel, ROOT};
use crate::storage::{Location, Object, Storage};
use arrow::json::writer::{LineDelimited, WriterBuilder};
use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::{KernelError, Snapshot, SnapshotRef, Version};
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The log of one table.
pub(super) struct Log {
    pub storage: Storage,
    /// Key of the table's directory, with its slash.
    pub directory: String,
    pub kernel: Kernel,
}

/// A line of a commit, with the fields that matter here.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Action {
    pub add: Option<Add>,
    pub remove: Option<Remove>,
    /// A file of the change data feed.
    pub cdc: Option<DataFile>,
    #[serde(default)]
    pub txn: Value,
    #[serde(default)]
    pub commit_info: Value,
    meta_data: Option<IgnoredAny>,
    protocol: Option<IgnoredAny>,
}

impl Action {
    /// True if the action changes the table's schema, properties or features.
    pub fn alters_table(&self) -> bool {
        self.meta_data.is_some() || self.protocol.is_some()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Add {
    #[serde(flatten)]
    pub file: DataFile,
    /// False for a compaction.
    pub data_change: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Remove {
    pub path: String,
    pub data_change: bool,
    /// Older writers leave out the size and the partition values.
    pub size: Option<u64>,
    pub partition_values: Option<PartitionValues>,
    pub deletion_vector: Option<Value>,
}

pub(super) type PartitionValues = BTreeMap<String, Option<String>>;

/// The `remove` action of a file, as long as the log keeps it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Tombstone {
    pub path: String,
    pub deletion_timestamp: Option<i64>,
    pub deletion_vector: Option<Value>,
}

/// A `txn` action.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Transaction {
    app_id: String,
    version: i64,
}

/// The fields of an `add` action that are needed to read its file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DataFile {
    /// A URL, relative to the table.
    pub path: String,
    pub size: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub partition_values: PartitionValues,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_vector: Option<Value>,
    /// JSON. The names of splits leave it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stats: Option<String>,
    /// Only a writer needs them, and reads them from the log.
    #[serde(flatten, skip_serializing)]
    pub row_ids: RowIds,
}

/// The id of a file's first row and the version that has added it, in a table with row tracking.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RowIds {
    pub base_row_id: Option<i64>,
    pub default_row_commit_version: Option<Version>,
}

/// A data file as Delta Kernel's scan describes it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ScanRow {
    #[serde(flatten)]
    file: DataFile,
    modification_time: i64,
    file_constant_values: ConstantValues,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConstantValues {
    partition_values: Option<PartitionValues>,
    #[serde(flatten)]
    row_ids: RowIds,
}

/// The result of [`Log::list`].
#[derive(Default)]
pub(super) struct Listing {
    /// The versions whose commits the log has, in order.
    pub versions: Vec<Version>,
    /// True if the newest commit of the listing before is unchanged. Otherwise another table may have taken this one's place.
    pub is_continued: bool,
    newest: Option<(Version, Object)>,
}

impl Log {
    pub fn open(location: &Location) -> Result<Log> {
        let (storage, directory) = (location.connect()?, location.directory());
        Ok(Log { kernel: Kernel::new(&storage, &directory)?, storage, directory })
    }

    /// Adds the table's place to `error`.
    pub fn locate(&self, error: Error) -> Error {
        error.within(self.storage.place(&self.directory))
    }

    /// The latest snapshot; none if there is no table.
    pub fn latest(&self) -> Result<Option<SnapshotRef>> {
        self.kernel.call(|engine| match Snapshot::builder_for(ROOT).build(engine) {
            Err(KernelError::EmptyLog) => Ok(None),
            other => other.map(Some),
        })
    }

    /// The snapshot of `version`, or the latest one.
    pub fn snapshot(&self, version: Option<Version>) -> Result<SnapshotRef> {
        let missing =
            || Error::invalid("there is no Delta table").external().help("'path' is the directory that has _delta_log");
        match version {
            Some(version) => self.kernel.call(|engine| Snapshot::builder_for(ROOT).at_version(version).build(engine)),
            None => self.latest()?.ok_or_else(|| self.locate(missing())),
        }
    }

    /// The data files of `snapshot`, the oldest first.
    pub fn files(&self, snapshot: SnapshotRef, with_statistics: bool) -> Result<Vec<DataFile>> {
        let mut json = WriterBuilder::new().with_explicit_nulls(true).build::<_, LineDelimited>(Vec::new());
        self.kernel.call(|engine| {
            for found in snapshot.scan_builder().build()?.scan_metadata(engine)? {
                let mut files = found?.scan_files.apply_selection_vector().try_into_record_batch()?;
                if !with_statistics {
                    files.remove_column(files.schema().index_of("stats")?);
                }
                json.write(&files)?;
            }
            Ok(())
        })?;
        json.finish().map_err(from_arrow)?;
        let mut rows: Vec<ScanRow> = parse_lines(&json.into_inner()).map_err(|error| self.locate(error))?;
        rows.sort_by(|a, b| (a.modification_time, &a.file.path).cmp(&(b.modification_time, &b.file.path)));
        let file = |row: ScanRow| DataFile {
            partition_values: row.file_constant_values.partition_values.unwrap_or_default(),
            row_ids: row.file_constant_values.row_ids,
            ..row.file
        };
        Ok(rows.into_iter().map(file).collect())
    }

    /// The files that were removed up to `snapshot`.
    pub fn tombstones(&self, snapshot: &Snapshot) -> Result<Vec<Tombstone>> {
        let vector = [
            ("storageType", "string"),
            ("pathOrInlineDv", "string"),
            ("sizeInBytes", "integer"),
            ("cardinality", "long"),
        ];
        let remove = record(&[
            field("path", json!("string")),
            field("deletionTimestamp", json!("long")),
            field("deletionVector", record(&vector.map(|(name, kind)| field(name, json!(kind))))),
        ]);
        self.actions(snapshot, "remove", remove)
    }

    /// The ids and versions of the `txn` actions up to `snapshot`. An id comes more than once if several commits have it.
    pub fn transactions(&self, snapshot: &Snapshot) -> Result<Vec<(String, i64)>> {
        let txn = record(&[field("appId", json!("string")), field("version", json!("long"))]);
        let found = self.actions(snapshot, "txn", txn)?;
        Ok(found.into_iter().map(|Transaction { app_id, version }| (app_id, version)).collect())
    }

    /// The actions called `name` up to `snapshot`, with the fields of the type `kind`.
    fn actions<T: DeserializeOwned>(&self, snapshot: &Snapshot, name: &str, kind: Value) -> Result<Vec<T>> {
        let mut json = WriterBuilder::new().build::<_, LineDelimited>(Vec::new());
        self.kernel.call(|engine| {
            let schema = serde_json::from_str(&record(&[field(name, kind)]).to_string())?;
            for found in snapshot.log_segment().read_actions(engine, Arc::new(schema))? {
                json.write(&found?.actions.try_into_record_batch()?)?;
            }
            Ok(())
        })?;
        json.finish().map_err(from_arrow)?;
        let rows: Vec<BTreeMap<String, T>> = parse_lines(&json.into_inner()).map_err(|error| self.locate(error))?;
        Ok(rows.into_iter().flat_map(BTreeMap::into_values).collect())
    }

    /// Lists the commits from `first` on, and compares them with the listing `before`.
    pub fn list(&self, first: Version, before: &Listing) -> Result<Listing> {
        let directory = self.log_directory();
        let start = before.newest.as_ref().map_or(first, |(version, _)| first.min(*version));
        let objects = self.storage.list(&directory, Some(&format!("{directory}{start:020}")))?;
        let commit =
            |object: Object| Some((object.key.strip_prefix(&directory)?.strip_suffix(".json")?.parse().ok()?, object));
        let mut commits: Vec<(Version, Object)> = objects.into_iter().filter_map(commit).collect();
        // HDFS has no ETags, so the time counts, too.
        let is_continued = before.newest.as_ref().is_some_and(|(_, known)| {
            commits.iter().any(|(_, now)| now.key == known.key && now.is_same(known) && now.modified == known.modified)
        });
        let versions = commits.iter().map(|(version, _)| *version).filter(|version| *version >= first).collect();
        Ok(Listing { versions, is_continued, newest: commits.pop() })
    }

    pub fn log_directory(&self) -> String {
        format!("{}_delta_log/", self.directory)
    }

    pub fn commit_key(&self, version: Version) -> String {
        format!("{}{version:020}.json", self.log_directory())
    }

    /// The actions of a commit; none if the log does not have it.
    pub fn commit(&self, version: Version) -> Result<Option<Vec<Action>>> {
        let key = self.commit_key(version);
        let actions = self.storage.get(&key, None)?.map(|(_, content)| parse_lines(&content)).transpose();
        actions.map_err(|error| error.within(self.storage.place(&key)))
    }
}

/// A field in the JSON form of a schema.
fn field(name: &str, kind: Value) -> Value {
    json!({"name": name, "type": kind, "nullable": true, "metadata": {}})
}

fn record(fields: &[Value]) -> Value {
    json!({"type": "struct", "fields": fields})
}

pub(super) fn parse_lines<T: DeserializeOwned>(text: &[u8]) -> Result<Vec<T>> {
    let lines = serde_json::Deserializer::from_slice(text).into_iter().collect::<Result<_, _>>();
    lines.map_err(|error| Error::invalid(format!("the log is damaged: {error}")))
}
