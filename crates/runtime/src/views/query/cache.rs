//! The plans of recent queries. Dashboards repeat theirs, and planning costs more than a small query does.
//!
//! Views keep their columns for as long as a pipeline runs, so no entry becomes stale.

use arrow::datatypes::Schema;
use highwater_core::error::poison::lock;
use highwater_plan::views::{PreparedQuery, QueryOptions};
use std::sync::{Arc, Mutex};

const ENTRIES_MAX: usize = 64;

/// Longer queries are not cached.
const SQL_BYTES_MAX: usize = 4096;

/// The results of planning.
pub struct PlanCache {
    pub plans: Lru<Arc<PreparedQuery>>,
    /// Texts with placeholders, and the types of these.
    pub parameters: Lru<(String, Schema)>,
}

impl Default for PlanCache {
    fn default() -> Self {
        PlanCache { plans: Lru(Mutex::default()), parameters: Lru(Mutex::default()) }
    }
}

/// Entries with the options that they were planned with, the most recently used first.
pub struct Lru<T>(Mutex<Vec<(QueryOptions, T)>>);

impl<T> Lru<T> {
    /// The first result that `matches` gives for an entry with these `options`.
    pub fn find<R>(&self, options: &QueryOptions, matches: impl Fn(&T) -> Option<R>) -> Option<R> {
        let mut entries = lock(&self.0);
        let mut candidates = entries.iter().enumerate().filter(|(_, (own, _))| own == options);
        let (index, found) = candidates.find_map(|(index, (_, entry))| Some((index, matches(entry)?)))?;
        entries[..=index].rotate_right(1);
        Some(found)
    }

    /// Adds the `entry` for the query `sql`.
    pub fn insert(&self, sql: &str, options: &QueryOptions, entry: T) {
        if sql.len() <= SQL_BYTES_MAX {
            let mut entries = lock(&self.0);
            entries.truncate(ENTRIES_MAX - 1);
            entries.insert(0, (options.clone(), entry));
        }
    }
}
