//! Decodes the records of one partition, and tracks its position.

use super::buffer::Chunk;
use super::feed::{Contact, Feed};
use super::growth::InferredTable;
use super::{KafkaSource, PartitionRange};
use crate::client::{REQUEST_TIMEOUT, refused};
use crate::consume::{QueueItem, is_unreadable_batch, unreadable_batch};
use crate::record::{Parts, Reading, RowReader};
use highwater_connector::bad::{Origin, RecordMap, Refused};
use highwater_connector::schema_change::Outgrown;
use highwater_connector::{Context, Polled, Split};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, Watermark};
use highwater_format::bad_records::{DecodedRows, OnBad, Readable, decode_with_policy};
use highwater_format::json::NOT_IN_SAMPLE;
use highwater_format::{BadRecord, new_fields};
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode as Code;
use std::cell::Cell;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tracing::warn;

/// Size of the values after which a batch is full, even if it has few rows.
const BATCH_BYTES: usize = 1 << 20;

/// Time that a cluster may take to elect another leader, and the consumer to find it.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces [`NOT_IN_SAMPLE`] in a mirror, which declares no columns.
const MIXED_TYPES: &str = " (to copy values of several types, list the field in 'text-columns')";

const GROWTH_ADVICE: &str =
    "declare the columns with wider types; in a pipeline with a 'checkpoint_store', inferred ones grow by themselves";

/// A partition that is being read.
pub(super) struct KafkaSplit {
    feed: Feed,
    /// See [`Split::prioritize`].
    watermark: Watermark,
    reader: RowReader,
    on_bad: OnBad,
    inferred: Option<Arc<InferredTable>>,
    is_mirrored: bool,
    /// True in a mirror in which a tombstone would be a row of NULLs.
    skips_tombstones: bool,
    /// True once it has failed for a reason that concerns no other topic.
    has_failed_alone: bool,
    /// The records of the last poll; kept only if bad records do not end the pipeline.
    parts: Option<Parts>,
    /// For each row of the last poll, the record that it was decoded from.
    record_map: RecordMap,
    range: PartitionRange,
    /// The offset from which on records are still to come.
    position: i64,
    /// The offset of each record of the last batch.
    offsets: Vec<i64>,
    /// See [`Split::isolate`].
    isolated: Option<i64>,
    /// The estimated size of the next batch.
    batch_bytes: usize,
    /// The error that keeps the partition from being read at the moment.
    partition_error: Option<Code>,
    /// When it was last found to be caught up.
    caught_up_at: Cell<Option<Duration>>,
    /// An error that is returned by all further polls, after the rows that came before it.
    failed: Option<Error>,
    clock: Arc<dyn Clock>,
}

impl KafkaSplit {
    pub(super) fn new(source: &KafkaSource, range: PartitionRange, feed: Feed, context: &Context) -> Result<Self> {
        let reader = source.layout.clone().for_topic(&range.topic).reader(&source.columns)?;
        Ok(KafkaSplit {
            feed,
            watermark: Watermark::NONE,
            skips_tombstones: source.is_mirrored && reader.has_blank_tombstones(),
            reader,
            on_bad: source.on_bad,
            inferred: source.inferred.clone(),
            is_mirrored: source.is_mirrored,
            has_failed_alone: false,
            parts: None,
            record_map: RecordMap::default(),
            position: range.start,
            range,
            offsets: Vec::new(),
            isolated: None,
            batch_bytes: 0,
            partition_error: None,
            caught_up_at: Cell::new(None),
            failed: None,
            clock: Arc::clone(&context.clock),
        })
    }

    /// True if it has read all that its broker last reported. Under `read_committed` that is not so while a transaction is open.
    fn is_at_end(&self) -> bool {
        self.partition_error.is_none() && self.feed.high().is_some_and(|high| self.position >= high)
    }

    /// Turns the error of a partition into one that ends the pipeline; none if it is transient.
    fn permanent_error(&mut self, code: Code, reason: String) -> Option<Error> {
        let error = match code {
            Code::AutoOffsetReset | Code::OffsetOutOfRange => self.out_of_range(),
            Code::TopicAuthorizationFailed => refused(code),
            _ if is_unreadable_batch(code) => unreadable_batch(&reason),
            Code::MessageSizeTooLarge | Code::InvalidMessageSize => {
                Error::invalid(format!("the next record does not fit: {reason}"))
                    .help("raise 'properties.fetch.message.max.bytes' and 'properties.receive.message.max.bytes'")
            }
            _ => {
                if self.partition_error != Some(code) {
                    warn!(
                        topic = self.range.topic,
                        partition = self.range.partition,
                        reason,
                        "kafka: cannot be read now; waiting"
                    );
                }
                self.partition_error = Some(code);
                if is_unknown(code) {
                    self.feed.topic.note_missing(self.clock.monotonic());
                }
                return None;
            }
        };
        Some(error.within(format!("{}, offset {}", self.range.place(), self.position)))
    }

    /// The error for a position that the partition no longer has.
    fn out_of_range(&self) -> Error {
        let (topic, partition) = (&self.range.topic, self.range.partition);
        match self.feed.consumer().fetch_watermarks(topic, partition, REQUEST_TIMEOUT) {
            Ok((low, _)) if low > self.position => Error::unavailable(format!(
                "{} records were deleted before they could be read: the partition begins at offset {low} now",
                low - self.position
            ))
            .help("let the topic keep its records for longer, or start again at 'earliest-offset'"),
            Ok((_, high)) => Error::unavailable(format!("the partition ends at offset {high}, before the next record"))
                .help("was the topic deleted and created again, or did a broker lose records?"),
            Err(error) => Error::unavailable("the partition does not have this offset").caused_by(error),
        }
    }

    /// Makes the split return `error` from now on, and stay before the record at `offset`.
    fn fail_alone(&mut self, error: Error, offset: i64) -> Error {
        (self.failed, self.has_failed_alone, self.position) = (Some(error.clone()), true, offset);
        self.feed.close().err().unwrap_or(error)
    }

    /// Decodes the last batch. The rows of a mirrored topic end before its first bad record, at which the next poll fails.
    fn decode(&mut self, parts: &Parts) -> Result<DecodedRows> {
        let first_offset = self.offsets[0];
        if let Err((record, error)) = self.reader.check_keys(parts) {
            return Err(self.fail_alone(error.within(self.origin_of(record).place), first_offset));
        }
        let mut decode = || decode_with_policy(Reading { reader: &mut self.reader, parts }, self.on_bad);
        let (decoded, has_new_fields) = if self.is_mirrored { new_fields::detect(decode) } else { (decode(), false) };
        // The caller goes on after the record that it has isolated in order to skip it.
        if let Some(bad) = decoded.as_ref().err().filter(|bad| Some(self.offsets[bad.index]) == self.isolated) {
            return Err(self.error_of(bad));
        }
        if let Some(inferred) = self.inferred.clone().filter(|_| self.is_mirrored || decoded.is_err()) {
            let bad = decoded.as_ref().map_or_else(std::slice::from_ref, |decoded| &decoded.bad);
            let indexes = Vec::from_iter(bad.iter().map(|bad| bad.index));
            let error = match inferred.outgrown_by(&self.range.topic, parts.values(), &indexes, has_new_fields) {
                Ok(None) => None,
                Ok(Some(schema)) => {
                    let error = bad.first().map_or_else(|| Error::data(self.range.place()), |bad| self.error_of(bad));
                    Some(error.caused_by(Outgrown(schema)).help(GROWTH_ADVICE))
                }
                Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                Err(error) => Some(error.within(self.range.place())).filter(|_| self.is_mirrored),
            };
            error.map_or(Ok(()), |error| Err(self.fail_alone(error, first_offset)))?;
        }
        let bad = match decoded {
            Ok(decoded) => return Ok(decoded),
            Err(bad) if !self.is_mirrored => return Err(self.error_of(&bad)),
            Err(bad) => bad,
        };
        let offset = self.offsets[bad.index];
        let error = self.fail_alone(self.error_of(&bad), offset);
        let good = self.offsets.partition_point(|own| *own < offset);
        if good == 0 {
            return Err(error);
        }
        self.offsets.truncate(good);
        let rows = Reading { reader: &mut self.reader, parts }.read(0..good);
        rows.map(|rows| DecodedRows { rows, kept: None, bad: Vec::new() })
            .map_err(|bad| self.fail_alone(self.error_of(&bad), first_offset))
    }

    fn error_of(&self, bad: &BadRecord) -> Error {
        let reason = if self.is_mirrored { bad.reason.replace(NOT_IN_SAMPLE, MIXED_TYPES) } else { bad.reason.clone() };
        Error::data(reason).within(self.origin_of(bad.index).place).at_position(self.position_of(bad.index))
    }

    /// The offset of a record of the last batch, by its index.
    fn position_of(&self, record: usize) -> u64 {
        self.offsets.get(record).map_or(0, |offset| offset.cast_unsigned())
    }

    /// Origin of a record of the last batch, by its index.
    fn origin_of(&self, record: usize) -> Origin {
        let offset = self.offsets.get(record).copied();
        let place = match offset {
            Some(offset) => format!("{}, offset {offset}", self.range.place()),
            None => self.range.place(),
        };
        Origin { place, topic: Some(self.range.topic.clone()), partition: Some(self.range.partition), offset }
    }
}

impl Split for KafkaSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        self.offsets.clear();
        (self.parts, self.record_map) = (None, RecordMap::default());
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.range.is_past_end(self.position) {
            return Ok(Polled::Ended);
        }
        self.feed.topic.check().map_err(|error| self.fail_alone(error, self.position))?;
        self.partition_error.take_if(|code| is_unknown(*code) && !self.feed.topic.is_missing());
        // created with the first record, because an idle split is polled often
        let mut gathered = None;
        let mut bytes = 0;
        let mut chunk: Option<Chunk> = None;
        while self.offsets.len() < rows_max && bytes < BATCH_BYTES {
            if chunk.as_ref().is_none_or(|chunk| chunk.messages.is_empty()) {
                chunk = self.feed.take(self.watermark).unwrap_or_else(|error| {
                    self.failed = Some(error);
                    None
                });
            }
            if let Some(isolated) = self.isolated.filter(|_| !self.offsets.is_empty())
                && chunk.as_ref().and_then(|chunk| chunk.messages.next_offset()) >= Some(isolated)
            {
                break;
            }
            let failure = match chunk.as_mut().and_then(|chunk| chunk.messages.pop()) {
                None => break,
                Some(QueueItem::Record(record)) if self.range.is_past_end(record.offset()) => {
                    self.position = record.offset();
                    break;
                }
                Some(QueueItem::Record(record)) if self.skips_tombstones && record.value().is_none() => {
                    self.position = record.offset() + 1;
                    continue;
                }
                Some(QueueItem::Record(record)) => {
                    bytes += record.value().map_or(0, <[u8]>::len);
                    let capacity =
                        || self.reader.gather(&self.range.topic, self.range.partition, rows_max, self.batch_bytes);
                    let records = gathered.get_or_insert_with(capacity).push(&record);
                    self.offsets.resize(self.offsets.len() + records, record.offset());
                    self.position = record.offset() + 1;
                    self.partition_error = None;
                    continue;
                }
                Some(QueueItem::End { offset }) => {
                    self.position = self.position.max(offset);
                    self.partition_error = None;
                    continue;
                }
                Some(QueueItem::Error { .. }) if self.range.is_past_end(self.position) => break,
                Some(QueueItem::Error { code, reason }) => (code, reason),
            };
            self.failed = self.permanent_error(failure.0, failure.1);
            if self.failed.is_some() {
                self.has_failed_alone = true;
                break;
            }
        }
        if let Some(chunk) = chunk {
            self.feed.put_back(chunk, self.position);
        }
        if gathered.is_none() && self.range.end.is_some() && self.failed.is_none() {
            // If only aborted records follow, neither a record nor the end is ever reported, but the position moves.
            self.position = self.position.max(self.feed.position().unwrap_or(0));
        }
        if self.range.is_past_end(self.position) {
            self.feed.close()?;
        }
        if let Some(gathered) = gathered {
            // without room to spare, every other batch would outgrow its buffer and be copied
            self.batch_bytes = bytes + bytes / 16;
            let parts = gathered.finish()?;
            self.reader.prepare(&parts).map_err(|error| error.within(self.origin_of(0).place))?;
            let decoded = self.decode(&parts)?;
            let (rows, record_map) = RecordMap::of(decoded);
            (self.parts, self.record_map) = (self.on_bad.is_tolerant().then_some(parts), record_map);
            return Ok(Polled::Rows { rows, bytes });
        }
        match self.failed.clone() {
            Some(error) => Err(error),
            None if self.range.is_past_end(self.position) => Ok(Polled::Ended),
            None => Ok(Polled::Pending),
        }
    }

    fn position(&self) -> u64 {
        u64::try_from(self.position).unwrap_or(0)
    }

    fn has_failed_alone(&self) -> bool {
        self.has_failed_alone
    }

    fn place(&self, row: usize) -> String {
        self.origin(row).place
    }

    fn origin(&self, row: usize) -> Origin {
        self.origin_of(self.record_map.record_of(row))
    }

    fn row_positions(&self) -> Option<Vec<u64>> {
        Some(self.record_map.positions(self.offsets.len(), |record| self.position_of(record)))
    }

    fn isolate(&mut self, position: Option<u64>) -> bool {
        self.isolated = position.and_then(|offset| offset.try_into().ok());
        true
    }

    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.parts.as_ref()?.value(self.record_map.record_of(row))
    }

    fn record_metadata(&self, origin: &Origin) -> Option<Batch> {
        self.parts.as_ref()?.replay_metadata(self.offsets.binary_search(&origin.offset?).ok()?)
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let bad = self.record_map.take_bad();
        let record = |at| self.parts.as_ref().and_then(|parts| parts.value(at));
        Refused::all(bad, |at| (record(at), self.origin_of(at)))
    }

    fn wake_on_rows(&mut self, waker: &Waker) -> bool {
        // a range can reach its end without a message, if only aborted records are left
        self.range.end.is_none() && self.failed.is_none() && self.feed.wake_on_records(waker)
    }

    fn caught_up(&self) -> bool {
        let is_caught_up = self.is_at_end() && self.feed.contact() == Contact::UpToDate;
        if is_caught_up {
            self.caught_up_at.set(Some(self.clock.monotonic()));
        }
        is_caught_up
    }

    fn is_failing_over(&self) -> bool {
        let is_recent = self.caught_up_at.get().is_some_and(|at| self.clock.monotonic() < at + FAILOVER_TIMEOUT);
        is_recent && self.is_at_end() && self.feed.contact() != Contact::None
    }

    fn is_queued(&self) -> bool {
        self.feed.is_queued()
    }

    fn prioritize(&mut self, watermark: Watermark) {
        self.watermark = watermark;
    }

    fn skips(&self) -> bool {
        true
    }

    fn lag_rows(&self) -> Option<u64> {
        let high = self.feed.latest_end()?;
        let end = self.range.end.map_or(high, |end| end.min(high));
        Some(u64::try_from(end - self.position).unwrap_or(0))
    }
}

/// True for the errors of a broker that does not know a topic, or not all of its partitions.
fn is_unknown(code: Code) -> bool {
    matches!(code, Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicOrPartition)
}
