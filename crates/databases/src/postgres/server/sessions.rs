//! Finds out whether a proxy is a pool that shares its sessions, through which no source can work.

use super::{Address, Client};
use crate::postgres::pool::DIRECT_HELP;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::collections::BTreeSet;
use std::sync::Mutex;

/// The number of times that two connections compare their sessions. Other clients of a busy pool can hide the sharing from one comparison.
const COMPARISONS: usize = 10;

/// Fails if the proxy at `address` gives the session of `client` to others, too. `connect` opens another connection.
pub(super) fn expect_own_session(
    client: &Client,
    address: &Address,
    connect: impl FnOnce() -> Result<Client>,
) -> Result<()> {
    static TRIED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let name = format!("{} {:?}", address.location(), address.config.get_user());
    if lock(&TRIED).contains(&name) {
        return Ok(());
    }

    let other = connect()?;
    let own = client.value("SELECT pg_backend_pid()")?;
    for _ in 0..COMPARISONS {
        let held = other.value("BEGIN; SELECT pg_backend_pid()")?;
        let is_shared = held == own || client.value("SELECT pg_backend_pid()")? != own;
        other.run("ROLLBACK")?;
        if is_shared {
            let error = "'url' names a connection pool in transaction mode, such as PgBouncer, but snapshots and changes need a session of their own";
            return Err(Error::invalid(error).help(DIRECT_HELP));
        }
    }
    lock(&TRIED).insert(name);
    Ok(())
}
