//! Publications, which tell the server whose changes to send.
//!
//! Unless the table names one, each table has a publication of its own, which is dropped when it leaves the pipeline. A comment on the
//! publication names the table's [own slot](super::stream::Stream::slot), and is the proof that Highwater has made it.
//!
//! The *shared* publication of a table, `highwater_TABLE_OID`, serves any number of slots. The table's owner creates it
//! for roles that may not. Earlier versions created it themselves, so it counts as Highwater's if the role owns it.

use super::catalog::{Relation, SourceTable};
use super::server::{Client, Server, has_code};
use super::target::quoted;
use highwater_connector::Owner;
use highwater_core::error::{Error, Result};
use postgres_protocol::escape::escape_literal;
use std::collections::BTreeSet;
use tokio_postgres::error::SqlState;
use tracing::{info, warn};

/// The comment on a slot's publication, up to the name of the slot.
pub(super) const MADE_FOR: &str = "Made by Highwater for replication slot ";

/// The comment on publication `p`.
pub(super) const COMMENT: &str = "coalesce(obj_description(p.oid, 'pg_publication'), '')";

/// True if `p` is the shared publication of the table with oid `$1`, as Highwater has made it.
pub(super) const IS_SHARED: &str = "\
(p.pubname ~ ('^highwater_[a-z0-9_]*_' || $1::oid || '(_inserts)?$') AND pg_get_userbyid(p.pubowner) = current_user \
  AND NOT p.puballtables AND NOT EXISTS (SELECT FROM pg_publication_rel o WHERE o.prpubid = p.oid AND o.prrelid <> $1::oid))";

/// True if `p` is a publication of a temporary slot. Those of further tables have a number behind the name of the slot.
const IS_TEMPORARY: &str = "p.pubname ~ '^highwater_temporary_[0-9a-f]{16}(_[0-9]+)?$'";

/// The length of a temporary slot's name, which is the prefix of the names of its publications.
const TEMPORARY_SLOT_LENGTH: usize = "highwater_temporary_".len() + 16;

/// The name of the publication of `slot`. A slot that the user has `named` may have a namesake among the user's publications.
pub(super) fn name_for_slot(slot: &str, named: bool) -> String {
    if !named {
        return slot.to_owned();
    }
    format!("highwater_{}", Owner::new("", "slot", slot).as_str())
}

fn first_name(client: &Client, query: &str, parameter: &str) -> Result<Option<String>> {
    Ok(client.query(query, &[&parameter])?.first().map(|row| row.get(0)))
}

pub(super) fn exists(client: &Client, name: &str) -> Result<bool> {
    Ok(first_name(client, "SELECT pubname::text FROM pg_publication WHERE pubname = $1::text::name", name)?.is_some())
}

/// The publication that Highwater has made for `slot`.
pub(super) fn find_for_slot(client: &Client, slot: &str) -> Result<Option<String>> {
    let query = "SELECT p.pubname::text FROM pg_description d JOIN pg_publication p ON p.oid = d.objoid \
        WHERE d.classoid = 'pg_publication'::regclass AND d.description = $1";
    first_name(client, query, &format!("{MADE_FOR}{slot}"))
}

/// True if publication `name` exists and has no comment, as after somebody has dropped it and created it again.
fn is_made_by_hand(client: &Client, name: &str) -> Result<bool> {
    let query =
        format!("SELECT p.pubname::text FROM pg_publication p WHERE p.pubname = $1::text::name AND {COMMENT} = ''");
    Ok(first_name(client, &query, name)?.is_some())
}

/// The oldest publication of the table that Highwater has made for a lasting slot, for a reader that may create none.
pub(super) fn find_for_table(client: &Client, relation: &Relation, retracts: bool) -> Result<Option<String>> {
    let query = format!(
        "SELECT p.pubname::text FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid \
         WHERE r.prrelid = $1 AND starts_with({COMMENT}, $2) AND (p.pubupdate OR NOT $3) AND NOT {IS_TEMPORARY} ORDER BY p.oid"
    );
    Ok(client.query(&query, &[&relation.oid, &MADE_FOR, &retracts])?.first().map(|row| row.get(0)))
}

pub(super) fn create_statement(name: &str, relations: &[&Relation], retracts: bool) -> String {
    let mut options = format!("publish = '{}'", if retracts { "insert, update, delete, truncate" } else { "insert" });
    if relations.iter().any(|relation| relation.kind == "p") {
        options.push_str(", publish_via_partition_root = true");
    }
    // also for a table without generated columns, so that one can be added
    if retracts && relations[0].publishes_generated_columns() {
        options.push_str(", publish_generated_columns = stored");
    }
    let tables: BTreeSet<String> = relations.iter().map(|relation| format!("ONLY {}", relation.name)).collect();
    format!("CREATE PUBLICATION {} FOR TABLE {} WITH ({options})", quoted(name), Vec::from_iter(tables).join(", "))
}

/// Creates the publication that `relations` name, unless it exists.
pub(super) fn ensure_named(client: &Client, relations: &[&Relation], retracts: bool) -> Result<()> {
    let name = &relations[0].publication;
    if exists(client, name)? {
        return Ok(());
    }
    let statement = create_statement(name, relations, retracts);
    match client.run(&statement) {
        Ok(()) => info!(publication = name, "created"),
        // another pipeline created it concurrently
        Err(_) if exists(client, name)? => {}
        Err(error) => return Err(advise_owner(error, &statement)),
    }
    Ok(())
}

/// Creates the publication `name` for `slot`, unless a suitable one is left from an earlier run, and lets `relation` use it.
/// False if the role may not, so that `relation` keeps the shared publication.
pub(super) fn ensure_for_slot(
    client: &Client,
    relation: &mut Relation,
    table: &SourceTable,
    slot: &str,
    name: &str,
) -> Result<bool> {
    let retracts = table.layout.retracts;
    let mut statements = Vec::new();
    if let Some(earlier) = find_for_slot(client, slot)? {
        let suitable = "SELECT FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid \
            WHERE p.pubname = $1::text::name AND r.prrelid = $2 AND p.pubinsert AND $3 = ALL (ARRAY[p.pubupdate, p.pubdelete, p.pubtruncate])";
        if !client.query(suitable, &[&earlier, &relation.oid, &retracts])?.is_empty() {
            relation.publication = earlier;
            return Ok(true);
        }
        statements.push(drop_statement(&earlier));
    } else if is_made_by_hand(client, name)? {
        statements.push(drop_statement(name));
    }
    statements.push(create_statement(name, &[relation], retracts));
    let comment = escape_literal(&format!("{MADE_FOR}{slot}"));
    statements.push(format!("COMMENT ON PUBLICATION {} IS {comment}", quoted(name)));
    // The slot that is created next flushes the log, so the commits of a thousand tables need not each wait for the disk.
    match client.run(&format!("SET LOCAL synchronous_commit TO off; {}", statements.join("; "))) {
        Ok(()) => info!(publication = name, "created"),
        // another generation created it concurrently
        Err(_) if statements.len() == 2 && find_for_slot(client, slot)?.is_some() => {}
        Err(error) if is_forbidden(&error) && exists(client, &relation.publication)? => return Ok(false),
        Err(error) => return Err(advise_owner(error, &create_statement(&relation.publication, &[relation], retracts))),
    }
    name.clone_into(&mut relation.publication);
    Ok(true)
}

/// True if the role lacks a privilege, or if the server is a standby.
fn is_forbidden(error: &Error) -> bool {
    has_code(error, &SqlState::INSUFFICIENT_PRIVILEGE) || has_code(error, &SqlState::READ_ONLY_SQL_TRANSACTION)
}

/// The source of an error that the table's owner mends by this statement.
#[derive(Debug)]
struct OwnersStatement(String);

impl std::fmt::Display for OwnersStatement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "this role may not run {}", self.0)
    }
}

impl std::error::Error for OwnersStatement {}

fn advise_owner(error: Error, statement: &str) -> Error {
    let advice = if has_code(&error, &SqlState::READ_ONLY_SQL_TRANSACTION) {
        "the server is a standby; let the table's owner run on the primary"
    } else if is_forbidden(&error) {
        "let the table's owner run"
    } else {
        return error;
    };
    error.help(format!("{advice}: {statement}")).caused_by(OwnersStatement(statement.to_owned()))
}

/// The first of `errors`. If it advises a statement that creates a publication, it gets those of the others, too.
pub(super) fn with_all_statements(errors: Vec<Error>) -> Option<Error> {
    let statement =
        |error: &Error| Some(std::error::Error::source(error)?.downcast_ref::<OwnersStatement>()?.0.clone());
    let (first, others) = errors.split_first()?;
    let Some(advice) = first.advice().filter(|_| statement(first).is_some()) else { return Some(first.clone()) };
    let all: Vec<String> = [advice.to_owned()].into_iter().chain(others.iter().filter_map(statement)).collect();
    Some(first.clone().help(all.join("; ")))
}

pub(super) fn drop_statement(name: &str) -> String {
    format!("DROP PUBLICATION IF EXISTS {}", quoted(name))
}

/// Drops the publications that killed runs without checkpoints have left. A run that is alive has its slot or, until that is
/// created, a connection of the same name.
pub(super) fn drop_abandoned(client: &Client) -> Result<()> {
    let query = format!(
        "SELECT p.pubname::text FROM pg_publication p WHERE {IS_TEMPORARY} AND {COMMENT} = $1 || p.pubname::text \
         AND pg_has_role(p.pubowner, 'USAGE') AND NOT pg_is_in_recovery() \
         AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name::text = left(p.pubname::text, {TEMPORARY_SLOT_LENGTH})) \
         AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = left(p.pubname::text, {TEMPORARY_SLOT_LENGTH}))"
    );
    for row in client.query(&query, &[&MADE_FOR])? {
        let publication: &str = row.get(0);
        match client.run(&drop_statement(publication)) {
            Ok(()) => info!(publication, "dropped: the run that made it has ended"),
            Err(error) => warn!(publication, %error, "cannot drop the publication of a run that has ended"),
        }
    }
    Ok(())
}

/// The publication of a temporary slot. The server has no temporary publications, so this drops it.
pub(super) struct TemporaryPublication {
    pub server: Server,
    pub name: String,
}

impl Drop for TemporaryPublication {
    fn drop(&mut self) {
        let statement = drop_statement(&self.name);
        let subject = format!("publication {}", self.name);
        if let Err(error) = self.server.connect(&subject).and_then(|client| client.run(&statement)) {
            warn!(%error, "{subject} is left on the server; run there: {statement}");
        }
    }
}
