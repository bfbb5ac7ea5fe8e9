//! Finds open transactions in a topic: partitions whose last stable offset is below their high watermark.

use crate::client::{ClientMonitor, REQUEST_TIMEOUT, not_created};
use crate::config::Connection;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeMap;

/// The place of the first open transaction in each partition of `topic` that has one.
pub(crate) fn open_transactions(topic: &str, connection: &Connection, context: &Context) -> Result<Vec<String>> {
    // in this order, records that arrive between the two requests do not look like a transaction
    let high = end_offsets(topic, "read_uncommitted", connection, context)?;
    let stable = end_offsets(topic, "read_committed", connection, context)?;
    let open = stable.iter().filter(|(partition, stable)| high.get(partition).is_some_and(|high| high > stable));
    Ok(open.map(|(partition, offset)| format!("topic \"{topic}\", partition {partition}, offset {offset}")).collect())
}

/// The end of each partition, for a reader with this isolation level.
fn end_offsets(topic: &str, isolation: &str, connection: &Connection, context: &Context) -> Result<BTreeMap<i32, i64>> {
    let config = connection.client(context, &[("isolation.level", isolation), ("statistics.interval.ms", "0")])?;
    let consumer: BaseConsumer<ClientMonitor> =
        config.create_with_context(connection.monitor(context)).map_err(not_created)?;
    if let Some(tokens) = connection.tokens(context) {
        tokens.set_on(consumer.client())?;
    }
    let failed =
        |error: KafkaError| Error::unavailable(format!("topic \"{topic}\": its offsets cannot be read: {error}"));
    let metadata = consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT).map_err(failed)?;
    let mut requested = TopicPartitionList::new();
    for partition in metadata.topics().iter().flat_map(|found| found.partitions()) {
        requested.add_partition_offset(topic, partition.id(), Offset::End).map_err(failed)?;
    }
    let ends = consumer.offsets_for_times(requested, REQUEST_TIMEOUT).map_err(failed)?;
    let known = ends.elements().into_iter().filter_map(|end| match end.offset() {
        Offset::Offset(offset) => Some((end.partition(), offset)),
        _ => None,
    });
    Ok(known.collect())
}
