//! A sink's producers: their configuration, and the delivery reports that they collect.

use super::delays::Delays;
use super::loans::{Loans, MARKER, waiting_events};
use crate::brokers::Brokers;
use crate::client::{ClientMonitor, ClusterClient};
use crate::config::Connection;
use crate::limits::is_about_records;
use crate::renewal::Monitored;
use highwater_connector::Context;
use highwater_core::error::Result;
use highwater_core::time::Clock;
use rdkafka::ClientConfig;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseProducer, Producer, ProducerContext};
use std::str::FromStr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// librdkafka's default limits for a batch.
const BATCH_BYTES: usize = 1_000_000;
const BATCH_RECORDS: usize = 10_000;

/// Upper bound for the header of a request, which librdkafka counts as part of its batch.
const REQUEST_HEADER_BYTES: usize = 1024;

/// Our default for `linger.ms`, and a publisher's only value. It is the time for handing over the records of one request.
pub(super) const LINGER: Duration = Duration::from_millis(3);

/// librdkafka's default for `linger.ms`.
pub(super) const USUAL_LINGER: Duration = Duration::from_millis(5);

/// The default limit for the records that a shard has in flight.
const QUEUE_BYTES: u64 = 16 << 20;

pub(super) fn property<T: FromStr>(config: &ClientConfig, name: &str) -> Option<T> {
    config.get(name)?.parse().ok()
}

fn given_linger(config: &ClientConfig) -> Option<Duration> {
    let millis: f64 = property(config, "linger.ms").or(property(config, "queue.buffering.max.ms"))?;
    Some(Duration::from_millis(millis as u64))
}

fn reset_linger(config: &mut ClientConfig) {
    config.remove("queue.buffering.max.ms").set("linger.ms", LINGER.as_millis().to_string());
}

/// The properties of a table that the sink applies itself.
#[derive(Clone, Copy)]
pub(super) struct Tuning {
    pub(super) record_bytes: Option<usize>,
    pub(super) batch_bytes: usize,
    pub(super) queue_bytes: u64,
    pub(super) linger: Duration,
    /// Limits for the records of a partition that are handed to librdkafka together. They linger before they are sent, so these limits
    /// are never below the defaults for a batch, and there are none with a long `linger`.
    pub(super) request_bytes: usize,
    pub(super) request_records: usize,
}

impl Tuning {
    pub(super) fn of(config: &ClientConfig) -> Self {
        let record_bytes = property(config, "message.max.bytes");
        let batch_bytes =
            property(config, "batch.size").unwrap_or(BATCH_BYTES).min(record_bytes.unwrap_or(BATCH_BYTES));
        let linger = given_linger(config).unwrap_or(LINGER);
        let limit = |most: usize| if linger > USUAL_LINGER { usize::MAX } else { most };
        Tuning {
            record_bytes,
            batch_bytes,
            queue_bytes: property(config, "queue.buffering.max.kbytes").map_or(QUEUE_BYTES, |kib: u64| kib << 10),
            linger,
            request_bytes: limit(batch_bytes.max(BATCH_BYTES) - REQUEST_HEADER_BYTES),
            request_records: limit(BATCH_RECORDS.max(property(config, "batch.num.messages").unwrap_or(0))),
        }
    }

    /// The tuning of a publisher, which has all records of a transaction at hand and gains nothing by lingering.
    pub(super) fn for_publisher(connection: &Connection, context: &Context) -> Result<Self> {
        let mut config = connection.client(context, &[])?;
        reset_linger(&mut config);
        Ok(Tuning::of(&config))
    }

    pub(super) fn read(connection: &Connection, context: &Context) -> Result<Self> {
        Ok(Tuning::of(&connection.client(context, &[])?))
    }
}

/// Creates the producers of one sink.
#[derive(Clone)]
pub(super) struct Producers {
    pub(super) connection: Connection,
    pub(super) compression: &'static str,
    /// The most workers that share one, if the table sets that.
    pub(super) workers: Option<usize>,
    pub(super) delays: Arc<Delays>,
}

impl Producers {
    /// The most workers that share a producer. It is `usual` unless the table's options call for another number.
    pub(super) fn workers_each(&self, usual: usize) -> usize {
        // a producer compresses on one thread for each broker, which would hold several workers back
        self.workers.unwrap_or(if self.compression == "none" { usual } else { 1 })
    }

    /// A producer with the table's properties and `more`, and its configuration. Its batches have at most `batch_bytes`, or fewer
    /// if the properties set a lower limit.
    pub(super) fn create(
        &self,
        context: &Context,
        more: &[(&str, &str)],
        batch_bytes: Option<usize>,
    ) -> Result<(ClientConfig, Arc<BaseProducer<Deliveries>>)> {
        let defaults = [
            ("enable.idempotence", "true"),
            ("acks", "all"),
            ("compression.type", self.compression),
            ("queue.buffering.max.messages", "500000"),
        ];
        let mut config = self.connection.client(context, &[defaults.as_slice(), more].concat())?;
        let batch_bytes = Tuning::of(&config).batch_bytes.min(batch_bytes.unwrap_or(usize::MAX)).max(1);
        config.set("batch.size", batch_bytes.to_string());
        // librdkafka's limits cannot change while it runs, so the sink enforces its own
        config.set("message.max.bytes", "1000000000").set("queue.buffering.max.kbytes", "1048576");
        if config.get("debug").is_some() {
            config.set_log_level(RDKafkaLogLevel::Debug);
        }
        let is_transactional = config.get("transactional.id").is_some();
        if is_transactional || given_linger(&config).is_none() {
            reset_linger(&mut config);
        }
        let deliveries = Deliveries {
            monitor: self.connection.monitor(&config, context),
            batch_bytes,
            is_transactional,
            loans: Loans::default(),
            marker_offset: AtomicI64::new(-1),
            failures: Mutex::default(),
            delays: Arc::clone(&self.delays),
            clock: Arc::clone(&context.clock),
        };
        let producer = self.connection.open(&config, deliveries, context)?;
        Ok((config, producer))
    }
}

/// Handles the events that wait.
pub(super) fn poll_events(producer: &BaseProducer<Deliveries>) {
    (0..waiting_events(producer)).for_each(|_| producer.poll(Duration::ZERO));
}

/// Lets `work` send requests to the cluster through `producer`.
pub(super) fn with_cluster<T>(
    producer: &BaseProducer<Deliveries>,
    work: impl FnOnce(&ClusterClient<Deliveries>) -> T,
) -> T {
    let poll_events = || poll_events(producer);
    work(&ClusterClient { client: producer.client(), monitor: &producer.context().monitor, poll_events: &poll_events })
}

/// Counts acknowledged records and keeps the errors of the others.
pub(super) struct Deliveries {
    pub(super) monitor: ClientMonitor,
    /// The producer's limit for a batch.
    pub(super) batch_bytes: usize,
    pub(super) is_transactional: bool,
    pub(super) loans: Loans,
    /// The offset of the last marker that a publisher has delivered; negative if it is unknown.
    pub(super) marker_offset: AtomicI64,
    failures: Mutex<Failures>,
    pub(super) delays: Arc<Delays>,
    clock: Arc<dyn Clock>,
}

/// A record that librdkafka or a broker has not accepted.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub(super) code: Code,
    pub(super) topic: String,
    pub(super) partition: i32,
}

/// Records that brokers have not accepted.
#[derive(Debug, Default)]
struct Failures {
    first: Option<Failure>,
    /// The numbers of the records that a broker has rejected permanently.
    refused: Vec<u64>,
}

impl Deliveries {
    fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().expect("nothing panics while it holds this lock")
    }

    /// The first record that was not accepted.
    pub(super) fn failed(&self) -> Option<Failure> {
        self.failures().first.clone()
    }

    /// The numbers of the records that a broker has rejected permanently.
    pub(super) fn refused(&self) -> Vec<u64> {
        self.failures().refused.clone()
    }
}

impl AsRef<Loans> for Deliveries {
    fn as_ref(&self) -> &Loans {
        &self.loans
    }
}

impl Monitored for BaseProducer<Deliveries> {
    fn monitor(&self) -> &ClientMonitor {
        &self.context().monitor
    }

    fn native(&self) -> *mut rdkafka_sys::rd_kafka_t {
        self.client().native_ptr()
    }
}

impl ClientContext for Deliveries {
    fn error(&self, error: KafkaError, reason: &str) {
        self.monitor.error(error, reason);
    }

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.monitor.log(level, facility, message);
    }

    fn stats_raw(&self, statistics: &[u8]) {
        let Ok(brokers) = serde_json::from_slice::<Brokers>(statistics) else { return };
        if let Some((broker, pause)) = brokers.throttle() {
            self.delays.note_throttle(broker, pause, self.clock.monotonic());
        }
        self.monitor.note_logins(&brokers);
        // a publisher reads its statistics too late to judge its connections by them
        if !self.is_transactional {
            self.monitor.note_brokers(&brokers);
        }
    }
}

impl ProducerContext for Deliveries {
    /// Identifies a record in its delivery report: see [`MARKER`].
    type DeliveryOpaque = usize;

    fn delivery(&self, delivery: &DeliveryResult<'_>, tag: usize) {
        match delivery {
            Ok(record) if tag == MARKER => self.marker_offset.store(record.offset(), Ordering::Relaxed),
            Ok(_) => _ = self.loans.on_report(tag, true),
            Err((error, record)) => {
                let code = error.rdkafka_error_code().unwrap_or(Code::Fail);
                let mut failures = self.failures();
                // if one record of a batch is bad, all others fail, too, with a generic code
                let more_specific =
                    failures.first.as_ref().is_none_or(|first| first.code == Code::InvalidDifferentRecord);
                if more_specific {
                    failures.first =
                        Some(Failure { code, topic: record.topic().to_owned(), partition: record.partition() });
                }
                let number = (tag != MARKER).then(|| self.loans.on_report(tag, false));
                if code != Code::InvalidDifferentRecord && is_about_records(code) {
                    failures.refused.extend(number);
                }
            }
        }
    }
}
