//! The prefetched records of one partition, and its assignment to a consumer.
//!
//! A partition is assigned to at most one consumer, always at the offset after its buffer. librdkafka discards what it has fetched for an
//! assignment that has ended, so records are neither lost nor repeated when a partition changes consumers.

use super::PartitionRange;
use super::consumers::Role;
use crate::consume::{MESSAGE_OVERHEAD_BYTES, Messages, PartitionQueue, Queue, QueueItem, SharedConsumer};
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaError;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::VecDeque;
use std::time::Duration;

/// A partition has a backlog if its records that are not fetched yet would take this much memory.
const BACKLOG_BYTES: usize = 4 << 20;

/// Consecutive messages of a partition.
pub(super) struct Chunk {
    pub(super) messages: Messages,
    /// The offset from which the unread ones would have to be fetched again.
    pub(super) offset: i64,
    pub(super) bytes: usize,
    /// True if the live consumer has fetched it.
    pub(super) is_live: bool,
}

/// Which consumer fetches a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// None, until its split asks for more.
    Stopped,
    /// None, until it gets a turn.
    Queued,
    Live,
    /// A backlog consumer. Memory is reserved for its next response.
    Turn {
        role: Role,
        reserved_bytes: usize,
        deadline: Duration,
    },
}

pub(super) struct Buffer {
    /// The topic and the partition.
    pub(super) partition: (String, i32),
    end: Option<i64>,
    /// The index of its group in [`Prefetch`](super::prefetch::Prefetch).
    pub(super) group: usize,
    pub(super) state: State,
    pub(super) assignment: Option<PartitionQueue>,
    pub(super) chunks: VecDeque<Chunk>,
    pub(super) bytes: usize,
    /// The offset after the buffered records.
    pub(super) next: i64,
    /// The highest end of the partition that a broker has reported.
    high: Option<i64>,
    /// The end offset from a ListOffsets request while the partition was not being polled. It only serves to report the lag.
    pub(super) listed_end: Option<i64>,
    /// True if its split has asked for records since the last [`Buffer::take_is_unpolled`].
    pub(super) was_polled: bool,
    /// True if the broker has nothing to give at the moment, whatever the lag: it is down, or a transaction is open.
    pub(super) is_drained: bool,
    record_bytes: usize,
    /// The watermark of its split, and when that last asked for records.
    pub(super) watermark: Watermark,
    pub(super) polled_at: Duration,
}

impl Buffer {
    pub(super) fn new(range: &PartitionRange, group: usize, now: Duration) -> Self {
        Buffer {
            partition: (range.topic.clone(), range.partition),
            end: range.end,
            group,
            state: State::Stopped,
            assignment: None,
            chunks: VecDeque::new(),
            bytes: 0,
            next: range.start,
            high: None,
            listed_end: None,
            was_polled: false,
            is_drained: false,
            record_bytes: MESSAGE_OVERHEAD_BYTES,
            watermark: Watermark::NONE,
            polled_at: now,
        }
    }

    pub(super) fn consumer(&self) -> Option<&SharedConsumer> {
        Some(&self.assignment.as_ref()?.queue.consumer)
    }

    /// The offset after the partition's last record; none before the first response.
    pub(super) fn high(&mut self) -> Option<i64> {
        self.high = self.high.max(self.assignment.as_ref().and_then(PartitionQueue::watermarks).map(|(_, high)| high));
        self.high
    }

    /// True if it has unread records, and its split has not polled since the last call. The consumer's queue then fills, fetching stops,
    /// and the high watermark goes stale.
    pub(super) fn take_is_unpolled(&mut self) -> bool {
        let has_records = !self.chunks.is_empty() || self.high() > Some(self.next);
        !std::mem::take(&mut self.was_polled) && has_records && self.end.is_none()
    }

    pub(super) fn has_response(&self) -> bool {
        self.high.is_some()
    }

    /// The number of offsets that are known to be ready for fetching.
    pub(super) fn unfetched(&mut self) -> usize {
        if self.is_drained {
            return 0;
        }
        let end = self.high().unwrap_or(0).min(self.end.unwrap_or(i64::MAX));
        usize::try_from(end - self.next).unwrap_or(0)
    }

    pub(super) fn has_backlog(&mut self) -> bool {
        self.unfetched().saturating_mul(self.record_bytes) >= BACKLOG_BYTES
    }

    /// True if all of a bounded range has been fetched.
    pub(super) fn is_complete(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }

    /// Moves past `messages`, which were just taken from a queue, and makes them a chunk.
    pub(super) fn receive(&mut self, messages: Messages) -> Chunk {
        let (offset, bytes) = (self.next, messages.bytes());
        self.assignment.iter_mut().for_each(|assignment| assignment.note(&messages));
        let after = messages.items().rev().find_map(|item| match item {
            QueueItem::Record(record) => Some(record.offset() + 1),
            QueueItem::End { offset } => Some(offset),
            QueueItem::Error { .. } => None,
        });
        self.next = self.next.max(after.unwrap_or(0));
        self.is_drained = !matches!(messages.items().next_back(), Some(QueueItem::Record(_)));
        self.record_bytes = bytes / messages.count();
        Chunk { messages, offset, bytes, is_live: self.state == State::Live }
    }

    /// Moves an empty buffer past the aborted records and markers that librdkafka has skipped, and returns its offset.
    pub(super) fn skip_invisible(&mut self) -> Option<i64> {
        self.chunks.is_empty().then(|| {
            self.next = self.next.max(self.assignment.as_ref().and_then(PartitionQueue::position).unwrap_or(0));
            self.next
        })
    }

    /// Prepares the partition's queue at the consumer of `common`, and adds the partition to a `list` for [`assign`].
    pub(super) fn attach(&mut self, common: &Queue, state: State, list: &mut TopicPartitionList) -> Result<()> {
        let (topic, partition) = &self.partition;
        let queue = PartitionQueue::new(&common.consumer, topic, *partition)
            .ok_or_else(|| Error::invalid(format!("librdkafka knows no partition {partition} of topic \"{topic}\"")))?;
        if state == State::Live {
            queue.forward_to(common);
        }
        (self.state, self.assignment) = (state, Some(queue));
        list.add_partition_offset(topic, *partition, Offset::Offset(self.next)).map_err(not_assigned)
    }

    /// Ends the assignment. A response that is in flight still arrives, so it goes to `common`, where it is discarded.
    pub(super) fn unassign(&mut self, common: &Queue) -> Result<()> {
        self.high();
        let mut list = TopicPartitionList::with_capacity(1);
        list.add_partition(&self.partition.0, self.partition.1);
        common.consumer.incremental_unassign(&list).map_err(not_assigned)?;
        self.assignment.take().iter().for_each(|assignment| assignment.forward_to(common));
        Ok(())
    }
}

/// Starts to fetch the partitions that were [attached](Buffer::attach) to the consumer of `common`.
pub(super) fn assign(common: &Queue, list: &TopicPartitionList) -> Result<()> {
    common.consumer.incremental_assign(list).map_err(not_assigned)
}

fn not_assigned(error: KafkaError) -> Error {
    Error::internal(format!("librdkafka refuses to change its partitions: {error}"))
}
