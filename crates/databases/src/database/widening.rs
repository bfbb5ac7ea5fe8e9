//! Lets a table that a sink has created follow the types of its definition.
//!
//! A comment marks the tables that follow. A sink with `sink.auto-create` gives it to a table that has none, and whose columns are as the
//! sink would create them. That covers the tables of 0.4.0, which left no mark. A table whose owner has chosen other types never gets it,
//! so no column is altered unless the definition has changed since. The copies of mirrors [follow their sources](super::alter) instead.

use super::connection::{Connection, Definition, Target};
use super::creation::Creation;
use super::mapping::Mapping;
use super::narrow::{created_type, is_declared_wider, retype_statement, wider_type};
use highwater_connector::schema_change::type_names::is_wider;
use highwater_core::error::{ErrorKind, Result};
use tracing::{debug, info, warn};

const COMMENT: &str = "Highwater widens these columns to fit the sink that writes them.";

/// Widens the columns of `tables` where that is allowed, and returns their `targets` as they are then.
pub(super) fn follow_definitions(
    connection: &mut dyn Connection,
    tables: &[&Definition],
    targets: Vec<Result<Target>>,
) -> Result<Vec<Result<Target>>> {
    let needs_comments = tables.iter().any(|table| table.creation().is_some() && !table.is_copy());
    let comments = if needs_comments { connection.comments(tables)? } else { vec![String::new(); tables.len()] };
    let follow = |((table, comment), target): ((&&Definition, String), Result<Target>)| {
        if table.is_copy() { target } else { follow_definition(connection, table, &comment, target?) }
    };
    Ok(tables.iter().zip(comments).zip(targets).map(follow).collect())
}

fn follow_definition(
    connection: &mut dyn Connection,
    table: &Definition,
    comment: &str,
    mut target: Target,
) -> Result<Target> {
    if let Some(creation) = table.creation() {
        let is_marked = comment.contains(COMMENT);
        let is_new = comment.is_empty() && is_as_created(&target.mapping, creation);
        if is_new {
            mark(connection, &target)?;
        }
        if is_marked && widen(table, creation, &target)? {
            target = connection.describe(&[table])?.remove(0)?;
        }
        if (is_marked || is_new) && !target.unwritten.is_empty() {
            warn!(
                "{}: the definition does not have the columns {:?}, so they keep their old values and are NULL in new rows; if one was \
                 renamed, copy its values to the new column, and drop it",
                table.place(connection),
                target.unwritten
            );
        }
    }
    Ok(target)
}

/// The type that `creation` has for column `index`, if that is wider than the column's.
fn wanted_wider<'a>(mapping: &Mapping, index: usize, creation: &'a Creation) -> Option<&'a str> {
    let column = &mapping.columns[index];
    let wanted = creation.type_of(&column.name)?;
    let is_declared = wanted == created_type(mapping, index);
    (is_wider(wanted, &column.type_name) || (is_declared && is_declared_wider(mapping, index))).then_some(wanted)
}

/// True if nothing shows that someone else has chosen the declared columns.
fn is_as_created(mapping: &Mapping, creation: &Creation) -> bool {
    mapping.columns.iter().enumerate().all(|(index, column)| {
        let Some(wanted) = creation.type_of(&column.name) else { return false };
        let is_narrow = wanted == created_type(mapping, index) && wider_type(mapping, index).is_some();
        let is_other =
            is_narrow || wanted_wider(mapping, index, creation).is_some() || is_wider(&column.type_name, wanted);
        !is_other && !column.has_default && (!column.is_not_null || mapping.key.contains(&index))
    })
}

/// Gives the table its comment. If that is locked or another user's, the sink runs without, and the next start tries again.
fn mark(connection: &mut dyn Connection, target: &Target) -> Result<()> {
    connection.begin()?;
    connection.limit_lock_waits()?;
    let statement = connection.comment_statement(target, COMMENT);
    if let Err(error) = connection.run(&statement) {
        debug!(table = target.name, %error, "cannot mark the table as one that follows its definition");
        return connection.run("ROLLBACK");
    }
    connection.run("COMMIT")
}

/// Widens the columns whose types have become wider in the definition. Returns true if it has altered the table.
fn widen(table: &Definition, creation: &Creation, target: &Target) -> Result<bool> {
    let mapping = &target.mapping;
    // MySQL would drop a default that someone has added.
    let plain = (0..mapping.columns.len()).filter(|index| !mapping.columns[*index].has_default);
    let types =
        Vec::from_iter(plain.filter_map(|index| Some((index, wanted_wider(mapping, index, creation)?.to_owned()))));
    let Some(alterer) = table.alterer.as_ref().filter(|_| !types.is_empty()) else { return Ok(false) };
    let statement = retype_statement(&target.name, &target.mapping, &types);
    info!("the table follows its definition: {statement}");
    match (alterer.connect)().and_then(|mut ddl| ddl.run(&statement)) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error.about(statement)),
        Err(error) => Err(error.about(format!("the table cannot follow its definition: {statement}")).help(
            "remove the obstacle, such as a view on the column, until the next start has altered the table; or declare the former types",
        )),
    }
}
