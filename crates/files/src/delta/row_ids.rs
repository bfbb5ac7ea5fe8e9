//! Assigns fresh row ids to the files that are appended to a table with row tracking.

use super::files::TableFile;
use super::log::Log;
use crate::lake::DataFile;
use delta_kernel::Version;
use highwater_core::error::Result;
use serde_json::{Value, json};

/// The actions that add `files` in the commit after version `parent`, and raise the table's highest row id.
pub(super) fn add_actions(log: &Log, parent: Version, files: &[TableFile], now_ms: i64) -> Result<Vec<Value>> {
    let snapshot = log.snapshot(Some(parent))?;
    let mut highest = log.kernel.call(|engine| snapshot.get_row_tracking_high_water_mark(engine))?.unwrap_or(-1);
    let mut actions = Vec::new();
    for file in files {
        let mut action = file.add_action(now_ms, true);
        action["add"]["baseRowId"] = json!(highest + 1);
        action["add"]["defaultRowCommitVersion"] = json!(parent + 1);
        highest += file.rows().cast_signed();
        actions.push(action);
    }
    let configuration = json!({"rowIdHighWaterMark": highest}).to_string();
    actions.push(
        json!({"domainMetadata": {"domain": "delta.rowTracking", "configuration": configuration, "removed": false}}),
    );
    Ok(actions)
}
