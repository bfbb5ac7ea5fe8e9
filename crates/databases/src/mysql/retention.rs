//! The time for which a server keeps its binary log. Unlike a replication slot, a reader does not prolong it.

use super::server::query;
use mysql::Conn;
use tracing::warn;

/// Advice for a log that is purged too early.
pub(super) const KEEP_LONGER: &str = "the server must keep its log for longer than a snapshot or a stop takes: raise binlog_expire_logs_seconds, \
    or on Amazon RDS and Aurora CALL mysql.rds_set_configuration('binlog retention hours', 168)";

const SECONDS_MIN: u64 = 6 * 3600;

/// Amazon's own setting, which replaces the server's. With NULL, files are purged as soon as possible.
const RDS_SECONDS: &str = "SELECT CAST(coalesce(value, 0) * 3600 AS UNSIGNED) FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";

const SERVER: &str = "SELECT @@basedir LIKE '/rdsdbbin/%', @@global.binlog_expire_logs_seconds";

/// Warns if the log may be purged during a snapshot.
pub(super) fn warn_if_short(conn: &mut Conn) {
    // other servers lack the table, and a user may not be allowed to read it
    let of_rds = query::<u64>(conn, RDS_SECONDS, ()).unwrap_or_default().pop();
    let (is_rds, seconds) = query::<(bool, u64)>(conn, SERVER, ()).unwrap_or_default().pop().unwrap_or_default();
    match of_rds.or((seconds > 0 && !is_rds).then_some(seconds)) {
        Some(seconds) if seconds < SECONDS_MIN => warn!("the binary log is kept for only {seconds} s; {KEEP_LONGER}"),
        None if is_rds => warn!("this user cannot read for how long the binary log is kept; {KEEP_LONGER}"),
        _ => {}
    }
}
