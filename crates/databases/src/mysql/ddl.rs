//! Definitions of tables in both directions: those of the server in Highwater's types, and a sink's table in the server's.

use super::TABLE_NAME;
use super::catalog::quoted;
use super::server::{RESPONSE_TIMEOUT, Server};
use super::session::{Session, code};
use super::target::columns;
use crate::database::at_start;
use crate::database::creation::{Creation, is_plain_type};
use crate::database::mapping::{Column, Storage};
use arrow::datatypes::{DataType, TimeUnit};
use highwater_connector::catalog::{CatalogColumn, CatalogTable};
use highwater_connector::{Context, Options};
use highwater_core::error::{Error, Result};
use highwater_format::declared::same_name;
use std::collections::BTreeMap;
use tracing::info;

const KEY: &str = "\
SELECT column_name FROM information_schema.statistics WHERE table_schema = DATABASE() AND table_name = ? AND index_name = 'PRIMARY' \
ORDER BY seq_in_index";

/// The columns of a table whose texts have another character set than those of a created table.
const CHARACTER_SETS: &str = "\
SELECT column_name, character_set_name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = ? \
AND character_set_name <> 'utf8mb4'";

/// The collation that tells all texts apart, also by blanks at their end, as MySQL or MariaDB calls it.
const EXACT_COLLATION: &str = "SELECT collation_name FROM information_schema.collations WHERE collation_name IN ('utf8mb4_0900_bin', 'utf8mb4_nopad_bin') ORDER BY 1 DESC";

/// The longest name of a table or a column.
const NAME_CHARACTERS: usize = 64;

/// The code of the error that a column exists already.
const DUPLICATE_COLUMN: u16 = 1060;

fn connect(options: &Options, table: &str, context: &Context) -> Result<Session> {
    let server = Server::read(options)?;
    at_start(context.clock.as_ref(), || Session::open(&server, table, RESPONSE_TIMEOUT))
}

/// The table that `options` name.
pub(super) fn table(options: &Options, context: &Context) -> Result<CatalogTable> {
    let name = options.required(&TABLE_NAME)?;
    let mut session = connect(options, name, context)?;
    read_table(&mut session, String::new(), name.to_owned()).map_err(|error| error.within(&session.place))
}

fn read_table(session: &mut Session, database: String, name: String) -> Result<CatalogTable> {
    let key: Vec<String> = session.query(KEY, (&name,))?;
    let character_sets = BTreeMap::<String, String>::from_iter(session.query(CHARACTER_SETS, (&name,))?);
    let columns = columns(session, &name, false)?;
    Ok(catalog_table(database, name, columns, key, &character_sets))
}

/// Describes a table. `character_sets` has those of its columns that are not utf8mb4.
pub(super) fn catalog_table(
    database: String,
    name: String,
    columns: Vec<Column>,
    key: Vec<String>,
    character_sets: &BTreeMap<String, String>,
) -> CatalogTable {
    let column = |column: Column| {
        // a key on a TEXT or BLOB has a prefix, which the copy would lack
        let has_prefix = key.contains(&column.name) && (column.base.ends_with("text") || column.base.ends_with("blob"));
        let is_portable = is_plain_type(&column.type_name) && !has_prefix && column.base != "timestamp";
        let native_type = match (column.base.as_str(), character_sets.get(&column.name)) {
            // the copy would round a time if the column here gets more digits
            ("time" | "datetime", _) => format!("{}(6)", column.base),
            // lengths are limited in bytes. A key keeps the collation of the created table.
            (_, Some(set)) if !key.contains(&column.name) => format!("{} character set {set}", column.type_name),
            _ => column.type_name.clone(),
        };
        CatalogColumn {
            data_type: type_for(&column),
            native_type: is_portable.then_some(native_type),
            name: column.name,
        }
    };
    let stored = columns.into_iter().filter(|column| !column.is_generated || key.contains(&column.name));
    CatalogTable { schema: database, option_value: name.clone(), name, columns: stored.map(column).collect(), key }
}

/// The type that holds all values of `column`.
fn type_for(column: &Column) -> DataType {
    use DataType as T;
    match (&column.storage, column.base.as_str()) {
        // a TIME may be negative, or longer than a day
        (_, "time") | (Storage::Scalar(T::Decimal256(..)), _) => T::Utf8,
        (_, "timestamp") => T::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
        (_, "bit") if column.type_name != "bit(64)" => T::Int64,
        (Storage::Scalar(T::UInt8), _) => T::Int16,
        (Storage::Scalar(T::UInt16), _) | (_, "year") => T::Int32,
        (Storage::Scalar(T::UInt32), _) => T::Int64,
        (Storage::Scalar(T::UInt64), _) => T::Decimal128(20, 0),
        (Storage::Scalar(data_type), _) => data_type.clone(),
        _ => T::Utf8,
    }
}

/// Refuses the names that the server cannot give to `table` or its columns.
pub(super) fn check_names(table: &str, creation: &Creation) -> Result<()> {
    let is_refused = |name: &&str| {
        name.chars().count() > NAME_CHARACTERS
            || name.ends_with(|letter: char| letter.is_ascii_whitespace())
            || name.contains(|letter: char| letter.len_utf8() > 3)
    };
    if let Some(name) = creation.names().chain([table]).find(is_refused) {
        return Err(Error::invalid(format!("MySQL does not accept the name \"{name}\"")).help(format!(
            "a name has at most {NAME_CHARACTERS} characters, none beyond U+FFFF, and no space at its end"
        )));
    }
    for (index, name) in creation.names().enumerate() {
        if let Some(other) = creation.names().take(index).find(|other| same_name(other, name)) {
            return Err(Error::invalid(format!("MySQL cannot tell the columns \"{other}\" and \"{name}\" apart"))
                .help("give one of them another name"));
        }
    }
    Ok(())
}

/// Creates `tables`, each of which comes with its name, and with its comment as a literal.
pub(super) fn create(session: &mut Session, tables: &[(&str, &Creation, String)]) -> Result<()> {
    const TABLES_PER_REQUEST: usize = 50;
    for tables in tables.chunks(TABLES_PER_REQUEST) {
        let exact: Vec<String> = session.query(EXACT_COLLATION, ())?;
        let collation = exact.first().map_or("utf8mb4_bin", String::as_str);
        let options = format!("ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE {collation}");
        let mut statements = Vec::new();
        for (table, creation, comment) in tables {
            info!(table, "creating the table");
            statements.push(format!(
                "CREATE TABLE IF NOT EXISTS {} {} {options} COMMENT = {comment}",
                quoted(table),
                creation.elements(quoted)
            ));
        }
        session.run_all(&statements)?;
    }
    Ok(())
}

/// Adds the columns that are not among the `existing` ones to `table`.
pub(super) fn add_columns(session: &mut Session, table: &str, creation: &Creation, existing: &[String]) -> Result<()> {
    for column in creation.missing(existing, quoted) {
        match session.run(&format!("ALTER TABLE {} ADD COLUMN {column}", quoted(table))) {
            // another process was first
            Err(error) if code(&error) == Some(DUPLICATE_COLUMN) => {}
            added => added.map(|()| info!(table, column, "added"))?,
        }
    }
    Ok(())
}
