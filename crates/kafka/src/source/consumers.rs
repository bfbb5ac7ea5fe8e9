//! The consumers that fetch a source's records, and their settings.
//!
//! librdkafka has one fetch in flight for each broker, and leaves the partitions with a full queue out of it. A backlog would therefore wait
//! for the long polls of quiet partitions, so the two kinds are read by different consumers.
//!
//! librdkafka also sends the next fetch as soon as it has a response, so a slow stream would take a request for each of its producers'
//! batches. The live consumer therefore asks the broker to gather records.

use crate::config::Connection;
use crate::consume::{Queue, waiting_events};
use crate::offsets::READER_SETTINGS;
use crate::shared::workers_per_client;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use rdkafka::ClientConfig;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaError;
use std::time::Duration;

const WAIT: &str = "fetch.wait.max.ms";
const MIN_BYTES: &str = "fetch.min.bytes";
const PARTITION_BYTES: [&str; 2] = ["max.partition.fetch.bytes", "fetch.message.max.bytes"];

/// The longest wait of the live consumer. A partition that joins it waits for the long poll that is in flight.
const LIVE_WAIT_MS: u128 = 100;

/// The longest wait of a backlog consumer, whose fetch may have only partitions that have just reached their ends.
const BACKLOG_WAIT_MS: u128 = 10;

/// A broker that gathers records responds at once when it has this many bytes, so that a partition that is behind does not wait.
const GATHERED_BYTES: u128 = 256 << 10;

/// With a shorter delay records are not gathered, because a quiet topic would be fetched too often.
const DELAY_MIN: Duration = Duration::from_millis(20);

/// The most workers that share a consumer of [`Role::NarrowBacklog`].
const NARROW_WORKERS_MAX: usize = 2;

/// What a consumer reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Role {
    /// Partitions that are near their ends. They share one queue, so librdkafka holds at most its limit and a response of each broker.
    /// Their records may be held back for `delay`.
    Live { delay: Duration },
    /// The backlog of a few partitions, which are fetched without a pause and in responses four times as large.
    NarrowBacklog,
    /// The backlog of partitions that take turns. One response fills a queue, so no fetch is in flight when a turn ends.
    WideBacklog,
}

impl Role {
    /// Identifies the backlog consumer of this role that `worker` uses.
    pub(super) fn consumer_of(self, worker: usize, context: &Context) -> (usize, Role) {
        // Fetching without a pause costs as much as a light query, so one thread cannot feed many workers.
        let most = if self == Role::NarrowBacklog { NARROW_WORKERS_MAX } else { usize::MAX };
        (worker / workers_per_client(context.workers).min(most), self)
    }
}

/// Opens a consumer, and returns a new queue of it.
pub(super) fn open(role: Role, connection: &Connection, context: &Context) -> Result<Queue> {
    // librdkafka looks at a full queue again after the backoff, which must be shorter than it takes to read a buffer
    let (backoff_ms, queue_kib, queue_records, response_bytes) = match role {
        Role::Live { .. } => ("10", "1024", "5000", "524288"),
        // with many workers, long queues together would be far larger than the caches, and each of their pages a fault
        Role::NarrowBacklog if workers_per_client(context.workers) > 1 => ("2", "512", "2500", "4194304"),
        Role::NarrowBacklog => ("5", "4096", "25000", "4194304"),
        // librdkafka's own entries in a queue count as records
        Role::WideBacklog => ("2", "64", "16", "2097152"),
    };
    let settings = [
        // the source has seen the topics, so one that is unknown for this long is gone
        ("topic.metadata.propagation.max.ms", "10000"),
        // only this timeout detects a broker that is gone without closing its connection
        ("socket.timeout.ms", "20000"),
        ("fetch.queue.backoff.ms", backoff_ms),
        ("queued.max.messages.kbytes", queue_kib),
        ("queued.min.messages", queue_records),
        ("fetch.max.bytes", response_bytes),
    ];
    let mut config = connection.client(context, &[READER_SETTINGS, &settings].concat())?;
    if role == Role::WideBacklog && PARTITION_BYTES.iter().all(|name| config.get(name).is_none()) {
        config.set(PARTITION_BYTES[0], "262144");
    }
    set_wait(&mut config, role);
    if config.get("receive.message.max.bytes").is_some() && config.get("fetch.max.bytes") == Some(response_bytes) {
        // librdkafka then chooses it, and the user's limit need not exceed ours
        config.remove("fetch.max.bytes");
    }
    Ok(Queue::new(connection.consumer(&config, context)?))
}

/// Sets for how long, and for how many bytes, a broker waits before it responds. `config` has these two only if the user has set them.
fn set_wait(config: &mut ClientConfig, role: Role) {
    let number = |name: &str| config.get(name)?.parse::<u128>().ok();
    let (wait_ms, min_bytes) = match role {
        Role::Live { .. } if config.get(WAIT).is_some() => return,
        Role::Live { delay } if delay >= DELAY_MIN && config.get(MIN_BYTES).is_none() => {
            // one partition with a backlog must be able to fill the response
            let limits = PARTITION_BYTES.into_iter().chain(["fetch.max.bytes"]).filter_map(number);
            let min_bytes = limits.map(|limit| limit.div_ceil(2)).fold(GATHERED_BYTES, u128::min);
            // a tenth of the delay is left for the round trip
            ((delay.as_millis() * 9 / 10).min(LIVE_WAIT_MS), Some(min_bytes))
        }
        Role::Live { .. } => (LIVE_WAIT_MS, None),
        Role::NarrowBacklog | Role::WideBacklog => (number(WAIT).unwrap_or(u128::MAX).min(BACKLOG_WAIT_MS), Some(1)),
    };
    config.set(WAIT, wait_ms.to_string());
    if let Some(min_bytes) = min_bytes {
        config.set(MIN_BYTES, min_bytes.to_string());
    }
}

/// Requests the leaders of a topic that is new to the consumer of `queue`, or has grown. By itself librdkafka would take up to ten seconds.
pub(super) fn find_leaders(queue: &Queue, topic: &str) {
    // librdkafka uses the response although nobody waits for it
    _ = queue.consumer.fetch_metadata(Some(topic), Duration::ZERO);
}

/// Handles the events of the consumer of `queue`. Fails on a permanent error.
pub(super) fn handle_events(queue: &Queue) -> Result<()> {
    let consumer = &queue.consumer;
    for _ in 0..waiting_events(consumer) {
        match consumer.poll(Duration::ZERO) {
            Some(Ok(_)) => return Err(Error::internal("a record came outside its partition's queue")),
            Some(Err(KafkaError::MessageConsumptionFatal(code))) => {
                let reason = consumer.client().fatal_error().map_or_else(|| code.to_string(), |(_, reason)| reason);
                return Err(Error::unavailable(format!("librdkafka gave up: {reason}")));
            }
            // all other events have reached the `ClientMonitor`, too
            _ => {}
        }
    }
    consumer.context().rebootstrap(consumer.client());
    consumer.context().check()
}
