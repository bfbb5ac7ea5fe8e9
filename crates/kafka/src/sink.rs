//! Writes rows to topics, either as they come, or exactly once: then they are [staged](crate::staged) as final records, and
//! [published](publish) after the commit of their checkpoint.

mod copies;
mod delays;
mod destinations;
mod encode;
mod group;
mod history;
pub(crate) mod keys;
mod loans;
pub(crate) mod names;
mod prefix;
mod probe;
mod producer;
pub(crate) mod publish;
mod queue;
mod search;
mod shard;
mod watch;
mod window;

use crate::config::{Connection, Side};
use crate::create::Creation;
use crate::offsets::{has_records, open_transactions};
use crate::partitioner::Partitioner;
use crate::progress;
use crate::record::Layout;
use crate::shared::workers_per_client;
use crate::staged;
use crate::topics::{PATTERN, TOPIC, Topics};
use arrow::datatypes::SchemaRef;
use destinations::{Destinations, place_of};
use encode::Encoder;
use highwater_connector::aws::CredentialChain;
use highwater_connector::catalog::PRODUCER_GROUP;
use highwater_connector::delay::Delay;
use highwater_connector::groups::{GroupMember, GroupPublisher, GroupShard};
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::own_topics::WrittenTopics;
use highwater_connector::pins::{Pinning, Pins, SinkRun};
use highwater_connector::probe::Probe;
use highwater_connector::request_size::RequestSize;
use highwater_connector::{
    Changes, Context, Delivery, OptionSpec, Options, Preset, Publisher, Shard, ShardName, Sink, Stager, Staging, Table,
    Takes,
};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use history::Histories;
use names::Names;
use producer::Producers;
use publish::{TopicPublisher, is_unauthorized};
use shard::{KafkaShard, SharedProducer};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

pub(crate) const PARTITIONER: OptionSpec = OptionSpec::writing(
    "sink.partitioner",
    Takes::Choice(&["default", "round-robin", "fixed"]),
    Preset::Is("default"),
    "`default` hashes the key like Kafka's own clients, and spreads records without a key batch by batch; `round-robin` spreads single records, but uses the `PRIMARY KEY` if there is one; `fixed` gives each worker one partition",
);

pub(crate) const COMPRESSION: OptionSpec = OptionSpec::writing(
    "sink.compression",
    Takes::Choice(&["none", "lz4", "snappy", "zstd", "gzip"]),
    Preset::Is("none"),
    "the compression codec for record batches",
);

pub(crate) const WORKERS_PER_PRODUCER: OptionSpec = OptionSpec::writing(
    "sink.workers-per-producer",
    Takes::Whole(1, 1024),
    Preset::None("up to 4"),
    "the most workers of a process that share a producer; by default none do with `sink.compression`, and an exactly-once sink keeps at least 4 producers in a process",
);

/// Maximum time that a new access right may take to reach all brokers, and the pause between two attempts.
const ACL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A table that writes to a topic, or to the one that each row names.
pub struct KafkaSink {
    table: String,
    destinations: Arc<Destinations>,
    partitioner: Partitioner,
    layout: Layout,
    changes: Changes,
    /// Topic for the progress of exactly-once publishing, if the table names one.
    pub(crate) progress_topic: Option<String>,
    pub(crate) transaction_bytes: usize,
    id_prefix: String,
    /// The producer group that the table asks for.
    wanted_group: Option<String>,
    /// Its pinned group, and that name with the brokers' address.
    group: OnceLock<(String, String)>,
    /// The pins of [`Names`].
    pins: Mutex<Pins>,
    /// The location of the checkpoint store, which the markers record.
    store: OnceLock<String>,
    shared_producer: Arc<SharedProducer>,
    histories: Histories,
    /// The records of a partition that publishers send at once. It shrinks when brokers refuse a batch without saying how small it has
    /// to be, or which record is bad.
    request_size: Arc<RequestSize>,
}

impl KafkaSink {
    /// The sink that `table` describes.
    pub fn new(table: &Table) -> Result<Self> {
        KafkaSink::with_credentials(table, None)
    }

    pub(crate) fn with_credentials(table: &Table, aws_credentials: Option<CredentialChain>) -> Result<Self> {
        let options = &table.options;
        let mut connection = Connection::read(options, Side::Sink)?;
        connection.aws_credentials = aws_credentials;
        let topics = Topics::read(options)?;
        let layout = Layout::read(table)?;
        if topics.only().is_none() && layout.topic_column().is_none() {
            let option = if options.is_given(&PATTERN) { &PATTERN } else { &TOPIC };
            let error = options.wrong(option, "no column says to which of the topics a row is written");
            return Err(error.help("declare the column topic STRING METADATA, or give the table one 'topic'"));
        }
        let compacts = layout.keys_identify_rows();
        let creation = Creation::read(options)?.map(|new| if compacts { new.keeping_keys(&layout) } else { new });
        // the records of a PRIMARY KEY replace each other only within one partition
        let is_keyed = !table.primary_key.is_empty();
        let partitioner = match options.choice(&PARTITIONER)? {
            "round-robin" if !is_keyed => Partitioner::RoundRobin,
            "fixed" if is_keyed => {
                let error = options
                    .wrong(&PARTITIONER, "'fixed' may spread the records of a PRIMARY KEY over several partitions");
                return Err(error.help("leave the option out, so that each key has its partition"));
            }
            "fixed" => Partitioner::Fixed,
            _ => Partitioner::Default,
        };
        let compression = options.choice(&COMPRESSION)?;
        layout.writer()?;
        let changes = layout.carries();
        let progress_topic = progress::named(options, &topics)?;
        let transaction_bytes = usize::try_from(options.bytes(&publish::BYTES)?).unwrap_or(usize::MAX);
        let wanted_group = options.text(&PRODUCER_GROUP).filter(|group| !group.is_empty()).map(str::to_owned);
        let workers = options.if_given(&WORKERS_PER_PRODUCER, Options::whole)?;
        let destinations = Destinations {
            has_many: wanted_group.is_some() || topics.only().is_none(),
            allowed: topics,
            producers: Producers { connection, compression, workers, delays: Arc::default() },
            creation,
            on_demand: compacts.then(|| Creation::by_default().keeping_keys(&layout)),
            readers: Arc::default(),
            hashes_keys: partitioner == Partitioner::Default && layout.writes_keys(),
            key_partitions: options.if_given(&keys::KEY_PARTITIONS, Options::whole)?,
            state: Mutex::default(),
            opening: Mutex::default(),
        };
        Ok(KafkaSink {
            table: table.name.clone(),
            destinations: Arc::new(destinations),
            partitioner,
            layout,
            changes,
            progress_topic,
            transaction_bytes,
            id_prefix: names::read_prefix(options)?,
            wanted_group,
            group: OnceLock::new(),
            pins: Mutex::default(),
            store: OnceLock::new(),
            shared_producer: Arc::default(),
            histories: Histories::default(),
            request_size: Arc::new(RequestSize::new(usize::MAX)),
        })
    }

    fn producers(&self) -> &Producers {
        &self.destinations.producers
    }

    fn connection(&self) -> &Connection {
        &self.producers().connection
    }

    /// The settings in which the tables of a producer group have to agree.
    fn producer_settings(&self) -> String {
        format!(
            "{:?}",
            (self.connection().identity, self.producers().compression, &self.id_prefix, &self.progress_topic)
        )
    }

    /// The topic that has the markers of `shard`.
    fn progress_topic(&self, shard: &ShardName, pins: &Pins) -> String {
        let prefix = Names::read(pins, shard).map_or_else(|| self.id_prefix.clone(), |names| names.topic_prefix);
        self.progress_topic.clone().unwrap_or_else(|| prefix + &progress::default_name(&shard.pipeline, &shard.table))
    }

    fn encoder(&self, shard: usize, is_staging: bool, context: &Context) -> Result<Encoder> {
        let mut encoder = Encoder {
            destinations: Arc::clone(&self.destinations),
            layout: self.layout.clone(),
            partitioner: self.partitioner,
            shard,
            is_staging,
            context: context.clone(),
            by_topic: BTreeMap::new(),
        };
        self.destinations.listed().iter().try_for_each(|topic| encoder.add_topic(topic))?;
        Ok(encoder)
    }

    /// Opens the publisher of `shards`: one of this sink, or those of its group.
    fn open_publisher(&self, shards: &[(&KafkaSink, &ShardName)], context: &Context) -> Result<TopicPublisher> {
        let (_, first) = shards.first().ok_or_else(|| Error::internal("a publisher has no shards"))?;
        let owner = group::owner(self.group.get().map(|(name, _)| name.as_str()), first);
        let start = context.clock.monotonic();
        loop {
            match TopicPublisher::new(self, &owner, shards, context) {
                // the right may have been granted a moment ago; a producer that was refused stays refused, so a new one is
                // made
                Err(error) if is_unauthorized(&error) && context.clock.monotonic() - start < ACL_TIMEOUT => {
                    context.clock.sleep(RETRY_PAUSE);
                }
                opened => return opened,
            }
        }
    }
}

impl Sink for KafkaSink {
    fn single(&self) -> bool {
        false
    }

    fn changes(&self) -> Changes {
        self.changes
    }

    fn deletes_by_key_alone(&self) -> bool {
        self.layout.topic_outside_key().is_none()
    }

    fn destination_column(&self) -> Option<usize> {
        let may_move = self.changes == Changes::Keyed && self.destinations.allowed.only().is_none();
        self.layout.topic_outside_key().filter(|_| may_move)
    }

    fn writes_events(&self) -> bool {
        matches!(self.changes, Changes::All | Changes::Paired)
    }

    fn embedded(&self) -> bool {
        self.connection().embedded()
    }

    fn written_topics(&self, pipeline: &str, delivery: Delivery) -> Option<WrittenTopics> {
        let default = || self.id_prefix.clone() + &progress::default_name(pipeline, &self.table);
        Some(WrittenTopics {
            table: self.table.clone(),
            brokers: self.connection().bootstrap.clone(),
            names: self.destinations.listed().to_vec(),
            pattern: self.destinations.allowed.pattern().map(str::to_owned),
            readers: Arc::clone(&self.destinations.readers),
            progress: (delivery == Delivery::ExactlyOnce).then(|| self.progress_topic.clone().unwrap_or_else(default)),
        })
    }

    fn open(&self, shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let encoder = self.encoder(shard, false, context)?;
        let shared = match &self.wanted_group {
            Some(group) => SharedProducer::of_group(format!(
                "{group} {} {}",
                self.connection().address(context),
                self.producer_settings()
            )),
            None => Arc::clone(&self.shared_producer),
        };
        Ok(Box::new(KafkaShard::new(encoder, shared)?))
    }

    fn pinning(&self) -> Option<&dyn Pinning> {
        Some(self)
    }

    fn delay(&self, clock: &dyn Clock) -> Option<Delay> {
        let now = clock.monotonic();
        let delays = &self.producers().delays;
        let watches = self.destinations.watches();
        delays
            .throttling(now)
            .or_else(|| watches.iter().find_map(|watch| watch.missing_replicas(delays.is_stalled(now))))
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn open_transactions(&self, context: &Context) -> Result<Vec<String>> {
        let mut open = Vec::new();
        for topic in self.destinations.current(context)? {
            open.extend(open_transactions(&topic, self.connection(), context)?);
        }
        Ok(open)
    }

    fn probe(&self, findings: &mut Probe) {
        probe::probe(self, findings);
    }

    fn has_rows(&self, context: &Context) -> Result<bool> {
        for topic in self.destinations.current(context)? {
            if has_records(&topic, self.connection(), context)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Staging for KafkaSink {
    fn how(&self) -> &'static str {
        "transactions"
    }

    fn name_store(&self, location: &str) {
        self.store.get_or_init(|| location.to_owned());
    }

    fn find_markers(&self, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
        search::find_markers(self, search)
    }

    fn watches_marker(&self) -> bool {
        true
    }

    fn message_column(&self) -> Option<&str> {
        Some("value")
    }

    /// A successor with another prefix fences this run's transactional ids only once.
    fn needs_generation_check(&self) -> bool {
        true
    }

    fn records(&self) -> SchemaRef {
        if self.layout.topic_column().is_some() { staged::schema_with_topics() } else { staged::schema() }
    }

    fn workers_per_shard(&self, workers: usize) -> usize {
        self.producers().workers_each(workers_per_client(workers))
    }

    fn stager(&self, shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(self.encoder(shard, true, context)?))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(self.open_publisher(&[(self, shard)], context)?))
    }

    fn group_member(&self) -> Option<&dyn GroupMember> {
        self.group.get().map(|_| self as &dyn GroupMember)
    }
}

impl GroupMember for KafkaSink {
    fn group(&self) -> &str {
        self.group.get().map_or("", |(_, with_address)| with_address)
    }

    fn group_publisher(&self, shards: &[GroupShard], context: &Context) -> Result<Box<dyn GroupPublisher>> {
        let settings = self.producer_settings();
        let mut members = Vec::new();
        for GroupShard { member, name, .. } in shards {
            let Some(sink) = member.downcast::<KafkaSink>().filter(|sink| sink.producer_settings() == settings) else {
                let error = format!(
                    "tables \"{}\" and \"{}\" share a producer, but have different options for it",
                    self.table, name.table
                );
                return Err(Error::invalid(error).help(
                    "give all tables of a 'sink.producer-group' the same 'properties.*', 'sink.compression', 'sink.id-prefix' and 'sink.progress-topic'",
                ));
            };
            members.push((sink, name));
        }
        Ok(Box::new(self.open_publisher(&members, context)?))
    }
}

impl Pinning for KafkaSink {
    fn pin(&self, run: &SinkRun, pins: &mut Pins, context: &Context) -> Result<()> {
        let destinations = &self.destinations;
        let is_transactional = run.delivery == Delivery::ExactlyOnce;
        if destinations.hashes_keys {
            for topic in destinations.current(context)? {
                destinations.pin_keys(&topic, run, pins, context).map_err(|error| error.within(place_of(&topic)))?;
            }
        } else if is_transactional && Names::read(pins, &run.first_shard).is_none() {
            // a wrong address or topic is reported as such, and leaves no progress topic behind
            for topic in destinations.listed() {
                destinations.describe(topic, context).map_err(|error| error.within(place_of(topic)))?;
            }
        }
        if !is_transactional {
            return Ok(());
        }
        if let Some(wanted) = &self.wanted_group {
            group::pin(wanted, destinations.listed(), run, pins);
        }
        let group = group::pinned(&self.table, pins);
        let former_shards = if group.is_some() { 0 } else { run.former_shards };
        let run = SinkRun { first_shard: group::owner(group, &run.first_shard), former_shards, ..run.clone() };
        prefix::pin(self, &run, pins, context)
    }

    fn use_pins(&self, pins: &Pins) {
        *lock(&self.pins) = names::pinned_names(pins);
        self.destinations.use_pins(pins);
        if let Some(name) = group::pinned(&self.table, pins) {
            self.group.get_or_init(|| (name.to_owned(), format!("{name} {}", self.connection().bootstrap)));
        }
    }
}
