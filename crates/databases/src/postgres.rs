//! `postgres`: tables of PostgreSQL, and of databases that speak its protocol and its SQL.
//!
//! ```text
//! rows ─ stage ─▶ records in the checkpoint ─ committed ─▶ one transaction: BEGIN, rows of all tables, markers, COMMIT
//! ```
//! The marker is a row in a table of its own, in the same database, so rows and marker become visible together: that is what
//! makes it exactly once. Without checkpoints the same statements write rows as they come.
//!
//! As a source, a table is a snapshot followed by its changes, which come from a replication slot.
//!
//! As a lookup table, it is queried for many keys at once.
//!
//! All values of a column travel as one array (`INSERT … SELECT … FROM unnest($1, $2, …)`), so a statement has thousands of rows.

#[cfg(feature = "postgres")]
mod alter;
#[cfg(feature = "postgres")]
mod catalog;
#[cfg(feature = "postgres")]
pub(crate) mod compared;
#[cfg(feature = "postgres")]
mod ddl;
#[cfg(feature = "postgres")]
mod facts;
#[cfg(feature = "postgres")]
mod handshake;
#[cfg(feature = "postgres")]
mod history;
#[cfg(feature = "postgres")]
mod jdbc;
#[cfg(feature = "postgres")]
mod locks;
#[cfg(feature = "postgres")]
pub mod lookup;
#[cfg(feature = "postgres")]
mod marker;
#[cfg(feature = "postgres")]
mod monitor;
#[cfg(feature = "postgres")]
mod nesting;
#[cfg(feature = "postgres")]
mod overlap;
#[cfg(feature = "postgres")]
mod parameters;
#[cfg(feature = "postgres")]
mod pgoutput;
#[cfg(feature = "postgres")]
mod pool;
#[cfg(feature = "postgres")]
mod probe;
#[cfg(feature = "postgres")]
mod publication;
#[cfg(feature = "postgres")]
mod release;
#[cfg(feature = "postgres")]
mod replication;
#[cfg(feature = "postgres")]
mod schemas;
#[cfg(feature = "postgres")]
mod security;
#[cfg(feature = "postgres")]
mod server;
#[cfg(feature = "postgres")]
pub mod sink;
#[cfg(feature = "postgres")]
mod slot;
#[cfg(feature = "postgres")]
mod snapshot;
#[cfg(feature = "postgres")]
pub mod source;
#[cfg(feature = "postgres")]
mod stream;
#[cfg(feature = "postgres")]
mod synchronous;
#[cfg(feature = "postgres")]
mod target;
#[cfg(feature = "postgres")]
mod timeline;
#[cfg(feature = "postgres")]
mod values;
#[cfg(feature = "postgres")]
mod wire;
#[cfg(feature = "postgres")]
mod writers;

use crate::database::login;
use crate::scan::{
    CHANGES, COMMIT_TIME, DATABASE, EVERY_CHANGE, HEARTBEAT, KEEP, ON_GAP, RESUMABLE, SCHEMA, SNAPSHOT_VERSION, TABLE,
    TRUNCATE,
};
use highwater_connector::catalog::{ADDED_COLUMNS, AUTO_CREATE, CREATED_TYPE, TABLE_VERSION};
use highwater_connector::lookup_options::{CACHE_ROWS, CACHE_TTL, PARALLELISM, RETRIES, TIMEOUT};
use highwater_connector::options::joined;
use highwater_connector::{
    Connector, ConnectorSpec, Lookup, OptionSpec, Preset, Sink, SinkInput, Source, Table, Takes,
};
#[cfg(feature = "postgres")]
use highwater_connector::{Context, Options, Sample, catalog::Catalog};
use highwater_core::error::Result;
use std::sync::Arc;

/// `url`: the address of the database.
pub const URL: OptionSpec = OptionSpec::both(
    "url",
    Takes::Secret,
    Preset::Required,
    "the database URL, `postgres://host:5432/database` or a JDBC URL; it accepts `sslmode` and other libpq parameters",
);

/// `table-name`: the table in the database.
pub const TABLE_NAME: OptionSpec = OptionSpec::both(
    "table-name",
    Takes::Text,
    Preset::Required,
    "the name of the table in the database, such as `orders` or `sales.orders`, case-sensitive",
);

/// `username`: the role that connects.
pub const USERNAME: OptionSpec =
    OptionSpec::both("username", Takes::Text, Preset::None("the one in `url`"), "the role that connects");

/// `password`: the password of the role.
pub const PASSWORD: OptionSpec = OptionSpec::both(
    "password",
    Takes::Secret,
    Preset::None(""),
    "the password, preferably as a secret reference: `${env:PGPASSWORD}` or `${file:/run/secrets/postgres}`",
);

/// `sink.progress-table`: the table that has the markers.
pub const PROGRESS_TABLE: OptionSpec = OptionSpec::writing(
    "sink.progress-table",
    Takes::Text,
    Preset::None("`highwater_progress` beside the table"),
    "to write exactly once: the table that records the sink's progress; created if it is missing",
);

/// `lookup.key`: the columns by which the table is looked up.
pub const LOOKUP_KEY: OptionSpec = OptionSpec::reading(
    "lookup.key",
    Takes::Form("columns"),
    Preset::None("the `PRIMARY KEY`"),
    "the lookup columns, separated by `;`; they need not be unique",
);

/// `scan.startup.mode`: where reading begins.
pub const STARTUP_MODE: OptionSpec = OptionSpec::reading(
    "scan.startup.mode",
    Takes::Choice(&["initial", "snapshot", "latest-offset", "committed-offset"]),
    Preset::None("`initial`"),
    "a snapshot followed by changes, only a snapshot, only new changes, or the changes that are pending in the slot `slot.name`",
);

/// `scan.bounded.mode`: where reading ends.
pub const BOUNDED_MODE: OptionSpec = OptionSpec::reading(
    "scan.bounded.mode",
    Takes::Choice(&["unbounded", "latest-offset"]),
    Preset::Is("unbounded"),
    "with `latest-offset`, the table is bounded: it ends at the last commit before the pipeline's first start",
);

/// `slot.name`: the replication slot.
pub const SLOT_NAME: OptionSpec = OptionSpec::reading(
    "slot.name",
    Takes::Text,
    Preset::None("`highwater_PIPELINE_TABLE_HASH`"),
    "a dedicated replication slot for this table, created if it is missing; tables without this option share a slot",
);

/// `publication.name`: the publication that has the table.
pub const PUBLICATION_NAME: OptionSpec = OptionSpec::reading(
    "publication.name",
    Takes::Text,
    Preset::None("one for the table"),
    "a publication that includes the table; created if it is missing",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ OWN_OPTIONS.len() + login::OPTIONS.len() }>(&[OWN_OPTIONS, login::OPTIONS]);

const OWN_OPTIONS: &[&OptionSpec] = &[
    &URL,
    &TABLE_NAME,
    &USERNAME,
    &PASSWORD,
    &STARTUP_MODE,
    &BOUNDED_MODE,
    &CHANGES,
    &EVERY_CHANGE,
    &TRUNCATE,
    &SNAPSHOT_VERSION,
    &RESUMABLE,
    &ON_GAP,
    &KEEP,
    &ADDED_COLUMNS,
    &TABLE_VERSION,
    &SLOT_NAME,
    &PUBLICATION_NAME,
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

/// The connector `postgres`.
pub struct PostgresConnector;

impl Connector for PostgresConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            writes: true,
            answers: true,
            metadata: &[COMMIT_TIME, DATABASE, SCHEMA, TABLE],
            options: OPTIONS,
            ..ConnectorSpec::new("postgres", "PostgreSQL tables")
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink_for(table, input)
    }

    #[cfg(feature = "postgres")]
    fn sample(&self, options: &Options, _: usize, context: &Context) -> Result<Sample> {
        ddl::table(options, context).map(Sample::Table)
    }

    #[cfg(feature = "postgres")]
    fn quoted_name(&self, name: &str) -> String {
        if target::needs_quotes(name) { target::quoted(name) } else { name.to_owned() }
    }

    #[cfg(feature = "postgres")]
    fn open_catalog(&self, options: &Options, context: &Context) -> Result<Option<Arc<dyn Catalog>>> {
        schemas::open(options, context).map(Some)
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        lookup(table, columns)
    }

    fn is_lookup(&self, table: &Table, joined: bool) -> bool {
        joined && table.options.text(&STARTUP_MODE).is_none()
    }

    #[cfg(feature = "postgres")]
    fn releaser(&self) -> Option<Arc<dyn highwater_connector::Releaser>> {
        Some(Arc::new(release::SlotReleaser { server: None }))
    }
}

/// The source that `table` describes. Its rows have `columns` and the key columns.
#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
pub fn source(table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
    #[cfg(feature = "postgres")]
    return Ok(crate::cdc::or_placeholder(Arc::new(source::PostgresSource::new(table, columns)?), table));
    #[cfg(not(feature = "postgres"))]
    Err(highwater_connector::not_built(&table.options, "postgres"))
}

/// The sink that `table` describes.
pub fn sink(table: &Table) -> Result<Arc<dyn Sink>> {
    sink_for(table, &SinkInput::new(Arc::clone(&table.schema), true))
}

#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
fn sink_for(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    #[cfg(feature = "postgres")]
    return Ok(Arc::new(sink::new(table, input)?));
    #[cfg(not(feature = "postgres"))]
    Err(highwater_connector::not_built(&table.options, "postgres"))
}

/// The lookup that `table` describes. Its rows have `columns` and the key columns.
#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
pub fn lookup(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    #[cfg(feature = "postgres")]
    return lookup::new(table, columns);
    #[cfg(not(feature = "postgres"))]
    Err(highwater_connector::not_built(&table.options, "postgres"))
}
