//! Removes the old rows of a table in the transaction that writes its new contents (ADR 76).
//!
//! `DELETE` keeps the table's identity, grants, indexes and views. Unlike `TRUNCATE`, it is a part of the transaction in MySQL, and lets
//! readers go on in PostgreSQL.

use super::connection::{Connection, Definition, Target};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The rows that one statement deletes, so that it stays clear of its timeout.
const DELETED_MAX: u64 = 200_000;

/// Deletes the rows of `target` that make way for the `new` ones.
///
/// The rows whose keys come back stay, and are updated, unless deleting them is known to do no harm. It could cascade into other tables, or
/// lose the values of columns that the sink does not write.
pub(super) fn delete_old_rows(
    connection: &mut dyn Connection,
    table: &Definition,
    target: &Arc<Target>,
    mut new: impl Iterator<Item = Result<Batch>>,
) -> Result<()> {
    let is_harmless = target.writes_all_columns && connection.shows_all_dependents();
    if target.lacks_key || (is_harmless && !connection.notices_deletions(table)?) {
        return delete_where(connection, table, target, "TRUE");
    }
    connection.delete_other_keys(table, target, &mut new)
}

/// Deletes the rows of `target` that meet `condition`.
pub fn delete_where(
    connection: &mut dyn Connection,
    table: &Definition,
    target: &Target,
    condition: &str,
) -> Result<()> {
    // A statement misses the rows that others change meanwhile, and waiting for one that finds none would let them prolong this forever.
    while connection.delete_some(&target.name, condition, DELETED_MAX)? > DELETED_MAX / 2 {
        table.answers.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
