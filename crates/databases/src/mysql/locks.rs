//! Finds the session whose lock a sink waits for, and interrupts a sink's statement.
//!
//! A user sees the state of its own connections, which shows a wait for a table. A wait for a row, and the holder of either lock, take
//! further privileges. So each query here may fail, and then less is known.

use super::session::Session;
use crate::database::connection::watch::{Holder, Lock};
use highwater_core::error::Result;

const STATE: &str = "SELECT id, state FROM information_schema.processlist WHERE id = {id}";

const WAITS_FOR_ROW: &str =
    "SELECT 1 FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = {id} AND trx_state = 'LOCK WAIT'";

/// The connection that holds a row, and the table: in MySQL, and in MariaDB.
const ROW_HOLDERS: [&str; 2] = [
    "SELECT holder.trx_mysql_thread_id, held.object_name FROM performance_schema.data_lock_waits waits \
     JOIN information_schema.innodb_trx waiter ON waiter.trx_id = waits.requesting_engine_transaction_id \
     JOIN information_schema.innodb_trx holder ON holder.trx_id = waits.blocking_engine_transaction_id \
     LEFT JOIN performance_schema.data_locks held ON held.engine_lock_id = waits.blocking_engine_lock_id AND held.engine = waits.engine \
     WHERE waiter.trx_mysql_thread_id = {id} ORDER BY holder.trx_started LIMIT 1",
    "SELECT holder.trx_mysql_thread_id, held.lock_table FROM information_schema.innodb_lock_waits waits \
     JOIN information_schema.innodb_trx waiter ON waiter.trx_id = waits.requesting_trx_id \
     JOIN information_schema.innodb_trx holder ON holder.trx_id = waits.blocking_trx_id \
     LEFT JOIN information_schema.innodb_locks held ON held.lock_id = waits.blocking_lock_id \
     WHERE waiter.trx_mysql_thread_id = {id} ORDER BY holder.trx_started LIMIT 1",
];

/// The same for a metadata lock. A lock that others can share is in the way only of an ALTER, behind which the sink waits.
const TABLE_HOLDERS: [&str; 1] = [
    "SELECT holder.processlist_id, held.object_name FROM performance_schema.metadata_locks wanted \
     JOIN performance_schema.threads waiter ON waiter.thread_id = wanted.owner_thread_id \
     JOIN performance_schema.metadata_locks held ON held.object_type = wanted.object_type AND held.object_schema <=> wanted.object_schema \
       AND held.object_name <=> wanted.object_name AND held.lock_status = 'GRANTED' AND held.owner_thread_id <> wanted.owner_thread_id \
     JOIN performance_schema.threads holder ON holder.thread_id = held.owner_thread_id \
     WHERE waiter.processlist_id = {id} AND wanted.lock_status = 'PENDING' AND holder.processlist_id IS NOT NULL \
     ORDER BY coalesce(holder.processlist_state, '') LIKE 'Waiting for%lock', \
       held.lock_type IN ('SHARED_READ', 'SHARED_WRITE', 'INTENTION_EXCLUSIVE'), holder.processlist_time DESC LIMIT 1",
];

const USER: &str = "SELECT user FROM information_schema.processlist WHERE id = {id}";
const APPLICATION: &str = "SELECT attr_value FROM performance_schema.session_connect_attrs WHERE processlist_id = {id} AND attr_name = 'program_name'";

/// `trx_started` is in the time zone of the server's machine.
const SECONDS: &str = "SELECT timestampdiff(SECOND, trx_started, convert_tz(now(), '+00:00', 'SYSTEM')) \
    FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = {id}";

/// An expression for the id of the connection of `session`. It is NULL on any other server, to which a proxy may lead.
pub(super) fn session(session: &mut Session) -> Option<String> {
    const SERVER: &str = "md5(concat(@@hostname, ':', @@port))";
    let (id, server) = session.query::<(u64, String)>(&format!("SELECT CONNECTION_ID(), {SERVER}"), ()).ok()?.pop()?;
    Some(format!("IF({SERVER} = '{server}', {id}, NULL)"))
}

/// The id and the state of the connection `waiter`, if this server has it.
fn state(probe: &mut Session, waiter: &str) -> Result<Option<(u64, Option<String>)>> {
    Ok(probe.query(&STATE.replace("{id}", waiter), ())?.pop())
}

/// The answer to a `query` about connection `id`, if this user gets one.
fn ask<T: mysql::prelude::FromRow>(probe: &mut Session, query: &str, id: u64) -> Option<T> {
    probe.query(&query.replace("{id}", &id.to_string()), ()).ok()?.pop()
}

/// The lock that blocks the connection `waiter`, if any.
pub(super) fn find(probe: &mut Session, waiter: &str) -> Result<Option<Lock>> {
    let Some((waiter, state)) = state(probe, waiter)? else { return Ok(None) };
    let holders = if state.is_some_and(|state| state.starts_with("Waiting for") && state.ends_with("lock")) {
        &TABLE_HOLDERS[..]
    } else if ask::<u8>(probe, WAITS_FOR_ROW, waiter).is_some() {
        &ROW_HOLDERS[..]
    } else {
        return Ok(None);
    };
    let Some((id, table)) = holders.iter().find_map(|query| ask::<(u64, Option<String>)>(probe, query, waiter)) else {
        let advice = "look for it with SHOW PROCESSLIST; it is named here if the performance schema records locks, \
                      and the user has PROCESS and SELECT ON performance_schema.*";
        return Ok(Some(Lock { table: None, holder: None, advice: advice.to_owned() }));
    };
    let holder = Holder {
        name: format!("connection {id}"),
        user: ask(probe, USER, id),
        application: ask(probe, APPLICATION, id),
        seconds: ask(probe, SECONDS, id),
    };
    Ok(Some(Lock { table, holder: Some(holder), advice: format!("let that session finish, or end it with KILL {id}") }))
}

/// Ends the statement of the connection `waiter`, whose transaction stays open.
pub(super) fn interrupt(probe: &mut Session, waiter: &str) -> Result<()> {
    state(probe, waiter)?.map_or(Ok(()), |(id, _)| probe.run(&format!("KILL QUERY {id}")))
}
