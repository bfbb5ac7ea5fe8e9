//! The log of one partition: batches in order of their offsets, and the state of producers and transactions beside them.
//!
//! ```text
//!   dropped │ start ......... last stable offset ......... end
//!           │ every reader    │ read_uncommitted only     │ the next batch goes here
//! ```
//!
//! `start` moves when memory is short. The last stable offset is the first offset of the oldest open transaction, or
//! `end`. Beside the batches a log keeps the last sequence numbers of each producer, so that a batch sent twice is
//! stored once; the open transactions; and the aborted ones, which fetch responses must list. All of it is rebuilt from
//! the batches when the broker starts.

use crate::batch::{self, Header};
use crate::protocol::{ApiResult, ErrorCode};
use crate::segments::Segments;
use highwater_core::error::Result;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::PathBuf;

/// Number of batches remembered for each producer. Kafka's producers have at most five requests in flight, so these batches may be sent
/// again.
const RECENT_BATCHES_MAX: usize = 5;

struct Batch {
    base: i64,
    end: i64,
    max_timestamp: i64,
    bytes: Box<[u8]>,
}

impl Batch {
    /// Bytes that count towards the memory limit.
    fn weight(&self) -> usize {
        self.bytes.len() + size_of::<Batch>()
    }
}

/// State of one idempotent producer.
#[derive(Default)]
struct Producer {
    epoch: i16,
    recent: VecDeque<Sent>,
    /// Offset after its newest batch. Once that batch is dropped, the producer is forgotten.
    seen_until: i64,
}

struct Sent {
    first_sequence: i32,
    last_sequence: i32,
    base: i64,
}

struct Aborted {
    producer_id: i64,
    first: i64,
}

#[derive(Default)]
pub struct Log {
    batches: VecDeque<Batch>,
    start: i64,
    end: i64,
    weight: usize,
    producers: HashMap<i64, Producer>,
    /// Transactional producers that may write now, with their epochs: their open transaction includes this partition. This is kept under
    /// the log's lock, not with the coordinator, so that no batch can follow its transaction's marker.
    admitted: HashMap<i64, i16>,
    /// First offset of each open transaction, by producer id.
    open: HashMap<i64, i64>,
    /// Aborted transactions, by the offset of the abort's marker.
    aborted: BTreeMap<i64, Aborted>,
    files: Option<Segments>,
    /// True once the topic is deleted: only requests in progress still hold the log.
    closed: bool,
}

/// Batches that a fetch returns.
pub struct Slice<'a> {
    pub batches: Vec<&'a [u8]>,
    /// The offset after the last batch.
    pub end: i64,
}

impl Log {
    /// Opens the log stored in `dir`, and rebuilds its state from the batches.
    pub fn open(dir: PathBuf, fsync: bool) -> Result<Log> {
        let mut log: Option<Log> = None;
        let (files, end) = Segments::open(dir, fsync, |header, batch| {
            let start = || Log { start: header.base_offset, end: header.base_offset, ..Log::default() };
            log.get_or_insert_with(start).restore(header, batch);
        })?;
        let log = log.unwrap_or_else(|| Log { start: end, end, ..Log::default() });
        Ok(Log { files: Some(files), ..log })
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    pub fn end(&self) -> i64 {
        self.end
    }

    /// Bytes of the log that count towards the memory limit.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// The offset at which readers of `read_committed` stop.
    pub fn last_stable_offset(&self) -> i64 {
        self.open.values().copied().min().map_or(self.end, |first| first.max(self.start))
    }

    /// Appends a producer's batch and returns its offset. A batch that was sent before is not stored again; it keeps its offset.
    pub fn append(&mut self, header: &Header, batch: &[u8], roll_bytes: u64) -> ApiResult<i64> {
        if header.producer_id >= 0
            && let Some(producer) = self.producers.get(&header.producer_id)
        {
            if header.producer_epoch < producer.epoch {
                return Err(ErrorCode::InvalidProducerEpoch);
            }
            if header.producer_epoch == producer.epoch {
                let last = header.last_sequence();
                let is_same = |sent: &&Sent| sent.first_sequence == header.base_sequence && sent.last_sequence == last;
                if let Some(sent) = producer.recent.iter().find(is_same) {
                    return Ok(sent.base);
                }
                let follows = |sent: &Sent| header.base_sequence == sent.last_sequence.wrapping_add(1) & i32::MAX;
                if !producer.recent.back().is_none_or(follows) {
                    return Err(ErrorCode::OutOfOrderSequence);
                }
            }
        }
        if header.is_transactional() && self.admitted.get(&header.producer_id) != Some(&header.producer_epoch) {
            return Err(ErrorCode::InvalidTransactionState);
        }
        self.store(header, batch, roll_bytes)
    }

    /// Allows a transactional producer to write here until its transaction ends.
    pub fn admit(&mut self, producer_id: i64, epoch: i16) {
        self.admitted.insert(producer_id, epoch);
    }

    /// Ends the producer's transaction in this partition, and fences epochs below `epoch`. Writes a marker only if the transaction has
    /// written here, so the call can be repeated.
    pub fn end_transaction(
        &mut self,
        producer_id: i64,
        epoch: i16,
        commit: bool,
        timestamp: i64,
        roll_bytes: u64,
    ) -> ApiResult<()> {
        self.admitted.remove(&producer_id);
        if self.open.contains_key(&producer_id) {
            let marker = batch::marker(producer_id, epoch, commit, timestamp);
            let (header, batch, _) = batch::split_first(&marker)?;
            self.store(&header, batch, roll_bytes)?;
        } else if self.producers.get(&producer_id).is_none_or(|producer| producer.epoch < epoch) {
            let producer = Producer { epoch, recent: VecDeque::new(), seen_until: self.end };
            self.producers.insert(producer_id, producer);
        }
        Ok(())
    }

    /// The producers with an open transaction here.
    pub fn open_producers(&self) -> impl Iterator<Item = i64> {
        self.open.keys().copied()
    }

    /// Empties the log permanently. Returns the weight that was freed.
    pub fn close(&mut self) -> usize {
        let weight = self.weight;
        *self = Log { closed: true, ..Log::default() };
        weight
    }

    fn store(&mut self, header: &Header, batch: &[u8], roll_bytes: u64) -> ApiResult<i64> {
        if self.closed {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        let base = self.end;
        let stored = batch::with_base_offset(batch, base);
        if let Some(files) = &mut self.files
            && let Err(error) = files.append(base, &stored, roll_bytes)
        {
            tracing::warn!("cannot store records: {error}");
            return Err(ErrorCode::StorageError);
        }
        self.push_batch(header, stored);
        Ok(base)
    }

    fn restore(&mut self, header: &Header, batch: &[u8]) {
        self.push_batch(header, batch.into());
    }

    /// Adds a batch at the end, and updates the state of its producer and transaction.
    fn push_batch(&mut self, header: &Header, batch: Box<[u8]>) {
        let base = self.end;
        self.end += header.offsets;
        if header.producer_id >= 0 {
            self.remember_producer(header, base);
        }
        if header.is_control() {
            if let Some(first) = self.open.remove(&header.producer_id)
                && batch::is_abort(&batch)
            {
                self.aborted.insert(base, Aborted { producer_id: header.producer_id, first });
            }
        } else if header.is_transactional() {
            self.open.entry(header.producer_id).or_insert(base);
        }
        let batch = Batch { base, end: self.end, max_timestamp: header.max_timestamp, bytes: batch };
        self.weight += batch.weight();
        self.batches.push_back(batch);
    }

    fn remember_producer(&mut self, header: &Header, base: i64) {
        let producer = self.producers.entry(header.producer_id).or_default();
        if header.producer_epoch > producer.epoch {
            *producer = Producer { epoch: header.producer_epoch, ..Producer::default() };
        }
        producer.seen_until = base + header.offsets;
        if header.is_control() {
            return;
        }
        if producer.recent.len() == RECENT_BATCHES_MAX {
            producer.recent.pop_front();
        }
        let (first_sequence, last_sequence) = (header.base_sequence, header.last_sequence());
        producer.recent.push_back(Sent { first_sequence, last_sequence, base });
    }

    /// Number of bytes that a reader at `from` could get now, up to offset `limit`. Counting stops at `bytes_min`.
    pub fn available(&self, from: i64, limit: i64, bytes_min: usize) -> usize {
        let mut bytes = 0;
        for batch in self.batches.range(self.index_of(from)..) {
            if batch.base >= limit || bytes >= bytes_min {
                break;
            }
            bytes += batch.bytes.len();
        }
        bytes
    }

    /// Reads batches from the one that has offset `from`, up to offset `limit`: at most `bytes_max` bytes, but at least one batch.
    pub fn read(&self, from: i64, limit: i64, bytes_max: usize) -> Slice<'_> {
        let mut slice = Slice { batches: Vec::new(), end: from };
        let mut left = bytes_max;
        for batch in self.batches.range(self.index_of(from)..) {
            if batch.base >= limit || (!slice.batches.is_empty() && batch.bytes.len() > left) {
                break;
            }
            slice.batches.push(&batch.bytes);
            slice.end = batch.end;
            left = left.saturating_sub(batch.bytes.len());
        }
        slice
    }

    fn index_of(&self, offset: i64) -> usize {
        self.batches.partition_point(|batch| batch.end <= offset)
    }

    /// The aborted transactions that overlap `[from, until)`, as producer id and first offset. A reader of `read_committed` drops the
    /// producer's records from that offset to its next marker.
    pub fn aborted_in(&self, from: i64, until: i64) -> Vec<(i64, i64)> {
        let overlapping =
            self.aborted.range(from..).map(|(_, aborted)| aborted).filter(|aborted| aborted.first < until);
        overlapping.map(|aborted| (aborted.producer_id, aborted.first)).collect()
    }

    /// Finds the first record that is not older than `timestamp`; returns its offset and timestamp.
    pub fn find_time(&self, timestamp: i64) -> Option<(i64, i64)> {
        let batches = self.batches.iter().filter(|batch| batch.max_timestamp >= timestamp);
        batches.filter_map(|batch| batch::first_from(&batch.bytes, timestamp)).next()
    }

    /// Drops the oldest batches until the log weighs at most `weight`. Returns the weight that was freed.
    pub fn trim_to(&mut self, weight: usize) -> usize {
        let before = self.weight;
        while self.weight > weight
            && let Some(oldest) = self.batches.pop_front()
        {
            self.weight -= oldest.weight();
            self.start = oldest.end;
        }
        if self.weight < before {
            let start = self.start;
            self.aborted = self.aborted.split_off(&start);
            self.producers.retain(|_, producer| producer.seen_until > start);
            if let Some(files) = &mut self.files {
                files.delete_before(start);
            }
        }
        before - self.weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLL_BYTES: u64 = 1 << 20;

    /// A batch without records that takes one offset: a log does not parse records.
    fn batch(producer_id: i64, epoch: i16, sequence: i32, transactional: bool) -> Vec<u8> {
        let mut bytes = batch::marker(producer_id, epoch, true, 0);
        bytes[21..23].copy_from_slice(&(if transactional { 0x10i16 } else { 0 }).to_be_bytes());
        bytes[53..57].copy_from_slice(&sequence.to_be_bytes());
        let checksum = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    fn append(log: &mut Log, bytes: &[u8]) -> ApiResult<i64> {
        let (header, batch, _) = batch::split_first(bytes).expect("a whole batch");
        log.append(&header, batch, ROLL_BYTES)
    }

    #[test]
    fn duplicate_batch_is_stored_once_and_a_gap_is_rejected() {
        let mut log = Log::default();
        assert_eq!(append(&mut log, &batch(1, 0, 0, false)), Ok(0));
        assert_eq!(append(&mut log, &batch(1, 0, 1, false)), Ok(1));
        assert_eq!(append(&mut log, &batch(1, 0, 0, false)), Ok(0));
        assert_eq!(append(&mut log, &batch(1, 0, 3, false)), Err(ErrorCode::OutOfOrderSequence));
        assert_eq!(append(&mut log, &batch(1, 1, 0, false)), Ok(2));
        assert_eq!(append(&mut log, &batch(1, 0, 2, false)), Err(ErrorCode::InvalidProducerEpoch));
        assert_eq!(log.end(), 3);
    }

    #[test]
    fn open_transaction_blocks_readers_until_its_marker() {
        let mut log = Log::default();
        assert_eq!(append(&mut log, &batch(1, 0, 0, true)), Err(ErrorCode::InvalidTransactionState));
        log.admit(1, 0);
        assert_eq!(append(&mut log, &batch(1, 0, 0, true)), Ok(0));
        assert_eq!(append(&mut log, &batch(2, 0, 0, false)), Ok(1));
        assert_eq!((log.last_stable_offset(), log.end()), (0, 2));
        log.end_transaction(1, 0, false, 0, ROLL_BYTES).expect("the marker is stored");
        assert_eq!((log.last_stable_offset(), log.end()), (3, 3));
        assert_eq!(log.aborted_in(0, 3), [(1, 0)]);
        assert_eq!(append(&mut log, &batch(1, 0, 1, true)), Err(ErrorCode::InvalidTransactionState));
    }

    #[test]
    fn trimming_drops_old_batches_and_keeps_the_end_offset() {
        let mut log = Log::default();
        for sequence in 0..10 {
            append(&mut log, &batch(1, 0, sequence, false)).expect("in order");
        }
        let (all, each) = (log.weight(), log.weight() / 10);
        assert_eq!(log.trim_to(all - each), each);
        assert_eq!((log.start(), log.end()), (1, 10));
        assert_eq!(log.read(1, 10, usize::MAX).batches.len(), 9);
        assert_eq!(log.trim_to(0), all - each);
        assert_eq!((log.start(), log.end()), (10, 10));
    }
}
