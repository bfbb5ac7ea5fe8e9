//! A table's metadata, and the changes that Highwater makes to it.

use super::partition::{PartitionField, Spec, Transform};
use super::schema::{Field, Schema, Type};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::str::FromStr;
use std::sync::Arc;

pub(super) const MAIN: &str = "main";

/// The key in [`Metadata::others`] of the list of earlier versions.
pub(super) const METADATA_LOG: &str = "metadata-log";

pub(super) type Properties = BTreeMap<String, String>;

/// Fields without a name here are kept, because a table without a server gets its next version from this one.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Metadata {
    pub format_version: u8,
    #[serde(default)]
    pub table_uuid: String,
    pub location: String,
    #[serde(default)]
    pub last_sequence_number: i64,
    pub last_updated_ms: i64,
    pub last_column_id: i32,
    #[serde(default, deserialize_with = "null_as_default")]
    pub schemas: Vec<Schema>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub current_schema_id: i32,
    #[serde(default, deserialize_with = "null_as_default")]
    pub partition_specs: Vec<Spec>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub default_spec_id: i32,
    #[serde(default, deserialize_with = "null_as_default")]
    pub properties: Properties,
    pub current_snapshot_id: Option<i64>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub snapshots: Vec<Arc<Snapshot>>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub refs: BTreeMap<String, Reference>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub snapshot_log: Vec<SnapshotChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_row_id: Option<i64>,
    #[serde(flatten)]
    pub others: Map<String, Value>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Snapshot {
    pub snapshot_id: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent_snapshot_id: Option<i64>,
    #[serde(default)]
    pub sequence_number: i64,
    pub timestamp_ms: i64,
    #[serde(default, deserialize_with = "null_as_default")]
    pub manifest_list: String,
    /// The URLs of the manifests, which version 1 may have in place of a manifest list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifests: Option<Vec<String>>,
    #[serde(default)]
    pub summary: Properties,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_id: Option<i32>,
    /// From version 3 on: the row ids that the snapshot assigns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_row_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added_rows: Option<i64>,
    /// The id of the encryption key, if the manifest list is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_id: Option<String>,
}

/// A branch or a tag.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Reference {
    pub snapshot_id: i64,
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_snapshots_to_keep: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_snapshot_age_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_ref_age_ms: Option<i64>,
}

/// The time at which a snapshot became the current one.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SnapshotChange {
    pub snapshot_id: i64,
    pub timestamp_ms: i64,
}

/// The contents of a table that is created.
pub(super) struct NewTable {
    pub format_version: u8,
    pub schema: Schema,
    pub last_column_id: i32,
    pub spec: Spec,
    pub properties: Properties,
}

/// A change that succeeds only if the parts of the table that it was made from are unchanged.
pub(super) enum Change {
    /// Moves branch `main` to a child of its snapshot, and sets properties with it.
    AddSnapshot(Arc<Snapshot>, Properties),
    /// Makes a schema and a partition spec the current ones, adds them if their ids are new, and sets properties.
    Alter {
        schema: Schema,
        last_column_id: i32,
        spec: Spec,
        properties: Properties,
    },
    RemoveSnapshots(Vec<i64>),
    /// Removes the tags and branches with these names.
    RemoveReferences(Vec<String>),
    /// Makes these changes in one commit, in order.
    Together(Vec<Change>),
}

impl Metadata {
    /// Refuses what a later version of the format may mean otherwise, and what the methods below rely on.
    pub fn checked(mut self) -> Result<Arc<Metadata>> {
        if !(1..=3).contains(&self.format_version) {
            return Err(Error::invalid(format!(
                "format version {} is not supported, only 1 to 3",
                self.format_version
            )));
        }
        if self.format_version == 1 {
            self.complete_version_1()?;
        }
        let is_inline = |snapshot: &Snapshot| self.format_version == 1 && snapshot.manifests.is_some();
        if self.snapshots.iter().any(|snapshot| snapshot.manifest_list.is_empty() && !is_inline(snapshot)) {
            return Err(damaged("a snapshot has no manifest list"));
        }
        self.current_snapshot_id = self.current_snapshot_id.filter(|id| *id != -1);
        if let Some(id) = self.current_snapshot_id {
            self.refs.insert(MAIN.to_owned(), self.main_at(id));
        }
        let has_schema = self.schemas.iter().any(|schema| schema.schema_id == self.current_schema_id);
        if !has_schema || self.refs.values().any(|reference| self.snapshot(reference.snapshot_id).is_none()) {
            return Err(damaged("its metadata lacks the current schema, or the snapshot of a branch or tag"));
        }
        Ok(Arc::new(self))
    }

    /// Does what a REST catalog does with `change`.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::AddSnapshot(snapshot, properties) => {
                let snapshot_id = snapshot.snapshot_id;
                self.last_updated_ms = self.last_updated_ms.max(snapshot.timestamp_ms);
                self.last_sequence_number = snapshot.sequence_number;
                self.next_row_id = snapshot.first_row_id.zip(snapshot.added_rows).map(|(first, added)| first + added);
                self.current_snapshot_id = Some(snapshot_id);
                self.refs.insert(MAIN.to_owned(), self.main_at(snapshot_id));
                self.snapshot_log.push(SnapshotChange { snapshot_id, timestamp_ms: self.last_updated_ms });
                self.snapshots.push(Arc::clone(snapshot));
                self.properties.extend(properties.clone());
            }
            Change::Alter { schema, last_column_id, spec, properties } => {
                self.current_schema_id = schema.schema_id;
                self.last_column_id = *last_column_id;
                self.default_spec_id = spec.spec_id;
                self.properties.extend(properties.clone());
                if self.schema_with_id(schema.schema_id).is_none() {
                    self.schemas.push(schema.clone());
                }
                if self.spec(spec.spec_id).is_err() {
                    self.partition_specs.push(spec.clone());
                    self.others.insert("last-partition-id".to_owned(), self.last_partition_id().into());
                }
            }
            Change::Together(changes) => changes.iter().for_each(|change| self.apply(change)),
            Change::RemoveReferences(names) => self.refs.retain(|name, _| !names.contains(name)),
            Change::RemoveSnapshots(ids) => {
                let ids: HashSet<i64> = ids.iter().copied().collect();
                self.snapshots.retain(|snapshot| !ids.contains(&snapshot.snapshot_id));
                // with a gap in the log, a read as of a time would find the wrong snapshot
                let last_removed = self.snapshot_log.iter().rposition(|change| ids.contains(&change.snapshot_id));
                self.snapshot_log.drain(..last_removed.map_or(0, |last| last + 1));
                for name in ["statistics", "partition-statistics"] {
                    if let Some(Value::Array(files)) = self.others.get_mut(name) {
                        files.retain(|file| file["snapshot-id"].as_i64().is_none_or(|id| !ids.contains(&id)));
                    }
                }
            }
        }
    }

    /// Fills in the fields that are optional in format version 1.
    fn complete_version_1(&mut self) -> Result<()> {
        if let Some(schema) = self.others.get("schema").filter(|_| self.schemas.is_empty()) {
            let schema = Schema::deserialize(schema).map_err(damaged)?;
            self.current_schema_id = schema.schema_id;
            self.schemas.push(schema);
        }
        if let Some(fields) = self.others.get("partition-spec").filter(|_| self.partition_specs.is_empty()) {
            let fields = Vec::deserialize(fields).map_err(damaged)?;
            self.partition_specs.push(Spec { spec_id: self.default_spec_id, fields });
        }
        for spec in &mut self.partition_specs {
            let unnumbered = spec.fields.iter_mut().zip(1000..).filter(|(field, _)| field.field_id == 0);
            unnumbered.for_each(|(field, id)| field.field_id = id);
        }
        Ok(())
    }

    /// Branch `main` as it is when it has moved to snapshot `id`.
    pub fn main_at(&self, snapshot_id: i64) -> Reference {
        let new = || Reference {
            snapshot_id,
            kind: "branch".into(),
            min_snapshots_to_keep: None,
            max_snapshot_age_ms: None,
            max_ref_age_ms: None,
        };
        self.refs.get(MAIN).map_or_else(new, |main| Reference { snapshot_id, ..main.clone() })
    }

    pub fn schema(&self) -> &Schema {
        self.schema_with_id(self.current_schema_id).expect("the metadata was checked")
    }

    pub fn schema_with_id(&self, id: i32) -> Option<&Schema> {
        self.schemas.iter().find(|schema| schema.schema_id == id)
    }

    /// The column with `id`, also if it was dropped.
    pub fn column(&self, id: i32) -> Option<&Field> {
        self.schema().field(id).or_else(|| self.schemas.iter().rev().find_map(|schema| schema.field(id)))
    }

    pub fn spec(&self, id: i32) -> Result<&Spec> {
        let spec = self.partition_specs.iter().find(|spec| spec.spec_id == id);
        spec.ok_or_else(|| damaged(format!("its metadata lacks partition spec {id}")))
    }

    /// The highest id that a partition field has had.
    pub fn last_partition_id(&self) -> i32 {
        let recorded = self.others.get("last-partition-id").and_then(|id| i32::try_from(id.as_i64()?).ok());
        let ids = self.partition_specs.iter().flat_map(|spec| &spec.fields).map(|field| field.field_id);
        ids.chain(recorded).max().unwrap_or(999)
    }

    /// The types of the values of `spec`'s partitions.
    pub fn partition_types(&self, spec: &Spec) -> Result<Vec<Type>> {
        let result_type = |field: &PartitionField| {
            let unsupported = |what: String| {
                Error::invalid(format!("writing partitions by {what} is not supported")).help(
                    "change the table's partitioning: to columns, or their year, month, day, hour, bucket or truncate",
                )
            };
            let transform = Transform::parse(&field.transform)
                .ok_or_else(|| unsupported(format!("the transform {}", field.transform)))?;
            let source = self
                .column(field.source_id)
                .ok_or_else(|| unsupported(format!("\"{}\", which is of no top-level column", field.name)))?;
            transform.result_type(&source.kind)
        };
        spec.fields.iter().map(result_type).collect()
    }

    pub fn snapshot(&self, id: i64) -> Option<&Arc<Snapshot>> {
        self.snapshots.iter().rev().find(|snapshot| snapshot.snapshot_id == id)
    }

    /// The snapshot of the branch or tag called `name`.
    pub fn head(&self, name: &str) -> Option<&Arc<Snapshot>> {
        self.snapshot(self.refs.get(name)?.snapshot_id)
    }

    /// The snapshot of the branch called `name` and its ancestors that have not expired, the newest first.
    pub fn history(&self, name: &str) -> Vec<&Arc<Snapshot>> {
        let mut by_id: HashMap<i64, _> =
            self.snapshots.iter().map(|snapshot| (snapshot.snapshot_id, snapshot)).collect();
        let head = self.refs.get(name).and_then(|head| by_id.remove(&head.snapshot_id));
        std::iter::successors(head, |child| by_id.remove(&child.parent_snapshot_id?)).collect()
    }

    /// The property called `name`, if it has a valid value.
    pub fn property<T: FromStr>(&self, name: &str) -> Option<T> {
        self.properties.get(name)?.trim().parse().ok()
    }

    /// The property called `name` as Iceberg's libraries read a flag: all but `true` is false.
    pub fn flag(&self, name: &str, default: bool) -> bool {
        self.properties.get(name).map_or(default, |value| value.eq_ignore_ascii_case("true"))
    }

    /// The URL of the directory for new files of a `kind`, `data` or `metadata`, with a slash at its end.
    pub fn directory(&self, kind: &str) -> String {
        match self.properties.get(&format!("write.{kind}.path")) {
            Some(path) => format!("{}/", path.trim_end_matches('/')),
            None => format!("{}/{kind}/", self.location.trim_end_matches('/')),
        }
    }
}

fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(value: D) -> Result<T, D::Error> {
    Option::<T>::deserialize(value).map(Option::unwrap_or_default)
}

pub(super) fn damaged(reason: impl std::fmt::Display) -> Error {
    Error::invalid(format!("the table is damaged: {reason}"))
}
