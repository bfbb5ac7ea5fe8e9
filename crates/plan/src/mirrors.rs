//! The mirrors of a plan that follow the migrations of their databases (ADR 63).

use highwater_connector::catalog::{Catalog, Versions};
use highwater_connector::schema_change::TableSchema;
use highwater_core::error::Result;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Chooses tables as a [`TableFilter`](highwater_connector::catalog::TableFilter) does.
pub type SharedFilter = Arc<dyn Fn(&str, &str, bool) -> bool + Send + Sync>;

/// A mirror, with the catalog as it was when the pipeline was planned.
#[derive(Clone)]
pub struct Mirror {
    /// The prefix of the names of its sources and sinks.
    pub name: String,
    /// The catalog of its database.
    pub catalog: Arc<dyn Catalog>,
    /// Its patterns.
    pub is_wanted: SharedFilter,
    /// The versions of all tables that match them.
    pub versions: Versions,
    /// The tables that are copied, by the names of their sources.
    pub schemas: BTreeMap<String, TableSchema>,
    /// True if dropped tables and columns are dropped in the target, too.
    pub drops: bool,
    /// True if the rows of removed partitions are to stay in the copy.
    pub keeps_removed_rows: bool,
}

impl Mirror {
    /// True if the mirror declares `table`, or may have done so in an earlier plan.
    pub fn declares(&self, table: &str) -> bool {
        table.strip_prefix(&self.name).is_some_and(|rest| rest.starts_with("_from_") || rest.starts_with("_into_"))
    }

    /// Reads the catalog, and describes the first change since the pipeline was planned.
    pub fn find_change(&self) -> Result<Option<String>> {
        let now = self.catalog.versions(self.is_wanted.as_ref())?;
        let changed = self.versions.keys().chain(now.keys()).find(|table| self.versions.get(*table) != now.get(*table));
        Ok(changed.map(|table| {
            let event = match (self.versions.contains_key(table), now.contains_key(table)) {
                (false, _) => "is new",
                (_, false) => "was dropped or renamed",
                _ => "was altered",
            };
            format!("table {}.{} {event}", table.0, table.1)
        }))
    }
}
