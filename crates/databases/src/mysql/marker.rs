//! The statements for the marker rows of shards.
//!
//! A marker names its owner's connection by a named lock that this connection holds. The connection's id would not do: after a restart of
//! the server it is someone else's.

use super::catalog::quoted;
use super::session::{LOCK_WAIT_TIMEOUT, Session, code};
use super::target::check_engine;
use crate::database::connection::{IDLE_TIMEOUT_S, LOCK_TIMEOUT_S, MARKER_COLUMNS, MarkerRow};
use highwater_core::error::{ErrorKind, Result};
use uuid::Uuid;

/// Code of the error for a connection that has ended.
const NO_SUCH_THREAD: u16 = 1094;

pub(super) fn create_table(session: &mut Session, name: &str) -> Result<()> {
    let found = "SELECT count(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = ?";
    if session.query::<u64>(found, (name,))? != [0] {
        return check_engine(session, name);
    }
    let progress = quoted(name);
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {progress} (pipeline varchar(64), incarnation char(16), sink varchar(255), shard int, \
         checkpoint bigint unsigned, owner bigint NOT NULL, backend varchar(64) NOT NULL, \
         changed datetime NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, \
         PRIMARY KEY (pipeline, incarnation, sink, shard)) ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
    );
    session.run(&create).map_err(|error| match error.kind() {
        ErrorKind::Invalid => error.help(format!(
            "let someone who may do it: {create}; GRANT SELECT, INSERT, UPDATE ON {progress} TO the user"
        )),
        _ => error,
    })
}

/// Returns the markers that name `backend` afterwards.
pub(super) fn claim(
    session: &mut Session,
    progress: &str,
    rows: &str,
    backend: &str,
) -> Result<Option<Vec<MarkerRow>>> {
    let claim = format!("INSERT INTO {progress} {rows} ON DUPLICATE KEY UPDATE owner = owner + 1, backend = {backend}");
    session.run(&format!("SET innodb_lock_wait_timeout = {LOCK_TIMEOUT_S}"))?;
    match session.run(&claim) {
        Err(error) if code(&error) == Some(LOCK_WAIT_TIMEOUT) => return Ok(None),
        claimed => claimed?,
    }
    session.run("SET innodb_lock_wait_timeout = DEFAULT")?;
    read(session, progress, &format!("backend = {backend}")).map(Some)
}

pub(super) fn end_predecessors(session: &mut Session, progress: &str, condition: &str) -> Result<bool> {
    let find = format!(
        "SELECT DISTINCT IS_USED_LOCK(backend) FROM {progress} WHERE {condition} AND IS_USED_LOCK(backend) <> CONNECTION_ID()"
    );
    let connections = session.query::<Option<u64>>(&find, ())?;
    for id in connections.iter().flatten() {
        match session.run(&format!("KILL CONNECTION {id}")) {
            Err(error) if error.kind() == ErrorKind::Invalid => {
                return Err(error.help("GRANT CONNECTION_ADMIN to this user, or use the user that published before"));
            }
            Err(error) if code(&error) != Some(NO_SUCH_THREAD) => return Err(error),
            _ => {}
        }
    }
    Ok(!connections.is_empty())
}

pub(super) fn read(session: &mut Session, progress: &str, condition: &str) -> Result<Vec<MarkerRow>> {
    session.query(&format!("SELECT {MARKER_COLUMNS} FROM {progress} WHERE {condition}"), ())
}

/// Takes a lock with a new name, which lasts as long as the connection, and returns the name as a literal. Also limits the time for which
/// the connection can stall.
pub(super) fn name_connection(session: &mut Session) -> Result<String> {
    let name = format!("'highwater-{}'", Uuid::new_v4());
    session.run_all(&[format!("DO GET_LOCK({name}, 0)"), format!("SET wait_timeout = {IDLE_TIMEOUT_S}")])?;
    Ok(name)
}
