//! Removes the old rows of a table in the transaction that writes its new contents (ADR 76).
//!
//! `DELETE` keeps the table's identity, grants, indexes and views. Unlike `TRUNCATE`, it is a part of the transaction in MySQL, and lets
//! readers go on in PostgreSQL.

use super::connection::{Change, Connection, Definition, Target, Write};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The temporary table with the keys that the new contents lack.
const STALE: &str = "highwater_stale_keys";

/// The rows that one statement deletes, so that it stays clear of its timeout.
const DELETED_MAX: u64 = 200_000;

/// Deletes the rows of `target` that make way for the `new` ones.
///
/// If a foreign key or a trigger notices deletions, the rows whose keys come back stay, and are updated. Otherwise a cascade would take the
/// rows of other tables with it.
pub(super) fn delete_old_rows(
    connection: &mut dyn Connection,
    table: &Definition,
    target: &Target,
    new: impl Iterator<Item = Result<Batch>>,
) -> Result<()> {
    if target.lacks_key || !connection.notices_deletions(table)? {
        return delete_where(connection, table, target, "TRUE");
    }

    let mapping = &target.mapping;
    let key =
        Vec::from_iter(mapping.key.iter().map(|column| connection.quote(&mapping.columns[*column].name))).join(", ");
    connection.copy_keys(&target.name, &key, STALE)?;
    let stale = Arc::new(Target { name: STALE.to_owned(), ..target.clone() });
    for rows in new {
        connection.apply(&[Write { target: Arc::clone(&stale), change: Change::Delete, rows: rows? }])?;
        table.answers.fetch_add(1, Ordering::Relaxed);
    }
    delete_where(connection, table, target, &format!("({key}) IN (SELECT {key} FROM {STALE})"))
}

fn delete_where(connection: &mut dyn Connection, table: &Definition, target: &Target, condition: &str) -> Result<()> {
    // A statement misses the rows that others change meanwhile, and waiting for one that finds none would let them prolong this forever.
    while connection.delete_some(&target.name, condition, DELETED_MAX)? > DELETED_MAX / 2 {
        table.answers.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
