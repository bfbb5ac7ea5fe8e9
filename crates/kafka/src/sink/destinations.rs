//! The topics that a sink writes. Each is looked up or created once in a process, and then [watched](super::watch).

use super::keys;
use super::producer::{Producers, Tuning, with_cluster};
use super::watch::{Opened, TopicWatch};
use crate::client::{ClusterClient, Presence};
use crate::create::{Creation, Targets};
use crate::ids::{TopicId, known_ids, topic_ids};
use crate::progress;
use crate::settings::creates_topics_on_demand;
use crate::shared::MetadataClient;
use crate::topics::{Topics, is_topic_name};
use highwater_connector::Context;
use highwater_connector::own_topics::PatternReader;
use highwater_connector::pins::{Pins, SinkRun};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use rdkafka::client::ClientContext;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode as Code;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The most topics that the rows of one table may name in a run.
const TOPICS_MAX: usize = 10_000;

/// The topics of one sink, shared by its shards in this process.
pub(super) struct Destinations {
    pub(super) allowed: Topics,
    pub(super) producers: Producers,
    pub(super) creation: Option<Creation>,
    /// Takes the place of a topic that the brokers would create on demand, if that must not have their defaults.
    pub(super) on_demand: Option<Creation>,
    /// See [`WrittenTopics::readers`](highwater_connector::own_topics::WrittenTopics::readers).
    pub(super) readers: Arc<Mutex<Vec<PatternReader>>>,
    /// True if the key of a record decides its partition.
    pub(super) hashes_keys: bool,
    /// The number of partitions for keys, if the table gives one.
    pub(super) key_partitions: Option<usize>,
    /// True if its producers write other topics, too.
    pub(super) has_many: bool,
    pub(super) state: Mutex<State>,
    /// Held by the first shard of the process while it looks a topic up. After a failure it has the topic, the error and its time.
    pub(super) opening: Mutex<Option<(String, Error, Duration)>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The pins of the topics' partitions. Empty in a run without checkpoints.
    pins: Pins,
    watches: BTreeMap<String, Weak<TopicWatch>>,
    /// A publisher of many topics does not request all their limits, so those that its predecessor has found must stay known.
    kept: Vec<Arc<TopicWatch>>,
}

pub(super) fn place_of(topic: &str) -> String {
    format!("topic \"{topic}\"")
}

impl Destinations {
    /// The topics that the table lists; none for a pattern.
    pub(super) fn listed(&self) -> &[String] {
        match &self.allowed {
            Topics::Named(names) => names,
            Topics::Matching { .. } => &[],
        }
    }

    pub(super) fn targets(&self) -> Targets<'_> {
        Targets { topics: &self.allowed, creation: self.creation.as_ref() }
    }

    /// The listed topics, or the existing ones that match the pattern.
    pub(super) fn current(&self, context: &Context) -> Result<Vec<String>> {
        if let Topics::Named(names) = &self.allowed {
            return Ok(names.clone());
        }
        let connection = &self.producers.connection;
        let client = MetadataClient::of(connection, context)?;
        let mut topics =
            client.with_cluster(|cluster| self.allowed.now(cluster, &connection.address(context), context))?;
        topics.retain(|topic| !progress::is_default_name(topic));
        Ok(topics)
    }

    /// Fails unless a row may name `topic`.
    pub(super) fn check_name(&self, topic: &str) -> Result<()> {
        if !is_topic_name(topic) || !self.allowed.includes(topic) || progress::is_default_name(topic) {
            let shown: String = topic.chars().take(250).collect();
            let error = format!("its topic is {shown:?}, but the table writes only {}", self.allowed.describe());
            return Err(Error::data(error)
                .help("allow it in 'topic' or 'topic-pattern', if it is a valid name and no progress topic"));
        }
        let reads_it = |reader: &&PatternReader| {
            let topics = Topics::matching(&reader.pattern);
            topics.is_ok_and(|topics| topics.includes(topic) && !topics.spelled_out().iter().any(|name| name == topic))
        };
        if let Some(PatternReader { table, pattern }) = lock(&self.readers).iter().find(reads_it) {
            let error = format!(
                "a row's topic is \"{topic}\", from which table \"{table}\" would read it again, possibly without end"
            );
            return Err(Error::invalid(error).help(format!(
                "narrow the 'topic-pattern' of \"{table}\"; if the loop is intended, name the topic there: '{pattern}|{topic}'"
            )));
        }
        let state = lock(&self.state);
        if state.watches.len() >= TOPICS_MAX && !state.watches.contains_key(topic) {
            return Err(Error::data(format!("one sink cannot write to more than {TOPICS_MAX} topics"))
                .help("give the METADATA column topic fewer distinct values"));
        }
        Ok(())
    }

    /// The watch of `topic`, which is started unless somebody holds it.
    pub(super) fn watch(&self, topic: &str, context: &Context) -> Result<Arc<TopicWatch>> {
        let mut state = lock(&self.state);
        if let Some(watch) = state.watches.get(topic).and_then(Weak::upgrade) {
            return Ok(watch);
        }
        let connection = &self.producers.connection;
        let watch = TopicWatch::start(topic, connection, Tuning::read(connection, context)?.record_bytes, context)?;
        state.watches.insert(topic.to_owned(), Arc::downgrade(&watch));
        state.kept.extend(self.has_many.then(|| Arc::clone(&watch)));
        Ok(watch)
    }

    pub(super) fn watches(&self) -> Vec<Arc<TopicWatch>> {
        lock(&self.state).watches.values().filter_map(Weak::upgrade).collect()
    }

    /// The lowest known limit that one of the topics has for a batch.
    pub(super) fn batch_limit(&self) -> Option<usize> {
        self.watches().iter().filter_map(|watch| watch.limits().topic).min()
    }

    /// Number of the partitions of `topic`. A missing topic is created first, if the options or the brokers allow that.
    pub(super) fn partitions<C: ClientContext>(
        &self,
        topic: &str,
        cluster: &ClusterClient<C>,
        context: &Context,
    ) -> Result<usize> {
        let connection = &self.producers.connection;
        let creation = match (&self.creation, &self.on_demand) {
            (None, Some(creation)) if self.would_be_created(topic, context)? => Some(creation),
            (creation, _) => creation.as_ref(),
        };
        let presence = match creation {
            Some(creation) => {
                creation.create(topic, cluster, connection, context)?;
                Presence::Known
            }
            None => Presence::OnDemand,
        };
        Ok(cluster.partitions(topic, presence, &connection.address(context), context)?.len())
    }

    /// True if `topic` is missing, and the brokers tell that they create it when a producer asks for it.
    fn would_be_created(&self, topic: &str, context: &Context) -> Result<bool> {
        let client = MetadataClient::of(&self.producers.connection, context)?;
        let metadata = client.request(context, |consumer, wait| consumer.fetch_metadata(Some(topic), wait))?;
        let mut errors = metadata.topics().iter().filter_map(|topic| topic.error());
        let is_missing = errors.any(|error| Code::from(error) == Code::UnknownTopicOrPartition);
        let broker = metadata.brokers().first().filter(|_| is_missing);
        Ok(broker.is_some_and(|broker| creates_topics_on_demand(client.consumer().client(), broker.id())))
    }

    /// Requests the id of `topic` and the number of its partitions.
    pub(super) fn describe(&self, topic: &str, context: &Context) -> Result<(TopicId, usize)> {
        let connection = &self.producers.connection;
        let brokers = connection.address(context);
        if self.has_many {
            // the watch keeps the shared client open for the next topic
            self.watch(topic, context)?;
            let client = MetadataClient::of(connection, context)?;
            if let Some(id) = client.ids(&[topic], context).ok().and_then(|mut ids| ids.pop()?) {
                let partitions =
                    client.with_cluster(|cluster| cluster.partitions(topic, Presence::Known, &brokers, context))?;
                return Ok((id, partitions.len()));
            }
        }
        // only a producer makes brokers create a topic on demand
        let (_, producer) = self.producers.create(context, &[], None)?;
        with_cluster(&producer, |cluster| {
            let partitions = self.partitions(topic, cluster, context)?;
            let fetch = || cluster.request(&brokers, context, |wait| topic_ids(cluster.client, &[topic], wait));
            let id = known_ids(context.clock.as_ref(), fetch)?.pop().flatten();
            Ok((id.ok_or_else(|| Error::unavailable("not all brokers know it yet"))?, partitions))
        })
    }

    pub(super) fn pin_keys(&self, topic: &str, run: &SinkRun, pins: &mut Pins, context: &Context) -> Result<()> {
        let (id, partitions) = self.describe(topic, context)?;
        let name = keys::pin_name(topic, &id);
        let count = match keys::known(self.key_partitions, pins, &name, partitions)? {
            Some(count) => count,
            None if run.is_resumed => keys::infer(topic, partitions, &self.producers.connection, context)?,
            None => partitions,
        };
        pins.insert(name, count.to_string());
        Ok(())
    }

    /// Keeps those of the pipeline's `pins` that may be about these topics.
    pub(super) fn use_pins(&self, pins: &Pins) {
        let prefix = self.allowed.only().map_or_else(String::new, |topic| keys::pin_name(topic, ""));
        let own = pins.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        lock(&self.state).pins = own.map(|(name, value)| (name.clone(), value.clone())).collect();
    }

    /// True if keys are spread by pins, which are only valid for the topics that the run began with.
    pub(super) fn is_pinned(&self) -> bool {
        self.hashes_keys && !lock(&self.state).pins.is_empty()
    }

    /// Looks a topic up, once for all shards of this process. Those that have waited for a failed attempt get its error.
    pub(super) fn open<'a>(&self, watch: &'a TopicWatch) -> Result<&'a Opened> {
        let TopicWatch { topic, context, .. } = watch;
        let start = context.clock.monotonic();
        let mut failure = lock(&self.opening);
        if let Some(opened) = watch.opened.get() {
            return Ok(opened);
        }
        if let Some((_, error, _)) = failure.as_ref().filter(|(failed, _, at)| failed == topic && *at > start) {
            return Err(error.clone());
        }
        let described = self.describe(topic, context);
        let (id, partitions) = described
            .inspect_err(|error| *failure = Some((topic.clone(), error.clone(), context.clock.monotonic())))?;
        let known = keys::known(self.key_partitions, &lock(&self.state).pins, &keys::pin_name(topic, &id), partitions)?;
        let key_partitions = self.hashes_keys.then(|| known.unwrap_or(partitions));
        Ok(watch.open(Opened { id, partitions, key_partitions }))
    }
}
