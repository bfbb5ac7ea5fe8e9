//! The statements for the marker rows of shards. A marker names its owner's connection by the process id of the backend.
//! Behind a pool that changes with each transaction, so such an owner is known by its `application_name`.

use super::pool::APPLICATION_PATTERN;
use super::server::{Client, has_code};
use crate::database::connection::{IDLE_TIMEOUT_S, LOCK_TIMEOUT_S, MARKER_COLUMNS, MarkerRow, PROGRESS};
use highwater_core::error::{ErrorKind, Result};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

pub(super) fn create_table(client: &Client, progress: &str) -> Result<()> {
    let found = client.query("SELECT to_regclass($1) IS NOT NULL", &[&progress])?;
    if found.first().is_some_and(|row| row.get(0)) {
        return Ok(());
    }
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {progress} (pipeline text, incarnation text, sink text, shard integer, \
         checkpoint bigint, owner bigint NOT NULL, backend integer NOT NULL, changed timestamptz NOT NULL DEFAULT now(), \
         PRIMARY KEY (pipeline, incarnation, sink, shard))"
    );
    // one at a time: of several that create a table at once all but one fail, whatever IF NOT EXISTS says
    let lock = format!("SELECT pg_advisory_xact_lock(hashtext('{PROGRESS}'))");
    client.run(&format!("BEGIN; {lock}; {create}; COMMIT")).map_err(|error| match error.kind() {
        ErrorKind::Invalid => error.help(format!(
            "let someone who may do it: {create}; GRANT SELECT, INSERT, UPDATE ON {progress} TO the role"
        )),
        _ => error,
    })
}

pub(super) fn claim(client: &Client, progress: &str, rows: &str) -> Result<Option<Vec<MarkerRow>>> {
    let claim = format!(
        "INSERT INTO {progress} AS marker {rows} ON CONFLICT (pipeline, incarnation, sink, shard) \
         DO UPDATE SET owner = marker.owner + 1, backend = excluded.backend, changed = now() RETURNING {MARKER_COLUMNS}"
    );
    client.set(&format!("SET lock_timeout TO '{LOCK_TIMEOUT_S}s'"))?;
    let rows = match query(client, &claim) {
        Err(error) if has_code(&error, &SqlState::LOCK_NOT_AVAILABLE) => None,
        rows => Some(rows?),
    };
    // The search for a predecessor reads the same table. If all of that is locked, it has to wait like any other statement.
    client.reset("lock_timeout")?;
    Ok(rows)
}

/// Limits the time for which the connection can stall with locked markers.
pub(super) fn limit_idle_time(client: &Client) -> Result<()> {
    client.set(&format!("SET idle_in_transaction_session_timeout TO '{IDLE_TIMEOUT_S}s'"))
}

pub(super) fn end_predecessors(client: &Client, progress: &str, condition: &str) -> Result<bool> {
    // a row that is being changed names the transaction that does it, and that transaction holds a lock on itself
    let end = format!(
        "SELECT pg_terminate_backend(held.pid) FROM {progress} AS marker \
         JOIN pg_locks AS held ON held.transactionid = marker.xmax AND held.granted AND (held.pid = marker.backend \
           OR held.pid IN (SELECT pid FROM pg_stat_activity WHERE application_name ~ '{APPLICATION_PATTERN}')) \
         WHERE {condition} GROUP BY held.pid"
    );
    let ended = client.query(end.as_str(), &[]).map_err(|error| match error.kind() {
        ErrorKind::Invalid => error.help("GRANT pg_signal_backend to this role, or use the role that published before"),
        _ => error,
    })?;
    Ok(!ended.is_empty())
}

pub(super) fn read(client: &Client, progress: &str, condition: &str) -> Result<Vec<MarkerRow>> {
    query(client, &format!("SELECT {MARKER_COLUMNS} FROM {progress} WHERE {condition}"))
}

fn query(client: &Client, statement: &str) -> Result<Vec<MarkerRow>> {
    let marker = |row: &Row| -> MarkerRow {
        (row.get(0), row.get(1), row.get(2), row.get::<_, Option<i64>>(3).map(i64::cast_unsigned))
    };
    Ok(client.query(statement, &[])?.iter().map(marker).collect())
}
