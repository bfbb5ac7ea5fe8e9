//! The mirrors of a plan that follow the migrations of their databases (ADR 63).

use crate::Target;
use highwater_connector::Sink;
use highwater_connector::catalog::{Catalog, TABLE_VERSION, Versions, qualified};
use highwater_connector::mirror_copy::MirrorCopy;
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
    /// The tables that cannot be read, by schema and name, each with the name under which it is set aside.
    pub unreadable: BTreeMap<(String, String), String>,
    /// The copies that are set aside because their targets have refused them.
    pub refused: Vec<RefusedCopy>,
    /// True if dropped tables and columns are dropped in the target, too.
    pub drops: bool,
    /// True if the rows of removed partitions are to stay in the copy.
    pub keeps_removed_rows: bool,
}

/// A copy that is left out of the plan until its target accepts it, or its table is migrated further.
#[derive(Clone)]
pub struct RefusedCopy {
    /// See [`digest_of`].
    pub digest: String,
    /// The pipeline's name for the table that would be read.
    pub source: String,
    /// The sink through which the target is asked again.
    pub sink: Arc<dyn Sink>,
    /// That target.
    pub target: Target,
    /// True if it is meant to have other writers.
    pub is_shared: bool,
}

/// A digest of the table's definition and of the options of its `copy`. A target's refusal holds as long as it stays the same.
pub fn digest_of(copy: &MirrorCopy) -> String {
    let mut hasher = blake3::Hasher::new();
    let version = copy.from.get(TABLE_VERSION.name).map_or("", |option| &option.text);
    hasher.update(format!("{}\0{version}\0", copy.sink).as_bytes());
    for column in &copy.table.columns {
        hasher.update(format!("{}\0{}\0", column.name, crate::state::encode_type(&column.data_type)).as_bytes());
    }
    for (name, option) in &copy.into {
        hasher.update(format!("{name}\0{}\0", option.text).as_bytes());
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

impl Mirror {
    /// True if the mirror declares `table`, or may have done so in an earlier plan.
    pub fn declares(&self, table: &str) -> bool {
        table.strip_prefix(&self.name).is_some_and(|rest| rest.starts_with("_from_") || rest.starts_with("_into_"))
    }

    /// Reads the catalog, and describes the first change that needs another plan.
    pub fn find_change(&self) -> Result<Option<String>> {
        Ok(self.find_change_in(&self.catalog.versions(self.is_wanted.as_ref())?))
    }

    /// Describes the first change in the versions `now` that needs another plan. Tables that cannot be read have no steps, so they
    /// may come, change and go.
    pub fn find_change_in(&self, now: &Versions) -> Option<String> {
        // A table that was set aside may have left a copy, which is to be dropped with it, or which another table waits for.
        let readable = self.versions.values().filter(|(_, has_obstacle)| !has_obstacle).count();
        let minds_drops = self.drops || self.schemas.len() < readable;
        self.versions.keys().chain(now.keys()).find_map(|table| {
            let event = match (self.versions.get(table), now.get(table)) {
                (None | Some((_, true)), Some((_, true))) => return None,
                (Some((_, true)), None) if !minds_drops => return None,
                (planned, present) if planned == present => return None,
                (None, _) => "is new",
                (_, None) => "was dropped or renamed",
                _ => "was altered",
            };
            Some(format!("table {} {event}", qualified(table)))
        })
    }
}
