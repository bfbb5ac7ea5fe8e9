//! Finds the snapshots that readers of a branch could see. A transaction may commit several, and publishes only its last.
//!
//! The metadata does not name transactions, but has two logs:
//!
//! - `snapshot-log` lists the snapshots that were current in `main`. The specification leaves out those inside a transaction, but
//!   PyIceberg lists them, too.
//! - `metadata-log` has the times of the latest versions of the metadata. A snapshot was visible if one of them falls between its time and
//!   that of its child. Some catalogs keep no such log.
//!
//! A snapshot that neither log shows to be visible is read together with its child. That may skip a state, but never invents one.

use crate::iceberg::metadata::{MAIN, METADATA_LOG, Metadata, Snapshot};
use crate::iceberg::snapshot::COMMIT_ID;
use serde_json::Value;
use std::collections::HashMap;

/// Keys in the summaries of the writers whose entries in `snapshot-log` were all visible: Highwater, and Iceberg's Java library.
const TRUSTED_WRITERS: [&str; 4] = [COMMIT_ID, "iceberg-version", "spark.app.id", "flink.job-id"];

/// See the module.
pub(super) struct Transactions {
    /// The time at which each snapshot in `snapshot-log` became current. Empty for other branches than `main`.
    current_since_ms: HashMap<i64, i64>,
    /// The time of the first of them. Expiry removes older entries.
    log_start_ms: Option<i64>,
    /// The times in `metadata-log`, ascending.
    versions_ms: Vec<i64>,
}

impl Transactions {
    pub fn of(metadata: &Metadata, branch: &str) -> Transactions {
        let log = if branch == MAIN { metadata.snapshot_log.as_slice() } else { &[] };
        let versions = metadata.others.get(METADATA_LOG).and_then(Value::as_array).into_iter().flatten();
        let mut versions_ms: Vec<i64> = versions.filter_map(|version| version["timestamp-ms"].as_i64()).collect();
        versions_ms.sort_unstable();
        Transactions {
            current_since_ms: log.iter().map(|change| (change.snapshot_id, change.timestamp_ms)).collect(),
            log_start_ms: log.first().map(|change| change.timestamp_ms),
            versions_ms,
        }
    }

    /// True if readers could see `snapshot` before its `child` replaced it.
    pub fn was_visible(&self, snapshot: &Snapshot, child: &Snapshot) -> bool {
        let is_logged = self.current_since_ms.contains_key(&snapshot.snapshot_id);
        if !is_logged && self.log_start_ms.is_some_and(|start| start <= snapshot.timestamp_ms) {
            return false;
        }
        let is_trusted = TRUSTED_WRITERS.iter().any(|key| snapshot.summary.contains_key(*key));
        let [since, until] = [snapshot, child]
            .map(|own| self.current_since_ms.get(&own.snapshot_id).copied().unwrap_or(own.timestamp_ms));
        let is_covered = self.versions_ms.first().is_some_and(|oldest| *oldest <= since);
        if is_trusted && (is_logged || !is_covered) {
            return true;
        }
        self.versions_ms.iter().any(|version| (since..until).contains(version))
    }
}
