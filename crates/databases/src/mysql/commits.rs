//! Waits until the transactions before the end of the binary log are visible.
//!
//! The server writes a transaction to the log before it commits it. A snapshot that begins in between lacks the transaction, and so do the
//! changes from the end of the log on. The server counts the transactions in this state, and commits them in the order of the log. So none of
//! them is an earlier one once as many have been logged after that end.

use super::catalog::LogFiles;
use super::server::{error_of, query};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use mysql::prelude::Queryable;
use mysql::{Conn, Row};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const PREPARED_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The codes of errors for a missing privilege; XA RECOVER reports it as a failure of the resource manager, too.
const ACCESS_DENIED: [u16; 2] = [1227, 1401];

/// Waits until all transactions in `log` are committed.
pub(super) fn await_commits(conn: &mut Conn, log: &LogFiles, clock: &dyn Clock) -> Result<()> {
    let (file, position) = log.find(&log.server, log.end()?)?;
    let file = file.replace('\'', "''");
    let mut position = u64::from(position);
    let is_ordered = query::<bool>(conn, "SELECT @@global.binlog_order_commits", ())? == [true];
    let start = clock.monotonic();
    let mut later = 0;
    while committing(conn)? > later {
        if clock.monotonic() - start > TIMEOUT {
            return Err(Error::unavailable("transactions in the binary log are still not committed")
                .help("a snapshot waits for them: see whether the server waits for a semisynchronous replica"));
        }
        clock.sleep(POLL_INTERVAL);
        for event in query::<Row>(conn, &format!("SHOW BINLOG EVENTS IN '{file}' FROM {position} LIMIT 10000"), ())? {
            let kind: String = event.get_opt("Event_type").and_then(Result::ok).unwrap_or_default();
            // the server begins a new file only when the transactions of the last one are committed
            if kind == "Rotate" {
                return Ok(());
            }
            later += usize::from(is_ordered && kind.contains("Gtid"));
            position = event.get_opt("End_log_pos").and_then(Result::ok).unwrap_or(position);
        }
    }
    Ok(())
}

/// Waits until the XA transactions that are prepared now have ended: their rows are logged already, and are not visible yet. A user without
/// the privilege XA_RECOVER_ADMIN sees none.
pub(super) fn await_prepared(conn: &mut Conn, clock: &dyn Clock) -> Result<()> {
    let mut prepared = || match conn.query::<(i64, u32, u32, String), _>("XA RECOVER CONVERT XID") {
        Err(mysql::Error::MySqlError(refusal)) if ACCESS_DENIED.contains(&refusal.code) => Ok(Vec::new()),
        listed => listed.map_err(error_of),
    };
    let (start, mut waiting) = (clock.monotonic(), prepared()?);
    while let Some((.., id)) = waiting.first() {
        if clock.monotonic() - start > PREPARED_TIMEOUT {
            return Err(Error::unavailable(format!(
                "XA transaction {id} is prepared, and a snapshot would miss its rows"
            ))
            .help("commit it or roll it back"));
        }
        clock.sleep(POLL_INTERVAL);
        let still = prepared()?;
        waiting.retain(|transaction| still.contains(transaction));
    }
    Ok(())
}

/// The number of transactions that have a GTID or count as anonymous, and are not committed.
fn committing(conn: &mut Conn) -> Result<usize> {
    let anonymous =
        query::<(String, usize)>(conn, "SHOW GLOBAL STATUS LIKE 'Ongoing_anonymous_transaction_count'", ())?;
    // each GTID is followed by `#` and its thread
    let owned = query::<String>(conn, "SELECT @@global.gtid_owned", ())?.concat();
    Ok(anonymous.iter().map(|(_, count)| count).sum::<usize>() + owned.matches('#').count())
}
