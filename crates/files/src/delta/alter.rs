//! Alters a table so that it fits a declaration.

use super::files::TableFile;
use super::layout::Declaration;
use super::log::Log;
use super::read::{Projection, Selection, deleted_rows, read_rows};
use super::schema::TableDefinition;
use crate::file::upload::Parts;
use crate::lake::TableLayout;
use crate::lake::columns::convert_exactly;
use crate::lake::evolution::SchemaEditor;
use arrow::datatypes::Schema;
use delta_kernel::SnapshotRef;
use highwater_connector::schema_change::SchemaChange;
use highwater_core::error::Result;
use highwater_core::time::Clock;
use serde_json::Value;
use std::sync::Arc;
use tracing::info;

/// The actions of the next commit that the table of `snapshot` needs after a mirror's `changes`; none if it fits.
///
/// Renames and drops have a commit of their own, so a rewrite finds every old column under its name.
pub(super) fn next_actions(
    log: &Log,
    snapshot: &SnapshotRef,
    declaration: &Declaration,
    changes: &[SchemaChange],
    clock: &Arc<dyn Clock>,
) -> Result<Vec<Value>> {
    let present = declaration.definition(snapshot)?;
    let migrated = declaration.migrated(&present, changes)?;
    let converted = declaration.converted(&migrated, changes)?;
    let extended = declaration.extended(&converted)?;
    // Nothing is changed in a table that would be refused.
    declaration.expected_layout(&extended)?;
    let now_ms = clock.wall() / 1000;
    let files =
        || log.files(Arc::clone(snapshot), false).map(|files| Vec::from_iter(files.into_iter().map(TableFile::new)));
    let deleted = if changes.contains(&SchemaChange::DeleteRows) { files()? } else { Vec::new() };
    if !deleted.is_empty() {
        return Ok(deleted.iter().map(|file| file.remove_action(now_ms, true)).collect());
    }
    let next = if migrated == present { extended } else { migrated };
    let changed = next.actions().into_iter().zip(present.actions()).filter(|(new, old)| new != old);
    let mut actions: Vec<Value> = changed.map(|(new, _)| new).collect();
    if next.needs_rewrite {
        let old = files()?;
        info!(table = log.storage.url(&log.directory), files = old.len(), "rewriting the table for its new definition");
        let new = rewrite_all(log, snapshot, &old, declaration, &next, converted.needs_rewrite, clock)?;
        actions.extend(old.iter().map(|file| file.remove_action(now_ms, false)));
        actions.extend(new.iter().map(|file| file.add_action(now_ms, false)));
    }
    Ok(actions)
}

/// Writes the rows of `files` with the types and the partitions of `next`. If it `converts` columns, their values are checked first.
fn rewrite_all(
    log: &Log,
    snapshot: &SnapshotRef,
    files: &[TableFile],
    declaration: &Declaration,
    next: &TableDefinition,
    converts: bool,
    clock: &Arc<dyn Clock>,
) -> Result<Vec<TableFile>> {
    let columns = Arc::new(Schema::new(TableDefinition::of(snapshot)?.fields()?));
    let projection = Projection::new(log, snapshot, &columns)?;
    let given = if converts { Arc::new(Schema::new(next.fields()?)) } else { columns };
    let layout = Arc::new(declaration.layout_for_rewrite(snapshot, given.fields(), next)?);
    let mut parts = Parts::new(Arc::clone(&layout) as _, Some(declaration.rolling.clone()), clock);
    let mut written = Vec::new();
    let mut upload =
        |parts: &mut Parts| parts.upload_complete(|part| layout.store(part).map(|file| written.push(file)));
    for file in files {
        let deleted = deleted_rows(log, file.add.deletion_vector.as_ref())?;
        read_rows(log, &projection, &file.add, &Selection::AllBut(&deleted), &mut |rows| {
            parts.write(&if converts { convert_exactly(&rows, &given)? } else { rows })?;
            upload(&mut parts)
        })?;
    }
    parts.close_all()?;
    upload(&mut parts)?;
    Ok(written)
}
