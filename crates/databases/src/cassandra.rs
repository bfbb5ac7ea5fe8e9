//! `cassandra`: tables of Cassandra and ScyllaDB.
//!
//! A record gets its write timestamp when it is staged, and the checkpoint keeps it. Of two writes the server keeps the one with
//! the later timestamp, in whatever order they arrive. So a record that is repeated, by a new run or by an old one that was frozen,
//! neither replaces a newer row nor brings a deleted one back, and the sink needs neither a marker nor fencing.

#[cfg(feature = "cassandra")]
mod client;
#[cfg(feature = "cassandra")]
mod decode;
#[cfg(feature = "cassandra")]
mod encode;
#[cfg(feature = "cassandra")]
pub mod lookup;
#[cfg(feature = "cassandra")]
pub mod sink;
#[cfg(feature = "cassandra")]
mod target;
#[cfg(feature = "cassandra")]
mod timestamps;
#[cfg(feature = "cassandra")]
mod wire;
#[cfg(feature = "cassandra")]
mod write;

use crate::database;
use highwater_connector::{
    Connector, ConnectorSpec, Lookup, OptionSpec, Preset, Sink, SinkInput, Table, Takes, lookup_options,
};
use highwater_core::error::Result;
use std::sync::Arc;

/// `hosts`: the contact points.
pub const HOSTS: OptionSpec = OptionSpec::both(
    "hosts",
    Takes::Text,
    Preset::Required,
    "comma-separated contact points, each `host` or `host:9042`",
);

/// `keyspace`: the keyspace of the table.
pub const KEYSPACE: OptionSpec =
    OptionSpec::both("keyspace", Takes::Text, Preset::Required, "the keyspace of the table");

/// `table-name`: the table in the keyspace.
pub const TABLE_NAME: OptionSpec =
    OptionSpec::both("table-name", Takes::Text, Preset::Required, "the name of the table in Cassandra, case-sensitive");

/// `datacenter`: the local datacenter.
pub const DATACENTER: OptionSpec = OptionSpec::both(
    "datacenter",
    Takes::Text,
    Preset::None("the only one"),
    "the datacenter to which requests are sent",
);

/// `consistency`: the consistency level.
pub const CONSISTENCY: OptionSpec = OptionSpec::both(
    "consistency",
    Takes::Choice(&["LOCAL_QUORUM", "LOCAL_ONE", "ONE", "TWO", "THREE", "QUORUM", "EACH_QUORUM", "ALL"]),
    Preset::Is("LOCAL_QUORUM"),
    "the consistency level",
);

/// `sink.batch.size`: the maximum number of rows in a request.
pub const BATCH_SIZE: OptionSpec = OptionSpec::writing(
    "sink.batch.size",
    Takes::Whole(1, 1000),
    Preset::Is("50"),
    "the maximum number of rows in an unlogged batch; with 1, each row is sent directly to a replica",
);

/// `lookup.key`: the columns by which the table is looked up.
pub const LOOKUP_KEY: OptionSpec = OptionSpec::reading(
    "lookup.key",
    Takes::Form("columns"),
    Preset::None("the `PRIMARY KEY`"),
    "the lookup columns, separated by `;`: the partition key, optionally followed by the first clustering columns",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &HOSTS,
    &KEYSPACE,
    &TABLE_NAME,
    &DATACENTER,
    &CONSISTENCY,
    &database::USERNAME,
    &database::PASSWORD,
    &database::SSL_MODE,
    &database::SSL_CA,
    &database::SSL_CERTIFICATE,
    &database::SSL_KEY,
    &database::TTL,
    &BATCH_SIZE,
    &LOOKUP_KEY,
    &lookup_options::CACHE_ROWS,
    &lookup_options::CACHE_TTL,
    &lookup_options::PARALLELISM,
    &lookup_options::TIMEOUT,
    &lookup_options::RETRIES,
];

/// The connector `cassandra`.
pub struct CassandraConnector;

impl Connector for CassandraConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            writes: true,
            answers: true,
            options: OPTIONS,
            ..ConnectorSpec::new("cassandra", "Cassandra and ScyllaDB tables")
        }
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink_for(table, input)
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        lookup(table, columns)
    }
}

/// The sink that `table` describes. The server is not contacted yet.
pub fn sink(table: &Table) -> Result<Arc<dyn Sink>> {
    sink_for(table, &SinkInput::new(Arc::clone(&table.schema), true))
}

#[cfg_attr(not(feature = "cassandra"), allow(unused_variables))]
fn sink_for(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    #[cfg(feature = "cassandra")]
    return sink::new(table, input);
    #[cfg(not(feature = "cassandra"))]
    Err(highwater_connector::not_built(&table.options, "cassandra"))
}

/// The lookup that `table` describes. Its rows have `columns` and the key columns.
#[cfg_attr(not(feature = "cassandra"), allow(unused_variables))]
pub fn lookup(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    #[cfg(feature = "cassandra")]
    return lookup::new(table, columns);
    #[cfg(not(feature = "cassandra"))]
    Err(highwater_connector::not_built(&table.options, "cassandra"))
}
