//! Reads one or several topics as a table.
//!
//! A split is one partition between two offsets, which are looked up once. It returns each record between them once, in
//! order, and none outside. It ends when its position has *passed* the end offset, not when the record before that offset
//! was seen: that one may be a transaction's marker, an aborted record, or compacted away.

mod buffer;
mod consumers;
mod exclusions;
mod feed;
pub(crate) mod follow;
pub(crate) mod growth;
mod overlap;
mod prefetch;
mod reread;
mod resume;
mod split;
mod watch;

use crate::client::{ClientMonitor, ClusterClient, FETCH_WAIT_MAX, Presence};
use crate::config::{Connection, Side};
use crate::create::Creation;
use crate::ids::{TopicId, known_ids, topic_ids};
use crate::offsets::READER_SETTINGS;
use crate::probe::{Cluster, Operation, try_registries};
use crate::record::Layout;
use crate::shared::MetadataClient;
use crate::topics::{Topics, discovery_interval};
use arrow::datatypes::SchemaRef;
use exclusions::Exclusions;
use feed::Feed;
use follow::{COMMIT, GroupFollower};
use growth::InferredTable;
use highwater_connector::bad::OnError;
use highwater_connector::catalog::TABLE_VERSION;
use highwater_connector::own_topics::{OwnTopics, WrittenTopics};
use highwater_connector::probe::Probe;
use highwater_connector::{
    Context, Follower, Gives, OptionSpec, Options, Preset, Source, Split, SplitStart, Table, Takes,
};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Rewind;
use highwater_format::bad_records::OnBad;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};
use resume::{recreated, resumed};
use serde::{Deserialize, Serialize};
use split::KafkaSplit;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::{debug, info, warn};

pub(crate) const STARTUP_MODE: OptionSpec = OptionSpec::reading(
    "scan.startup.mode",
    Takes::Choice(&["earliest-offset", "latest-offset", "group-offsets", "timestamp", "specific-offsets"]),
    Preset::Is("earliest-offset"),
    "where the first run starts; later runs resume from the offsets in the checkpoint, not from those of a consumer group",
);

pub(crate) const STARTUP_FALLBACK: OptionSpec = OptionSpec::reading(
    "scan.startup.fallback",
    Takes::Choice(&["earliest-offset", "latest-offset", "fail"]),
    Preset::Is("earliest-offset"),
    "where to start in mode `group-offsets` if `properties.group.id` has no valid committed offset for a partition",
);

pub(crate) const STARTUP_TIMESTAMP: OptionSpec = OptionSpec::reading(
    "scan.startup.timestamp-millis",
    MILLIS,
    Preset::None(""),
    "where to start in mode `timestamp`: the first record at or after this time, in milliseconds since 1970",
);

pub(crate) const STARTUP_OFFSETS: OptionSpec = OptionSpec::reading(
    "scan.startup.specific-offsets",
    OFFSETS,
    Preset::None(""),
    "where to start in mode `specific-offsets`: `partition:0,offset:42;partition:1,offset:300`, for every partition",
);

pub(crate) const BOUNDED_MODE: OptionSpec = OptionSpec::reading(
    "scan.bounded.mode",
    Takes::Choice(&["unbounded", "latest-offset", "timestamp", "specific-offsets"]),
    Preset::Is("unbounded"),
    "where to stop, which makes the table bounded; `latest-offset` uses the end offsets at the pipeline's first start, and later runs read nothing beyond them",
);

pub(crate) const BOUNDED_TIMESTAMP: OptionSpec = OptionSpec::reading(
    "scan.bounded.timestamp-millis",
    MILLIS,
    Preset::None(""),
    "where to end in mode `timestamp`: before the first record at or after this time, in milliseconds since 1970",
);

pub(crate) const BOUNDED_OFFSETS: OptionSpec = OptionSpec::reading(
    "scan.bounded.specific-offsets",
    OFFSETS,
    Preset::None(""),
    "where to end in mode `specific-offsets`: the first offsets that are not read, as above",
);

const MILLIS: Takes = Takes::Whole(0, i64::MAX as i128);
const OFFSETS: Takes = Takes::Form("offsets");

/// A table that reads topics.
pub struct KafkaSource {
    topics: Topics,
    /// The pipeline's own topics among those of a pattern.
    exclusions: Mutex<Exclusions>,
    pub(crate) connection: Connection,
    start: Start,
    bound: Bound,
    discovery_interval: Option<Duration>,
    /// Settings for the creation of missing topics; none if they are not to be created.
    creation: Option<Creation>,
    /// Layout of the table's columns in a record, and the indexes of those that are read.
    pub(crate) layout: Layout,
    columns: Vec<usize>,
    schema: SchemaRef,
    on_bad: OnBad,
    /// Set if the columns were inferred, and can grow.
    inferred: Option<Arc<InferredTable>>,
    /// True for one of the topics that a mirror follows. A fault of the topic then ends only its splits, when they are read.
    is_mirrored: bool,
    /// Name of the table, and whether each checkpoint commits its offsets to a consumer group.
    table: String,
    commits: bool,
    /// Kept from one search for new partitions to the next.
    metadata_client: Mutex<Option<Arc<MetadataClient>>>,
    /// See [`Source::allow_delay`].
    delay: Mutex<Duration>,
}

/// Offsets by partition.
type Offsets = BTreeMap<i32, i64>;

/// The offset at which a partition is read first.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Start {
    Earliest,
    Latest,
    /// The offset that the consumer group has committed, or else what `scan.startup.fallback` says.
    Group {
        fallback: &'static str,
    },
    Timestamp(i64),
    Offsets(Offsets),
}

/// The offset at which a partition ends for the table.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Bound {
    Never,
    Latest,
    Timestamp(i64),
    Offsets(Offsets),
}

/// One partition and the offsets to read. Written as JSON it is the name of a split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRange {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) start: i64,
    /// The first offset that is not read; none if the partition is read without end.
    pub(crate) end: Option<i64>,
    /// Distinguishes the topic from a later one of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<TopicId>,
}

impl KafkaSource {
    /// The source that `table` describes, reading `columns` of it.
    pub fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let connection = Connection::read(options, Side::Source)?;
        let topics = Topics::read(options)?;
        let start = match options.choice(&STARTUP_MODE)? {
            "latest-offset" => Start::Latest,
            "group-offsets" if connection.group().is_none() => {
                let error = options.wrong(&STARTUP_MODE, "there is no consumer group");
                return Err(error.help("name it by 'properties.group.id', or start at 'earliest-offset'"));
            }
            "group-offsets" => Start::Group { fallback: options.choice(&STARTUP_FALLBACK)? },
            "timestamp" => Start::Timestamp(options.whole(&STARTUP_TIMESTAMP)?),
            "specific-offsets" => Start::Offsets(specific(options, &STARTUP_OFFSETS, &topics)?),
            _ => Start::Earliest,
        };
        let bound = match options.choice(&BOUNDED_MODE)? {
            "latest-offset" => Bound::Latest,
            "timestamp" => Bound::Timestamp(options.whole(&BOUNDED_TIMESTAMP)?),
            "specific-offsets" => Bound::Offsets(specific(options, &BOUNDED_OFFSETS, &topics)?),
            _ => Bound::Never,
        };
        let discovery_interval = discovery_interval(options, bound != Bound::Never)?;
        let layout = Layout::read_from(table)?;
        let schema = Arc::clone(layout.reader(columns)?.schema());
        let is_mirrored = options.text(&TABLE_VERSION).is_some();
        // A reader may start before the keyed sink. Only upserts are sure to have keys, without which a compacted topic takes no record.
        let is_keyed = layout.gives() == Gives::Upserts && layout.keys_identify_rows();
        let creation = Creation::read(options)?.map(|new| if is_keyed { new.keeping_keys(&layout) } else { new });
        Ok(KafkaSource {
            inferred: InferredTable::of(table, is_mirrored)?.map(Arc::new),
            is_mirrored,
            topics,
            exclusions: Mutex::default(),
            connection,
            start,
            bound,
            discovery_interval,
            creation,
            layout,
            columns: columns.to_vec(),
            schema,
            on_bad: OnError::of(options)?.on_bad,
            table: table.name.clone(),
            commits: options.flag(&COMMIT)?,
            metadata_client: Mutex::default(),
            delay: Mutex::default(),
        })
    }

    /// The consumer group to which `pipeline` commits the table's offsets.
    fn group(&self, pipeline: &str) -> String {
        // the topics of a mirror have one group
        let mirror = self.table.split_once("_from_").filter(|_| self.is_mirrored);
        let name = mirror.map_or(self.table.as_str(), |(mirror, _)| mirror);
        self.connection.group().unwrap_or_else(|| format!("highwater.{pipeline}.{name}"))
    }

    /// True if the table's pattern matches `topic`, but it must not be read.
    fn excludes(&self, topic: &str) -> bool {
        lock(&self.exclusions).apply_to(topic, &self.topics)
    }

    /// The topics that may have a partition which is not `known`, with their partitions. It takes one request for a pattern, or one for
    /// each named topic.
    fn grown_topics(&self, known: impl Fn(&str, i32) -> bool, context: &Context) -> Result<BTreeMap<String, Vec<i32>>> {
        let client = MetadataClient::of(&self.connection, context)?;
        *lock(&self.metadata_client) = self.discovery_interval.map(|_| Arc::clone(&client));
        let requests = match &self.topics {
            Topics::Named(names) => names.iter().map(|name| Some(name.as_str())).collect(),
            Topics::Matching { .. } => vec![None],
        };
        let mut grown = BTreeMap::new();
        for topic in requests {
            let metadata = client.request(context, |consumer, wait| consumer.fetch_metadata(topic, wait))?;
            let matching = metadata.topics().iter().filter(|topic| self.topics.includes(topic.name()));
            for topic in matching.filter(|topic| !self.excludes(topic.name())) {
                let partitions: Vec<i32> = topic.partitions().iter().map(|partition| partition.id()).collect();
                if topic.error().is_some() || partitions.iter().any(|partition| !known(topic.name(), *partition)) {
                    grown.insert(topic.name().to_owned(), partitions);
                }
            }
        }
        Ok(grown)
    }

    /// Lists the topics that exist now, and calls `shares` for each of them.
    fn each_topic<T>(
        &self,
        context: &Context,
        shares: impl Fn(&str, &ClusterRequests) -> Result<Vec<T>>,
    ) -> Result<Vec<(String, Vec<T>)>> {
        self.with_consumer(context, |requests| {
            let mut topics = self.topics.now(&requests.cluster, &requests.brokers, context)?;
            topics.retain(|topic| !self.excludes(topic));
            if topics.is_empty() {
                match self.discovery_interval {
                    None => return Err(self.topics.none(&requests.brokers)),
                    Some(_) => debug!("kafka: no topic matches the pattern yet"),
                }
            }
            let of_topic = |topic: String| {
                let shares = shares(&topic, requests).map_err(|error| error.within(format!("topic \"{topic}\"")))?;
                Ok((topic, shares))
            };
            topics.into_iter().map(of_topic).collect()
        })
    }

    /// Opens a consumer and calls `with_requests`, which may send requests with it.
    pub(crate) fn with_consumer<T>(
        &self,
        context: &Context,
        with_requests: impl FnOnce(&ClusterRequests) -> Result<T>,
    ) -> Result<T> {
        // The many topics of a mirror must not log in one by one. The shared client has no group, and counts open transactions.
        if self.is_mirrored && self.bound == Bound::Never && !matches!(self.start, Start::Group { .. }) {
            let client = MetadataClient::of(&self.connection, context)?;
            *lock(&self.metadata_client) = Some(Arc::clone(&client));
            return client.with_cluster(|cluster| {
                let (consumer, brokers) = (client.consumer(), self.connection.address(context));
                with_requests(&ClusterRequests { consumer, cluster: ClusterClient { ..*cluster }, brokers, context })
            });
        }
        let config = self.connection.client(context, READER_SETTINGS)?;
        let consumer = self.connection.consumer(&config, context)?;
        // one poll handles one event, and returns nothing after a log line: more events may wait
        let poll_events = || (0..32).for_each(|_| drop(consumer.poll(Duration::ZERO)));
        let cluster =
            ClusterClient { client: consumer.client(), monitor: consumer.context(), poll_events: &poll_events };
        with_requests(&ClusterRequests {
            consumer: &consumer,
            cluster,
            brokers: self.connection.address(context),
            context,
        })
    }

    /// Lists the partitions of `topic` with the offsets to read.
    fn ranges(&self, topic: &str, start: &Start, requests: &ClusterRequests) -> Result<Vec<PartitionRange>> {
        let presence = match (&self.topics, &self.creation) {
            (Topics::Named(_), Some(creation)) => {
                creation.create(topic, &requests.cluster, &self.connection, requests.context)?;
                Presence::Known
            }
            (Topics::Named(_), None) => Presence::Named,
            (Topics::Matching { .. }, _) => Presence::Known,
        };
        let partitions = requests.cluster.partitions(topic, presence, &requests.brokers, requests.context)?;
        let id = Some(requests.id(topic)?.ok_or_else(topic_deleted)?);
        let look_up = |target| requests.look_up(topic, &partitions, target);
        let (low, high) = (look_up(Offset::Beginning)?, look_up(Offset::End)?);
        let (low, high) = (known_offsets(&low)?, known_offsets(&high)?);
        let at = |millis| -> Result<Vec<i64>> {
            let found = look_up(Offset::Offset(millis))?;
            Ok(found.iter().zip(&high).map(|(found, high)| found.unwrap_or(*high)).collect())
        };
        let given = |offsets: &Offsets, option: &str| -> Result<Vec<i64>> {
            if let Some(partition) = offsets.keys().find(|partition| !partitions.contains(partition)) {
                let last = partitions.len() - 1;
                return Err(Error::invalid(format!(
                    "option '{option}': there is no partition {partition}; the last one is {last}"
                )));
            }
            let offset_of = |partition| {
                let missing = || Error::invalid(format!("option '{option}' has no offset for partition {partition}"));
                offsets.get(partition).copied().ok_or_else(missing)
            };
            partitions.iter().map(offset_of).collect()
        };
        let starts = match start {
            Start::Earliest => low.clone(),
            Start::Latest => high.clone(),
            Start::Group { fallback } => {
                let committed = requests.committed(topic, &partitions)?;
                let start =
                    |(index, committed): (usize, &Option<i64>)| {
                        let in_range = committed.filter(|offset| (low[index]..=high[index]).contains(offset));
                        match (in_range, *fallback) {
                            (Some(offset), _) => Ok(offset),
                            (None, "latest-offset") => Ok(high[index]),
                            (None, "earliest-offset") => Ok(low[index]),
                            (None, _) => Err(Error::invalid(
                                "the consumer group has committed no offset that is still there",
                            )
                            .help("choose a fallback: 'scan.startup.fallback' = 'earliest-offset' or 'latest-offset'")
                            .within(format!("partition {}", partitions[index]))),
                        }
                    };
                committed.iter().enumerate().map(start).collect::<Result<_>>()?
            }
            Start::Timestamp(millis) => at(*millis)?,
            // the mirror has left the topic out for a while
            Start::Offsets(offsets) if self.is_mirrored => {
                let start = |((partition, low), high): ((&i32, &i64), &i64)| {
                    let next = offsets.get(partition).filter(|next| *next <= high).unwrap_or(low);
                    if next < low {
                        warn!(
                            topic,
                            partition,
                            lost = low - next,
                            "kafka: records are gone; reading continues after them"
                        );
                    }
                    *next.max(low)
                };
                partitions.iter().zip(&low).zip(&high).map(start).collect()
            }
            Start::Offsets(offsets) => given(offsets, "scan.startup.specific-offsets")?,
        };
        let ends = match &self.bound {
            Bound::Never => None,
            Bound::Latest => Some(high.clone()),
            Bound::Timestamp(millis) => Some(at(*millis)?),
            Bound::Offsets(offsets) => Some(given(offsets, "scan.bounded.specific-offsets")?),
        };
        let share = |index: usize| {
            let (partition, start, end) = (partitions[index], starts[index], ends.as_ref().map(|ends| ends[index]));
            if start < low[index] || start > high[index] {
                let (low, high) = (low[index], high[index]);
                return Err(Error::invalid(format!(
                    "offset {start} is not in the partition, which holds {low} up to {high}"
                ))
                .help("correct 'scan.startup.specific-offsets', or start at 'earliest-offset'")
                .within(format!("partition {partition}")));
            }
            Ok(PartitionRange { topic: topic.to_owned(), partition, start, end, id: id.clone() })
        };
        (0..partitions.len()).map(share).collect()
    }
}

/// A consumer for requests about topics and offsets.
pub(crate) struct ClusterRequests<'a> {
    consumer: &'a BaseConsumer<ClientMonitor>,
    pub(crate) cluster: ClusterClient<'a, ClientMonitor>,
    pub(crate) brokers: String,
    pub(crate) context: &'a Context,
}

impl ClusterRequests<'_> {
    /// Requests the id of `topic`, which existed before; none if it is gone.
    pub(crate) fn id(&self, topic: &str) -> Result<Option<TopicId>> {
        Ok(self.ids(&[topic])?.pop().flatten())
    }

    /// As [`Self::id`], for several topics in one request. Missing topics share one timeout.
    fn ids(&self, topics: &[&str]) -> Result<Vec<Option<TopicId>>> {
        let fetch = |wait| topic_ids(self.cluster.client, topics, wait);
        known_ids(self.context.clock.as_ref(), || self.cluster.request(&self.brokers, self.context, fetch))
    }

    /// The offsets that the consumer's group has committed; none for a partition without one.
    fn committed(&self, topic: &str, partitions: &[i32]) -> Result<Vec<Option<i64>>> {
        let fetch = |wait| {
            let mut requested = TopicPartitionList::with_capacity(partitions.len());
            for partition in partitions {
                requested.add_partition(topic, *partition);
            }
            offsets_in(&self.consumer.committed_offsets(requested, wait)?, topic, partitions)
        };
        self.cluster.request(&self.brokers, self.context, fetch)
    }

    /// See [`look_up`].
    pub(crate) fn look_up(&self, topic: &str, partitions: &[i32], target: Offset) -> Result<Vec<Option<i64>>> {
        let fetch = |wait| look_up(self.consumer, topic, partitions, target, wait);
        self.cluster.request(&self.brokers, self.context, fetch)
    }
}

impl Source for KafkaSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        self.bound != Bound::Never
    }

    fn gives(&self) -> Gives {
        self.layout.gives()
    }

    fn skips_earlier_rows(&self) -> bool {
        self.gives() != Gives::Rows
    }

    fn embedded(&self) -> bool {
        self.connection.embedded()
    }

    fn relative_start(&self) -> Option<String> {
        let start = match &self.start {
            Start::Earliest | Start::Offsets(_) => return None,
            Start::Latest => "latest-offset".to_owned(),
            Start::Group { fallback } => format!("group {} or {fallback}", self.connection.group()?),
            // a partition without so late a record is read from its end
            Start::Timestamp(millis) => format!("timestamp {millis}"),
        };
        // the names of the splits have their ends, too
        Some(format!("{start} until {:?}", self.bound))
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        let shares = self.each_topic(context, |topic, requests| self.ranges(topic, &self.start, requests))?;
        names(shares)
    }

    fn rewound_splits(&self, rewind: Rewind, context: &Context) -> Result<Option<Vec<String>>> {
        let start = match rewind {
            // a changelog is correct only if it is read from its start
            Rewind::Since(time) if self.gives() == Gives::Rows => Start::Timestamp(time / 1000),
            _ => Start::Earliest,
        };
        names(self.each_topic(context, |topic, requests| self.ranges(topic, &start, requests))?).map(Some)
    }

    fn discovery_interval(&self) -> Option<Duration> {
        self.discovery_interval
    }

    fn polling_interval(&self) -> Option<Duration> {
        Some(FETCH_WAIT_MAX)
    }

    fn allow_delay(&self, delay: Duration) {
        *lock(&self.delay) = delay;
    }

    fn has_partitions(&self) -> bool {
        true
    }

    fn names_topic_of(&self, written: &WrittenTopics) -> bool {
        exclusions::names_topic_of(self, written)
    }

    fn exclude_topics(&self, own: &OwnTopics) -> Vec<String> {
        let (exclusions, warnings) = Exclusions::find(self, own);
        *lock(&self.exclusions) = exclusions;
        warnings
    }

    fn end_excluded(&self, splits: &mut [SplitStart]) -> Result<()> {
        exclusions::end_splits(self, splits)
    }

    fn discovers_before_watermarks(&self) -> bool {
        true
    }

    fn discovers_at_restart(&self) -> bool {
        self.bound == Bound::Never
    }

    fn discover(&self, known: &[String], context: &Context) -> Result<Vec<String>> {
        let known = known.iter().map(|name| PartitionRange::named(name)).collect::<Result<Vec<_>>>()?;
        // a source that looks for partitions has no bound, so one with an end was given up
        let known = known.into_iter().filter(|share| share.end.is_none());
        let known: BTreeMap<(String, i32), Option<TopicId>> =
            known.map(|share| ((share.topic, share.partition), share.id)).collect();
        let grown =
            self.grown_topics(|topic, partition| known.contains_key(&(topic.to_owned(), partition)), context)?;
        if grown.is_empty() {
            return Ok(Vec::new());
        }
        let new = |topic: &str, requests: &ClusterRequests| -> Result<Vec<PartitionRange>> {
            // the topic was read before, or listed just now
            let mut partitions = requests.cluster.partitions(topic, Presence::Known, &requests.brokers, context)?;
            // this broker may know fewer than the one that was asked first
            partitions.extend(&grown[topic]);
            partitions.sort_unstable();
            partitions.dedup();
            let id = Some(requests.id(topic)?.ok_or_else(topic_deleted)?);
            let of_topic = known.iter().find(|((known, _), _)| known == topic).and_then(|(_, known)| known.as_ref());
            if let (Some(known), Some(id)) = (of_topic, &id)
                && known != id
            {
                return Err(recreated());
            }
            partitions.retain(|partition| !known.contains_key(&(topic.to_owned(), *partition)));
            if partitions.is_empty() {
                return Ok(Vec::new());
            }
            let starts = known_offsets(&requests.look_up(topic, &partitions, Offset::Beginning)?)?;
            let share = |(partition, start)| PartitionRange {
                topic: topic.to_owned(),
                partition,
                start,
                end: None,
                id: id.clone(),
            };
            Ok(partitions.into_iter().zip(starts).map(share).collect())
        };
        let found = self.with_consumer(context, |requests| {
            let of_topic = |topic: String| {
                let ranges = new(&topic, requests).map_err(|error| error.within(format!("topic \"{topic}\"")))?;
                Ok((topic, ranges))
            };
            names(grown.keys().cloned().map(of_topic).collect::<Result<_>>()?)
        });
        found.or_else(
            |error| if self.is_mirrored && error.kind() == ErrorKind::Invalid { Ok(Vec::new()) } else { Err(error) },
        )
    }

    fn describe(&self, split: &str) -> Option<String> {
        PartitionRange::named(split).ok().map(|share| share.place())
    }

    fn stable_name(&self, split: &str) -> Option<String> {
        PartitionRange { start: 0, end: None, ..PartitionRange::named(split).ok()? }.name().ok()
    }

    fn input(&self) -> Option<String> {
        Some(self.topics.describe())
    }

    fn is_of_input(&self, split: &str) -> Option<bool> {
        Some(PartitionRange::named(split).is_ok_and(|range| self.topics.includes(&range.topic)))
    }

    fn obsolete(&self, known: &[String], _context: &Context) -> Result<Vec<usize>> {
        let was_given_up = |index: &usize| PartitionRange::named(&known[*index]).is_ok_and(|share| share.end.is_some());
        Ok((0..known.len()).filter(was_given_up).collect())
    }

    fn resume(&self, splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        if splits.is_empty() {
            return Ok(splits);
        }
        match self.with_consumer(context, |requests| resumed(self, splits.clone(), accept_gap, requests)) {
            Err(error) if self.is_mirrored && error.kind() == ErrorKind::Invalid => Ok(splits),
            resumed => resumed,
        }
    }

    fn probe(&self, probe: &mut Probe) {
        if let Some(cluster) = Cluster::log_in(&self.connection, probe) {
            cluster.try_topics(&self.topics, self.creation.as_ref(), Operation::Read, probe);
            if self.commits && probe.has_checkpoints {
                probe.needs_write(format!("commit offsets to group \"{}\"", self.group(probe.pipeline)));
                probe.advise("under ACLs, let this user Read the group, or set 'scan.commit-offsets' = 'false'");
            }
        }
        try_registries(self.layout.registries(), probe);
    }

    fn follower(&self, pipeline: &str) -> Option<Box<dyn Follower>> {
        self.commits.then(|| {
            let group = self.group(pipeline);
            Box::new(GroupFollower {
                connection: self.connection.clone(),
                group,
                consumer: None,
                failed: Default::default(),
                denied_at: None,
            }) as Box<dyn Follower>
        })
    }

    fn can_reread(&self, _split: &str) -> bool {
        true
    }

    fn is_compacted(&self, splits: &[SplitStart], context: &Context) -> Result<bool> {
        reread::is_compacted(self, splits, context)
    }

    fn reopen(&self, splits: &[SplitStart], ends: &[u64], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        reread::reopen(self, splits, ends, context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        if splits.is_empty() {
            return Ok(Vec::new());
        }
        let range_of = |start: &SplitStart| {
            let mut range = PartitionRange::named(&start.name)?;
            if let Some(position) = start.position {
                range.start =
                    i64::try_from(position).map_err(|_| Error::internal("an offset that Kafka cannot have"))?;
            }
            Ok(range)
        };
        let ranges = splits.iter().map(range_of).collect::<Result<Vec<_>>>()?;
        // a range with an end is behind until it has ended
        let delay = if ranges.iter().all(|range| range.end.is_some()) { Duration::ZERO } else { *lock(&self.delay) };
        let feeds = Feed::open(&ranges, &self.connection, delay, context)?;
        let split = |(range, feed)| Ok(Box::new(KafkaSplit::new(self, range, feed, context)?) as Box<dyn Split>);
        ranges.into_iter().zip(feeds).map(split).collect()
    }
}

/// Writes partition ranges as names of splits, and logs them.
fn names(topics: Vec<(String, Vec<PartitionRange>)>) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for (topic, shares) in topics.iter().filter(|(_, shares)| !shares.is_empty()) {
        info!(topic, partitions = shares.len(), "kafka: reads");
        for share in shares {
            let name = share.name()?;
            debug!(split = name, "kafka: reads");
            names.push(name);
        }
    }
    Ok(names)
}

impl PartitionRange {
    /// The name of the split.
    fn name(&self) -> Result<String> {
        serde_json::to_string(self).map_err(|error| Error::internal(error.to_string()))
    }

    /// Parses the name of a split.
    pub fn named(name: &str) -> Result<Self> {
        serde_json::from_str(name)
            .map_err(|error| Error::internal(format!("split {name:?} is not one of a topic: {error}")))
    }

    /// The topic and the partition, for messages.
    pub fn place(&self) -> String {
        format!("topic \"{}\", partition {}", self.topic, self.partition)
    }

    /// True if the range is read to its end once the next record has offset `position` or a later one.
    pub fn is_past_end(&self, position: i64) -> bool {
        self.end.is_some_and(|end| position >= end)
    }
}

fn topic_deleted() -> Error {
    Error::unavailable("it is gone").help("a topic must not be deleted while it is read")
}

/// Looks up an offset in each partition. `target` asks for the first offset, the next one to be written, or that of the
/// first record at or after a time in milliseconds; none if no record is so late.
fn look_up(
    consumer: &BaseConsumer<ClientMonitor>,
    topic: &str,
    partitions: &[i32],
    target: Offset,
    wait: Duration,
) -> KafkaResult<Vec<Option<i64>>> {
    let mut requested = TopicPartitionList::with_capacity(partitions.len());
    for &partition in partitions {
        requested.add_partition_offset(topic, partition, target)?;
    }
    offsets_in(&consumer.offsets_for_times(requested, wait)?, topic, partitions)
}

/// The offset of each partition in a response; none if it has none.
fn offsets_in(response: &TopicPartitionList, topic: &str, partitions: &[i32]) -> KafkaResult<Vec<Option<i64>>> {
    let offset = |&partition: &i32| {
        let found =
            response.find_partition(topic, partition).ok_or(KafkaError::MetadataFetch(Code::UnknownPartition))?;
        found.error()?;
        Ok(match found.offset() {
            Offset::Offset(offset) => Some(offset),
            _ => None,
        })
    };
    partitions.iter().map(offset).collect()
}

pub(crate) fn known_offsets(offsets: &[Option<i64>]) -> Result<Vec<i64>> {
    let unknown = || Error::unavailable("the broker does not say which offsets the topic has");
    offsets.iter().map(|offset| offset.ok_or_else(unknown)).collect()
}

/// Parses the offsets that `option` gives: `partition:0,offset:42;partition:1,offset:300`.
fn specific(options: &Options, option: &OptionSpec, topics: &Topics) -> Result<Offsets> {
    let text = options.required(option)?;
    if topics.only().is_none() {
        return Err(options.wrong(option, "specific offsets work with a single topic only"));
    }
    let mut offsets = Offsets::new();
    for part in text.split(';').filter(|part| !part.trim().is_empty()) {
        let numbers = part.split_once(',').and_then(|(partition, offset)| {
            let partition: i32 = partition.trim().strip_prefix("partition:")?.trim().parse().ok()?;
            let offset: i64 = offset.trim().strip_prefix("offset:")?.trim().parse().ok()?;
            (partition >= 0 && offset >= 0).then_some((partition, offset))
        });
        let Some((partition, offset)) = numbers else {
            return Err(options.wrong(option, format!("'{part}' does not have the form 'partition:0,offset:42'")));
        };
        if offsets.insert(partition, offset).is_some() {
            return Err(options.wrong(option, format!("partition {partition} is given twice")));
        }
    }
    Ok(offsets)
}
