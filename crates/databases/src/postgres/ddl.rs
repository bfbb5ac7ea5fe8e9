//! Definitions of tables in both directions: those of the server in Highwater's types, and a sink's table in the server's.

use super::TABLE_NAME;
use super::server::{Client, Server};
use super::target::{TableName, describe, quoted};
use crate::database::creation::{Creation, is_plain_type};
use crate::database::mapping::{Column, Storage};
use arrow::datatypes::{DataType, TimeUnit};
use highwater_connector::catalog::{CatalogColumn, CatalogTable};
use highwater_connector::{Context, Options};
use highwater_core::error::{Error, Result};
use tracing::info;

/// The columns of the replica identity index of table `$1`, or else of its primary key.
const KEY: &str = "\
SELECT a.attname::text FROM (SELECT * FROM pg_index WHERE indrelid = to_regclass($1) AND indimmediate AND (indisprimary OR indisreplident) \
  ORDER BY NOT indisreplident LIMIT 1) i CROSS JOIN generate_series(0, i.indnkeyatts - 1) AS place \
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[place] ORDER BY place";

/// For each non-generated column of table `$1`: its name, whether its type is built in, and its declared array dimensions.
const COLUMNS: &str = "\
SELECT attname::text, atttypid < 16384, attndims::int FROM pg_attribute \
WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum";

/// The server cuts longer names, so two could become one.
const NAME_BYTES: usize = 63;

const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

/// The table that `options` name.
pub(super) fn table(options: &Options, context: &Context) -> Result<CatalogTable> {
    let name = TableName::read(options, &TABLE_NAME)?;
    let client = Server::read(options)?.connect_at_start(&name.display(), context.clock.as_ref())?;
    read_table(&client, &name).map_err(|error| error.within(client.place()))
}

/// The names of the columns of table `name` that are not generated; none if there is no such table.
pub(super) fn column_names(client: &Client, name: &str) -> Result<Vec<String>> {
    Ok(client.query(COLUMNS, &[&name])?.iter().map(|row| row.get(0)).collect())
}

pub(super) fn read_table(client: &Client, name: &TableName) -> Result<CatalogTable> {
    let described = describe(client, name)?;
    let text = described.name.sql();
    let column = |row: &tokio_postgres::Row| {
        let column = described.columns.iter().find(|column| column.name == row.get::<_, &str>(0))?;
        let data_type = if row.get::<_, i32>(2) > 1 { DataType::Utf8 } else { type_for(&column.storage, &column.base) };
        Some(CatalogColumn { name: column.name.clone(), data_type, native_type: native_type(column, row.get(1)) })
    };
    Ok(CatalogTable {
        columns: client.query(COLUMNS, &[&text])?.iter().filter_map(column).collect(),
        key: client.query(KEY, &[&text])?.iter().map(|row| row.get(0)).collect(),
        ..without_columns(&described.name)
    })
}

/// A table that has no columns, which PostgreSQL allows.
pub(super) fn without_columns(name: &TableName) -> CatalogTable {
    CatalogTable {
        schema: name.schema().unwrap_or_default().to_owned(),
        name: name.table().to_owned(),
        option_value: name.option_value(),
        columns: Vec::new(),
        key: Vec::new(),
    }
}

/// The type for a copy of `column`. Times get full precision, so that the copy rounds nothing if the source column is widened.
fn native_type(column: &Column, is_built_in: bool) -> Option<String> {
    let is_time = column.base.starts_with("time") || column.base.starts_with("interval");
    Some(if is_time { &column.base } else { &column.type_name })
        .filter(|name| is_built_in && is_plain_type(name))
        .cloned()
}

/// The type that holds all values of the server's type `base`. Numbers of any size are exact only as text.
fn type_for(storage: &Storage, base: &str) -> DataType {
    match storage {
        Storage::Scalar(DataType::Timestamp(..)) if base.starts_with("timestamp with time zone") => {
            DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()))
        }
        Storage::Scalar(DataType::Decimal128(_, ..0) | DataType::Decimal256(..)) => DataType::Utf8,
        Storage::Scalar(data_type) => data_type.clone(),
        // the elements of other arrays have no text of their own here, or another separator
        Storage::Array(element) if matches!(**element, Storage::Scalar(_) | Storage::Text(_)) && base != "bytea[]" => {
            DataType::new_list(type_for(element, base), true)
        }
        Storage::Array(_) | Storage::Numeric | Storage::Text(_) | Storage::Json | Storage::Other => DataType::Utf8,
    }
}

/// Refuses the names that the server cannot give to table `name` or its columns.
pub(super) fn check_names(name: &TableName, creation: &Creation) -> Result<()> {
    let mut names = name.schema().into_iter().chain([name.table()]).chain(creation.names());
    if let Some(long) = names.find(|name| name.len() > NAME_BYTES) {
        return Err(Error::invalid(format!("PostgreSQL would cut the name \"{long}\" to {NAME_BYTES} bytes"))
            .help("choose a shorter name"));
    }
    if let Some(column) = creation.names().find(|column| SYSTEM_COLUMNS.contains(column)) {
        return Err(Error::invalid(format!("\"{column}\" is the name of a system column in PostgreSQL"))
            .help("give the column another name"));
    }
    Ok(())
}

/// The statement that creates table `name`, or adds the columns that are not among its `existing` ones. None if nothing is missing.
pub(super) fn creation_statement(name: &TableName, creation: &Creation, existing: &[String]) -> Option<String> {
    let table = name.sql();
    if existing.is_empty() {
        info!(table, "creating the table");
        return Some(format!("CREATE TABLE IF NOT EXISTS {table} {}", creation.elements(quoted)));
    }
    let missing = creation.missing(existing, quoted);
    if missing.is_empty() {
        return None;
    }
    info!(table, columns = missing.join(", "), "adding columns");
    let clauses = Vec::from_iter(missing.iter().map(|column| format!("ADD COLUMN IF NOT EXISTS {column}")));
    Some(format!("ALTER TABLE {table} {}", clauses.join(", ")))
}

/// Runs the [creation statements](creation_statement) of `tables`, and creates their schemas.
pub(super) fn create(client: &Client, tables: &[(TableName, String)]) -> Result<()> {
    /// A transaction can lock only some thousand tables, indexes and types.
    const TABLES_PER_TRANSACTION: usize = 50;
    for tables in tables.chunks(TABLES_PER_TRANSACTION) {
        // without the lock, IF NOT EXISTS fails for processes that come at the same moment
        let mut statements = vec!["SELECT pg_advisory_xact_lock(hashtext('highwater: create a table'))".to_owned()];
        // a role may lack the right to create schemas, also one that exists
        let schemas = Vec::from_iter(tables.iter().filter_map(|(name, _)| name.schema().map(quoted)));
        let missing = "SELECT DISTINCT name FROM unnest($1::text[]) AS name WHERE to_regnamespace(name) IS NULL";
        for row in client.query(missing, &[&schemas])? {
            statements.push(format!("CREATE SCHEMA IF NOT EXISTS {}", row.get::<_, &str>(0)));
        }
        statements.extend(tables.iter().map(|(_, statement)| statement.clone()));
        client.run(&statements.join("; "))?;
    }
    Ok(())
}
