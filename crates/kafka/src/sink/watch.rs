//! Follows a topic while it is written: its partitions, its limits and its in-sync replicas.

use crate::config::Connection;
use crate::ids::TopicId;
use crate::limits::{Limits, RecordSummary};
use crate::settings::settings_of;
use crate::shared::MetadataClient;
use highwater_connector::Context;
use highwater_connector::delay::{Delay, DelayKind};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use rdkafka::consumer::Consumer;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tracing::{debug, info, warn};

/// Pause between two rounds of requests.
const INTERVAL: Duration = Duration::from_secs(5);

/// The most topics of a round. Further ones take turns, so that the requests do not grow with the number of tables.
const TOPICS_PER_ROUND: usize = 100;

/// Pause between two requests for settings that could never be read. Brokers log each denied request.
const DENIED_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum age of the settings by which a record is refused.
const REFUSAL_AGE: Duration = Duration::from_secs(1);

/// Maximum time for a producer to learn of a new partition.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(120);

/// A topic as it was when the run began to write it.
pub(super) struct Opened {
    pub(super) id: TopicId,
    pub(super) partitions: usize,
    /// The number of partitions over which keys are spread; none if keys do not choose partitions.
    pub(super) key_partitions: Option<usize>,
}

/// A topic of one sink, shared by its shards in this process.
pub(super) struct TopicWatch {
    pub(super) topic: String,
    pub(super) context: Context,
    pub(super) opened: OnceLock<Opened>,
    connection: Connection,
    /// The table's own limit for a record.
    record_bytes: Option<usize>,
    state: Mutex<State>,
    watcher: Arc<Watcher>,
}

struct State {
    /// Keeps the shared client open between requests.
    client: Arc<MetadataClient>,
    limits: Limits,
    min_replicas: Option<usize>,
    settings_read_at: Duration,
    /// The latest number of partitions, if it has changed.
    resized: Option<usize>,
    is_recreated: bool,
    /// Of the partitions that lack a replica, the one with the fewest in sync.
    weakest: Option<Replicas>,
}

#[derive(Clone, Copy)]
struct Replicas {
    partition: i32,
    in_sync: usize,
    all: usize,
}

impl TopicWatch {
    /// Begins to follow a topic. The topic need not exist yet, and its limits are unknown until they are [read](TopicWatch::read_limits).
    pub(super) fn start(
        topic: &str,
        connection: &Connection,
        record_bytes: Option<usize>,
        context: &Context,
    ) -> Result<Arc<Self>> {
        let state = State {
            client: MetadataClient::of(connection, context)?,
            limits: Limits::of(record_bytes, None),
            min_replicas: None,
            settings_read_at: Duration::ZERO,
            resized: None,
            is_recreated: false,
            weakest: None,
        };
        let watch = Arc::new(TopicWatch {
            topic: topic.to_owned(),
            context: context.clone(),
            opened: OnceLock::new(),
            connection: connection.clone(),
            record_bytes,
            state: Mutex::new(state),
            watcher: Watcher::of(connection)?,
        });
        lock(&watch.watcher.watches).push_back(Arc::downgrade(&watch));
        Ok(watch)
    }

    /// Records the topic that the run writes.
    pub(super) fn open(&self, opened: Opened) -> &Opened {
        if self.read_limits().is_none() {
            info!(
                topic = self.topic,
                "kafka: its settings cannot be read (ACL DescribeConfigs); continuing without them"
            );
        }
        self.warn_of_unused(&opened, opened.partitions);
        self.opened.get_or_init(|| opened)
    }

    /// The last known limits.
    pub(super) fn limits(&self) -> Limits {
        lock(&self.state).limits
    }

    /// Requests the limits; none if the brokers do not tell them now.
    pub(super) fn read_limits(&self) -> Option<Limits> {
        let settings = settings_of(&self.topic, &self.connection, &self.context);
        let mut state = lock(&self.state);
        state.settings_read_at = self.context.clock.monotonic();
        let settings = settings.ok()??;
        state.limits = Limits::of(self.record_bytes, Some(&settings));
        state.min_replicas = settings.get("min.insync.replicas").and_then(|number| number.parse().ok());
        Some(state.limits)
    }

    fn read_limits_older_than(&self, age: Duration) -> Option<Limits> {
        let age = if self.limits().topic.is_some() { age } else { DENIED_INTERVAL };
        let is_due = self.context.clock.monotonic() >= lock(&self.state).settings_read_at + age;
        is_due.then(|| self.read_limits()).flatten()
    }

    /// Fails if the topic would refuse one of `records`. Before that it asks whether a limit has just been raised.
    pub(super) fn check(&self, records: impl Iterator<Item = RecordSummary> + Clone) -> Result<()> {
        let now = self.context.clock.wall();
        let check = |limits: Limits| records.clone().try_for_each(|record| limits.check(record, now));
        check(self.limits()).or_else(|error| self.read_limits_older_than(REFUSAL_AGE).map_or(Err(error), check))
    }

    /// The number of partitions, if it has changed since the topic was opened.
    pub(super) fn resized(&self) -> Option<usize> {
        lock(&self.state).resized
    }

    /// True if `partition` was added since the topic was opened, so that a producer may not know it after waiting for `waited`.
    pub(super) fn is_new(&self, partition: i32, waited: Duration) -> bool {
        let added = self.opened.get().zip(self.resized()).map(|(opened, now)| opened.partitions..now);
        waited < GROWTH_TIMEOUT && added.is_some_and(|added| added.contains(&(partition as usize)))
    }

    /// True if the topic was deleted and created again since it was opened.
    pub(super) fn is_recreated(&self) -> bool {
        lock(&self.state).is_recreated
    }

    /// Says which partition has too few replicas. While the sink `is_stalled`, any missing replica counts: the minimum may be
    /// unknown, or higher for the progress topic or the transaction log.
    pub(super) fn missing_replicas(&self, is_stalled: bool) -> Option<Delay> {
        let state = lock(&self.state);
        let Replicas { partition, in_sync, all } = state.weakest?;
        let needed = state.min_replicas.filter(|least| in_sync < *least);
        let needed =
            needed.map(|least| format!(", and min.insync.replicas is {least}")).or(is_stalled.then(String::new))?;
        Some(Delay {
            kind: DelayKind::MissingReplicas,
            detail: format!(
                "partition {partition} of topic \"{}\" has {in_sync} of {all} replicas in sync{needed}",
                self.topic
            ),
            advice: "bring the missing brokers back; the sink then continues by itself".into(),
        })
    }

    fn refresh(&self, opened: &Opened) -> Result<()> {
        let client = MetadataClient::of(&self.connection, &self.context)?;
        // a client that is replaced is closed outside the lock
        let _former = std::mem::replace(&mut lock(&self.state).client, Arc::clone(&client));
        let metadata =
            client.request(&self.context, |consumer, wait| consumer.fetch_metadata(Some(&self.topic), wait))?;
        let Some(topic) = metadata.topics().iter().find(|topic| !topic.partitions().is_empty()) else { return Ok(()) };
        let id = client.ids(&[&self.topic], &self.context).ok().and_then(|mut ids| ids.pop()?);
        let replicas = topic.partitions().iter().map(|partition| Replicas {
            partition: partition.id(),
            in_sync: partition.isr().len(),
            all: partition.replicas().len(),
        });
        let partitions = topic.partitions().len();
        // a broker with stale metadata reports fewer
        let has_grown = partitions > self.resized().unwrap_or(opened.partitions);
        self.read_limits_older_than(REFUSAL_AGE);
        let mut state = lock(&self.state);
        state.weakest = replicas.filter(|of| of.in_sync < of.all).min_by_key(|of| of.in_sync);
        state.is_recreated |= id.is_some_and(|id| id != opened.id);
        if has_grown && !state.is_recreated {
            state.resized = Some(partitions);
            self.warn_of_unused(opened, partitions);
        }
        Ok(())
    }

    fn warn_of_unused(&self, opened: &Opened, partitions: usize) {
        if let Some(used) = opened.key_partitions.filter(|used| *used < partitions) {
            warn!(
                topic = self.topic,
                "kafka: keys stay in the first {used} of the topic's {partitions} partitions, because readers could take the old value of a \
                 moved key for its newest; to use all partitions, write to a new topic, or accept that with 'sink.key-partitions' = '{partitions}'"
            );
        }
    }
}

/// The thread that refreshes all watches with the same connection. It ends after the last of them.
struct Watcher {
    identity: blake3::Hash,
    watches: Mutex<VecDeque<Weak<TopicWatch>>>,
}

impl Watcher {
    fn of(connection: &Connection) -> Result<Arc<Self>> {
        static RUNNING: Mutex<Vec<Weak<Watcher>>> = Mutex::new(Vec::new());
        let mut running = lock(&RUNNING);
        running.retain(|watcher| watcher.strong_count() > 0);
        if let Some(watcher) =
            running.iter().filter_map(Weak::upgrade).find(|watcher| watcher.identity == connection.identity)
        {
            return Ok(watcher);
        }
        let watcher = Arc::new(Watcher { identity: connection.identity, watches: Mutex::default() });
        let weak = Arc::downgrade(&watcher);
        let spawned = std::thread::Builder::new().name("kafka-sink".into()).spawn(move || follow(&weak));
        spawned.map_err(|error| Error::unavailable(format!("no thread can be started: {error}")))?;
        running.push(Arc::downgrade(&watcher));
        Ok(watcher)
    }

    fn next_round(&self) -> Vec<Weak<TopicWatch>> {
        let mut watches = lock(&self.watches);
        watches.retain(|watch| watch.strong_count() > 0);
        let round = Vec::from_iter(watches.iter().take(TOPICS_PER_ROUND).cloned());
        watches.rotate_left(round.len());
        round
    }
}

fn follow(watcher: &Weak<Watcher>) {
    loop {
        std::thread::sleep(INTERVAL);
        let Some(watcher) = watcher.upgrade() else { return };
        for watch in watcher.next_round().iter().filter_map(Weak::upgrade) {
            if let Some(Err(error)) = watch.opened.get().map(|opened| watch.refresh(opened)) {
                debug!(topic = watch.topic, "kafka: the topic's metadata cannot be read now: {error}");
            }
        }
    }
}
