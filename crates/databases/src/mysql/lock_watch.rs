//! Ends a long query when another session waits for its metadata lock. All later queries of the table would queue behind that session.
//!
//! Without further privileges a user cannot see who waits, so a second connection tries whether the table can still be read.

use super::catalog::{SourceTable, quoted};
use super::server::error_of;
use super::session::LOCK_WAIT_TIMEOUT;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use highwater_core::error::{Error, Result};
use mysql::prelude::Queryable;
use std::time::Duration;
use tracing::warn;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `read`, which takes the rows of a query of `table` from the connection with id `reader`.
pub(super) fn yielding(table: &SourceTable, reader: u32, read: impl FnOnce() -> Result<()>) -> Result<()> {
    std::thread::scope(|scope| {
        let (reading, has_ended) = bounded::<()>(0);
        let watcher = scope.spawn(move || {
            watch(table, reader, &has_ended)
                .inspect_err(|error| warn!(table = table.name, %error, "the snapshot cannot give way to an ALTER"))
        });
        let result = read();
        drop(reading);
        if matches!(watcher.join(), Ok(Ok(true))) {
            return Err(Error::unavailable("the snapshot has given way to a statement that needs the table's lock")
                .help("it begins again; a table with a primary key of integers, texts or dates is read in short queries instead"));
        }
        result
    })
}

/// True if it has ended the reader's connection.
fn watch(table: &SourceTable, reader: u32, has_ended: &Receiver<()>) -> Result<bool> {
    let is_reading = || has_ended.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout);
    if !is_reading() {
        return Ok(false);
    }
    let mut conn = table.server.connect()?;
    conn.query_drop("SET lock_wait_timeout = 1").map_err(error_of)?;
    while is_reading() {
        match conn.query_drop(format!("SELECT 1 FROM {} LIMIT 0", quoted(&table.name))) {
            Err(mysql::Error::MySqlError(refusal)) if refusal.code == LOCK_WAIT_TIMEOUT => {
                return conn.query_drop(format!("KILL CONNECTION {reader}")).map(|()| true).map_err(error_of);
            }
            probed => probed.map_err(error_of)?,
        }
    }
    Ok(false)
}
