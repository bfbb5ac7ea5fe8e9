//! The splits of a source, each of which is read by the schema of its own version.
//!
//! Their names are all that a checkpoint keeps, so each has the table's id and the next commit to read. A split without a file records that
//! for an empty snapshot, and for commits without rows.

use super::change_feed::Change;
use super::log::{DataFile, Log};
use super::read::{TableColumns, is_vacuumed};
use crate::lake::Consumer;
use crate::lake::read_schema::{ReadSchema, SchemaVersion};
use crate::storage::Location;
use arrow::array::timezone::Tz;
use arrow::datatypes::SchemaRef;
use delta_kernel::{Snapshot, Version};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::ranges::ColumnRanges;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

/// Number of schemas that are cached. Some writers repeat the metadata in every commit.
const SCHEMAS_MAX: usize = 64;

/// The name of a split, as JSON.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SplitName {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<DataFile>,
    #[serde(default, skip_serializing_if = "Change::is_default")]
    pub change: Change,
    /// The version after its own. Before 0.4.0, that after all commits which were found together.
    pub next: Version,
    pub table: String,
    /// None before 0.4.0.
    pub schema: Option<SchemaVersion>,
    /// See [`crate::lake::pruning`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
    /// True in the initial snapshot of an append-only stream, of which a checkpoint may have a part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_divisible: bool,
}

impl SplitName {
    /// The name of a split without a file.
    pub fn new(table: &str, next: Version, schema: &TableSchema) -> SplitName {
        SplitName { next, table: table.to_owned(), schema: Some(schema.read.version.clone()), ..SplitName::default() }
    }

    /// The texts of `names`, followed by `end` unless the last has its position.
    pub fn encode(mut names: Vec<SplitName>, end: SplitName) -> Vec<String> {
        if names.last().is_none_or(|last| last.next != end.next || last.schema != end.schema) {
            names.push(end);
        }
        names.iter().map(|name| serde_json::to_string(name).expect("its keys are strings")).collect()
    }

    pub fn parse(name: &str) -> Result<SplitName> {
        serde_json::from_str(name).map_err(|_| Error::invalid(format!("'{name}' is no split of a Delta table")))
    }
}

/// The schema of some versions of the table.
pub(super) struct TableSchema {
    pub columns: TableColumns,
    pub read: ReadSchema,
}

/// The table that the splits of a source read.
pub(super) struct Scan {
    pub location: Location,
    pub version: Option<Version>,
    pub declared: SchemaRef,
    pub zone: Option<Tz>,
    pub schemas: Mutex<HashMap<SchemaVersion, Arc<TableSchema>>>,
}

impl Scan {
    /// Finds the declared columns in `snapshot`, whose schema is `version`.
    pub fn add_schema(&self, log: &Log, snapshot: &Snapshot, version: &SchemaVersion) -> Result<Arc<TableSchema>> {
        let columns = TableColumns::new(log, snapshot, self.zone)?;
        let latest = || Ok(TableColumns::new(log, &*log.snapshot(self.version)?, None)?.logical);
        let read = ReadSchema::new(version, &columns.logical, &self.declared, &latest)?;
        let schema = Arc::new(TableSchema { columns, read });
        let mut schemas = lock(&self.schemas);
        if schemas.len() >= SCHEMAS_MAX {
            schemas.clear();
        }
        schemas.extend([version, &schema.read.version].map(|version| (version.clone(), Arc::clone(&schema))));
        Ok(schema)
    }

    /// The schema `version`, which the table has had until `commit`.
    pub fn schema(&self, log: &Log, version: &SchemaVersion, commit: Version) -> Result<Arc<TableSchema>> {
        if let Some(schema) = lock(&self.schemas).get(version) {
            return Ok(Arc::clone(schema));
        }
        // a log that was cleaned up lacks its first versions
        for candidate in [version.id.cast_unsigned(), commit, commit + 1] {
            match log.snapshot(Some(candidate)) {
                Err(error) if error.kind() == ErrorKind::Invalid => {}
                snapshot => return self.add_schema(log, &*snapshot?, version),
            }
        }
        self.add_schema(log, &*log.snapshot(self.version)?, version)
    }

    pub fn schema_of(&self, log: &Log, split: &SplitName) -> Result<Arc<TableSchema>> {
        let commit = split.next.saturating_sub(1);
        let version = split.schema.clone().unwrap_or_else(|| SchemaVersion::new(commit.cast_signed()));
        self.schema(log, &version, commit.saturating_sub(split.change.is_of_earlier_version().into()))
    }

    pub fn read(&self, split: &SplitName, ranges: &ColumnRanges, consume: Consumer) -> Result<()> {
        let Some(file) = &split.file else { return Ok(()) };
        let log = Log::open(&self.location)?;
        let schema = self.schema_of(&log, split)?;
        let mapping = schema.read.mapping()?;
        let conditions = schema.read.read_conditions(ranges, &mapping);
        match split.change.read(&log, &schema.columns.project(mapping, &conditions), file, consume) {
            Err(error) if error.kind() != ErrorKind::Unavailable && is_vacuumed(&log, file)? => {
                Err(Error::invalid("the data file or its deletion vector does not exist: has VACUUM deleted it?").help(
                    "start with --accept-gap to continue without its rows, and raise the table's delta.deletedFileRetentionDuration",
                ))
            }
            outcome => outcome,
        }
    }
}
