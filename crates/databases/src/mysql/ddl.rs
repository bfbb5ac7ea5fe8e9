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
use highwater_connector::catalog::{CatalogColumn, CatalogTable, TableFilter};
use highwater_connector::{Context, Options};
use highwater_core::error::Result;
use tracing::info;

const TABLES: &str = "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE' ORDER BY 2";

const KEY: &str = "\
SELECT column_name FROM information_schema.statistics WHERE table_schema = DATABASE() AND table_name = ? AND index_name = 'PRIMARY' \
ORDER BY seq_in_index";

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

/// The wanted tables of the database that `options` name.
pub(super) fn tables(options: &Options, is_wanted: TableFilter, context: &Context) -> Result<Vec<CatalogTable>> {
    let mut session = connect(options, options.required(&TABLE_NAME)?, context)?;
    let mut all: Vec<(String, String)> = session.query(TABLES, ())?;
    all.retain(|(database, name)| is_wanted(&[&format!("{database}.{name}"), name]));
    all.into_iter().map(|(database, name)| read_table(&mut session, database, name)).collect()
}

fn read_table(session: &mut Session, database: String, name: String) -> Result<CatalogTable> {
    let key: Vec<String> = session.query(KEY, (&name,))?;
    let column = |column: Column| {
        // a key on a TEXT or BLOB has a prefix, which the copy would lack
        let has_prefix = key.contains(&column.name) && (column.base.ends_with("text") || column.base.ends_with("blob"));
        let is_portable = is_plain_type(&column.type_name) && !has_prefix && column.base != "timestamp";
        CatalogColumn {
            data_type: type_for(&column),
            native_type: is_portable.then_some(column.type_name),
            name: column.name,
        }
    };
    let stored =
        columns(session, &name, false)?.into_iter().filter(|column| !column.is_generated || key.contains(&column.name));
    Ok(CatalogTable { schema: database, option_value: name.clone(), name, columns: stored.map(column).collect(), key })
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

/// The server's type for a column of `data_type`. A key must have a length.
pub(super) fn type_of(data_type: &DataType, is_key: bool) -> String {
    use DataType as T;
    match data_type {
        T::Decimal128(precision, scale) => return format!("decimal({precision}, {scale})"),
        T::Boolean => "boolean",
        T::Int8 => "tinyint",
        T::Int16 | T::UInt8 => "smallint",
        T::Int32 | T::UInt16 => "int",
        T::Int64 | T::UInt32 => "bigint",
        T::UInt64 => "bigint unsigned",
        T::Float32 => "float",
        T::Float64 => "double",
        T::Binary if is_key => "varbinary(255)",
        T::Binary => "longblob",
        T::Date32 => "date",
        T::Time32(_) | T::Time64(_) => "time(6)",
        T::Timestamp(..) => "datetime(6)",
        nested if nested.is_nested() => "json",
        _ if is_key => "varchar(255)",
        _ => "longtext",
    }
    .into()
}

/// Creates `table`, or adds the columns that it lacks.
pub(super) fn create(session: &mut Session, table: &str, creation: &Creation) -> Result<()> {
    let names = "SELECT column_name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = ?";
    let existing: Vec<String> = session.query(names, (table,))?;
    if existing.is_empty() {
        // keys that differ only in case or accents are different keys
        let options = "ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";
        session.run(&format!(
            "CREATE TABLE IF NOT EXISTS {} {} {options}",
            quoted(table),
            creation.elements(quoted)
        ))?;
        creation.note_created();
        info!(table, "created");
        return Ok(());
    }
    for column in creation.missing(&existing, quoted) {
        match session.run(&format!("ALTER TABLE {} ADD COLUMN {column}", quoted(table))) {
            // another worker was first
            Err(error) if code(&error) == Some(DUPLICATE_COLUMN) => {}
            added => added.map(|()| info!(table, column, "added"))?,
        }
    }
    Ok(())
}
