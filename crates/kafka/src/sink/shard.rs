//! Writes rows at least once, as they come.
//!
//! A row counts as written when all in-sync replicas have acknowledged it. The producer is idempotent, so a lost response duplicates
//! nothing. While the [`Window`] is full, records wait here, in order.

use super::destinations::{Destinations, place_of};
use super::encode::Encoder;
use super::producer::{Deliveries, Failure, Tuning, poll_events};
use super::queue::SendQueue;
use super::window::Window;
use crate::limits::{limit_lowered, refusal};
use crate::shared::WORKERS_MAX;
use crate::staged::Staged;
use highwater_connector::{Context, Shard, Stager};
use highwater_core::batch::Batch;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseProducer, Producer};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// Maximum time that the end of a pipeline waits for a broker that acknowledges nothing.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// The producers of a sink's or a group's shards in this process.
#[derive(Default)]
pub(super) struct SharedProducer {
    /// The newest one, and the number of its slots that were given out.
    newest: Mutex<(Weak<BaseProducer<Deliveries>>, usize)>,
    is_of_group: bool,
}

impl SharedProducer {
    /// The producers of all sinks whose group and settings have this `key`.
    pub(super) fn of_group(key: String) -> Arc<Self> {
        static GROUPS: Mutex<BTreeMap<String, Weak<SharedProducer>>> = Mutex::new(BTreeMap::new());
        let mut groups = lock(&GROUPS);
        groups.retain(|_, shared| shared.strong_count() > 0);
        let known = groups.entry(key).or_default();
        let shared =
            known.upgrade().unwrap_or_else(|| Arc::new(SharedProducer { newest: Mutex::default(), is_of_group: true }));
        *known = Arc::downgrade(&shared);
        shared
    }

    /// A producer whose batches the topics take, and a slot in it.
    fn take_slot(
        &self,
        destinations: &Destinations,
        context: &Context,
    ) -> Result<(Arc<BaseProducer<Deliveries>>, usize)> {
        let producers = &destinations.producers;
        let slots = producers.workers_each(WORKERS_MAX);
        let (newest, taken) = &mut *lock(&self.newest);
        let has_slot = self.is_of_group || *taken < slots;
        let is_usable = |deliveries: &Deliveries| deliveries.failed().is_none() && fits(deliveries, destinations);
        if let Some(producer) = newest.upgrade().filter(|producer| has_slot && is_usable(producer.context())) {
            *taken += 1;
            return Ok((producer, *taken - 1));
        }
        let producer = producers.create(context, &[], destinations.batch_limit())?.1;
        *newest = Arc::downgrade(&producer);
        *taken = 1;
        Ok((producer, 0))
    }
}

/// True if the topics take the batches of a producer.
fn fits(deliveries: &Deliveries, destinations: &Destinations) -> bool {
    destinations.batch_limit().is_none_or(|most| deliveries.batch_bytes <= most.max(1))
}

/// A worker's part of the sink.
pub(super) struct KafkaShard {
    encoder: Encoder,
    destinations: Arc<Destinations>,
    context: Context,
    shared: Arc<SharedProducer>,
    producer: Arc<BaseProducer<Deliveries>>,
    slot: usize,
    window: Window,
    /// The batches that the window has not admitted completely, in order, each with the number of its admitted records.
    waiting: VecDeque<(Arc<Staged>, usize)>,
    queue: SendQueue,
}

impl KafkaShard {
    pub(super) fn new(encoder: Encoder, shared: Arc<SharedProducer>) -> Result<Self> {
        let destinations = Arc::clone(&encoder.destinations);
        let context = encoder.context.clone();
        let (producer, slot) = shared.take_slot(&destinations, &context)?;
        let tuning = Tuning::read(&destinations.producers.connection, &context)?;
        Ok(KafkaShard {
            window: Window::new(&destinations.allowed.describe(), tuning, &destinations.producers.delays),
            queue: SendQueue::new(tuning, &context),
            encoder,
            destinations,
            context,
            shared,
            producer,
            slot,
            waiting: VecDeque::new(),
        })
    }

    fn send_pending(&mut self) -> Result<()> {
        self.admit_waiting()?;
        match self.queue.send(&self.producer, self.slot) {
            Ok(_) => Ok(()),
            Err(failure) => Err(self.failure(&failure).caused_by(KafkaError::MessageProduction(failure.code))),
        }
    }

    /// Queues waiting records until the window is full.
    fn admit_waiting(&mut self) -> Result<()> {
        let now = self.context.clock.monotonic();
        self.window.update(self.producer.context().loans.take_acknowledged(self.slot), now);
        if !fits(self.producer.context(), &self.destinations) {
            // the records of a new producer must not overtake those of the old one
            if self.window.in_flight() > 0 {
                return Ok(());
            }
            (self.producer, self.slot) = self.shared.take_slot(&self.destinations, &self.context)?;
        }
        while let Some((records, row)) = self.waiting.front_mut() {
            while *row < records.rows() {
                let queued = records.queued_bytes(*row);
                if !self.window.admits(queued) {
                    return Ok(());
                }
                self.queue.push(&self.destinations, records, *row, 0)?;
                self.window.note_sent(queued);
                *row += 1;
            }
            self.waiting.pop_front();
        }
        Ok(())
    }

    /// Handles the delivery reports that have come.
    fn check_deliveries(&self) -> Result<()> {
        poll_events(&self.producer);
        let deliveries = self.producer.context();
        deliveries.monitor.rebootstrap(self.producer.client());
        match deliveries.failed() {
            Some(failure) => Err(self.failure(&failure)),
            None => deliveries.monitor.check(),
        }
    }

    /// The error for a record that could not be written.
    fn failure(&self, failure: &Failure) -> Error {
        let Failure { code, ref topic, partition } = *failure;
        let error = match code {
            Code::MessageSizeTooLarge
                if let Some(most) =
                    self.destinations.watch(topic, &self.context).ok().and_then(|watch| watch.read_limits()?.topic)
                    && most < self.producer.context().batch_bytes =>
            {
                limit_lowered(most)
            }
            Code::MessageTimedOut => {
                let reason =
                    self.producer.context().monitor.reason().unwrap_or_else(|| "no broker answered".to_owned());
                Error::unavailable(format!("not acknowledged in time: {reason}"))
            }
            Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicOrPartition => {
                Error::unavailable("it is gone").help("a topic must not be deleted while it is written")
            }
            _ => refusal(code).unwrap_or_else(|| match self.producer.client().fatal_error() {
                Some((_, reason)) => Error::unavailable(format!("librdkafka gave up: {reason}")),
                None => Error::unavailable(format!("not written: {code}")),
            }),
        };
        error.within(format!("topic \"{topic}\", partition {partition}"))
    }
}

impl Shard for KafkaShard {
    fn take_bytes(&mut self) -> u64 {
        self.queue.take_bytes()
    }

    fn write(&mut self, rows: Batch) -> Result<()> {
        if self.destinations.is_pinned()
            && let Some(watch) = self.destinations.watches().iter().find(|watch| watch.is_recreated())
        {
            let error = Error::unavailable("it was deleted and created again");
            return Err(error.help("the next start spreads keys over its partitions").within(place_of(&watch.topic)));
        }
        self.waiting.push_back((Arc::new(Staged::of(&self.encoder.stage(rows)?)?), 0));
        self.check_deliveries()?;
        self.send_pending()
    }

    fn flush(&mut self) -> Result<bool> {
        self.check_deliveries()?;
        self.send_pending()?;
        Ok(self.waiting.is_empty() && self.window.in_flight() == 0)
    }

    fn retried_error(&self) -> Option<String> {
        let monitor = &self.producer.context().monitor;
        monitor.is_unreachable().then(|| monitor.reason()).flatten()
    }

    fn finish(&mut self) -> Result<()> {
        let start = self.context.clock.monotonic();
        while !self.flush()? {
            self.producer.poll(Duration::from_millis(10));
            if self.context.clock.monotonic() > start.max(self.window.progressed_at()) + FINISH_TIMEOUT {
                let reason =
                    self.producer.context().monitor.reason().map(|reason| format!(": {reason}")).unwrap_or_default();
                return Err(Error::unavailable(format!(
                    "rows were not acknowledged within {} s{reason}",
                    FINISH_TIMEOUT.as_secs()
                ))
                .within(self.destinations.allowed.describe()));
            }
        }
        Ok(())
    }
}
