//! `redis`: keys of Redis, Redis Cluster and Valkey. A row is a string in the table's format, or a hash.
//!
//! A cluster has no transaction over several slots, so no marker can be written with the rows. After a restart the last
//! checkpoints are written again, in order, which leaves each key with its newest row.

#[cfg(feature = "redis")]
mod client;
#[cfg(feature = "redis")]
mod connection;
#[cfg(feature = "redis")]
mod layout;
#[cfg(feature = "redis")]
pub mod lookup;
#[cfg(feature = "redis")]
mod overlaps;
#[cfg(feature = "redis")]
pub mod sink;

use crate::database;
use highwater_connector::{
    Connector, ConnectorSpec, Lookup, OptionSpec, Preset, Sink, SinkInput, Table, Takes, lookup_options,
};
use highwater_core::error::Result;
use std::sync::Arc;

/// `nodes`: the addresses of servers.
pub const NODES: OptionSpec = OptionSpec::both(
    "nodes",
    Takes::Secret,
    Preset::Required,
    "`host:6379`, `redis://host:6379/0`, or `rediss://…` for TLS; for a cluster, a comma-separated list of any of its nodes",
);

/// `key`: the template of keys.
pub const KEY: OptionSpec = OptionSpec::both(
    "key",
    Takes::Text,
    Preset::Required,
    "the key of a row, such as `orders:{id}`; `{column}` stands for the value of that column, `{{` and `}}` for braces",
);

/// `redis.type`: the data type of values.
pub const TYPE: OptionSpec = OptionSpec::both(
    "redis.type",
    Takes::Choice(&["string", "hash"]),
    Preset::Is("string"),
    "whether a row is a string in the table's `format`, or a hash with a field for each column",
);

/// `value.fields-include`: the columns of a value.
pub const FIELDS: OptionSpec = OptionSpec::both(
    "value.fields-include",
    Takes::Choice(&["ALL", "EXCEPT_KEY"]),
    Preset::None("`ALL`, but `EXCEPT_KEY` with format `raw`"),
    "whether the value also contains the key columns",
);

/// `sink.wait-replicas`: the number of replicas that acknowledge a write.
pub const REPLICAS: OptionSpec = OptionSpec::writing(
    "sink.wait-replicas",
    Takes::Whole(0, 100),
    Preset::Is("0"),
    "the number of replicas that must acknowledge a write (`WAIT`)",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &NODES,
    &KEY,
    &TYPE,
    &FIELDS,
    &database::USERNAME,
    &database::PASSWORD,
    &database::SSL_MODE,
    &database::SSL_CA,
    &database::SSL_CERTIFICATE,
    &database::SSL_KEY,
    &database::TTL,
    &REPLICAS,
    &lookup_options::CACHE_ROWS,
    &lookup_options::CACHE_TTL,
    &lookup_options::PARALLELISM,
    &lookup_options::TIMEOUT,
    &lookup_options::RETRIES,
];

/// The connector `redis`.
pub struct RedisConnector;

impl Connector for RedisConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            writes: true,
            answers: true,
            formats: &["", "value."],
            options: OPTIONS,
            ..ConnectorSpec::new("redis", "Keys in Redis, Redis Cluster and Valkey")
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

#[cfg_attr(not(feature = "redis"), allow(unused_variables))]
fn sink_for(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    #[cfg(feature = "redis")]
    return sink::new(table, input);
    #[cfg(not(feature = "redis"))]
    Err(highwater_connector::not_built(&table.options, "redis"))
}

/// The lookup that `table` describes. Its rows have `columns` and the key columns.
#[cfg_attr(not(feature = "redis"), allow(unused_variables))]
pub fn lookup(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    #[cfg(feature = "redis")]
    return lookup::new(table, columns);
    #[cfg(not(feature = "redis"))]
    Err(highwater_connector::not_built(&table.options, "redis"))
}
