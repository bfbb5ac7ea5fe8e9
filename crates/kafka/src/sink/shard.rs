//! Writes rows at least once, as they come.
//!
//! A row counts as written when all in-sync replicas have acknowledged it. The producer is idempotent, so a lost response duplicates
//! nothing. While the [`Window`] is full, records wait here, in order.

use super::encode::Encoder;
use super::loans::SLOTS;
use super::producer::{Deliveries, Producers, Tuning, poll_events};
use super::queue::SendQueue;
use super::watch::TopicWatch;
use super::window::Window;
use crate::limits::{limit_lowered, refusal};
use crate::staged::Staged;
use highwater_connector::{Shard, Stager};
use highwater_core::batch::Batch;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseProducer, Producer};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// Maximum time that the end of a pipeline waits for a broker that acknowledges nothing.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// The newest producer of a sink's shards in this process, and the number of its slots that were given out.
#[derive(Default)]
pub(super) struct SharedProducer(Mutex<(Weak<BaseProducer<Deliveries>>, usize)>);

impl SharedProducer {
    /// A producer whose batches the topic takes, and a slot in it.
    fn take_slot(&self, producers: &Producers, watch: &TopicWatch) -> Result<(Arc<BaseProducer<Deliveries>>, usize)> {
        // a producer compresses on one thread for each broker, which would hold several workers back
        let slots = if producers.compression == "none" { SLOTS } else { 1 };
        let (newest, taken) = &mut *lock(&self.0);
        let is_usable = |deliveries: &Deliveries| deliveries.failed().is_none() && fits(deliveries, watch);
        if let Some(producer) = newest.upgrade().filter(|producer| *taken < slots && is_usable(producer.context())) {
            *taken += 1;
            return Ok((producer, *taken - 1));
        }
        let producer = Arc::new(producers.create(&watch.context, &[], watch.limits().topic)?.1);
        *newest = Arc::downgrade(&producer);
        *taken = 1;
        Ok((producer, 0))
    }
}

/// True if the topic takes the batches of a producer.
fn fits(deliveries: &Deliveries, watch: &TopicWatch) -> bool {
    watch.limits().topic.is_none_or(|most| deliveries.batch_bytes <= most.max(1))
}

/// A worker's part of the sink.
pub(super) struct KafkaShard {
    encoder: Encoder,
    watch: Arc<TopicWatch>,
    producers: Producers,
    shared: Arc<SharedProducer>,
    producer: Arc<BaseProducer<Deliveries>>,
    slot: usize,
    window: Window,
    /// True if keys are spread by a pin, which is only valid for the topic that the run began with.
    is_pinned: bool,
    /// The batches that the window has not admitted completely, in order, each with the number of its admitted records.
    waiting: VecDeque<(Arc<Staged>, usize)>,
    queue: SendQueue,
}

impl KafkaShard {
    pub(super) fn new(
        encoder: Encoder,
        producers: Producers,
        shared: &Arc<SharedProducer>,
        is_pinned: bool,
    ) -> Result<Self> {
        let watch = Arc::clone(&encoder.watch);
        let (producer, slot) = shared.take_slot(&producers, &watch)?;
        let tuning = Tuning::read(&producers.connection, &watch.context)?;
        Ok(KafkaShard {
            window: Window::new(&watch.topic, tuning, &producers.delays),
            queue: SendQueue::new(&watch, tuning),
            encoder,
            watch,
            producers,
            shared: Arc::clone(shared),
            producer,
            slot,
            is_pinned,
            waiting: VecDeque::new(),
        })
    }

    fn send_pending(&mut self) -> Result<()> {
        self.admit_waiting()?;
        match self.queue.send(&self.producer, self.slot) {
            Ok(_) => Ok(()),
            Err((code, partition)) => Err(self.failure(code, partition).caused_by(KafkaError::MessageProduction(code))),
        }
    }

    /// Queues waiting records until the window is full.
    fn admit_waiting(&mut self) -> Result<()> {
        let now = self.watch.context.clock.monotonic();
        self.window.update(self.producer.context().loans.take_acknowledged(self.slot), now);
        if !fits(self.producer.context(), &self.watch) {
            // the records of a new producer must not overtake those of the old one
            if self.window.in_flight() > 0 {
                return Ok(());
            }
            (self.producer, self.slot) = self.shared.take_slot(&self.producers, &self.watch)?;
        }
        while let Some((records, row)) = self.waiting.front_mut() {
            while *row < records.rows() {
                let queued = records.queued_bytes(*row);
                if !self.window.admits(queued) {
                    return Ok(());
                }
                self.queue.push(records, *row, 0)?;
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
            Some((code, partition)) => Err(self.failure(code, partition)),
            None => deliveries.monitor.check(),
        }
    }

    /// The error for a record of `partition` that could not be written.
    fn failure(&self, code: Code, partition: i32) -> Error {
        let error = match code {
            Code::MessageSizeTooLarge
                if let Some(most) = self.watch.read_limits().and_then(|limits| limits.topic)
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
        error.within(format!("topic \"{}\", partition {partition}", self.watch.topic))
    }
}

impl Shard for KafkaShard {
    fn take_bytes(&mut self) -> u64 {
        self.queue.take_bytes()
    }

    fn write(&mut self, rows: Batch) -> Result<()> {
        if self.is_pinned && self.watch.is_recreated() {
            let error = Error::unavailable("it was deleted and created again");
            return Err(error
                .help("the next start spreads keys over its partitions")
                .within(format!("topic \"{}\"", self.watch.topic)));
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
        let start = self.watch.context.clock.monotonic();
        while !self.flush()? {
            self.producer.poll(Duration::from_millis(10));
            if self.watch.context.clock.monotonic() > start.max(self.window.progressed_at()) + FINISH_TIMEOUT {
                let reason =
                    self.producer.context().monitor.reason().map(|reason| format!(": {reason}")).unwrap_or_default();
                return Err(Error::unavailable(format!(
                    "rows were not acknowledged within {} s{reason}",
                    FINISH_TIMEOUT.as_secs()
                ))
                .within(format!("topic \"{}\"", self.watch.topic)));
            }
        }
        Ok(())
    }
}
