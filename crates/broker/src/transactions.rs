//! Transactions: a producer writes to several partitions and commits offsets, atomically.
//!
//! ```text
//!   InitProducerId ─▶ AddPartitionsToTxn, AddOffsetsToTxn ─▶ Produce, TxnOffsetCommit ─▶ EndTxn
//!   a new epoch       the transaction is open                                           markers in every partition
//! ```
//!
//! [`JournalEntry::TransactionEnded`] is the commit point: once it is in the journal, markers that are missing after a kill are written at the next
//! start. A new producer with the same transactional id gets a higher epoch, and aborts the transaction that the old one left open. A
//! transaction that is open for longer than `transaction.timeout.ms` is aborted, too. Producers with an older epoch are fenced.

use crate::coordinator::Coordinator;
use crate::entry::{JournalEntry, TopicPartition, Transaction};
use crate::protocol::{ApiResult, ErrorCode};
use crate::topics::Topics;
use crate::unpoisoned;
use highwater_core::time::{Clock, SystemClock};
use std::time::{Duration, Instant};

/// Kafka's default for `transaction.max.timeout.ms`.
pub const TIMEOUT_MS_MAX: i32 = 15 * 60 * 1000;
/// At this epoch a producer gets a new id instead of a higher epoch. One epoch is left above it, for a timeout.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// The transactional producer, if this is its current epoch.
pub fn check<'a>(coordinator: &'a Coordinator, id: &str, producer_id: i64, epoch: i16) -> ApiResult<&'a Transaction> {
    let known = coordinator.state().transactions.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
    if known.producer_id != producer_id {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    if known.epoch == epoch { Ok(known) } else { Err(ErrorCode::InvalidProducerEpoch) }
}

pub fn new_producer_id(coordinator: &mut Coordinator) -> ApiResult<i64> {
    let (next_topic_id, producer_id) = (coordinator.state().next_topic_id, coordinator.state().next_producer_id);
    coordinator.record(JournalEntry::Numbers { next_topic_id, next_producer_id: producer_id + 1 })?;
    Ok(producer_id)
}

/// Returns the producer id and epoch for a transactional producer that starts. Its predecessor is fenced.
pub fn begin_epoch(
    coordinator: &mut Coordinator,
    topics: &Topics,
    id: String,
    timeout_ms: i32,
) -> ApiResult<(i64, i16)> {
    if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    let before = coordinator.state().transactions.get(&id).map(|known| (known.producer_id, known.epoch));
    let (producer_id, epoch) = match before {
        Some((producer_id, epoch)) => {
            let next = epoch.saturating_add(1);
            abort(coordinator, topics, &id, next)?;
            if next <= EPOCH_MAX { (producer_id, next) } else { (new_producer_id(coordinator)?, 0) }
        }
        None => (new_producer_id(coordinator)?, 0),
    };
    coordinator.record(JournalEntry::Producer { transactional_id: id, producer_id, epoch, timeout_ms })?;
    Ok((producer_id, epoch))
}

pub fn add_partitions(
    coordinator: &mut Coordinator,
    topics: &Topics,
    id: &str,
    places: Vec<TopicPartition>,
) -> ApiResult<()> {
    let logs: Vec<_> =
        places.iter().map(|place| topics.partition(&place.topic, place.partition)).collect::<ApiResult<_>>()?;
    let Some(known) = coordinator.state().transactions.get(id) else { return Ok(()) };
    let (producer_id, epoch) = (known.producer_id, known.epoch);
    coordinator.record(JournalEntry::PartitionsAdded { transactional_id: id.to_owned(), places })?;
    for log in logs {
        unpoisoned(log.lock()).admit(producer_id, epoch);
    }
    start_clock(coordinator, id);
    Ok(())
}

/// Starts the timeout of the transaction, if it does not run yet.
pub fn start_clock(coordinator: &mut Coordinator, id: &str) {
    let Some(timeout_ms) = coordinator.state().transactions.get(id).map(|known| known.timeout_ms) else { return };
    let until = Instant::now() + Duration::from_millis(timeout_ms.max(0) as u64);
    coordinator.open_until.entry(id.to_owned()).or_insert(until);
}

/// Aborts the open transaction, if there is one, and fences epochs below `epoch`.
fn abort(coordinator: &mut Coordinator, topics: &Topics, id: &str, epoch: i16) -> ApiResult<()> {
    let is_open = coordinator.state().transactions.get(id).is_some_and(Transaction::is_open);
    if is_open { end(coordinator, topics, id, epoch, false) } else { Ok(()) }
}

pub fn end(coordinator: &mut Coordinator, topics: &Topics, id: &str, epoch: i16, commit: bool) -> ApiResult<()> {
    let Some(known) = coordinator.state().transactions.get(id) else { return Ok(()) };
    let (producer_id, places) = (known.producer_id, known.places.clone());
    coordinator.record(JournalEntry::TransactionEnded { transactional_id: id.to_owned(), epoch, commit })?;
    coordinator.open_until.remove(id);
    let at_ms = now_ms();
    let mut result = Ok(());
    for place in places {
        // A topic that was deleted meanwhile needs no marker.
        if let Ok(log) = topics.partition(&place.topic, place.partition) {
            result = result.and(topics.end_transaction(&log, producer_id, epoch, commit, at_ms));
        }
    }
    topics.settle();
    result
}

/// Writes the markers that are still missing from some logs.
pub fn write_markers(topics: &Topics, producer_id: i64, epoch: i16, commit: bool) -> ApiResult<()> {
    for (_, _, log) in topics.partitions() {
        let is_open = unpoisoned(log.lock()).open_producers().any(|open| open == producer_id);
        if is_open {
            topics.end_transaction(&log, producer_id, epoch, commit, now_ms())?;
        }
    }
    topics.settle();
    Ok(())
}

/// Called at a start. Open transactions continue, with a full timeout; those that have ended get their missing markers.
pub fn resume(coordinator: &mut Coordinator, topics: &Topics) -> ApiResult<()> {
    let known = coordinator.state();
    for (topic, partition, log) in topics.partitions() {
        let place = TopicPartition { topic, partition };
        for transaction in known.transactions.values().filter(|transaction| transaction.places.contains(&place)) {
            unpoisoned(log.lock()).admit(transaction.producer_id, transaction.epoch);
        }
        let open: Vec<i64> = unpoisoned(log.lock()).open_producers().collect();
        for producer_id in open {
            let owner = known.transactions.values().find(|transaction| transaction.producer_id == producer_id);
            if !owner.is_some_and(|transaction| transaction.places.contains(&place)) {
                let epoch = owner.map_or(0, |transaction| transaction.epoch);
                let commit = owner.and_then(|transaction| transaction.last_commit).unwrap_or(false);
                topics.end_transaction(&log, producer_id, epoch, commit, now_ms())?;
            }
        }
    }
    let open = known.transactions.iter().filter(|(_, transaction)| transaction.is_open());
    let ids: Vec<String> = open.map(|(id, _)| id.clone()).collect();
    ids.iter().for_each(|id| start_clock(coordinator, id));
    Ok(())
}

/// Aborts the transactions whose timeout has passed, and fences their producers.
pub fn abort_overdue(coordinator: &mut Coordinator, topics: &Topics, now: Instant) {
    let overdue = coordinator.open_until.iter().filter(|(_, until)| **until <= now);
    let ids: Vec<String> = overdue.map(|(id, _)| id.clone()).collect();
    for id in ids {
        let Some(epoch) = coordinator.state().transactions.get(&id).map(|known| known.epoch) else { continue };
        tracing::info!("transaction {id:?} is open for longer than its transaction.timeout.ms: aborted");
        if let Err(code) = abort(coordinator, topics, &id, epoch.saturating_add(1)) {
            tracing::warn!("transaction {id:?}: cannot abort: {code:?}");
        }
    }
}

/// The wall-clock time in milliseconds, as in the timestamps of records.
pub fn now_ms() -> i64 {
    SystemClock::default().wall() / 1_000
}
