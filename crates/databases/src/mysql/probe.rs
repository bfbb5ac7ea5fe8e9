//! Tries what a table needs of its server. Statements that would write are only prepared, and the binary log is not read.

use super::catalog::{LogFiles, Relation, SourceTable, quoted};
use super::server::{RESPONSE_TIMEOUT, Server, query};
use super::session::{NO_SUCH_TABLE, Session, code};
use super::target::for_sinks;
use crate::database::connection::{Definition, PROGRESS, Target};
use highwater_connector::Delivery;
use highwater_connector::probe::Probe;
use highwater_core::error::{Error, Result};
use mysql::Conn;

/// True if table `name` is known to be missing.
fn is_missing(session: &mut Session, name: &str) -> bool {
    session.prepare(&format!("SELECT 1 FROM {}", quoted(name))).is_err_and(|error| code(&error) == Some(NO_SUCH_TABLE))
}

/// The server checks the privileges of a statement when it is prepared.
fn check_creation(session: &mut Session, name: &str) -> Result<()> {
    let prepared = session.prepare(&format!("CREATE TABLE {} (id INT PRIMARY KEY)", quoted(name)));
    prepared.map_err(|error| error.help("create the table, or GRANT CREATE on the database to the user"))
}

/// Tries a table that is written. `check_privileges` prepares the statements of the sink.
pub(super) fn sink(
    server: &Server,
    definition: &Definition,
    check_privileges: fn(&mut Session, &Target) -> Result<()>,
    probe: &mut Probe,
) {
    server.describe_in(probe);
    let name = &definition.name;
    let Some(mut session) = probe.require("log in", Session::open(server, name, RESPONSE_TIMEOUT)) else { return };
    if definition.creation().is_some() && is_missing(&mut session, name) {
        probe.require(format!("create table {name}"), check_creation(&mut session, name));
    } else {
        let described = for_sinks(&mut session, &[definition]).and_then(|mut targets| targets.remove(0));
        let need = format!("find table {name} with its columns and its key");
        // a sink that may alter its table adds the columns that are missing
        let target = if definition.creation().is_some() {
            probe.recommend(need, described)
        } else {
            probe.require(need, described)
        };
        if let Some(target) = target {
            probe.require("write it", check_privileges(&mut session, &target));
        }
    }

    if probe.delivery == Delivery::ExactlyOnce {
        probe.require(
            "keep markers in the progress table",
            check_progress(&mut session, definition.progress.as_deref().unwrap_or(PROGRESS)),
        );
    }
}

fn check_progress(session: &mut Session, name: &str) -> Result<()> {
    if is_missing(session, name) {
        return check_creation(session, name);
    }
    let table = quoted(name);
    let prepared = session.prepare(&format!(
        "INSERT INTO {table} (shard) SELECT shard FROM {table} AS old ON DUPLICATE KEY UPDATE shard = 0"
    ));
    prepared.map_err(|error| {
        error.help(format!("GRANT SELECT, INSERT, UPDATE and, unless it exists, CREATE ON {table} TO the user"))
    })
}

/// Tries a table that is read: its rows, and its `changes`.
pub(super) fn source(table: &SourceTable, changes: bool, probe: &mut Probe) {
    table.server.describe_in(probe);
    let Some(mut conn) = probe.require("log in", table.server.connect()) else { return };
    let Some(relation) = probe.require(format!("find table {}", table.name), Relation::describe(&mut conn, table))
    else {
        return;
    };
    probe.require("read it", query::<i64>(&mut conn, &format!("SELECT 1 FROM {} LIMIT 0", quoted(&table.name)), ()));
    if !changes {
        return;
    }

    probe.require(
        "have its changes in the log",
        relation.check_server(&mut conn).and_then(|()| relation.check_logged(&table.layout)),
    );
    probe.require("list the files of the log", LogFiles::list(&mut conn));
    probe.recommend("read the log", check_replication(&mut conn));
}

/// Reading the log would register a replica, so the grants are looked at. Those of a role that is not active are not among them.
fn check_replication(conn: &mut Conn) -> Result<()> {
    let is_enough = |grant: &String| {
        grant.contains(" ON *.* ")
            && ["ALL PRIVILEGES", "REPLICATION SLAVE", "REPLICATION REPLICA"].iter().any(|name| grant.contains(name))
    };
    if query::<String>(conn, "SHOW GRANTS", ())?.iter().any(is_enough) {
        return Ok(());
    }
    Err(Error::invalid("the user's grants do not show REPLICATION SLAVE")
        .help("GRANT REPLICATION SLAVE ON *.* TO the user"))
}
