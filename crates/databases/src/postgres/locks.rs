//! Finds the session whose lock a sink waits for.

use super::server::Client;
use crate::database::connection::watch::{Holder, Lock};
use highwater_core::error::Result;

/// The head of the queue in which process `{pid}` waits. The start of another role's transaction is NULL without `pg_read_all_stats`.
const HOLDER: &str = "\
WITH RECURSIVE queue(pid) AS (SELECT unnest(pg_blocking_pids({pid})) UNION SELECT unnest(pg_blocking_pids(pid)) FROM queue) \
SELECT pid, usename::text, application_name, extract(epoch FROM now() - xact_start)::int8, \
  (SELECT relation::regclass::text FROM pg_locks WHERE pid = {pid} AND relation IS NOT NULL AND (NOT granted OR locktype = 'tuple') LIMIT 1) \
FROM queue LEFT JOIN pg_stat_activity USING (pid) ORDER BY cardinality(pg_blocking_pids(pid)), xact_start LIMIT 1";

/// The lock that blocks the backend with this `pid`, if any.
pub(super) fn find(client: &Client, pid: &str) -> Result<Option<Lock>> {
    let Some(row) = client.query(&HOLDER.replace("{pid}", pid), &[])?.pop() else { return Ok(None) };
    let pid: i32 = row.get(0);
    let (name, advice) = if pid == 0 {
        ("a prepared transaction".to_owned(), "commit it or roll it back: pg_prepared_xacts lists it".to_owned())
    } else {
        (
            format!("process {pid}"),
            format!("let that transaction finish, or end it with SELECT pg_terminate_backend({pid})"),
        )
    };
    let seconds = row.get::<_, Option<i64>>(3).and_then(|seconds| seconds.try_into().ok());
    let holder = Holder { name, user: row.get(1), application: row.get(2), seconds };
    Ok(Some(Lock { table: row.get(4), holder: Some(holder), advice }))
}
