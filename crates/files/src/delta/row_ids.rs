//! Assigns fresh row ids to the files that are added to a table with row tracking.
//!
//! A file keeps its ids when it gets a deletion vector. Rows that are replaced or rewritten get new ones, which the protocol allows as
//! long as the commit does not claim to have preserved them.

use super::files::TableFile;
use super::log::{Log, RowIds};
use crate::lake::DataFile;
use delta_kernel::Version;
use highwater_core::error::Result;
use serde_json::{Value, json};

/// Gives ids to those `files` that lack them, in the commit after version `parent`. Returns the action that raises the table's highest id.
pub(super) fn assign(log: &Log, parent: Version, files: &mut [TableFile]) -> Result<Option<Value>> {
    let mut new = files.iter_mut().filter(|file| file.add.row_ids.base_row_id.is_none()).peekable();
    if new.peek().is_none() {
        return Ok(None);
    }
    let snapshot = log.snapshot(Some(parent))?;
    let mut highest = log.kernel.call(|engine| snapshot.get_row_tracking_high_water_mark(engine))?.unwrap_or(-1);
    for file in new {
        *file =
            file.with_row_ids(RowIds { base_row_id: Some(highest + 1), default_row_commit_version: Some(parent + 1) });
        highest += file.rows().cast_signed();
    }
    let configuration = json!({"rowIdHighWaterMark": highest}).to_string();
    Ok(Some(
        json!({"domainMetadata": {"domain": "delta.rowTracking", "configuration": configuration, "removed": false}}),
    ))
}
