//! Groups a shard's records by topic and partition, and hands them to librdkafka one request at a time.
//!
//! An idempotent producer has only one large request in flight for each partition. While further records of that partition are in its queue
//! for longer than `linger.ms`, librdkafka 2.12 polls for the response in a busy loop, which can cost more than all its other work.
//! So those records wait here. Only their row numbers are moved.

use super::destinations::Destinations;
use super::loans::{Loan, produce};
use super::producer::{Deliveries, Failure, Tuning};
use super::watch::TopicWatch;
use crate::client::REQUEST_TIMEOUT;
use crate::staged::Staged;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, Producer};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// More partitions than any topic has.
const PARTITIONS_MAX: usize = 1 << 20;

/// The records of one shard that its window has admitted, and that librdkafka does not have yet.
pub(super) struct SendQueue {
    topics: Vec<TopicQueue>,
    indexes: BTreeMap<String, usize>,
    /// The index of the last record's topic.
    current: usize,
    /// A further limit for the records of a request, and so for those of a batch.
    pub(super) records_max: usize,
    tuning: Tuning,
    context: Context,
}

impl SendQueue {
    pub(super) fn new(tuning: Tuning, context: &Context) -> Self {
        SendQueue {
            topics: Vec::new(),
            indexes: BTreeMap::new(),
            current: 0,
            records_max: usize::MAX,
            tuning,
            context: context.clone(),
        }
    }

    /// Appends `row` of `records`, whose row 0 has `first_number`, and which the sink with `destinations` has staged.
    #[inline]
    pub(super) fn push(
        &mut self,
        destinations: &Destinations,
        records: &Arc<Staged>,
        row: usize,
        first_number: u64,
    ) -> Result<()> {
        let topic = records.topic(row).or(destinations.allowed.only()).ok_or_else(|| {
            Error::invalid("the checkpoint has records from a time when the table had one topic")
                .help("run the former definition and stop it, so that they are published")
        })?;
        if self.topics.get(self.current).is_none_or(|queue| queue.watch.topic != topic) {
            self.select(destinations, topic)?;
        }
        self.topics[self.current].push(records, row, first_number)
    }

    fn select(&mut self, destinations: &Destinations, topic: &str) -> Result<()> {
        if !self.indexes.contains_key(topic) {
            self.topics.push(TopicQueue::new(&destinations.watch(topic, &self.context)?, self.tuning));
            self.indexes.insert(topic.to_owned(), self.topics.len() - 1);
        }
        self.current = self.indexes[topic];
        Ok(())
    }

    /// Hands records to `producer` for each partition that is ready for them. Returns true if there was such a partition.
    ///
    /// # Errors
    /// A record that librdkafka does not accept, unless waiting helps.
    pub(super) fn send(&mut self, producer: &BaseProducer<Deliveries>, slot: usize) -> Result<bool, Failure> {
        let mut was_ready = false;
        for queue in &mut self.topics {
            let sent = queue.send(producer, slot, self.records_max);
            was_ready |=
                sent.map_err(|(code, partition)| Failure { code, topic: queue.watch.topic.clone(), partition })?;
        }
        Ok(was_ready)
    }

    pub(super) fn take_bytes(&mut self) -> u64 {
        self.topics.iter_mut().map(|queue| std::mem::take(&mut queue.bytes)).sum()
    }

    /// Requests the limit that `topic` has for a batch, if it has had records here.
    pub(super) fn read_limit(&self, topic: &str) -> Option<usize> {
        self.topics[*self.indexes.get(topic)?].watch.read_limits()?.topic
    }
}

struct TopicQueue {
    watch: Arc<TopicWatch>,
    partitions: Vec<Partition>,
    tuning: Tuning,
    /// Set while the producer does not know a partition.
    unknown_since: Option<Duration>,
    /// Bytes of the keys and values that librdkafka has accepted since the last [`SendQueue::take_bytes`].
    bytes: u64,
}

#[derive(Default)]
struct Partition {
    runs: VecDeque<Run>,
    /// The [size on the wire](Staged::bytes) of the records in `runs`, and of those that were sent since nothing was in flight.
    waiting_bytes: usize,
    sent_bytes: usize,
    /// Each open [`Loan`] has a reference.
    token: Arc<()>,
}

/// The rows of one batch that go to one partition.
struct Run {
    records: Arc<Staged>,
    first_number: u64,
    rows: Vec<u32>,
}

impl TopicQueue {
    fn new(watch: &Arc<TopicWatch>, tuning: Tuning) -> Self {
        TopicQueue { watch: Arc::clone(watch), partitions: Vec::new(), tuning, unknown_since: None, bytes: 0 }
    }

    #[inline]
    fn push(&mut self, records: &Arc<Staged>, row: usize, first_number: u64) -> Result<()> {
        let index = records.partition(row) as usize;
        if index >= self.partitions.len() {
            if index >= PARTITIONS_MAX {
                return Err(Error::internal(format!("a staged record has partition {}", records.partition(row))));
            }
            self.partitions.resize_with(index + 1, Partition::default);
        }
        let Partition { runs, waiting_bytes, .. } = &mut self.partitions[index];
        *waiting_bytes += records.bytes(row);
        match runs.back_mut() {
            Some(run) if Arc::ptr_eq(&run.records, records) => run.rows.push(row as u32),
            _ => runs.push_back(Run { records: Arc::clone(records), first_number, rows: vec![row as u32] }),
        }
        Ok(())
    }

    fn send(
        &mut self,
        producer: &BaseProducer<Deliveries>,
        slot: usize,
        records_max: usize,
    ) -> Result<bool, (Code, i32)> {
        let mut was_ready = false;
        for index in 0..self.partitions.len() {
            if !self.is_ready(index, producer.context()) {
                continue;
            }
            let partition = index as i32;
            match self.send_request(index, producer, slot, records_max) {
                Ok(()) => was_ready = true,
                Err(Code::QueueFull) => return Ok(was_ready),
                Err(Code::UnknownPartition) if self.may_learn_of(partition) => {
                    _ = producer.client().fetch_metadata(Some(&self.watch.topic), REQUEST_TIMEOUT);
                    return Ok(was_ready);
                }
                Err(code) => return Err((code, partition)),
            }
        }
        self.unknown_since = None;
        Ok(was_ready)
    }

    fn is_ready(&mut self, index: usize, deliveries: &Deliveries) -> bool {
        let partition = &mut self.partitions[index];
        if partition.runs.is_empty() {
            return false;
        }
        if Arc::strong_count(&partition.token) == 1 {
            partition.sent_bytes = 0;
            return true;
        }
        // the worker may not call an at-least-once shard again until the next tick, so a few records are not held back
        !deliveries.is_transactional && partition.sent_bytes + partition.waiting_bytes <= self.tuning.request_bytes
    }

    /// Hands over the first records of a partition, as many as fit into a request.
    fn send_request(
        &mut self,
        index: usize,
        producer: &BaseProducer<Deliveries>,
        slot: usize,
        records_max: usize,
    ) -> Result<(), Code> {
        let Partition { runs, waiting_bytes, sent_bytes, token } = &mut self.partitions[index];
        let Tuning { request_bytes, request_records, .. } = self.tuning;
        let mut bytes = 0;
        let mut count = 0;
        while let Some(Run { records, first_number, rows }) = runs.front_mut() {
            let fits = |row: &&u32| {
                bytes += records.bytes(**row as usize);
                count += 1;
                count == 1 || (bytes <= request_bytes && count <= request_records.min(records_max))
            };
            let fitting = rows.iter().take_while(fits).count();
            if fitting == 0 {
                break;
            }
            let loan =
                Loan { records: Arc::clone(records), first_number: *first_number, slot, _token: Arc::clone(token) };
            let result = produce(producer, &self.watch.topic, loan, &rows[..fitting]);
            for row in rows.drain(..result.err().map_or(fitting, |(accepted, _)| accepted)) {
                let size = records.bytes(row as usize);
                *waiting_bytes -= size;
                *sent_bytes += size;
                self.bytes += records.payload_bytes(row as usize) as u64;
            }
            result.map_err(|(_, code)| code)?;
            if !rows.is_empty() {
                break;
            }
            runs.pop_front();
        }
        Ok(())
    }

    /// True if `partition` is so new that the producer's metadata may lack it.
    fn may_learn_of(&mut self, partition: i32) -> bool {
        let now = self.watch.context.clock.monotonic();
        self.watch.is_new(partition, now - *self.unknown_since.get_or_insert(now))
    }
}
