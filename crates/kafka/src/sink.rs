//! Writes rows to a topic, either as they come, or exactly once: then they are [staged](crate::staged) as final records, and
//! [published](publish) after the commit of their checkpoint.

mod delays;
mod encode;
pub(crate) mod keys;
mod loans;
pub(crate) mod names;
mod prefix;
mod producer;
pub(crate) mod publish;
mod queue;
mod shard;
mod watch;
mod window;

use crate::client::{ClusterClient, Presence};
use crate::config::{Connection, Side};
use crate::create::Creation;
use crate::ids::{TopicId, known_ids, topic_ids};
use crate::offsets::{has_records, open_transactions};
use crate::partitioner::{PartitionAssigner, Partitioner};
use crate::progress;
use crate::record::Layout;
use crate::staged;
use crate::topics::{PATTERN, TOPIC, topic_name};
use arrow::datatypes::SchemaRef;
use delays::Delays;
use encode::Encoder;
use highwater_connector::delay::Delay;
use highwater_connector::pins::{Pinning, Pins, SinkRun};
use highwater_connector::{
    Changes, Context, Delivery, OptionSpec, Options, Preset, Publisher, Shard, ShardName, Sink, Stager, Staging, Table,
    Takes,
};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use names::Names;
use producer::{Producers, Tuning, with_cluster};
use publish::{Histories, TopicPublisher, is_unauthorized};
use rdkafka::client::ClientContext;
use shard::{KafkaShard, SharedProducer};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use watch::{Opened, TopicWatch};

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

/// Maximum time that a new access right may take to reach all brokers, and the pause between two attempts.
const ACL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A table that writes to a topic.
pub struct KafkaSink {
    pub(crate) topic: String,
    pub(crate) connection: Connection,
    partitioner: Partitioner,
    compression: &'static str,
    creation: Option<Creation>,
    layout: Layout,
    changes: Changes,
    /// Topic for the progress of exactly-once publishing, if the table names one.
    pub(crate) progress_topic: Option<String>,
    pub(crate) transaction_bytes: usize,
    id_prefix: String,
    /// The number of partitions for keys, if the table gives one.
    key_partitions: Option<usize>,
    /// Empty in a run without checkpoints.
    pins: Mutex<Pins>,
    watch: Mutex<Weak<TopicWatch>>,
    /// Held by the first shard of the process while it looks the topic up. After a failure it has the error and its time.
    opening: Mutex<Option<(Error, Duration)>>,
    shared_producer: Arc<SharedProducer>,
    delays: Arc<Delays>,
    histories: Histories,
    /// Set after brokers have refused a batch without saying how small it has to be, or which record is bad. From then on
    /// each record is published in a batch of its own.
    pub(crate) unbatched: Arc<AtomicBool>,
}

impl KafkaSink {
    /// The sink that `table` describes.
    pub fn new(table: &Table) -> Result<Self> {
        let options = &table.options;
        let connection = Connection::read(options, Side::Sink)?;
        if options.text(&PATTERN).is_some() {
            let error = options.wrong(&PATTERN, "rows are written to one topic");
            return Err(error.help("give a table that is written a 'topic' instead"));
        }
        let topic = topic_name(options, &TOPIC, options.required(&TOPIC)?)?;
        let layout = Layout::read(table)?.for_topic(&topic);
        let creation = Creation::read(options)?;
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
        let progress_topic = progress::named(options, &topic)?;
        let transaction_bytes = usize::try_from(options.bytes(&publish::BYTES)?).unwrap_or(usize::MAX);
        Ok(KafkaSink {
            topic,
            connection,
            partitioner,
            compression,
            creation,
            layout,
            changes,
            progress_topic,
            transaction_bytes,
            id_prefix: names::read_prefix(options)?,
            key_partitions: options.if_given(&keys::KEY_PARTITIONS, Options::whole)?,
            pins: Mutex::default(),
            watch: Mutex::default(),
            opening: Mutex::default(),
            shared_producer: Arc::default(),
            delays: Arc::default(),
            histories: Histories::default(),
            unbatched: Arc::default(),
        })
    }

    fn producers(&self) -> Producers {
        Producers {
            connection: self.connection.clone(),
            compression: self.compression,
            delays: Arc::clone(&self.delays),
        }
    }

    /// The watch of the topic, which is started unless a shard holds it.
    fn watch(&self, context: &Context) -> Result<Arc<TopicWatch>> {
        let mut shared = lock(&self.watch);
        if let Some(watch) = shared.upgrade() {
            return Ok(watch);
        }
        let record_bytes = Tuning::read(&self.connection, context)?.record_bytes;
        let watch = TopicWatch::start(&self.topic, &self.connection, record_bytes, context)?;
        *shared = Arc::downgrade(&watch);
        Ok(watch)
    }

    /// The topic that has the markers of `shard`.
    fn progress_topic(&self, shard: &ShardName, pins: &Pins) -> String {
        let prefix = Names::read(pins, shard).map_or_else(|| self.id_prefix.clone(), |names| names.topic_prefix);
        self.progress_topic.clone().unwrap_or_else(|| prefix + &progress::default_name(shard))
    }

    /// True if the key of a record decides its partition.
    fn hashes_keys(&self) -> bool {
        self.partitioner == Partitioner::Default && self.layout.writes_keys()
    }

    /// Number of the topic's partitions. A missing topic is created first, if the options ask for that.
    pub(crate) fn partitions<C: ClientContext>(&self, cluster: &ClusterClient<C>, context: &Context) -> Result<usize> {
        let presence = match &self.creation {
            Some(creation) => {
                creation.create(&self.topic, cluster, &self.connection, context)?;
                Presence::Known
            }
            None => Presence::OnDemand,
        };
        Ok(cluster.partitions(&self.topic, presence, &self.connection.address(context), context)?.len())
    }

    /// Requests the topic's id and the number of its partitions. Only a producer makes brokers create a topic on demand.
    fn describe(&self, context: &Context) -> Result<(TopicId, usize)> {
        let (_, producer) = self.producers().create(context, &[], None)?;
        with_cluster(&producer, |cluster| {
            let partitions = self.partitions(cluster, context)?;
            let brokers = self.connection.address(context);
            let fetch = || cluster.request(&brokers, context, |wait| topic_ids(cluster.client, &[&self.topic], wait));
            let id = known_ids(context.clock.as_ref(), fetch)?.pop().flatten();
            Ok((id.ok_or_else(|| Error::unavailable("not all brokers know it yet"))?, partitions))
        })
    }

    fn pin_keys(&self, run: &SinkRun, pins: &mut Pins, context: &Context) -> Result<()> {
        let (id, partitions) = self.describe(context)?;
        let name = keys::pin_name(&self.topic, &id);
        let count = match keys::known(self.key_partitions, pins, &name, partitions)? {
            Some(count) => count,
            None if run.is_resumed => keys::infer(&self.topic, partitions, &self.connection, context)?,
            None => partitions,
        };
        pins.insert(name, count.to_string());
        Ok(())
    }

    /// Looks the topic up, once for all shards of this process. Those that have waited for a failed attempt get its error.
    fn open_topic<'a>(&self, watch: &'a TopicWatch, context: &Context) -> Result<&'a Opened> {
        let start = context.clock.monotonic();
        let mut failure = lock(&self.opening);
        if let Some(opened) = watch.opened.get() {
            return Ok(opened);
        }
        if let Some((error, _)) = failure.as_ref().filter(|(_, failed_at)| *failed_at > start) {
            return Err(error.clone());
        }
        let described = self.describe(context);
        let (id, partitions) =
            described.inspect_err(|error| *failure = Some((error.clone(), context.clock.monotonic())))?;
        let known = keys::known(self.key_partitions, &lock(&self.pins), &keys::pin_name(&self.topic, &id), partitions)?;
        let key_partitions = self.hashes_keys().then(|| known.unwrap_or(partitions));
        Ok(watch.open(Opened { id, partitions, key_partitions }))
    }

    fn encoder(&self, shard: usize, context: &Context) -> Result<Encoder> {
        let watch = self.watch(context)?;
        let opened = self.open_topic(&watch, context)?;
        let spread =
            PartitionAssigner::new(self.partitioner, opened.partitions, shard).with_keys_in(opened.key_partitions);
        watch.limits().check_table(self.layout.writes_keys())?;
        Ok(Encoder { watch, writer: self.layout.writer()?, spread, is_compressed: false })
    }

    fn place(&self) -> String {
        format!("topic \"{}\"", self.topic)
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
        true
    }

    fn embedded(&self) -> bool {
        self.connection.embedded()
    }

    fn open(&self, shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let mut encoder = self.encoder(shard, context).map_err(|error| error.within(self.place()))?;
        encoder.is_compressed = self.compression != "none";
        let is_pinned = self.hashes_keys() && !lock(&self.pins).is_empty();
        Ok(Box::new(KafkaShard::new(encoder, self.producers(), &self.shared_producer, is_pinned)?))
    }

    fn pinning(&self) -> Option<&dyn Pinning> {
        Some(self)
    }

    fn delay(&self, clock: &dyn Clock) -> Option<Delay> {
        let now = clock.monotonic();
        let watch = lock(&self.watch).upgrade();
        self.delays.throttling(now).or_else(|| watch?.missing_replicas(self.delays.is_stalled(now)))
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn open_transactions(&self, context: &Context) -> Result<Vec<String>> {
        open_transactions(&self.topic, &self.connection, context)
    }

    fn has_rows(&self, context: &Context) -> Result<bool> {
        has_records(&self.topic, &self.connection, context)
    }
}

impl Staging for KafkaSink {
    fn how(&self) -> &'static str {
        "transactions"
    }

    fn watches_marker(&self) -> bool {
        true
    }

    /// A successor with another prefix fences this run's transactional ids only once.
    fn needs_generation_check(&self) -> bool {
        true
    }

    fn records(&self) -> SchemaRef {
        staged::schema()
    }

    fn stager(&self, shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(self.encoder(shard, context).map_err(|error| error.within(self.place()))?))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        let start = context.clock.monotonic();
        loop {
            match TopicPublisher::new(self, shard, context) {
                Ok(publisher) => return Ok(Box::new(publisher)),
                // the right may have been granted a moment ago; a producer that was refused stays refused, so a new one is
                // made
                Err(error) if is_unauthorized(&error) && context.clock.monotonic() - start < ACL_TIMEOUT => {
                    context.clock.sleep(RETRY_PAUSE);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl Pinning for KafkaSink {
    fn pin(&self, run: &SinkRun, pins: &mut Pins, context: &Context) -> Result<()> {
        let is_transactional = run.delivery == Delivery::ExactlyOnce;
        if self.hashes_keys() {
            self.pin_keys(run, pins, context).map_err(|error| error.within(self.place()))?;
        } else if is_transactional && Names::read(pins, &run.first_shard).is_none() {
            // a wrong address or topic is reported as such, and leaves no progress topic behind
            self.describe(context).map_err(|error| error.within(self.place()))?;
        }
        if is_transactional {
            prefix::pin(self, run, pins, context)?;
        }
        Ok(())
    }

    fn use_pins(&self, pins: &Pins) {
        lock(&self.pins).clone_from(pins);
    }
}
