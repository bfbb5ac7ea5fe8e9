//! The data files of a table that is written: their actions in the log, and their deletion vectors.

use super::log::{DataFile, Log, RowIds};
use super::read::{Projection, Selection, read_rows};
use crate::lake::{self, Consumer, Deleted, Positions, Signature, deletion_vectors};
use arrow::datatypes::SchemaRef;
use delta_kernel::Snapshot;
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// The first byte of a file of deletion vectors.
const VECTORS_VERSION: u8 = 1;

/// A data file with the number of its rows, which is 0 if its statistics do not have it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TableFile {
    pub add: Arc<DataFile>,
    rows: u64,
}

/// The fields of a file's statistics that a deletion vector concerns.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Statistics {
    num_records: Option<u64>,
    tight_bounds: Option<bool>,
}

impl Statistics {
    fn parse(text: Option<&str>) -> Statistics {
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The statistics `text` of a file with `rows` rows, for when some are deleted. It is edited as text, because decimals must keep all
    /// their digits.
    fn with_wide_bounds(text: Option<&str>, rows: u64) -> String {
        const TIGHT: &str = r#""tightBounds":true"#;
        const WIDE: &str = r#""tightBounds":false"#;
        let Statistics { num_records, tight_bounds } = Statistics::parse(text);
        match (text.filter(|_| num_records.is_some()), tight_bounds) {
            (Some(text), Some(false)) => text.to_owned(),
            (Some(text), None) => text.replacen('{', &format!("{{{WIDE},"), 1),
            (Some(text), Some(true)) if text.matches(TIGHT).count() == 1 => text.replace(TIGHT, WIDE),
            _ => format!(r#"{{"numRecords":{rows},{WIDE}}}"#),
        }
    }
}

impl TableFile {
    pub fn new(file: DataFile) -> TableFile {
        TableFile { rows: Statistics::parse(file.stats.as_deref()).num_records.unwrap_or(0), add: Arc::new(file) }
    }

    pub fn add_action(&self, now_ms: i64, data_change: bool) -> Value {
        let mut add = self.action(data_change);
        add["modificationTime"] = json!(now_ms);
        add["stats"] = json!(self.add.stats);
        json!({"add": add})
    }

    pub fn remove_action(&self, now_ms: i64, data_change: bool) -> Value {
        let mut remove = self.action(data_change);
        remove["deletionTimestamp"] = json!(now_ms);
        remove["extendedFileMetadata"] = json!(true);
        json!({"remove": remove})
    }

    fn action(&self, data_change: bool) -> Value {
        let DataFile { path, size, partition_values, deletion_vector, row_ids, .. } = self.add.as_ref();
        let mut action =
            json!({"path": path, "partitionValues": partition_values, "size": size, "dataChange": data_change});
        if let Some(vector) = deletion_vector {
            action["deletionVector"] = vector.clone();
        }
        if let Some(first) = row_ids.base_row_id {
            action["baseRowId"] = json!(first);
            action["defaultRowCommitVersion"] = json!(row_ids.default_row_commit_version);
        }
        action
    }

    pub fn with_row_ids(&self, row_ids: RowIds) -> TableFile {
        TableFile { add: Arc::new(DataFile { row_ids, ..DataFile::clone(&self.add) }), rows: self.rows }
    }

    /// This file, which has `rows` rows, with another deletion vector.
    fn with_vector(&self, rows: u64, vector: Value) -> TableFile {
        let stats = Some(Statistics::with_wide_bounds(self.add.stats.as_deref(), rows));
        TableFile {
            add: Arc::new(DataFile { deletion_vector: Some(vector), stats, ..DataFile::clone(&self.add) }),
            rows,
        }
    }
}

impl lake::DataFile for TableFile {
    fn path(&self) -> &str {
        &self.add.path
    }

    fn partition(&self) -> String {
        json!(self.add.partition_values).to_string()
    }

    fn size(&self) -> u64 {
        self.add.size
    }

    fn rows(&self) -> u64 {
        self.rows
    }

    fn deleted_count(&self) -> u64 {
        self.add.deletion_vector.as_ref().and_then(|vector| vector["cardinality"].as_u64()).unwrap_or(0)
    }

    fn deletes_version(&self) -> String {
        let vector = self.add.deletion_vector.as_ref();
        vector.map(|vector| format!("{}@{}", vector["pathOrInlineDv"], vector["offset"])).unwrap_or_default()
    }

    /// Release 0.3.0 did not escape the names of directories. A compaction by delta-rs duplicates the rows of such a file.
    fn has_unsafe_path(&self) -> bool {
        !self.add.path.is_ascii()
    }
}

/// Reads the `columns` of all rows of `file`.
pub(super) fn read(
    log: &Log,
    table: &Snapshot,
    file: &TableFile,
    columns: &SchemaRef,
    consume: Consumer,
) -> Result<()> {
    read_rows(log, &Projection::new(log, table, columns)?, &file.add, &Selection::AllBut(&Positions::new()), consume)
}

/// Writes one file with the deletion vectors of all `files`. Its name is prescribed, so its directory has the signature.
pub(super) fn write_vectors(log: &Log, signature: &Signature, files: &[Deleted<TableFile>]) -> Result<Vec<TableFile>> {
    let id = uuid::Uuid::new_v4();
    let mut content = vec![VECTORS_VERSION];
    let with_vector = |Deleted { file, rows, positions }: &Deleted<TableFile>| {
        let offset = content.len();
        let size = deletion_vectors::append(positions, &mut content) - deletion_vectors::FRAME_BYTES;
        let vector = json!({
            "storageType": "u",
            "pathOrInlineDv": format!("{}{}", signature.as_str(), z85::encode(id)),
            "offset": offset,
            "sizeInBytes": size,
            "cardinality": positions.len(),
        });
        file.with_vector(*rows, vector)
    };
    let files = files.iter().map(with_vector).collect();
    let key = format!("{}{}/deletion_vector_{id}.bin", log.directory, signature.as_str());
    log.storage.upload(&key, &mut content.as_slice(), content.len() as u64)?;
    Ok(files)
}
