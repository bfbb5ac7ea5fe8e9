//! Publishes the records of committed checkpoints exactly once, in transactions that end with a marker for each of their shards.
//!
//! ```text
//! open:    init_transactions ─▶ last marker ─▶ ids of both topics        the predecessor is fenced, what it left open is undone
//! publish: begin ─▶ records … marker ─▶ drained ─▶ commit  ─▶ …          one or more times for a checkpoint
//! ```
//! A marker records how many records of its checkpoint are published, so a checkpoint that was published in part
//! continues at the right record. After any error the outcome is unknown, and also after a commit that librdkafka may
//! have sent twice, because it was slow or a request got no response: a late second request would end the next
//! transaction. The publisher then does nothing more, and a new one, with another producer epoch, reads the marker. A
//! commit into a deleted topic succeeds, so the ids of the topics are requested repeatedly.
//!
//! Records enter a transaction only as fast as the [`Window`] admits them, so its age limits it to what the brokers take in that time.
//!
//! librdkafka reconnects by itself, also to a leader that lacks the last transactions. That shows in the offsets of the markers' partition,
//! which must only grow.

use super::KafkaSink;
use super::copies::OtherCopies;
use super::delays::THROTTLED_BYTES;
use super::destinations::{Destinations, place_of};
use super::history::{ShardProgress, TopicIds, lost};
use super::loans::MARKER;
use super::names::transactional_id;
use super::producer::{Deliveries, LINGER, Tuning, poll_events, property, with_cluster};
use super::queue::SendQueue;
use super::window::Window;
use crate::client::{ClusterClient, EndRequests, NO_TRANSACTIONS_HELP, REQUEST_TIMEOUT, RESPONSE_TIMEOUT, refused};
use crate::ids::{NO_ID, known_ids, topic_ids};
use crate::limits::{is_about_records, is_too_large, limit_lowered, refusal};
use crate::progress::{self, Marker, Progress};
use crate::shared::MetadataClient;
use crate::staged::Staged;
use highwater_connector::groups::{Backlog, GroupPublisher};
use highwater_connector::markers::offer_at_least_once;
use highwater_connector::request_size::RequestSize;
use highwater_connector::{Context, OptionSpec, Preset, Publisher, RefusedRecords, ShardName, Takes};
use highwater_core::batch::Batch;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch, PollInterval};
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tracing::{debug, info, warn};

pub const BYTES: OptionSpec = OptionSpec::writing(
    "sink.transaction.bytes",
    Takes::Bytes,
    Preset::Is("8 MiB"),
    "to write exactly once: the maximum size of a transaction; a larger checkpoint is published in several transactions, in order",
);

/// Time after which a transaction takes no more records.
const TRANSACTION_AGE_MAX: Duration = Duration::from_secs(5);

/// Time after which the broker ends the transaction of an unresponsive publisher.
const TRANSACTION_TIMEOUT_MS: &str = "60000";

/// Maximum time to claim the transactional id of a new publisher: the coordinator may be loading, or finishing its
/// predecessor's transaction.
const INIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of one attempt to claim it.
const INIT_TRY: Duration = Duration::from_secs(10);

/// Maximum age of the topics' ids, after which they are requested again.
const IDS_AGE: Duration = Duration::from_secs(3);

/// Maximum time to wait for the abort of a transaction.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before another attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Publishes one shard, or all shards of a [group](super::group).
pub(super) struct TopicPublisher {
    shards: Vec<ShardProgress>,
    /// Their topics, in words.
    label: String,
    progress: String,
    /// Partition of the progress topic that has the markers.
    partition: i32,
    /// An offset that this partition is known to have reached, after the last marker.
    progress_end: i64,
    producer: Arc<BaseProducer<Deliveries>>,
    /// The progress topic, and the topics of the tables that have only one.
    ids: TopicIds,
    /// The topics that records have named since the ids were last checked. Others of them may be deleted.
    named_ids: TopicIds,
    metadata: Arc<MetadataClient>,
    ids_fetched_at: Duration,
    bytes_max: usize,
    /// Maximum time for a commit: after a longer one, a second request for it may still be on its way.
    commit_wait: Duration,
    transaction_timeout: Duration,
    /// Time after which the open transaction is given up, whatever librdkafka reports or fails to report.
    deadline: Duration,
    /// Time after which the open transaction is so slow that the producer may have lost all brokers.
    rebootstrap_at: Duration,
    open: Option<Transaction>,
    /// True after a failure: it is unknown what was published. Also true while records are being published.
    is_poisoned: bool,
    /// The shard and the checkpoint of the records that are being published, by the number of the first of them.
    parts: BTreeMap<u64, (usize, Epoch)>,
    next_number: u64,
    clock: Arc<dyn Clock>,
    context: Context,
    window: Window,
    /// It is sent from only while the publisher waits, so that requests are as large as possible.
    queue: SendQueue,
    /// See [`KafkaSink::request_size`].
    request_size: Arc<RequestSize>,
    other_copies: OtherCopies,
}

/// The open transaction.
#[derive(Default)]
struct Transaction {
    started: Duration,
    bytes: usize,
    rows: u64,
    /// The [queued bytes](Staged::queued_bytes) of all its records, and of the last one.
    queued: u64,
    last_queued: u64,
    /// The markers with which it ends, by shard.
    markers: BTreeMap<usize, Marker>,
}

impl TopicPublisher {
    /// Fences the earlier publisher of `owner`, and continues after the last markers of `members`. `sink` has the settings of the producer.
    pub(super) fn new(
        sink: &KafkaSink,
        owner: &ShardName,
        members: &[(&KafkaSink, &ShardName)],
        context: &Context,
    ) -> Result<Self> {
        let number = &owner.shard;
        let transactional_id = transactional_id(&sink.id_prefix, owner);
        let metadata = MetadataClient::of(sink.connection(), context)?;
        let watch =
            sink.destinations.allowed.only().map(|topic| sink.destinations.watch(topic, context)).transpose()?;
        let known_limit = members.iter().filter_map(|(member, _)| member.destinations.batch_limit()).min();
        let (mut config, mut producer) = transactional_producer(sink, &transactional_id, known_limit, context)?;
        let progress = sink.progress_topic(owner, &lock(&sink.pins));
        let in_progress = |error: Error| error.within(format!("progress topic \"{progress}\""));
        let markers = Progress { topic: &progress, connection: sink.connection(), context };
        let partitions =
            with_cluster(&producer, |cluster| markers.prepare(cluster, *number, sink.destinations.targets()))
                .map_err(in_progress)?;
        let most = watch.and_then(|watch| watch.read_limits()?.topic);
        if most.is_some_and(|most| most < producer.context().batch_bytes) {
            (config, producer) = transactional_producer(sink, &transactional_id, most, context)?;
        }
        let poll_events = || poll_events(&producer);
        let cluster = ClusterClient {
            client: producer.client(),
            monitor: &producer.context().monitor,
            poll_events: &poll_events,
        };
        init(&producer, &transactional_id, &cluster, context)?;
        let keys: Vec<String> = members.iter().map(|(_, shard)| progress::key(shard)).collect();
        let found = markers.last_markers(&cluster, *number, partitions, keys.iter().map(String::as_str).collect());
        let mut found = found.map_err(in_progress)?;
        let shards = members.iter().zip(keys).map(|((member, _), key)| ShardProgress {
            marker: found.remove(&key),
            key,
            destinations: Arc::clone(&member.destinations),
            histories: Arc::clone(&member.histories),
            left_out: BTreeMap::new(),
        });
        let shards: Vec<ShardProgress> = shards.collect();
        let brokers = sink.connection().address(context);
        let ids = find_topics(&shards, &progress, &cluster, &brokers, context)?;
        for shard in &shards {
            shard.check(&ids, &progress)?;
            shard.remember(&ids, &progress);
        }
        let socket_timeout = config.get("socket.timeout.ms").and_then(|millis| millis.parse().ok()).unwrap_or(60_000);
        let published = shards.iter().filter_map(|shard| shard.marker.as_ref()?.published()).max();
        info!(table = owner.table, shard = number, published, "kafka: publishes");
        let partition = i32::try_from(number % partitions).expect("a topic has fewer partitions");
        let watermarks = |wait| cluster.client.fetch_watermarks(&progress, partition, wait);
        let (_, progress_end) = cluster.request(&brokers, context, watermarks).map_err(in_progress)?;
        let tuning = Tuning::for_publisher(sink.connection(), context)?;
        let label = match sink.group.get() {
            Some((name, _)) => format!("the topics of producer group '{name}'"),
            None => sink.destinations.allowed.describe(),
        };
        Ok(TopicPublisher {
            shards,
            partition,
            progress_end,
            ids,
            named_ids: TopicIds::new(),
            metadata,
            ids_fetched_at: context.clock.monotonic(),
            bytes_max: sink.transaction_bytes,
            commit_wait: Duration::from_millis(socket_timeout).mul_f64(0.8),
            transaction_timeout: Duration::from_millis(property(&config, "transaction.timeout.ms").unwrap_or(60_000)),
            deadline: Duration::MAX,
            rebootstrap_at: Duration::MAX,
            open: None,
            is_poisoned: false,
            parts: BTreeMap::new(),
            next_number: 0,
            clock: Arc::clone(&context.clock),
            context: context.clone(),
            queue: SendQueue::new(tuning, context),
            window: Window::new(&label, tuning, &sink.producers().delays),
            label,
            request_size: Arc::clone(&sink.request_size),
            other_copies: OtherCopies::new(sink, owner, (progress.clone(), partition), progress_end),
            progress: progress.clone(),
            producer,
        })
    }

    /// Lets `append` add records to transactions, and commits the last of these.
    fn transact(&mut self, append: &mut dyn FnMut(&mut Self) -> Result<()>) -> Result<()> {
        if self.is_poisoned {
            return Err(Error::unavailable("this publisher has failed before").within(self.place()));
        }
        self.is_poisoned = true;
        self.parts.clear();
        // events since the last checkpoint, such as a lost connection
        poll_events(&self.producer);
        self.check_topics()?;
        if let Err(error) = append(self).and_then(|()| self.open.take().map_or(Ok(()), |open| self.commit(open))) {
            // otherwise the next publisher aborts the transaction, and it comes at once
            if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fenced) {
                self.abort();
            } else {
                self.producer.context().delays.note_timeout();
            }
            return Err(error);
        }
        self.is_poisoned = false;
        Ok(())
    }

    /// Adds the `records` that shard `index` has in checkpoint `epoch`, unless they are before its marker. Full transactions are committed.
    fn append(&mut self, index: usize, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        let mut open = self.open.take();
        let shard = &self.shards[index];
        let newest = open.as_ref().and_then(|open| open.markers.get(&index)).or(shard.marker.as_ref());
        if let Some(marker) = newest.filter(|marker| !marker.last && marker.epoch < epoch) {
            warn!(
                topic = shard.topic(),
                epoch = marker.epoch,
                rows = marker.rows_done,
                "kafka: a checkpoint was only partly published, and the rest will not follow"
            );
        }
        let started = newest.filter(|marker| marker.epoch == epoch);
        let skip = started.map_or(0, |marker| marker.rows_done);
        let mut marker = Marker {
            epoch,
            chunk: started.map_or(0, |marker| marker.chunk + 1),
            rows_done: skip,
            last: false,
            topic_id: shard.topic_id(&self.ids),
            topic: Some(shard.topic().unwrap_or_default().to_owned()),
        };
        let destinations = Arc::clone(&shard.destinations);
        let left_out = shard.left_out.get(&epoch).cloned().unwrap_or_default();
        self.parts.insert(self.next_number, (index, epoch));
        let mut seen = 0;
        for batch in records {
            let staged = Arc::new(Staged::of(&batch?)?);
            let first_number = self.next_number + seen;
            let first = usize::try_from(skip.saturating_sub(seen)).unwrap_or(usize::MAX).min(staged.rows());
            seen += first as u64;
            for row in first..staged.rows() {
                if left_out.contains(&seen) {
                    seen += 1;
                    continue;
                }
                let queued = staged.queued_bytes(row);
                let is_full = match &open {
                    Some(open) => !self.wait_for_room(open, queued)?,
                    None => false,
                };
                // a full transaction is committed only when another record follows, so that the last one is not empty
                if let Some(mut full) = open.take_if(|_| is_full) {
                    if seen > skip {
                        full.markers.insert(index, Marker { rows_done: seen, ..marker.clone() });
                        marker.chunk += 1;
                    }
                    self.commit(full)?;
                }
                let open = match &mut open {
                    Some(open) => open,
                    none => none.insert(self.begin()?),
                };
                if let Some(topic) = staged.topic(row) {
                    self.note_topic(&destinations, topic).map_err(|error| error.within(place_of(topic)))?;
                }
                self.queue.push(&destinations, &staged, row, first_number)?;
                self.window.note_sent(queued);
                open.bytes += staged.bytes(row);
                open.rows += 1;
                open.queued += queued;
                open.last_queued = queued;
                seen += 1;
            }
            if open.is_some() {
                fail::point("publish.mid")?;
            }
        }
        if seen < skip {
            return Err(Error::internal(format!(
                "checkpoint {epoch} has {seen} records for this shard, but {skip} of it are published"
            )));
        }
        // a checkpoint without records leaves no marker, so a new publisher reports the checkpoint before it
        if seen > 0 {
            let open = match &mut open {
                Some(open) => open,
                none => none.insert(self.begin()?),
            };
            open.markers.insert(index, Marker { rows_done: seen, last: true, ..marker });
        }
        self.next_number += seen;
        self.open = open;
        Ok(())
    }

    /// Includes a `topic` that a record names in the next check of the ids.
    fn note_topic(&mut self, destinations: &Destinations, topic: &str) -> Result<()> {
        if !self.named_ids.contains_key(topic) && !self.ids.contains_key(topic) {
            let watch = destinations.watch(topic, &self.context)?;
            self.named_ids.insert(topic.to_owned(), destinations.open(&watch)?.id.clone());
        }
        Ok(())
    }

    /// Waits until the window admits a record of `queued` bytes. Returns false if `open` is too large or too old to take it.
    fn wait_for_room(&mut self, open: &Transaction, queued: u64) -> Result<bool> {
        if open.bytes >= self.bytes_max {
            return Ok(false);
        }
        // the clock is read only for every 256th record
        if self.window.admits(queued) && open.rows % 256 != 255 {
            return Ok(true);
        }
        let closes_at = open.started + TRANSACTION_AGE_MAX.min(self.transaction_timeout / 4);
        let mut interval = PollInterval::default();
        while self.clock.monotonic() < closes_at {
            if self.window.admits(queued) {
                return Ok(true);
            }
            self.pause(&mut interval)?;
        }
        Ok(false)
    }

    /// True if `open` was filled before a quota was known, and so little of it is acknowledged that it would time out. The window
    /// of the next publisher never admits that much.
    fn exceeds_quota(&self, open: &Transaction) -> bool {
        let now = self.clock.monotonic();
        let acknowledged = open.queued.saturating_sub(self.window.in_flight());
        now - open.started > self.transaction_timeout / 4
            && self.window.in_flight() > 2 * acknowledged + THROTTLED_BYTES + open.last_queued
            && self.producer.context().delays.throttled_window(now).is_some()
    }

    fn update_window(&mut self) {
        self.window.update(self.producer.context().loans.take_acknowledged(0), self.clock.monotonic());
    }

    fn begin(&mut self) -> Result<Transaction> {
        self.producer.begin_transaction().map_err(|error| self.failure(error))?;
        fail::point("publish.begun")?;
        // librdkafka's own timeouts come first, because they have a reason
        self.deadline = self.clock.monotonic() + self.transaction_timeout + RESPONSE_TIMEOUT;
        self.rebootstrap_at = self.clock.monotonic() + REQUEST_TIMEOUT;
        self.update_window();
        self.queue.records_max = self.request_size.rows();
        Ok(Transaction { started: self.clock.monotonic(), ..Transaction::default() })
    }

    /// Hands a marker to librdkafka; waits while its queue is full.
    fn send_marker(&mut self, mut record: BaseRecord<[u8], [u8], usize>) -> Result<()> {
        let mut interval = PollInterval::default();
        loop {
            match self.producer.send(record) {
                Ok(()) => return Ok(()),
                Err((KafkaError::MessageProduction(Code::QueueFull), refused)) => record = refused,
                Err((error, _)) => return Err(self.failure(error)),
            }
            self.pause(&mut interval)?;
        }
    }

    /// Sends the markers of the `open` transaction and commits it.
    fn commit(&mut self, open: Transaction) -> Result<()> {
        let progress = self.progress.clone();
        for (index, marker) in &open.markers {
            let value = serde_json::to_vec(marker).map_err(|error| Error::internal(error.to_string()))?;
            let key = self.shards[*index].key.clone();
            let mut record = BaseRecord::with_opaque_to(&progress, MARKER).partition(self.partition);
            record.headers = Some(self.other_copies.marker_headers());
            self.send_marker(record.key(key.as_bytes()).payload(&value[..]))?;
        }
        // With records in flight, commit_transaction would wait for at least 100 ms. A flush wakes all threads of librdkafka, so it
        // is called only when nothing but markers can be left.
        let mut interval = PollInterval::default();
        while self.window.in_flight() > 0 || self.producer.flush(Duration::ZERO).is_err() {
            self.pause(&mut interval)?;
            if self.exceeds_quota(&open) {
                let error = Error::unavailable(
                    "a transaction is too large for the broker's quota, and is repeated in smaller ones",
                );
                return Err(error.within(self.place()));
            }
        }
        self.check_deliveries()?;
        if self.clock.monotonic() - open.started < self.transaction_timeout / 4 {
            self.producer.context().delays.note_timely_commit();
        }
        self.check_marker_offset(open.markers.len())?;
        fail::point("publish.flushed")?;
        let (start, before) = (self.clock.monotonic(), self.end_requests());
        self.producer.commit_transaction(self.commit_wait).map_err(|error| self.failure(error))?;
        let elapsed = self.clock.monotonic() - start;
        if elapsed > self.commit_wait || !self.end_requests().are_settled_since(before) {
            let error = format!("a commit took {elapsed:.1?} and may have been sent twice");
            return Err(Error::unavailable(error).within(self.place()));
        }
        fail::point("publish.committed")?;
        debug!(topics = self.label, rows = open.rows, took = ?elapsed, "kafka: published");
        self.request_size.on_success(open.rows as usize);
        for (index, marker) in open.markers {
            self.shards[index].marker = Some(marker);
            self.shards[index].remember(&self.ids, &progress);
        }
        self.check_topics()
    }

    /// Fails if one of the `count` markers that were just delivered has the offset of an earlier record. Committing it would hide the loss from the next publisher.
    fn check_marker_offset(&mut self, count: usize) -> Result<()> {
        let last = self.producer.context().marker_offset.swap(-1, Ordering::Relaxed);
        let offset = last + 1 - count as i64;
        if (0..self.progress_end).contains(&offset) {
            let error =
                format!("partition {} was truncated from offset {} to {offset}", self.partition, self.progress_end);
            return Err(Error::unavailable(error).within(format!("progress topic \"{}\"", self.progress)));
        }
        self.progress_end = self.progress_end.max(last + 1);
        self.other_copies.on_own_markers(offset..last + 1);
        Ok(())
    }

    /// Checks by their ids that the topics were not replaced, unless that was done within [`IDS_AGE`].
    fn check_topics(&mut self) -> Result<()> {
        if self.clock.monotonic() - self.ids_fetched_at < IDS_AGE {
            return Ok(());
        }
        let (topics, known): (Vec<&str>, Vec<&String>) =
            self.ids.iter().chain(&self.named_ids).map(|(topic, id)| (topic.as_str(), id)).unzip();
        // a client that the cluster has refused is replaced
        if let Ok(client) = MetadataClient::of(&self.shards[0].destinations.producers.connection, &self.context) {
            self.metadata = client;
        }
        let fetch = || self.metadata.ids(&topics, &self.context);
        let found = match known_ids(self.clock.as_ref(), fetch) {
            Ok(found) => found,
            Err(error) => {
                debug!("kafka: the topics' ids cannot be read now: {error}");
                return Ok(());
            }
        };
        let other = topics.iter().zip(known).zip(&found).find(|((_, known), found)| found.as_ref() != Some(known));
        match other {
            None => {}
            Some(((topic, _), Some(_))) => return Err(lost(topic, "it was deleted and created again")),
            Some(((topic, _), None)) => return Err(lost(topic, "it is gone")),
        }
        self.named_ids.clear();
        self.ids_fetched_at = self.clock.monotonic();
        Ok(())
    }

    /// Sends queued records, sleeps for a moment and handles librdkafka's events. A poll with so short a timeout would spin.
    fn pause(&mut self, interval: &mut PollInterval) -> Result<()> {
        let has_sent = self.queue.send(&self.producer, 0).map_err(|failure| {
            // a delivery report may have the reason
            poll_events(&self.producer);
            self.failure(KafkaError::MessageProduction(failure.code))
        })?;
        let mut linger = Duration::ZERO;
        if has_sent {
            interval.reset();
            linger = LINGER;
        }
        std::thread::sleep(linger + interval.next(self.clock.monotonic()));
        poll_events(&self.producer);
        self.update_window();
        self.check_deliveries()?;
        let now = self.clock.monotonic();
        if now > self.rebootstrap_at {
            self.rebootstrap_at = now + REQUEST_TIMEOUT;
            self.producer.context().monitor.force_rebootstrap(self.producer.client());
        }
        match now > self.deadline {
            true => Err(Error::unavailable("records are not acknowledged within the timeout of their transaction")
                .within(self.place())),
            false => Ok(()),
        }
    }

    fn end_requests(&self) -> EndRequests {
        poll_events(&self.producer);
        self.producer.context().monitor.end_requests()
    }

    /// Fails if a record was not delivered, with the first such error, or if the cluster refuses this client.
    fn check_deliveries(&self) -> Result<()> {
        let deliveries = self.producer.context();
        match deliveries.failed() {
            Some(failure) => Err(self.failure(KafkaError::MessageProduction(failure.code))),
            None => deliveries.monitor.check(),
        }
    }

    fn failure(&self, error: KafkaError) -> Error {
        // the broker's own error for a record is more precise than librdkafka's
        let (reported, topic) = self.producer.context().failed().map(|failure| (failure.code, failure.topic)).unzip();
        let topic = topic.filter(|topic| *topic != self.progress);
        let fatal = self.producer.client().fatal_error().map(|(code, _)| code);
        let codes = [reported, fatal, error.rdkafka_error_code()];
        let batch_bytes = self.producer.context().batch_bytes;
        let is_fenced = |code: &Code| matches!(code, Code::Fenced | Code::ProducerFenced | Code::InvalidProducerEpoch);
        let failure = match codes.iter().flatten().find(|code| !matches!(code, Code::Fatal)).copied() {
            _ if codes.iter().flatten().any(is_fenced) => Error::new(
                ErrorKind::Fenced,
                "another process publishes this shard, or the broker has aborted a transaction that was open for too long",
            ),
            Some(code @ Code::MessageSizeTooLarge)
                if let Some(most) = topic.as_ref().and_then(|topic| self.queue.read_limit(topic)) =>
            {
                if most < batch_bytes {
                    limit_lowered(most)
                } else {
                    refusal(code).expect("a record that is too large stays so")
                }
            }
            Some(code) if is_too_large(code) && self.queue.records_max > 1 => {
                self.halve_requests("the broker refuses a batch as too large")
            }
            // brokers without topic ids are so old that they may refuse a whole batch without saying for which record
            Some(code) if is_about_records(code) && self.queue.records_max > 1 && self.ids[&self.progress] == NO_ID => {
                self.halve_requests("the broker refuses some records, and does not say which")
            }
            code => code.and_then(refusal).unwrap_or_else(|| {
                let reason = self.producer.context().monitor.reason().map(|reason| format!(": {reason}"));
                let what = code.map_or_else(|| error.to_string(), |code| code.to_string());
                Error::unavailable(format!(
                    "the outcome of the transaction is unknown: {what}{}",
                    reason.unwrap_or_default()
                ))
            }),
        };
        failure.caused_by(error).within(topic.map_or_else(|| self.place(), |topic| place_of(&topic)))
    }

    /// Makes later transactions send smaller batches than the refused one, and returns an error with `reason`.
    fn halve_requests(&self, reason: &str) -> Error {
        // a single refused record may be followed by the report of a larger batch, so it is tried again alone
        self.request_size.halve(self.producer.context().refused().len().clamp(2, self.queue.records_max));
        Error::unavailable(format!(
            "{reason}, so the limit for the records of a batch is now {}",
            self.request_size.rows()
        ))
    }

    /// Aborts the open transaction, which holds back readers, unless that takes too long.
    fn abort(&self) {
        let start = self.clock.monotonic();
        while let Err(KafkaError::Transaction(error)) = self.producer.abort_transaction(RETRY_PAUSE) {
            if !error.is_retriable() || self.clock.monotonic() - start >= ABORT_TIMEOUT {
                return;
            }
            // the abort waits until the reports of the dropped records are handled
            poll_events(&self.producer);
        }
    }

    fn place(&self) -> String {
        self.label.clone()
    }
}

impl GroupPublisher for TopicPublisher {
    fn published(&self, shard: usize) -> Option<Epoch> {
        self.shards[shard].marker.as_ref()?.published()
    }

    fn publish(&mut self, backlog: &dyn Backlog) -> Result<()> {
        self.transact(&mut |publisher| {
            let append =
                |(epoch, shard): (Epoch, usize)| publisher.append(shard, epoch, &mut backlog.records(epoch, shard));
            backlog.pending().into_iter().try_for_each(append)
        })
    }

    fn has_lost_marker(&mut self) -> bool {
        poll_events(&self.producer);
        if self.shards.iter().all(|shard| shard.marker.is_none()) {
            return false;
        }
        let watermarks = self.producer.client().fetch_watermarks(&self.progress, self.partition, REQUEST_TIMEOUT);
        let Ok((_, end)) = watermarks else { return false };
        self.other_copies.on_end_offset(end);
        end < self.progress_end
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        self.other_copies.markers(&self.shards, &self.context)
    }

    fn refused(&self) -> Vec<(usize, RefusedRecords)> {
        let mut refused: BTreeMap<(usize, Epoch), BTreeSet<u64>> = BTreeMap::new();
        for number in self.producer.context().refused() {
            if let Some((first, part)) = self.parts.range(..=number).next_back() {
                refused.entry(*part).or_default().insert(number - first);
            }
        }
        refused.into_iter().map(|((shard, epoch), numbers)| (shard, RefusedRecords { epoch, numbers })).collect()
    }

    fn leave_out(&mut self, shard: usize, records: &RefusedRecords) {
        self.shards[shard].left_out.entry(records.epoch).or_default().extend(&records.numbers);
    }
}

impl Publisher for TopicPublisher {
    fn published(&self) -> Option<Epoch> {
        GroupPublisher::published(self, 0)
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        self.transact(&mut |publisher| publisher.append(0, epoch, records))
    }

    fn has_lost_marker(&mut self) -> bool {
        GroupPublisher::has_lost_marker(self)
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        GroupPublisher::other_markers(self)
    }

    fn refused(&self) -> Option<RefusedRecords> {
        GroupPublisher::refused(self).pop().map(|(_, records)| records)
    }

    fn leave_out(&mut self, records: &RefusedRecords) {
        GroupPublisher::leave_out(self, 0, records);
    }
}

/// Requests the ids of `progress` and of the topics of `shards`. A missing topic is created if it has no history, and the options allow it.
fn find_topics(
    shards: &[ShardProgress],
    progress: &str,
    cluster: &ClusterClient<Deliveries>,
    brokers: &str,
    context: &Context,
) -> Result<TopicIds> {
    let by_topic: BTreeMap<&str, &ShardProgress> =
        shards.iter().filter_map(|shard| Some((shard.topic()?, shard))).collect();
    let topics = Vec::from_iter(by_topic.keys().copied().chain([progress]));
    let fetch = || cluster.request(brokers, context, |wait| topic_ids(cluster.client, &topics, wait));
    // among many topics, one request finds the few that need a closer look
    let found = if by_topic.len() > 1 { fetch()? } else { vec![None] };
    for ((topic, shard), id) in by_topic.iter().zip(found) {
        if id.is_none() && shard.marker_of_topic().is_none() {
            shard.destinations.partitions(topic, cluster, context).map_err(|error| error.within(place_of(topic)))?;
        }
    }
    let found = known_ids(context.clock.as_ref(), fetch)?;
    Ok(topics.iter().zip(found).filter_map(|(topic, id)| Some(((*topic).to_owned(), id?))).collect())
}

/// A producer with the transactional `id`, and its configuration.
pub(super) fn transactional_producer(
    sink: &KafkaSink,
    id: &str,
    batch_bytes: Option<usize>,
    context: &Context,
) -> Result<(ClientConfig, Arc<BaseProducer<Deliveries>>)> {
    let mut defaults = vec![
        ("transactional.id", id),
        ("transaction.timeout.ms", TRANSACTION_TIMEOUT_MS),
        ("retry.backoff.ms", "10"),
        // The end of a transaction is silently sent again when a connection closes, and only log lines show that.
        // Not those of "broker": while a broker is missing from the metadata they come in a busy loop, ahead of all
        // delivery reports. Those of "feature" list the requests that a broker has.
        ("debug", "protocol,feature"),
        // makes the offsets of watermarks include open transactions; for a producer librdkafka uses it for nothing else
        ("isolation.level", "read_uncommitted"),
    ];
    // only this timeout detects a broker that is gone without closing its connection
    let socket_timeout = sink.connection().socket_timeout(TRANSACTION_TIMEOUT_MS);
    defaults.extend(socket_timeout.as_deref().map(|millis| ("socket.timeout.ms", millis)));
    sink.producers().create(context, &defaults, batch_bytes)
}

/// True if the broker denies this client its transactional id.
pub(super) fn is_unauthorized(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<KafkaError>());
    cause.and_then(KafkaError::rdkafka_error_code) == Some(Code::TransactionalIdAuthorizationFailed)
}

/// Claims the transactional id: this fences its earlier owner and finishes the transaction that it left open.
pub(super) fn init(
    producer: &BaseProducer<Deliveries>,
    transactional_id: &str,
    cluster: &ClusterClient<Deliveries>,
    context: &Context,
) -> Result<()> {
    let start = context.clock.monotonic();
    loop {
        // without transactions librdkafka would look for their coordinator forever
        cluster.monitor.check_transactions()?;
        let left = INIT_TIMEOUT.saturating_sub(context.clock.monotonic() - start);
        let result = producer.init_transactions(left.min(INIT_TRY));
        (cluster.poll_events)();
        cluster.monitor.check()?;
        let Err(error) = result else { return Ok(()) };
        let place = |error: Error| error.within(format!("transactional id \"{transactional_id}\""));
        let may_pass = match &error {
            KafkaError::Transaction(error) => error.is_retriable() && !error.is_fatal(),
            _ => false,
        };
        let code = error.rdkafka_error_code().unwrap_or(Code::Fail);
        let failure = match code {
            Code::CoordinatorLoadInProgress | Code::ConcurrentTransactions | Code::OperationTimedOut
                if !left.is_zero() =>
            {
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            _ if may_pass && !left.is_zero() => {
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            Code::TransactionalIdAuthorizationFailed => offer_at_least_once(refused(code).help(
                "let this user Describe and Write the pipeline's transactional ids (a prefixed ACL at the broker), or set 'sink.id-prefix' to a prefix that it may use",
            )),
            Code::InvalidTransactionTimeout => {
                Error::invalid(format!("the broker refuses: {code}")).help(format!(
                    "raise transaction.max.timeout.ms of the brokers, or lower 'properties.transaction.timeout.ms' from {TRANSACTION_TIMEOUT_MS}"
                ))
            }
            Code::UnsupportedFeature | Code::UnsupportedVersion => refused(code).help(NO_TRANSACTIONS_HELP),
            Code::Fenced | Code::ProducerFenced | Code::InvalidProducerEpoch => {
                Error::new(ErrorKind::Fenced, "another publisher of this shard started at the same time")
            }
            _ => {
                let reason = cluster.monitor.reason().map(|reason| format!(": {reason}")).unwrap_or_default();
                Error::unavailable(format!("the brokers did not initialize the transactional id{reason}"))
                    .help("see that the brokers can keep their transaction log; if they have no transactions, set 'delivery' = 'at-least-once'")
            }
        };
        return Err(place(failure).caused_by(error));
    }
}
