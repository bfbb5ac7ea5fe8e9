//! The parts of a manifest that only those of 0.3.0 and earlier have.

use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};

/// The digests of a [`StoredLineage`](crate::manifest::StoredLineage) in a manifest of 0.3.0. They were computed from printed text and
/// cannot be computed again, so they only show which parts of a lineage were known, and which states were alike.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Digests {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) rows: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) keys: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) keys_of_state: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) latest_query: String,
    /// True if the manifest had no lineages, so that its translation has assumed this one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_assumed: bool,
}

/// One table of a stored state, without its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredTable {
    /// Its columns.
    pub schema: SchemaRef,
    /// Those by which its rows are partitioned.
    pub keys: Vec<usize>,
}
