//! Tries what a table needs of its server, by reading the catalog. No slot, publication or table is created, and no slot is read.

use super::catalog::{Relation, SourceTable};
use super::publication;
use super::server::{Client, Server};
use super::synchronous::expect_named_standbys;
use super::target::{RIGHTS, TableName, UNIQUE, check_rights, describe, for_sink, progress_table, quoted};
use crate::database::connection::Definition;
use highwater_connector::Delivery;
use highwater_connector::probe::Probe;
use highwater_core::error::{Error, Result};

/// Schema `$1`, or else the one in which new tables are created.
const SCHEMA: &str = "SELECT coalesce($1::text, current_schema())";

/// Notes the address and the role in `probe`, and names the role in its advice.
pub(super) fn conclude(server: &Server, probe: &mut Probe) {
    server.describe_in(probe);
    let Some(role) = server.address().ok().and_then(|address| address.config.get_user().map(quoted)) else { return };
    for fix in probe.checks.iter_mut().filter_map(|check| check.fix.as_mut()) {
        *fix = fix.replace("TO the role", &format!("TO {role}")).replace("ROLE …", &format!("ROLE {role}"));
    }
}

fn log_in(server: &Server, name: &TableName, probe: &mut Probe) -> Option<Client> {
    let client = probe.require("log in", server.connect(&name.display()))?;
    let query = "SELECT NOT has_schema_privilege(oid, 'USAGE') FROM pg_namespace WHERE nspname = $1::text";
    match name.0.iter().rev().nth(1).filter(|schema| holds(&client, query, schema).unwrap_or_default()) {
        Some(schema) => {
            let denied = Error::invalid("permission denied")
                .help(format!("GRANT USAGE ON SCHEMA {} TO the role", quoted(schema)));
            probe.require(format!("use schema {schema}"), Err(denied))
        }
        None => Some(client),
    }
}

/// True if `query`, which has one text as its parameter, returns true.
fn holds(client: &Client, query: &str, parameter: &str) -> Result<bool> {
    Ok(client.query(query, &[&parameter])?.first().is_some_and(|row| row.get::<_, Option<bool>>(0) == Some(true)))
}

fn exists(client: &Client, table: &str) -> bool {
    // a schema that the role may not use is an error, which the next query shows
    holds(client, "SELECT to_regclass($1) IS NOT NULL", table).unwrap_or(true)
}

/// Fails unless the role may create table `name`.
fn check_creation(client: &Client, name: &TableName) -> Result<()> {
    let given = name.0.iter().rev().nth(1);
    let schema: Option<String> = client.query(SCHEMA, &[&given])?.first().and_then(|row| row.get(0));
    let schema = schema
        .ok_or_else(|| Error::invalid("the role has no schema in its search_path").help("name one in 'table-name'"))?;
    let query = "SELECT coalesce((SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace WHERE nspname = $1::text), \
        has_database_privilege(current_database(), 'CREATE'))";
    if holds(client, query, &schema)? {
        return Ok(());
    }
    Err(Error::invalid(format!("it does not exist, and this role may not create tables in schema {schema}"))
        .help(format!("create it, or GRANT CREATE ON SCHEMA {} TO the role", quoted(&schema))))
}

pub(super) fn sink(server: &Server, name: &TableName, definition: &Definition, probe: &mut Probe) {
    try_sink(server, name, definition, probe);
    conclude(server, probe);
}

fn try_sink(server: &Server, name: &TableName, definition: &Definition, probe: &mut Probe) {
    let Some(client) = log_in(server, name, probe) else { return };
    let is_standby = holds(&client, "SELECT current_setting($1) = 'on'", "transaction_read_only").unwrap_or_default();
    if is_standby {
        let error = Error::invalid("the server is read-only");
        probe.require::<()>(
            "write",
            Err(error.help("name all hosts in 'url', and add target_session_attrs=read-write")),
        );
    }

    let mut placed = name.clone();
    if definition.creation().is_some() && !exists(&client, &name.sql()) {
        probe.require(format!("create {}", name.display()), check_creation(&client, name));
    } else if let Some(described) = probe.require(format!("find {}", name.display()), describe(&client, name)) {
        placed = described.name.clone();
        let rights = client.query(RIGHTS, &[&placed.sql()]);
        probe.require(
            "write it",
            rights.and_then(|rows| check_rights(&rows, &placed.sql(), !definition.key.is_empty())),
        );
        // a sink that may alter its table adds the columns that are missing
        if definition.creation().is_none() {
            let unique =
                client.query(UNIQUE, &[&placed.sql()]).map(|rows| Vec::from_iter(rows.iter().map(|row| row.get(0))));
            probe.require(
                "fit its columns and its key",
                unique.and_then(|unique: Vec<Vec<String>>| for_sink(described, &unique, definition)),
            );
        }
    }

    if probe.delivery == Delivery::ExactlyOnce {
        probe.require("keep markers in the progress table", check_progress(&client, &placed, definition));
    }
}

fn check_progress(client: &Client, name: &TableName, definition: &Definition) -> Result<()> {
    let progress = progress_table(name, definition)?;
    if !exists(client, &progress) {
        return check_creation(client, &TableName::parse(&progress)?)
            .map_err(|error| error.about(format!("table {progress}")));
    }
    let query = "SELECT bool_and(has_table_privilege($1::text, wanted)) FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE']) AS wanted";
    if holds(client, query, &progress)? {
        return Ok(());
    }
    Err(Error::invalid(format!("this role may not write {progress}"))
        .help(format!("GRANT SELECT, INSERT, UPDATE ON {progress} TO the role")))
}

/// Tries a table that is read: its rows if it has a `snapshot`, and its `changes`.
pub(super) fn source(table: &SourceTable, snapshot: bool, changes: bool, probe: &mut Probe) {
    try_source(table, snapshot, changes, probe);
    conclude(&table.server, probe);
}

fn try_source(table: &SourceTable, snapshot: bool, changes: bool, probe: &mut Probe) {
    let Some(client) = log_in(&table.server, &table.name, probe) else { return };
    let found = probe.require(format!("find {}", table.name.display()), Relation::describe(&client, table));
    let Some(mut relation) = found else { return };
    if snapshot {
        let read = client.query(format!("SELECT FROM {} LIMIT 0", relation.name).as_str(), &[]);
        probe.require(
            "read it",
            read.map_err(|error| error.help(format!("GRANT SELECT ON {} TO the role", relation.name))),
        );
    }
    if !changes {
        return;
    }

    probe.require("have its changes in the log", relation.check_logged(&client, &table.layout));
    probe.require("connect for replication", relation.connect_replication("highwater check"));
    probe.require("not count as a synchronous standby", expect_named_standbys(&client));
    probe.recommend("have a free replication slot", check_free_slot(&client));
    probe.require("publish it", check_publication(&client, table, &relation));
}

fn check_free_slot(client: &Client) -> Result<()> {
    if holds(client, "SELECT count(*) < current_setting($1)::int FROM pg_replication_slots", "max_replication_slots")? {
        return Ok(());
    }
    Err(Error::invalid("all slots are taken, and a first start needs one")
        .help("drop a slot that is not used, or raise max_replication_slots"))
}

/// Fails unless the table has a publication that the pipeline could use, or the role may create one.
fn check_publication(client: &Client, table: &SourceTable, relation: &Relation) -> Result<()> {
    let has_one = publication::exists(client, &relation.publication)?
        || (table.publication.is_none()
            && publication::find_for_table(client, relation, table.layout.retracts)?.is_some());
    let query = "SELECT pg_has_role(relowner, 'USAGE') AND has_database_privilege(current_database(), 'CREATE') FROM pg_class WHERE oid = to_regclass($1)";
    if has_one || holds(client, query, &relation.name)? {
        return Ok(());
    }
    let statement = publication::create_statement(&relation.publication, &[relation], table.layout.retracts);
    Err(Error::invalid("it has no publication, and only its owner with CREATE on the database may make one")
        .help(format!("let the owner run: {statement}")))
}
