//! The progress of a sink that is written exactly once: markers in a topic of their own, next to the one that is written.
//!
//! Each transaction ends with a marker of its shard. So once a producer has claimed a shard's transactional id, its
//! predecessor has no open transaction, and the shard's last committed marker records what is published. The markers of
//! shard `s` are in partition `s` modulo the number of partitions. If partitions were added later, older markers are
//! found where they are.
//!
//! The topic is read up to the *high watermark*, which includes aborted and open records. As long as the last stable offset
//! is behind it, another client's open transaction may hide a committed marker.

use crate::client::{ClusterClient, Presence, refused};
use crate::config::Connection;
use crate::consume::{PartitionQueue, QueueItem, is_unreadable_batch, unreadable_batch};
use crate::create::{Creation, Targets};
use crate::ids::TopicId;
use crate::offsets::committed_reader;
use crate::settings::settings_of;
use crate::topics::{Topics, topic_name};
use highwater_connector::markers::offer_at_least_once;
use highwater_connector::{Context, OptionSpec, Options, Preset, ShardName, Takes};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, PollInterval};
use rdkafka::client::ClientContext;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const TOPIC: OptionSpec = OptionSpec::writing(
    "sink.progress-topic",
    Takes::Text,
    Preset::None("`highwater.PIPELINE.TABLE.progress`"),
    "to write exactly once: the topic that records the sink's progress; compacted, created if it is missing",
);

/// Minimum number of partitions of a new topic, so that there are some for workers that are added later.
const PARTITIONS_MIN: usize = 8;

/// Maximum time that another client's open transaction may hide markers. The broker ends it at the latest after
/// `transaction.timeout.ms`, 60 s for ours, and looks every 10 s.
const OPEN_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(90);

/// The last record of a transaction: it records what is published with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The checkpoint whose records the transaction has.
    pub epoch: Epoch,
    /// Number of the transaction among those of the checkpoint, from 0.
    pub chunk: u64,
    /// Number of the checkpoint's records that are published, with those of this transaction.
    pub rows_done: u64,
    /// True if these are all records of the checkpoint.
    pub last: bool,
    /// Id of the topic to which the records were written.
    pub topic_id: TopicId,
    /// Name of that topic; empty if each record names its own. None in the markers of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
}

impl Marker {
    /// The last checkpoint that is published completely, as far as this marker shows.
    pub fn published(&self) -> Option<Epoch> {
        match self.last {
            true => Some(self.epoch),
            false => self.epoch.checked_sub(1),
        }
    }
}

/// The topic for markers that `options` name; none if they name none.
pub(crate) fn named(options: &Options, written: &Topics) -> Result<Option<String>> {
    let Some(text) = options.text(&TOPIC) else { return Ok(None) };
    let name = topic_name(options, &TOPIC, text)?;
    match written.includes(&name) {
        true => Err(options
            .wrong(&TOPIC, "the progress topic cannot be the topic that the table writes")
            .help("name another one, or none")),
        false => Ok(Some(name)),
    }
}

/// The topic for the markers of a table that names none. If the table's name has characters that a topic's name may not
/// have, a hash of it is added, so that two tables never share a topic.
pub(crate) fn default_name(pipeline: &str, table: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' };
    let mut name: String = table.chars().map(allowed).take(120).collect();
    if name != table {
        name = format!("{name}-{}", &blake3::hash(table.as_bytes()).to_hex()[..8]);
    }
    format!("highwater.{pipeline}.{name}.progress")
}

/// True if `topic` may be the default topic for the markers of some table.
pub(crate) fn is_default_name(topic: &str) -> bool {
    let names = topic.strip_suffix(".progress").and_then(|rest| rest.split_once("highwater."));
    names.is_some_and(|(_, pipeline_and_table)| pipeline_and_table.contains('.'))
}

/// The key of a shard's markers.
pub(crate) fn key(shard: &ShardName) -> String {
    format!("{}/{}/{}", shard.incarnation, shard.table, shard.shard)
}

/// The incarnation, the table and the shard that are in a [`key`].
pub(crate) fn parse_key(key: &str) -> Option<(&str, &str, usize)> {
    let (incarnation, rest) = key.split_once('/')?;
    let (table, shard) = rest.rsplit_once('/')?;
    Some((incarnation, table, shard.parse().ok()?))
}

/// The topic that has a sink's markers.
pub(crate) struct Progress<'a> {
    pub(crate) topic: &'a str,
    pub(crate) connection: &'a Connection,
    pub(crate) context: &'a Context,
}

impl Progress<'_> {
    /// Creates the topic if it is missing, and checks that it keeps its records. Returns the number of its partitions.
    pub(crate) fn prepare<C: ClientContext>(
        &self,
        cluster: &ClusterClient<C>,
        shard: usize,
        targets: Targets,
    ) -> Result<usize> {
        self.creation(shard, targets).create(self.topic, cluster, self.connection, self.context)?;
        let brokers = self.connection.address(self.context);
        let partitions = cluster.partitions(self.topic, Presence::Known, &brokers, self.context)?;
        self.check_retention()?;
        Ok(partitions.len())
    }

    /// The settings of a new topic, which has a partition for `shard` of a sink with these `targets`.
    pub(crate) fn creation(&self, shard: usize, targets: Targets) -> Creation {
        let partitions = PARTITIONS_MIN.max(self.context.workers).max(shard + 1);
        let help = format!(
            "create it with {partitions} partitions and cleanup.policy=compact, and let this user read, write and describe it; under prefixed ACLs, set 'sink.id-prefix' or 'sink.progress-topic'; or set 'delivery' = 'at-least-once', which needs no such topic, and writes some records twice after a restart"
        );
        Creation::for_markers(partitions, targets, help)
    }

    /// Fails if the topic's settings can be read, and would delete markers.
    pub(crate) fn check_retention(&self) -> Result<()> {
        let Some(settings) = settings_of(self.topic, self.connection, self.context)? else { return Ok(()) };
        let setting = |name: &str| settings.get(name).map_or("", String::as_str);
        let has_retention = setting("retention.ms") != "-1" || setting("retention.bytes") != "-1";
        if setting("cleanup.policy").split(',').any(|policy| policy.trim() == "delete") && has_retention {
            return Err(Error::invalid(format!(
                "its cleanup.policy is '{}', which would delete the markers of what was published",
                setting("cleanup.policy")
            ))
            .help("set its cleanup.policy to compact"));
        }
        Ok(())
    }

    /// The last committed marker of each of `keys` that has one, from the partition for `shard` or else from another one. No transaction that
    /// was begun under these keys may be open.
    pub(crate) fn last_markers<C: ClientContext>(
        &self,
        cluster: &ClusterClient<C>,
        shard: usize,
        partitions: usize,
        mut keys: BTreeSet<&str>,
    ) -> Result<BTreeMap<String, Marker>> {
        let mut markers: BTreeMap<String, Marker> = BTreeMap::new();
        let own = shard % partitions;
        for partition in std::iter::once(own).chain((0..partitions).filter(|partition| *partition != own)) {
            let partition = i32::try_from(partition).expect("a topic has fewer partitions");
            let found = self.last_in(cluster, partition, &keys);
            markers.extend(found.map_err(|error| error.within(format!("partition {partition}")))?);
            keys.retain(|key| !markers.contains_key(*key));
            if keys.is_empty() {
                break;
            }
        }
        Ok(markers)
    }

    /// The last committed markers with `keys` in one partition. The client of `cluster` must read uncommitted records, too.
    fn last_in<C: ClientContext>(
        &self,
        cluster: &ClusterClient<C>,
        partition: i32,
        keys: &BTreeSet<&str>,
    ) -> Result<BTreeMap<String, Marker>> {
        let (topic, brokers) = (self.topic, self.connection.address(self.context));
        let fetch = |wait| cluster.client.fetch_watermarks(topic, partition, wait);
        let (low, bound) = cluster.request(&brokers, self.context, fetch)?;
        if low >= bound {
            return Ok(BTreeMap::new());
        }
        let consumer = Arc::new(committed_reader(self.connection, self.context)?);
        let wrong = |reason: String| Error::internal(format!("librdkafka cannot read it: {reason}"));
        let mut queue =
            PartitionQueue::new(&consumer, topic, partition).ok_or_else(|| wrong("no such partition".into()))?;
        let mut assignment = TopicPartitionList::with_capacity(1);
        let offset = assignment.add_partition_offset(topic, partition, Offset::Offset(low));
        offset.and_then(|()| consumer.assign(&assignment)).map_err(|error| wrong(error.to_string()))?;
        let (clock, mut position, mut last) = (&self.context.clock, low, BTreeMap::new());
        let start = clock.monotonic();
        let mut interval = PollInterval::default();
        while position < bound {
            match queue.poll() {
                Some(QueueItem::Record(record)) => {
                    position = record.offset() + 1;
                    interval.reset();
                    if let Some(key) = record.key().and_then(|key| keys.get(str::from_utf8(key).ok()?)) {
                        let value = record.value().unwrap_or_default();
                        let marker = serde_json::from_slice(value).map_err(|error| {
                            let error = Error::invalid(format!(
                                "offset {}: the record is not a progress marker: {error}",
                                position - 1
                            ));
                            error.help("let nobody else write to this topic")
                        })?;
                        last.insert((*key).to_owned(), marker);
                    }
                    continue;
                }
                Some(QueueItem::End { offset }) => {
                    position = position.max(offset);
                    continue;
                }
                Some(QueueItem::Error { code: code @ Code::TopicAuthorizationFailed, .. }) => {
                    return Err(offer_at_least_once(refused(code)));
                }
                Some(QueueItem::Error { code: Code::AutoOffsetReset | Code::OffsetOutOfRange, reason }) => {
                    return Err(Error::unavailable(format!("it changes while it is read: {reason}")));
                }
                Some(QueueItem::Error { code, reason }) if is_unreadable_batch(code) => {
                    return Err(unreadable_batch(&reason));
                }
                Some(QueueItem::Error { .. }) => {}
                None => {
                    // a poll with so short a timeout would spin
                    std::thread::sleep(interval.next(clock.monotonic()));
                    let _ = consumer.poll(Duration::ZERO);
                    consumer.context().check()?;
                    position = position.max(queue.position().unwrap_or(low));
                }
            }
            if clock.monotonic() - start > OPEN_TRANSACTION_TIMEOUT {
                return Err(Error::unavailable(format!(
                    "it can be read up to offset {position} of {bound} only: a transaction has been open for {} s, or its broker is out of reach",
                    OPEN_TRANSACTION_TIMEOUT.as_secs()
                ))
                .help("kafka-transactions.sh find-hanging shows who has it open"));
            }
        }
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(table: &str) -> ShardName {
        ShardName { pipeline: "p".into(), incarnation: "00ff".into(), table: table.into(), shard: 3 }
    }

    #[test]
    fn default_topic_names_are_valid_and_distinct() {
        assert_eq!(default_name("p", "counts"), "highwater.p.counts.progress");
        let names = ["größe", "grö_e", &"x".repeat(300), "a b"].map(|table| default_name("p", table));
        for (at, name) in names.iter().enumerate() {
            assert!(name.len() <= 249 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)));
            assert!(!names[..at].contains(name));
        }
        assert_eq!(key(&shard("counts")), "00ff/counts/3");
    }

    #[test]
    fn half_a_checkpoint_is_not_published() {
        let marker = |epoch, last| Marker { epoch, chunk: 0, rows_done: 7, last, topic_id: "x".into(), topic: None };
        assert_eq!(marker(5, true).published(), Some(5));
        assert_eq!(marker(5, false).published(), Some(4));
        assert_eq!(marker(0, false).published(), None);
    }
}
