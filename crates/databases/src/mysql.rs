//! `mysql`: tables of MySQL. Those of MariaDB are written and looked up, too.
//!
//! As a sink, a table is written in transactions with a marker, as [one of PostgreSQL](crate::postgres) is.
//!
//! As a source, a table is a snapshot, followed by its changes from the binary log.
//! The server keeps its log for a time and not for a reader, so nothing is reserved or confirmed there.

#[cfg(feature = "mysql")]
mod alter;
#[cfg(feature = "mysql")]
mod binlog;
#[cfg(feature = "mysql")]
mod cascades;
#[cfg(feature = "mysql")]
mod catalog;
#[cfg(feature = "mysql")]
mod child_rows;
#[cfg(feature = "mysql")]
mod commits;
#[cfg(feature = "mysql")]
pub(crate) mod compared;
#[cfg(feature = "mysql")]
mod ddl;
#[cfg(feature = "mysql")]
mod facts;
#[cfg(feature = "mysql")]
mod failover;
#[cfg(feature = "mysql")]
mod foreign_keys;
#[cfg(feature = "mysql")]
mod jdbc;
#[cfg(feature = "mysql")]
mod lock_watch;
#[cfg(feature = "mysql")]
mod locks;
#[cfg(feature = "mysql")]
mod lookup;
#[cfg(feature = "mysql")]
mod marker;
#[cfg(feature = "mysql")]
mod parameters;
#[cfg(feature = "mysql")]
mod probe;
#[cfg(feature = "mysql")]
mod renames;
#[cfg(feature = "mysql")]
mod retention;
mod reused_keys;
#[cfg(feature = "mysql")]
mod schemas;
#[cfg(feature = "mysql")]
mod server;
#[cfg(feature = "mysql")]
mod session;
#[cfg(feature = "mysql")]
mod sink;
#[cfg(feature = "mysql")]
mod snapshot;
#[cfg(feature = "mysql")]
pub mod source;
#[cfg(feature = "mysql")]
mod statement;
#[cfg(feature = "mysql")]
mod target;
#[cfg(feature = "mysql")]
mod values;

use crate::database::login;
use crate::postgres::LOOKUP_KEY;
use crate::scan::{
    CHANGES, COMMIT_TIME, DATABASE, EVERY_CHANGE, HEARTBEAT, KEEP, ON_GAP, RESUMABLE, SNAPSHOT_VERSION, TABLE, TRUNCATE,
};
use highwater_connector::catalog::{ADDED_COLUMNS, AUTO_CREATE, CREATED_TYPE, TABLE_VERSION};
use highwater_connector::lookup_options::{CACHE_ROWS, CACHE_TTL, PARALLELISM, RETRIES, TIMEOUT};
use highwater_connector::options::joined;
use highwater_connector::{
    Connector, ConnectorSpec, Lookup, OptionSpec, Preset, Sink, SinkInput, Source, Table, Takes,
};
#[cfg(feature = "mysql")]
use highwater_connector::{Context, Options, Sample, catalog::Catalog};
use highwater_core::error::Result;
use std::sync::Arc;

/// `url`: the address of the database.
pub const URL: OptionSpec = OptionSpec::both(
    "url",
    Takes::Secret,
    Preset::Required,
    "the database URL, `mysql://host:3306/database` or a JDBC URL; it accepts the parameters `ssl-mode` and `ssl-ca`",
);

/// `table-name`: the table in the database.
pub const TABLE_NAME: OptionSpec =
    OptionSpec::both("table-name", Takes::Text, Preset::Required, "the table in that database");

/// `username`: the user that connects.
pub const USERNAME: OptionSpec =
    OptionSpec::both("username", Takes::Text, Preset::None("the one in `url`"), "the user that connects");

/// `password`: the password of the user.
pub const PASSWORD: OptionSpec = OptionSpec::both(
    "password",
    Takes::Secret,
    Preset::None(""),
    "the password, preferably as a secret reference: `${env:MYSQL_PWD}`",
);

/// `scan.startup.mode`: where reading begins.
pub const STARTUP_MODE: OptionSpec = OptionSpec::reading(
    "scan.startup.mode",
    Takes::Choice(&["initial", "snapshot", "latest-offset"]),
    Preset::Is("initial"),
    "a snapshot followed by changes, only a snapshot, or only new changes",
);

/// `scan.cascades`: the treatment of rows that foreign keys change.
pub const CASCADES: OptionSpec = OptionSpec::reading(
    "scan.cascades",
    Takes::Choice(&["follow", "ignore"]),
    Preset::Is("follow"),
    "whether a mirror derives the changes of cascading foreign keys, for which it keeps the keys of the child rows in memory",
);

/// `sink.progress-table`: the table that has the markers.
pub const PROGRESS_TABLE: OptionSpec =
    OptionSpec { preset: Preset::None("`highwater_progress`"), ..crate::postgres::PROGRESS_TABLE };

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ OWN_OPTIONS.len() + login::OPTIONS.len() }>(&[OWN_OPTIONS, login::OPTIONS]);

const OWN_OPTIONS: &[&OptionSpec] = &[
    &URL,
    &TABLE_NAME,
    &USERNAME,
    &PASSWORD,
    &STARTUP_MODE,
    &CHANGES,
    &EVERY_CHANGE,
    &TRUNCATE,
    &CASCADES,
    &SNAPSHOT_VERSION,
    &RESUMABLE,
    &ON_GAP,
    &KEEP,
    &ADDED_COLUMNS,
    &TABLE_VERSION,
    &HEARTBEAT,
    &PROGRESS_TABLE,
    &AUTO_CREATE,
    &CREATED_TYPE,
    &LOOKUP_KEY,
    &CACHE_ROWS,
    &CACHE_TTL,
    &PARALLELISM,
    &TIMEOUT,
    &RETRIES,
];

/// The connector `mysql`.
pub struct MysqlConnector;

impl Connector for MysqlConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            writes: true,
            answers: true,
            metadata: &[COMMIT_TIME, DATABASE, TABLE],
            options: OPTIONS,
            ..ConnectorSpec::new("mysql", "MySQL and MariaDB tables")
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink_for(table, input)
    }

    #[cfg(feature = "mysql")]
    fn sample(&self, options: &Options, _: usize, context: &Context) -> Result<Sample> {
        ddl::table(options, context).map(Sample::Table)
    }

    #[cfg(feature = "mysql")]
    fn open_catalog(&self, options: &Options, context: &Context) -> Result<Option<Arc<dyn Catalog>>> {
        schemas::open(options, context).map(Some)
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        lookup(table, columns)
    }

    /// A joined table has always followed its changes, so it takes an option `lookup.…`, or Flink's `jdbc`, which presets a snapshot.
    fn is_lookup(&self, table: &Table, joined: bool) -> bool {
        let options = &table.options;
        let is_asked_for = OPTIONS.iter().any(|option| option.name.starts_with("lookup.") && options.is_given(*option));
        joined && !options.is_given(&STARTUP_MODE) && (is_asked_for || options.text(&STARTUP_MODE) == Some("snapshot"))
    }
}

/// The source that `table` describes. Its rows have `columns` and the key columns.
#[cfg_attr(not(feature = "mysql"), allow(unused_variables))]
pub fn source(table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
    #[cfg(feature = "mysql")]
    return Ok(crate::cdc::or_placeholder(Arc::new(source::MysqlSource::new(table, columns)?), table));
    #[cfg(not(feature = "mysql"))]
    Err(highwater_connector::not_built(&table.options, "mysql"))
}

/// The sink that `table` describes.
pub fn sink(table: &Table) -> Result<Arc<dyn Sink>> {
    sink_for(table, &SinkInput::new(Arc::clone(&table.schema), true))
}

#[cfg_attr(not(feature = "mysql"), allow(unused_variables))]
fn sink_for(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    #[cfg(feature = "mysql")]
    return Ok(Arc::new(sink::new(table, input)?));
    #[cfg(not(feature = "mysql"))]
    Err(highwater_connector::not_built(&table.options, "mysql"))
}

/// The lookup that `table` describes. Its rows have `columns` and the key columns.
#[cfg_attr(not(feature = "mysql"), allow(unused_variables))]
pub fn lookup(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    #[cfg(feature = "mysql")]
    return lookup::new(table, columns);
    #[cfg(not(feature = "mysql"))]
    Err(highwater_connector::not_built(&table.options, "mysql"))
}
