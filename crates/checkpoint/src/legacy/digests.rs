//! The fields of a lineage that 0.3.0 reads and writes.

use highwater_plan::Lineage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The digests of a [`StoredLineage`](crate::manifest::StoredLineage), computed from the printed text of the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Digests {
    pub(crate) rows: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) keys: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) keys_of_state: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) columns: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) latest_query: String,
    /// True if the manifest had no lineages, so that its translation has assumed this one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_assumed: bool,
}

impl Digests {
    /// True if the step had the query with this `lineage`, even if its state was outdated.
    pub(super) fn are_of_query(&self, lineage: &Lineage) -> bool {
        self.rows == lineage.rows || self.latest_query == lineage.rows
    }
}
