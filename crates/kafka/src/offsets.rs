//! What the offsets of a sink's topic tell: whether it has records, and whether a transaction is open.

use crate::client::{ClientMonitor, REQUEST_TIMEOUT};
use crate::config::Connection;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The place of the first open transaction in each partition of `topic` that has one: there the last stable offset is below the high watermark.
pub(crate) fn open_transactions(topic: &str, connection: &Connection, context: &Context) -> Result<Vec<String>> {
    // in this order, records that arrive between the two requests do not look like a transaction
    let high = offsets(topic, Offset::End, "read_uncommitted", connection, context)?;
    let stable = offsets(topic, Offset::End, "read_committed", connection, context)?;
    let open = stable.iter().filter(|(partition, stable)| high.get(partition).is_some_and(|high| high > stable));
    Ok(open.map(|(partition, offset)| format!("topic \"{topic}\", partition {partition}, offset {offset}")).collect())
}

/// True if `topic` has a committed record, or may have one in or behind an open transaction. Aborted records and commit markers take
/// offsets, too, so the topic is read up to its first record.
pub(crate) fn has_records(topic: &str, connection: &Connection, context: &Context) -> Result<bool> {
    let mut unread = offsets(topic, Offset::End, "read_uncommitted", connection, context)?;
    let beginnings = offsets(topic, Offset::Beginning, "read_uncommitted", connection, context)?;
    unread.retain(|partition, end| beginnings.get(partition).is_some_and(|beginning| beginning < end));
    if unread.is_empty() {
        return Ok(false);
    }
    if !open_transactions(topic, connection, context)?.is_empty() {
        return Ok(true);
    }
    let failed = |error: KafkaError| Error::unavailable(format!("topic \"{topic}\" cannot be read: {error}"));
    let consumer = committed_reader(connection, context)?;
    let mut assignment = TopicPartitionList::new();
    for partition in unread.keys() {
        assignment.add_partition_offset(topic, *partition, Offset::Beginning).map_err(failed)?;
    }
    consumer.assign(&assignment).map_err(failed)?;
    let deadline = context.clock.monotonic() + REQUEST_TIMEOUT;
    while !unread.is_empty() && context.clock.monotonic() < deadline {
        match consumer.poll(POLL_TIMEOUT) {
            Some(Err(KafkaError::PartitionEOF(partition))) => _ = unread.remove(&partition),
            // a topic that cannot be read, as by a user who may only write, is not known to be empty
            Some(Ok(_) | Err(_)) => break,
            None => {}
        }
    }
    Ok(!unread.is_empty())
}

/// Consumer configuration for manually assigned partitions: `read_committed`, no offset commits, and partition EOF events.
pub(crate) const READER_SETTINGS: &[(&str, &str)] = &[
    // `assign` needs a group, though this client never commits offsets
    ("group.id", "highwater"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "error"),
    ("enable.partition.eof", "true"),
    ("isolation.level", "read_committed"),
    ("fetch.queue.backoff.ms", "10"),
    // off by default in librdkafka, and brokers do not verify the batches that they serve
    ("check.crcs", "true"),
];

/// A consumer with [`READER_SETTINGS`], for a short read.
pub(crate) fn committed_reader(connection: &Connection, context: &Context) -> Result<Arc<BaseConsumer<ClientMonitor>>> {
    let settings = [READER_SETTINGS, &[("fetch.wait.max.ms", "50")]].concat();
    connection.consumer(&connection.client(context, &settings)?, context)
}

/// The offset at `place` in each partition, for a reader with this isolation level.
pub(crate) fn offsets(
    topic: &str,
    place: Offset,
    isolation: &str,
    connection: &Connection,
    context: &Context,
) -> Result<BTreeMap<i32, i64>> {
    let config = connection.client(context, &[("isolation.level", isolation), ("statistics.interval.ms", "0")])?;
    let consumer = connection.consumer(&config, context)?;
    let failed =
        |error: KafkaError| Error::unavailable(format!("topic \"{topic}\": its offsets cannot be read: {error}"));
    let metadata = consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT).map_err(failed)?;
    let mut requested = TopicPartitionList::new();
    for partition in metadata.topics().iter().flat_map(|found| found.partitions()) {
        requested.add_partition_offset(topic, partition.id(), place).map_err(failed)?;
    }
    if requested.count() == 0 {
        return Ok(BTreeMap::new());
    }
    let found = consumer.offsets_for_times(requested, REQUEST_TIMEOUT).map_err(failed)?;
    Ok(known_offsets(&found).into_iter().map(|((_, partition), offset)| (partition, offset)).collect())
}

/// The offsets in a ListOffsets `response`, by topic and partition. Partitions without one are left out.
pub(crate) fn known_offsets(response: &TopicPartitionList) -> Vec<((String, i32), i64)> {
    let known = response.elements().into_iter().filter_map(|entry| match entry.offset() {
        Offset::Offset(offset) => Some(((entry.topic().to_owned(), entry.partition()), offset)),
        _ => None,
    });
    known.collect()
}
