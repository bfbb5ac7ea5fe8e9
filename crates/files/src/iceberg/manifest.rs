//! Manifests, which list files, and the manifest list of a snapshot. Both are Avro files.

mod decode;
mod encode;

pub(super) use decode::{read_list, read_manifest};
pub(super) use encode::{ManifestWriter, write_list};

use super::partition::Partition;
use apache_avro::validator::{RecordFieldNameValidator, set_record_field_name_validator};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The field ids of the columns of a position delete file.
pub(super) const FILE_PATH_ID: i32 = 2147483546;
pub(super) const POSITION_ID: i32 = 2147483545;

/// The numbers are those in manifests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Content {
    #[default]
    Data = 0,
    /// A position delete file, or a deletion vector.
    PositionDeletes = 1,
    EqualityDeletes = 2,
}

/// A data file or a delete file, with the numbers that it has inherited from its manifest.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ContentFile {
    pub content: Content,
    pub path: String,
    /// `PARQUET`, `PUFFIN`, `ORC` or `AVRO`.
    pub format: String,
    pub spec_id: i32,
    pub partition: Partition,
    pub rows: i64,
    pub size: i64,
    /// The data sequence number, by which deletes apply. None until the file is committed.
    pub sequence_number: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_row_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equality_ids: Option<Vec<i32>>,
    /// The data file of all its deletes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub referenced_file: Option<String>,
    /// The offset and the size of a deletion vector in its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vector: Option<(i64, i64)>,
    /// Only kept for writing a manifest, and for skipping files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<Details>>,
}

/// The fields of a file that only other readers need. Statistics are by field id.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Details {
    pub column_sizes: BTreeMap<i32, i64>,
    pub value_counts: BTreeMap<i32, i64>,
    pub null_counts: BTreeMap<i32, i64>,
    pub nan_counts: BTreeMap<i32, i64>,
    pub lower_bounds: BTreeMap<i32, Vec<u8>>,
    pub upper_bounds: BTreeMap<i32, Vec<u8>>,
    pub split_offsets: Option<Vec<i64>>,
    pub sort_order_id: Option<i32>,
}

impl ContentFile {
    /// The file without its details, but for the bounds and NULL counts of the columns with these `ids`.
    pub fn keep_statistics(mut self, ids: &[i32]) -> ContentFile {
        if let Some(mut all) = self.details.take().filter(|_| !ids.is_empty()) {
            let kept = self.details.insert(Box::default());
            for id in ids {
                kept.null_counts.extend(all.null_counts.remove_entry(id));
                kept.lower_bounds.extend(all.lower_bounds.remove_entry(id));
                kept.upper_bounds.extend(all.upper_bounds.remove_entry(id));
            }
        }
        self
    }

    /// Identifies the file within its table. Deletion vectors may share a path.
    pub fn id(&self) -> (&str, Option<i64>) {
        (&self.path, self.vector.map(|(offset, _)| offset))
    }
}

/// The numbers are those in manifests, and the indexes of [`Manifest::counts`] in its list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Existing = 0,
    Added = 1,
    /// The file is not in the snapshot.
    Deleted = 2,
}

/// A manifest entry: a data or delete file with its status.
pub(super) struct Entry {
    pub status: Status,
    /// The snapshot that has added the file, or deleted it.
    pub snapshot_id: i64,
    pub file_sequence_number: Option<i64>,
    pub file: ContentFile,
}

/// An entry of a manifest list, `manifest_file` in the specification.
#[derive(Clone, Default)]
pub(super) struct Manifest {
    pub path: String,
    pub size: i64,
    pub spec_id: i32,
    pub has_deletes: bool,
    pub sequence_number: i64,
    pub min_sequence_number: i64,
    pub snapshot_id: i64,
    /// By [`Status`]. Version 1 may leave them out.
    pub counts: Option<[Count; 3]>,
    pub partitions: Option<Vec<PartitionSummary>>,
    pub first_row_id: Option<i64>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Count {
    pub files: i64,
    pub rows: i64,
}

/// The values that one partition field has in a manifest.
#[derive(Clone)]
pub(super) struct PartitionSummary {
    pub contains_null: bool,
    contains_nan: Option<bool>,
    pub lower_bound: Option<Vec<u8>>,
    pub upper_bound: Option<Vec<u8>>,
}

impl Manifest {
    /// The files and rows that are in the snapshot, if they are known.
    pub fn live(&self) -> Option<Count> {
        self.counts
            .map(|[existing, added, _]| Count { files: existing.files + added.files, rows: existing.rows + added.rows })
    }
}

/// Lets the library read the letters beyond ASCII that Java leaves in the names of partition fields. It takes this setting only before it
/// has parsed any schema.
fn accept_any_field_name() {
    struct AnyName;
    impl RecordFieldNameValidator for AnyName {
        fn validate(&self, _name: &str) -> apache_avro::AvroResult<()> {
            Ok(())
        }
    }
    drop(set_record_field_name_validator(Box::new(AnyName)));
}
