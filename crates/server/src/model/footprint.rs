//! What a version of a pipeline reads and writes. Matching these datasets across pipelines gives their dependencies (ADR 83).

use super::freshness::Freshness;
use super::view::{Summary, Version};
use crate::problem::Problem;
use serde::{Deserialize, Serialize};
use std::path::Path;
use utoipa::ToSchema;

/// What a version of a pipeline reads and writes
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Footprint {
    /// A digest of its text and its files, without comments and unused tables
    pub digest: String,
    /// True if a relative path or Python makes it depend on the directory in which it runs
    pub uses_directory: bool,
    /// Its sources and lookup tables, with the columns that it needs. Another pipeline's view is called `pipeline.view`
    pub reads: Vec<Dataset>,
    /// The targets of its sinks
    pub writes: Vec<Dataset>,
    /// Its materialized views
    pub views: Vec<Dataset>,
}

/// A topic, table, path or view, as one pipeline uses it
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Dataset {
    /// Its name in the definition
    pub table: String,
    /// Its connector; empty for a view
    pub connector: String,
    /// Its name in its system, or its absolute path
    pub name: String,
    /// A digest of its system's address; empty for a path and a view
    pub address: String,
    /// The columns that are read or written
    pub columns: Vec<DatasetColumn>,
    /// If it is written: a digest of all that decides which rows it has
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub lineage: String,
    /// If it is written: true if the sink's option `sink.shared` allows other writers
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared: bool,
}

/// A column of a dataset
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatasetColumn {
    /// Its name
    pub name: String,
    /// Its type in SQL
    #[serde(rename = "type")]
    pub data_type: String,
    /// If it is written: a digest of how its values are computed
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub lineage: String,
}

/// A pipeline with what its present version reads and writes
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Deployed {
    /// The pipeline
    pub summary: Summary,
    /// True if a user has stopped or drained it
    pub is_stopped: bool,
    /// Its present version
    pub version: Version,
    /// Null if it was not requested, or if `problem` says why it is not known
    pub footprint: Option<Footprint>,
    /// The reason why a version that was stored without its footprint cannot be planned
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
    /// Absent if it was not requested, or if the pipeline's processes did not answer in time
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness: Option<Freshness>,
}

impl Footprint {
    /// The datasets by which this pipeline reads the `written` one.
    pub fn reads_of<'a>(&'a self, written: &'a Dataset) -> impl Iterator<Item = &'a Dataset> {
        self.reads.iter().filter(|read| read.overlaps(written))
    }

    /// True if this pipeline reads something that `other` writes.
    pub fn reads_from(&self, other: &Footprint) -> bool {
        other.writes.iter().any(|written| self.reads_of(written).next().is_some())
    }

    /// The dataset by which this pipeline writes the same target as `other`.
    pub fn write_to(&self, other: &Dataset) -> Option<&Dataset> {
        self.writes.iter().find(|own| own.address == other.address && own.name == other.name)
    }
}

impl Dataset {
    /// True if both have rows in common: they are the same, or one is a path within the other.
    fn overlaps(&self, other: &Dataset) -> bool {
        let contains = |outer: &str, inner: &str| self.address.is_empty() && Path::new(inner).starts_with(outer);
        self.address == other.address
            && (self.name == other.name || contains(&self.name, &other.name) || contains(&other.name, &self.name))
    }

    /// True for a materialized view.
    pub fn is_view(&self) -> bool {
        self.connector.is_empty()
    }

    /// The column with this `name`, in any case.
    pub fn column(&self, name: &str) -> Option<&DatasetColumn> {
        self.columns.iter().find(|column| column.name.eq_ignore_ascii_case(name))
    }

    /// Its kind and name for messages, such as `topic "orders"`.
    pub fn label(&self) -> String {
        let kind = match self.connector.as_str() {
            "" => "view",
            connector if connector.contains("kafka") => "topic",
            _ if self.address.is_empty() => "path",
            _ => "table",
        };
        format!("{kind} \"{}\"", self.name)
    }
}
