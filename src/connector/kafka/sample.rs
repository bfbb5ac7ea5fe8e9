//! Samples the newest records of a topic, for schema inference.

use super::config::BOOTSTRAP;
use super::source::{KafkaSource, PartitionRange};
use super::topics::TOPIC;
use crate::batch::BATCH_ROWS;
use crate::connector::registry::{self, URL};
use crate::connector::{Context, OptionText, Options, Polled, Source, SplitStart, Table};
use crate::error::{Error, Result};
use crate::format::schemas::RegisteredSchema;
use arrow::array::AsArray;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time to wait for records.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Time in which a broker must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of [`newest`].
pub enum Found {
    /// The values of its newest records.
    Records(Vec<Vec<u8>>),
    /// The topic does not exist; these are the names of those that do.
    Missing(Vec<String>),
}

/// True if one of the addresses in `brokers` accepts a connection.
pub fn is_reachable(brokers: &str) -> bool {
    let mut addresses = brokers.split(',').filter_map(|broker| broker.trim().to_socket_addrs().ok()).flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

/// The addresses of the brokers, and the first topic, that the options of a table name.
///
/// # Errors
/// If the options lack one of them.
pub fn place_of(options: &Options) -> Result<(&str, &str)> {
    let topics = options.required(&TOPIC)?;
    Ok((options.required(&BOOTSTRAP)?, topics.split(';').next().unwrap_or(topics).trim()))
}

/// The values of the newest records of the first topic of a table with `options`. As [`newest`].
pub fn newest_of(options: &Options, records: u64, context: &Context) -> Result<Found> {
    let connection = options.all().filter(|(name, _)| name.starts_with("properties."));
    let connection = connection.map(|(name, option)| (name.to_owned(), option.clone()));
    read(place_of(options)?.1, connection, records, context)
}

/// The values of the newest records of `topic` at `brokers`, at most `records` of each partition.
///
/// # Errors
/// [`ErrorKind::Unavailable`](crate::error::ErrorKind::Unavailable) if no broker answers; and all errors with which a broker
/// refuses.
pub fn newest(brokers: &str, topic: &str, records: u64, context: &Context) -> Result<Found> {
    read(topic, [(BOOTSTRAP.name.to_owned(), brokers.into())], records, context)
}

fn read(
    topic: &str,
    connection: impl IntoIterator<Item = (String, OptionText)>,
    records: u64,
    context: &Context,
) -> Result<Found> {
    let own = [("topic", topic), ("scan.bounded.mode", "latest-offset"), ("format", "raw")];
    let own = own.map(|(name, value)| (name.to_owned(), value.into()));
    let table = Table::of_records(topic, Options::new(connection.into_iter().chain(own)));
    let source = KafkaSource::new(&table, &[0])?;
    let topics: Vec<String> = source.with_consumer(context, |requests| {
        // a request for one topic might create it, if the broker is configured so
        let metadata = requests
            .cluster
            .request(&requests.brokers, context, |wait| requests.cluster.client.fetch_metadata(None, wait))?;
        Ok(metadata.topics().iter().map(|existing| existing.name().to_owned()).collect())
    })?;
    if !topics.iter().any(|existing| existing == topic) {
        return Ok(Found::Missing(topics));
    }
    let mut starts = Vec::new();
    for name in source.splits(context)? {
        let range = PartitionRange::named(&name)?;
        let end = range.end.unwrap_or(range.start);
        let from = end.saturating_sub_unsigned(records).max(range.start);
        starts.push(SplitStart { name, position: u64::try_from(from).ok() });
    }
    let (mut values, start) = (Vec::new(), context.clock.monotonic());
    for mut split in source.open(&starts, context)? {
        while context.clock.monotonic().saturating_sub(start) < READ_TIMEOUT {
            match split.poll(BATCH_ROWS)? {
                Polled::Rows { rows, .. } => {
                    values.extend(rows.column(0).as_binary::<i32>().iter().flatten().map(<[u8]>::to_vec));
                }
                Polled::Pending => std::thread::sleep(Duration::from_millis(1)),
                Polled::Ended => break,
            }
        }
    }
    Ok(Found::Records(values))
}

/// The schema with id `id` in the registry at `url`.
///
/// # Errors
/// If there is no such schema, or the registry does not respond.
pub fn registered(url: &str, id: u32) -> Result<Arc<RegisteredSchema>> {
    let options = Options::new([(URL.name.to_owned(), url.into())]);
    let registry = registry::named(&options, "")?.ok_or_else(|| Error::internal("a registry without a URL"))?;
    registry.schemas.schema(id)?.ok_or_else(|| Error::invalid(format!("schema registry {url}: it has no schema {id}")))
}
