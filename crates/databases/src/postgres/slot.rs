//! Replication slots, which keep the server's log for a pipeline.
//!
//! A slot is confirmed only up to the cursor of a committed checkpoint. So one that is ahead of the cursor was moved or
//! replaced by another client, and the server would silently leave changes out.

use super::server::Client;
use super::wire::{Wire, malformed};
use crate::cdc::START_OVER;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_postgres::types::PgLsn;
use tracing::{info, warn};

/// `wal_status`, `two_phase` and `conflicting` came with PostgreSQL 13, 14 and 16, so they are looked up by name.
const STATE: &str = "\
SELECT s.confirmed_flush_lsn, \
  (s.restart_lsn IS NULL OR to_jsonb(s) ->> 'wal_status' = 'lost' OR to_jsonb(s) ->> 'conflicting' = 'true') IS TRUE, \
  (s.plugin = 'pgoutput' AND s.database = current_database()) IS TRUE, s.active_pid, coalesce(a.application_name, ''), \
  (to_jsonb(s) ->> 'two_phase' = 'true') IS TRUE \
FROM pg_replication_slots s LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid WHERE s.slot_name::text = $1";

/// The query for the end of the server's log.
pub(super) const LOG_END: &str =
    "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";

/// Advice for a slot that is created on a standby.
const STANDBY_HELP: &str =
    "a new slot on a standby waits for activity on the primary: run SELECT pg_log_standby_snapshot() there";

/// The time for which a slot that is in use is waited for: the server notices a little late that a reader has gone.
const FREE_TIMEOUT: Duration = Duration::from_secs(10);
const FREE_POLL: Duration = Duration::from_millis(100);

/// A slot, which need not exist.
pub(super) struct Slot<'a> {
    pub client: &'a Client,
    pub name: &'a str,
}

struct State {
    confirmed: u64,
    invalidated: bool,
    /// Process id and application of the connection that reads the slot.
    reader: Option<(i32, String)>,
}

impl Slot<'_> {
    fn state(&self) -> Result<Option<State>> {
        let Some(row) = self.client.query(STATE, &[&self.name])?.pop() else { return Ok(None) };
        if !row.get::<_, bool>(2) {
            let help = format!(
                "if 'url' named another database before, run there: SELECT pg_drop_replication_slot('{}'); else choose another 'slot.name'",
                self.name
            );
            return Err(self.error("is not a pgoutput slot of this database").help(help));
        }
        if row.get::<_, bool>(5) {
            return Err(self
                .error("has the option two_phase, so it sends transactions that may still be rolled back")
                .help("name a slot without that option in 'slot.name', or leave 'slot.name' out"));
        }
        Ok(Some(State {
            confirmed: row.get::<_, Option<PgLsn>>(0).map_or(0, u64::from),
            invalidated: row.get(1),
            reader: row.get::<_, Option<i32>>(3).map(|pid| (pid, row.get(4))),
        }))
    }

    fn error(&self, what: &str) -> Error {
        Error::invalid(format!("replication slot \"{}\" {what}", self.name))
    }

    /// The LSN from which the slot can be read; none if it is missing or invalidated.
    pub(super) fn confirmed(&self) -> Result<Option<u64>> {
        Ok(self.state()?.filter(|state| !state.invalidated).map(|state| state.confirmed))
    }

    /// True if the connection's database has a slot of this name.
    pub(super) fn exists(&self) -> Result<bool> {
        let query = "SELECT FROM pg_replication_slots WHERE slot_name::text = $1 AND database = current_database()";
        Ok(!self.client.query(query, &[&self.name])?.is_empty())
    }

    /// Fails unless the slot has all changes from `offset` on.
    pub(super) fn check(&self, offset: u64) -> Result<()> {
        let what = match self.state()? {
            None => "is gone, as after a failover or a change of 'url'".to_owned(),
            Some(state) if state.invalidated => "was invalidated, as by max_slot_wal_keep_size".to_owned(),
            Some(state) if state.confirmed > offset => {
                format!("was moved to {} by a later checkpoint or another reader", PgLsn::from(state.confirmed))
            }
            Some(_) if log_end(self.client)? < offset => {
                "is on a server whose WAL ends before the checkpoint's position".to_owned()
            }
            Some(_) => return Ok(()),
        };
        let (name, offset) = (self.name, PgLsn::from(offset));
        Err(Error::gap(format!("replication slot \"{name}\" {what}: the changes from {offset} on are lost"))
            .help(format!("{START_OVER}, or skip the lost changes with --accept-gap")))
    }

    /// Creates the slot unless it can be read already. Returns the LSN from which it can be read.
    pub(super) fn ensure(&self, wire: &mut Wire) -> Result<u64> {
        if let Some(confirmed) = self.confirmed()? {
            return Ok(confirmed);
        }
        self.remove()?;
        let (offset, _) = create(wire, self.name, "LOGICAL pgoutput NOEXPORT_SNAPSHOT")?;
        self.enable_failover(wire)?;
        info!(
            slot = self.name,
            "created; the server keeps its log for it until the table leaves the pipeline, or `highwater state rm FILE --all`"
        );
        Ok(offset)
    }

    /// True if a connection is reading the slot.
    pub(super) fn is_active(&self) -> Result<bool> {
        Ok(self.state()?.is_some_and(|state| state.reader.is_some()))
    }

    /// Creates the slot at the position of `original`, which is left as it is.
    pub(super) fn copy_from(&self, original: &Slot) -> Result<()> {
        let query = "SELECT FROM pg_copy_logical_replication_slot($1::text::name, $2::text::name, false)";
        self.client.query(query, &[&original.name, &self.name])?;
        info!(slot = self.name, original = original.name, "created as a copy");
        Ok(())
    }

    /// Lets standbys keep a copy of the slot, which must be inactive. They can from PostgreSQL 17 on.
    pub(super) fn enable_failover(&self, wire: &mut Wire) -> Result<()> {
        let query = "SELECT FROM pg_replication_slots s \
            WHERE slot_name::text = $1 AND to_jsonb(s) ->> 'failover' = 'false' AND NOT pg_is_in_recovery()";
        if self.client.query(query, &[&self.name])?.is_empty() {
            return Ok(());
        }
        wire.run(&format!("ALTER_REPLICATION_SLOT \"{}\" (FAILOVER true)", self.name))
    }

    /// Drops the slot. False if there was none.
    pub(super) fn remove(&self) -> Result<bool> {
        let query = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name::text = $1";
        Ok(!self.client.query(query, &[&self.name])?.is_empty())
    }

    /// Waits until the slot is inactive. A connection of application `own` is an earlier one of this pipeline, and is ended.
    pub(super) fn await_free(&self, own: Option<&str>, clock: &dyn Clock) -> Result<()> {
        let start = clock.monotonic();
        while let Some((pid, application)) = self.state()?.and_then(|state| state.reader) {
            let is_own = Some(application.as_str()) == own;
            if clock.monotonic() - start > FREE_TIMEOUT {
                let error = self.error(&format!("is in use by process {pid} ({application})"));
                return Err(match is_own {
                    true => Error::unavailable(error.message()),
                    false => {
                        error.help("stop that reader; each table that names its slot needs a 'slot.name' of its own")
                    }
                });
            }
            if is_own {
                self.client.query("SELECT pg_terminate_backend($1)", &[&pid])?;
            }
            clock.sleep(FREE_POLL);
        }
        Ok(())
    }
}

/// A new name for a slot that lives as long as its connection.
pub(super) fn temporary_name() -> String {
    format!("highwater_temporary_{:016x}", rand::random::<u64>())
}

/// Creates a slot of this `kind`. Returns its LSN, and the name of the snapshot at that LSN if one is exported.
pub(super) fn create(wire: &mut Wire, name: &str, kind: &str) -> Result<(u64, String)> {
    let is_standby = wire.is_standby();
    if is_standby {
        info!("{STANDBY_HELP}");
    }
    let created = wire.query(&format!("CREATE_REPLICATION_SLOT \"{name}\" {kind}"));
    let [_, offset, snapshot] = created.map_err(|error| match error.kind() {
        ErrorKind::Unavailable if is_standby => error.help(STANDBY_HELP),
        _ => error,
    })?;
    Ok((offset.parse::<PgLsn>().map_err(|_| malformed())?.into(), snapshot))
}

/// Names the transactions that have been writing for some time, because creating a slot waits for them.
pub(super) fn warn_of_open_transactions(client: &Client) -> Result<()> {
    // without the privilege to see its start, a transaction of another role counts once many have begun after it
    let query = "SELECT pid, coalesce(usename::text, ''), coalesce(application_name, '') FROM pg_stat_activity \
        WHERE backend_xid IS NOT NULL AND coalesce(xact_start < now() - interval '2 s', age(backend_xid) > 1000)";
    for row in client.query(query, &[])? {
        let (pid, role, application): (i32, &str, &str) = (row.get(0), row.get(1), row.get(2));
        warn!(pid, role, application, "the start waits for the open transaction of this process on the server");
    }
    Ok(())
}

/// The bytes of the log that the server keeps for each slot of the database. It keeps none for one that was invalidated.
pub(super) fn retained_bytes(client: &Client) -> Result<BTreeMap<String, u64>> {
    let query = "SELECT slot_name::text, restart_lsn FROM pg_replication_slots WHERE database = current_database() AND restart_lsn IS NOT NULL";
    let slots = client.query(query, &[])?;
    let end = log_end(client)?;
    Ok(slots.iter().map(|row| (row.get(0), end.saturating_sub(row.get::<_, PgLsn>(1).into()))).collect())
}

/// The end of the server's log.
pub(super) fn log_end(client: &Client) -> Result<u64> {
    Ok(client.query(LOG_END, &[])?.first().ok_or_else(malformed)?.get::<_, PgLsn>(0).into())
}
