//! Deletes the rows of a table whose keys its new contents lack.
//!
//! A temporary table would need a further privilege. So the server is asked for the rows that have new keys, and their digests are kept in
//! memory. Only values that the server has returned are compared with each other, because it may spell them in its own way.

use super::{SinkConnection, Statement, values_of};
use crate::database::connection::{Change, Definition, Target, Write};
use crate::mysql::catalog::quoted;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use mysql::Value;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The keys that one scan of the table collects for deletion.
const STALE_MAX: usize = 1 << 20;

pub(super) fn delete_other_keys(
    connection: &mut SinkConnection,
    table: &Definition,
    target: &Arc<Target>,
    new: &mut dyn Iterator<Item = Result<Batch>>,
) -> Result<()> {
    let mapping = &target.mapping;
    let value = |index: &usize| {
        let column = &mapping.columns[*index];
        // The bytes of a BIT would not find their row.
        quoted(&column.name) + if column.base == "bit" { " + 0" } else { "" }
    };
    let select = format!("SELECT {} FROM {}", Vec::from_iter(mapping.key.iter().map(value)).join(", "), target.name);

    let lookup = Statement::by_exact_key(&select, mapping);
    let mut seen = HashSet::new();
    for rows in new {
        let keys = values_of(&Write { target: Arc::clone(target), change: Change::Delete, rows: rows? })?;
        connection.query(&lookup, keys, |key| _ = seen.insert(digest(&key)))?;
        table.answers.fetch_add(1, Ordering::Relaxed);
    }

    let deletion = Statement::by_key(&format!("DELETE FROM {}", target.name), mapping, "<=>");
    loop {
        let mut stale = vec![Vec::new(); mapping.key.len()];
        connection.session.for_each_row(&select, (), |key| {
            if stale[0].len() < STALE_MAX && seen.insert(digest(&key)) {
                stale.iter_mut().zip(key).for_each(|(column, value)| column.push(value));
            }
        })?;
        let is_complete = stale[0].len() < STALE_MAX;
        connection.execute(&deletion, stale)?;
        table.answers.fetch_add(1, Ordering::Relaxed);
        if is_complete {
            return Ok(());
        }
    }
}

fn digest(key: &[Value]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    key.iter().for_each(|value| _ = hasher.update(value.as_sql(false).as_bytes()).update(b","));
    let mut digest = [0; 16];
    hasher.finalize_xof().fill(&mut digest);
    digest
}
