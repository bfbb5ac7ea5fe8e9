//! Finds the markers that a second copy of the pipeline writes into a publisher's partition of the progress topic.
//!
//! Transactional ids and the keys of markers contain the incarnation, so two copies neither fence each other nor take each other's
//! markers. They share only the progress topic. A publisher knows the offsets of its own markers, so it reads the partition only when
//! that has other records, too. Markers from before the publisher was opened are not read, since they show no live copy.

use super::KafkaSink;
use super::history::ShardProgress;
use crate::client::ClientMonitor;
use crate::offsets::committed_reader;
use crate::progress::{Marker, parse_key};
use highwater_connector::{Context, ShardName};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Backoff, Epoch};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Header, Headers, OwnedHeaders};
use rdkafka::{Message, Offset, TopicPartitionList};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tracing::debug;

/// The pause after a read that has found no copy. Other shards or sinks may share the partition for good.
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(5), longest: Duration::from_secs(300) };

/// Limits of one read.
const OFFSETS_MAX: i64 = 2000;
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// The time for which one call reads, since nothing is published meanwhile. A login may take longer, so the next call goes on.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The header in which a marker names its pipeline, if the name of the progress topic does not.
pub(super) const PIPELINE_HEADER: &str = "pipeline";

/// The header in which a marker names the checkpoint store of its pipeline.
pub(super) const STORE_HEADER: &str = "store";

/// See the module.
pub(super) struct OtherCopies {
    owner: ShardName,
    /// The progress topic and its partition.
    place: (String, i32),
    /// True if the table names its progress topic, which pipelines of other names may then use, too.
    has_header: bool,
    store: Option<String>,
    /// The offsets that may have markers of others.
    unread: Range<i64>,
    read: Option<Read>,
    pause: Duration,
    next_read: Duration,
    found: HashMap<ShardName, Epoch>,
}

/// A read of the partition that has not reached its end.
struct Read {
    consumer: Arc<BaseConsumer<ClientMonitor>>,
    deadline: Duration,
    has_found: bool,
}

impl OtherCopies {
    /// Watches the partition at `place` from offset `end` on.
    pub(super) fn new(sink: &KafkaSink, owner: &ShardName, place: (String, i32), end: i64) -> Self {
        OtherCopies {
            owner: owner.clone(),
            place,
            has_header: sink.progress_topic.is_some(),
            store: sink.store.get().cloned(),
            unread: end..end,
            read: None,
            pause: Duration::ZERO,
            next_read: Duration::ZERO,
            found: HashMap::new(),
        }
    }

    /// The headers of this publisher's markers.
    pub(super) fn marker_headers(&self) -> OwnedHeaders {
        let pipeline = self.has_header.then_some((PIPELINE_HEADER, &self.owner.pipeline));
        let store = self.store.as_ref().map(|location| (STORE_HEADER, location));
        let add =
            |headers: OwnedHeaders, (key, value): (&str, &String)| headers.insert(Header { key, value: Some(value) });
        pipeline.into_iter().chain(store).fold(OwnedHeaders::new(), add)
    }

    /// Learns that this publisher's markers have these `offsets`. The end of their transaction takes one more.
    pub(super) fn on_own_markers(&mut self, offsets: Range<i64>) {
        if offsets.start <= self.unread.start {
            self.unread.start = self.unread.start.max(offsets.end + 1);
        }
        self.on_end_offset(offsets.end + 1);
    }

    pub(super) fn on_end_offset(&mut self, end: i64) {
        self.unread.end = self.unread.end.max(end);
    }

    /// The newest markers that other incarnations have written for the tables of `shards`.
    pub(super) fn markers(&mut self, shards: &[ShardProgress], context: &Context) -> Vec<(ShardName, Epoch)> {
        let is_due = !self.unread.is_empty() && context.clock.monotonic() >= self.next_read;
        if self.read.is_some() || is_due {
            let is_complete = self.continue_read(shards, context).unwrap_or_else(|error| {
                debug!(topic = self.place.0, %error, "kafka: cannot look for the markers of other pipelines now");
                true
            });
            if is_complete {
                let has_found = self.read.take().is_some_and(|read| read.has_found);
                self.unread.start = self.unread.end;
                self.pause = if has_found { Duration::ZERO } else { BACKOFF.after(self.pause) };
                self.next_read = context.clock.monotonic() + self.pause;
            }
        }
        self.found.iter().map(|(name, epoch)| (name.clone(), *epoch)).collect()
    }

    fn begin_read(&self, context: &Context, shard: &ShardProgress) -> Result<Read> {
        let consumer = committed_reader(&shard.destinations.producers.connection, context)?;
        let (topic, partition) = &self.place;
        let first = self.unread.start.max(self.unread.end - OFFSETS_MAX);
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_offset(topic, *partition, Offset::Offset(first)).map_err(failed)?;
        consumer.assign(&assignment).map_err(failed)?;
        Ok(Read { consumer, deadline: context.clock.monotonic() + READ_TIMEOUT, has_found: false })
    }

    /// Reads for a while. Returns true at the end of the partition.
    fn continue_read(&mut self, shards: &[ShardProgress], context: &Context) -> Result<bool> {
        let mut read = self.read.take().map_or_else(|| self.begin_read(context, &shards[0]), Ok)?;
        let until = context.clock.monotonic() + CALL_TIMEOUT;
        let mut is_complete = false;
        while !is_complete && context.clock.monotonic() < until {
            match read.consumer.poll(POLL_TIMEOUT) {
                Some(Ok(record)) => {
                    let marker = self.marker_of_copy(&record, shards);
                    read.has_found |= marker.is_some();
                    self.found.extend(marker);
                }
                Some(Err(KafkaError::PartitionEOF(_))) => is_complete = true,
                // The consumer's group is never joined, so a user who may not describe it can read all the same.
                Some(Err(_)) | None => read.consumer.context().check()?,
            }
        }
        if !is_complete && until > read.deadline {
            return Err(Error::unavailable("the end of the partition was not reached in time"));
        }
        self.read = Some(read);
        Ok(is_complete)
    }

    /// The marker in `record`, if another incarnation has written it for the table and the topic of one of `shards`.
    fn marker_of_copy(&self, record: &BorrowedMessage, shards: &[ShardProgress]) -> Option<(ShardName, Epoch)> {
        let (incarnation, table, shard) = parse_key(str::from_utf8(record.key()?).ok()?)?;
        let is_of_pipeline = !self.has_header || header_text(record, PIPELINE_HEADER)? == self.owner.pipeline;
        if !is_of_pipeline || incarnation == self.owner.incarnation {
            return None;
        }

        let own = shards.iter().find(|own| parse_key(&own.key).is_some_and(|(_, own_table, _)| own_table == table))?;
        let marker: Marker = serde_json::from_slice(record.payload()?).ok()?;
        let name =
            ShardName { incarnation: incarnation.to_owned(), table: table.to_owned(), shard, ..self.owner.clone() };
        marker.topic.is_none_or(|topic| topic == own.topic().unwrap_or_default()).then_some((name, marker.epoch))
    }
}

/// The value of the header `key` of a marker's `record`.
pub(super) fn header_text<'r>(record: &'r BorrowedMessage, key: &str) -> Option<&'r str> {
    str::from_utf8(record.headers()?.iter().find(|header| header.key == key)?.value?).ok()
}

pub(super) fn failed(error: KafkaError) -> Error {
    Error::unavailable(error.to_string())
}
