//! Reads the progress topics of a table for a [`MarkerSearch`], without a producer, so that nobody is fenced.

use super::copies::{PIPELINE_HEADER, STORE_HEADER, failed, header_text};
use super::{KafkaSink, group};
use crate::client::{Presence, refused};
use crate::config::Connection;
use crate::offsets::committed_reader;
use crate::progress::{Marker, parse_key};
use crate::shared::MetadataClient;
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::{Context, ShardName};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message, Offset, TopicPartitionList};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// The number of offsets at the end of a partition among which a restart looks for its own newest marker.
const TAIL_OFFSETS: i64 = 100;

/// The time without a record after which a read is given up.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The markers that are about the table of `sink` or about its topic.
pub(super) fn find_markers(sink: &KafkaSink, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
    let own = search.own.clone();
    let own_topic = sink.destinations.allowed.only().unwrap_or_default();
    let is_about_sink = |marker: &&FoundMarker| match marker.target.as_deref() {
        Some(topic) if !topic.is_empty() => topic == own_topic,
        _ => marker.shard.table == own.table,
    };
    let group = sink.group.get().map(|(name, _)| name.as_str());

    let mut found = Vec::new();
    for pipeline in search.pipelines.clone() {
        let owner = group::owner(group, &ShardName { pipeline, ..own.clone() });
        let topic = sink.progress_topic(&owner, &lock(&sink.pins));
        let place = format!("{} {topic}", sink.connection().bootstrap);
        let read = |search: &MarkerSearch| {
            let markers = read_topic(&topic, &owner.pipeline, sink.connection(), search);
            markers.map_err(|error| error.within(format!("progress topic \"{topic}\"")))
        };
        found.extend(search.read_once(place, read)?.iter().filter(is_about_sink).cloned());
    }
    Ok(found)
}

/// The newest committed marker of each shard in `topic`. One that names no pipeline belongs to `pipeline`.
fn read_topic(topic: &str, pipeline: &str, connection: &Connection, search: &MarkerSearch) -> Result<Vec<FoundMarker>> {
    let context = &search.context;
    let assignment = partitions_to_read(topic, connection, search)?;
    let mut unread = BTreeSet::from_iter(assignment.elements().iter().map(|element| element.partition()));
    if unread.is_empty() {
        return Ok(Vec::new());
    }
    let consumer = committed_reader(connection, context)?;
    consumer.assign(&assignment).map_err(failed)?;

    let mut newest = HashMap::new();
    let mut heard_at = context.clock.monotonic();
    while !unread.is_empty() {
        match consumer.poll(POLL_TIMEOUT) {
            Some(Ok(record)) => {
                newest.extend(marker_in(&record, pipeline).map(|marker| (marker.shard.clone(), marker)));
                heard_at = context.clock.monotonic();
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => _ = unread.remove(&partition),
            Some(Err(KafkaError::MessageConsumption(code @ Code::TopicAuthorizationFailed))) => {
                return Err(refused(code));
            }
            // The consumer's group is never joined, so a user who may not describe it can read all the same.
            Some(Err(_)) | None => consumer.context().check()?,
        }
        if context.clock.monotonic() > heard_at + SILENCE_MAX {
            return Err(Error::unavailable("it cannot be read to its end"));
        }
    }
    Ok(newest.into_values().collect())
}

/// The partitions of `topic` that have records, each with the offset from which `search` needs them.
fn partitions_to_read(topic: &str, connection: &Connection, search: &MarkerSearch) -> Result<TopicPartitionList> {
    let context = &search.context;
    let client = MetadataClient::of(connection, context)?;
    let mut assignment = TopicPartitionList::new();
    if search.wants_others && !exists(topic, &client, context)? {
        return Ok(assignment);
    }
    let brokers = connection.address(context);
    for partition in client.with_cluster(|cluster| cluster.partitions(topic, Presence::Known, &brokers, context))? {
        let (low, high) =
            client.request(context, |consumer, wait| consumer.fetch_watermarks(topic, partition, wait))?;
        let tail = high - TAIL_OFFSETS;
        // A new consumer takes half a second to look up `Offset::Beginning`.
        let first = Offset::Offset(if search.wants_others { low } else { tail.max(low) });
        if low < high {
            assignment.add_partition_offset(topic, partition, first).map_err(failed)?;
        }
    }
    Ok(assignment)
}

/// Lists all topics, because a request for one of them could create it, or count as a denied access.
fn exists(topic: &str, client: &MetadataClient, context: &Context) -> Result<bool> {
    let metadata = client.request(context, |consumer, wait| consumer.fetch_metadata(None, wait))?;
    Ok(metadata.topics().iter().any(|listed| listed.name() == topic))
}

fn marker_in(record: &BorrowedMessage, pipeline: &str) -> Option<FoundMarker> {
    let (incarnation, table, shard) = parse_key(str::from_utf8(record.key()?).ok()?)?;
    let marker: Marker = serde_json::from_slice(record.payload()?).ok()?;
    let pipeline = header_text(record, PIPELINE_HEADER).unwrap_or(pipeline).to_owned();
    Some(FoundMarker {
        shard: ShardName { pipeline, incarnation: incarnation.to_owned(), table: table.to_owned(), shard },
        epoch: marker.epoch,
        store: header_text(record, STORE_HEADER).map(str::to_owned),
        target: marker.topic,
    })
}
