//! The two sides of a table that `CREATE MIRROR` copies.

use crate::catalog::CatalogTable;
use crate::{CONNECTOR, OptionText, Options, SHARED};
use std::collections::BTreeMap;

/// A mirrored table and its copy.
#[derive(Debug, Clone)]
pub struct MirrorCopy {
    /// The table, with the columns that are copied and their types in the pipeline.
    pub table: CatalogTable,
    /// The pipeline's name for the table that reads it, without quotes.
    pub source: String,
    /// The pipeline's name for the table that writes the copy, without quotes.
    pub sink: String,
    /// The options of `source` under Highwater's names. References to secrets are not resolved.
    pub from: BTreeMap<String, OptionText>,
    /// The options of `sink`, in the same form.
    pub into: BTreeMap<String, OptionText>,
}

impl MirrorCopy {
    /// The options of its sink.
    pub fn sink_options(&self) -> Options {
        Options::new(self.into.clone())
    }

    /// True if the copy is meant to have other writers.
    pub fn is_shared(&self) -> bool {
        self.into.contains_key(SHARED.name) && self.sink_options().flag(&SHARED).unwrap_or_default()
    }

    /// The reason why the copy cannot be compared with its source and repaired, if there is one.
    pub fn comparison_obstacle(&self) -> Option<String> {
        let has = |name: &str, value: &str| self.from.get(name).is_some_and(|option| option.text == value);
        let mut connectors = [&self.from, &self.into].into_iter().filter_map(|side| side.get(CONNECTOR.name));
        if let Some(other) = connectors.find(|name| name.text != "postgres" && name.text != "mysql") {
            return Some(format!("connector '{}' cannot be compared, only 'postgres' and 'mysql' can", other.text));
        }
        if self.table.key.is_empty() {
            return Some("it has no primary key".to_owned());
        }
        let is_partial = has("scan.changes", "inserts")
            || has("scan.startup.mode", "latest-offset")
            || has("scan.truncate", "ignore");
        is_partial.then(|| "its options leave some changes out, so the copy is not meant to be equal".to_owned())
    }
}
