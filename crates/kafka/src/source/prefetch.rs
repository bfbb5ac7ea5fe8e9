//! Decides which partitions are fetched, so that their decompressed records stay within a budget.
//!
//! librdkafka fetches a whole response for each assigned partition whose queue is not full, so its limits cannot bound a wide topic. Here:
//!
//! - Partitions near their ends share the queue of the live consumer, which is emptied only while their buffers are within a quarter of
//!   the budget.
//! - Partitions with a backlog take turns at a backlog consumer. A turn reserves memory for one response. It goes to the group that holds
//!   the least, and there to the partition that is furthest behind in event time.
//! - If records that are not being read keep others from being fetched, they are evicted, and fetched again later. So no split starves,
//!   in whatever order splits are read.
//!
//! All this happens when a split asks for records.

use super::PartitionRange;
use super::buffer::{Buffer, Chunk, State, assign};
use super::consumers::{self, Role, find_leaders, handle_events};
use crate::config::Connection;
use crate::consume::{Messages, Queue, SharedConsumer};
use crate::shared::WORKERS_MAX;
use highwater_connector::Context;
use highwater_core::error::Result;
use highwater_core::memory::{self, Account, Purpose};
use highwater_core::time::Watermark;
use rdkafka::TopicPartitionList;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::thread::ThreadId;
use std::time::Duration;
use tracing::debug;

/// The budget if the process has memory to spare.
const BUDGET_BYTES_MAX: usize = 192 << 20;

/// A group changes to [`Role::NarrowBacklog`] if each partition has room for this many of its first response. Its turns then need not end,
/// which would waste the fetch in flight.
const NARROW_RESPONSES: usize = 12;

/// The least that a turn reserves, since the responses so far may have been unusually small.
const RESERVED_BYTES_MIN: usize = 2 << 20;

/// A record keeps its whole batch in memory, so an eviction leaves no remainder that is smaller than a batch may be.
const REMAINDER_BYTES_MIN: usize = 1 << 20;

/// Time after which a turn ends if it finds no backlog.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which unread records may keep others from being fetched.
const EVICTION_DELAY: Duration = Duration::from_millis(300);

/// Time after which an unused backlog consumer is closed.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which events are handled and the budget is renewed, and the most that one such step adds to [`Prefetch::now`].
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(5);
const STEP_MAX: Duration = Duration::from_millis(30);

/// The number of instances in this process, which divide its budget.
static INSTANCES: AtomicUsize = AtomicUsize::new(0);

/// The partitions that one worker has opened together, of one table.
struct Group {
    /// Identifies its backlog consumer. There are several of a role, so that decompression uses as many threads.
    consumer: (usize, Role),
    /// Its worker, among [`Prefetch::workers`].
    worker: usize,
    partitions: usize,
    /// The buffers that wait for a turn, oldest first.
    queued: Vec<usize>,
    /// The memory of its backlog, buffered or reserved.
    backlog_bytes: usize,
    /// The memory of its largest response.
    response_bytes: Option<usize>,
    /// The number of its last turn among those of all groups.
    last_turn: u64,
    /// When one of its splits last read from its backlog, or waited for a broker.
    served_at: Duration,
}

struct BacklogConsumer {
    /// Receives the responses of turns that have ended.
    discarded: Queue,
    /// The topics whose leaders it has requested, by group.
    topics: HashSet<(usize, String)>,
    turns: usize,
    /// By the monotonic clock: [`Prefetch::now`] runs slowly while all splits sleep.
    used_at: Duration,
}

/// The buffers and consumers of the sources that share a connection.
pub(super) struct Prefetch {
    connection: Connection,
    context: Context,
    pub(super) buffers: Vec<Buffer>,
    indexes: HashMap<(String, i32), usize>,
    groups: Vec<Group>,
    /// The workers that have opened them.
    workers: Vec<ThreadId>,
    live: Queue,
    /// See [`Role::Live`].
    delay: Duration,
    backlog_consumers: HashMap<(usize, Role), BacklogConsumer>,
    account: Account,
    budget_bytes: usize,
    live_bytes: usize,
    /// A clock that runs only while splits are polled, so that backpressure expires nothing.
    now: Duration,
    last_maintenance: Duration,
    /// When the live buffers last had room.
    live_room_at: Duration,
    /// The number of turns so far, and when the last one began.
    turns: u64,
    turn_at: Duration,
}

impl Prefetch {
    pub(super) fn new(connection: &Connection, delay: Duration, context: &Context) -> Result<Self> {
        let live = consumers::open(Role::Live { delay }, connection, context)?;
        INSTANCES.fetch_add(1, Relaxed);
        Ok(Prefetch {
            connection: connection.clone(),
            context: context.clone(),
            buffers: Vec::new(),
            indexes: HashMap::new(),
            groups: Vec::new(),
            workers: Vec::new(),
            live,
            delay,
            backlog_consumers: HashMap::new(),
            account: Account::open(Purpose::Prefetch, "the prefetch from Kafka"),
            budget_bytes: budget_bytes(),
            live_bytes: 0,
            now: Duration::ZERO,
            last_maintenance: context.clock.monotonic(),
            live_room_at: Duration::ZERO,
            turns: 0,
            turn_at: Duration::ZERO,
        })
    }

    pub(super) fn live_consumer(&self) -> &SharedConsumer {
        &self.live.consumer
    }

    /// True if the calling worker may [add](Prefetch::add) `ranges`. A consumer has only one position in each partition.
    pub(super) fn accepts(
        &self,
        ranges: &[PartitionRange],
        connection: &Connection,
        delay: Duration,
        context: &Context,
    ) -> bool {
        self.connection.identity == connection.identity
            && self.delay == delay
            && self.connection.address(&self.context) == connection.address(context)
            && (self.workers.len() < WORKERS_MAX || self.workers.contains(&std::thread::current().id()))
            && ranges.iter().all(|range| !self.indexes.contains_key(&(range.topic.clone(), range.partition)))
    }

    /// Starts to fetch `ranges`, and returns the indexes of their buffers. The first response shows which of them have a backlog.
    pub(super) fn add(&mut self, ranges: &[PartitionRange]) -> Result<Range<usize>> {
        let (first, group) = (self.buffers.len(), self.groups.len());
        let thread = std::thread::current().id();
        let worker = self.workers.iter().position(|known| *known == thread).unwrap_or_else(|| {
            self.workers.push(thread);
            self.workers.len() - 1
        });
        self.groups.push(Group {
            consumer: Role::WideBacklog.consumer_of(worker, &self.context),
            worker,
            partitions: ranges.len(),
            queued: Vec::new(),
            backlog_bytes: 0,
            response_bytes: None,
            last_turn: 0,
            served_at: self.now,
        });
        let mut list = TopicPartitionList::with_capacity(ranges.len());
        for range in ranges {
            let mut buffer = Buffer::new(range, group, self.now);
            if !buffer.is_complete() {
                buffer.attach(&self.live, State::Live, &mut list)?;
                self.indexes.insert(buffer.partition.clone(), self.buffers.len());
            }
            self.buffers.push(buffer);
        }
        assign(&self.live, &list)?;
        let topics: HashSet<&str> = ranges.iter().map(|range| range.topic.as_str()).collect();
        topics.into_iter().for_each(|topic| find_leaders(&self.live, topic));
        Ok(first..self.buffers.len())
    }

    /// The next chunk of buffer `index`, whose split is at `watermark`. It does not wait for a broker.
    pub(super) fn take(&mut self, index: usize, watermark: Watermark) -> Result<Option<Chunk>> {
        self.maintain()?;
        (self.buffers[index].watermark, self.buffers[index].polled_at) = (watermark, self.now);
        self.buffers[index].was_polled = true;
        self.receive_live()?;
        self.receive_turn(index)?;
        self.choose_consumer(index)?;
        self.start_turns()?;
        let buffer = &mut self.buffers[index];
        let (chunk, group) = (buffer.chunks.pop_front(), &mut self.groups[buffer.group]);
        if matches!(buffer.state, State::Turn { .. }) || chunk.as_ref().is_some_and(|chunk| !chunk.is_live) {
            group.served_at = self.now;
        }
        let is_starving =
            buffer.state == State::Queued && self.now > group.served_at.max(self.turn_at) + EVICTION_DELAY;
        match &chunk {
            Some(chunk) => self.uncount(index, chunk),
            None if is_starving => {
                self.turn_at = self.now;
                self.evict(false, self.backlog_limit())?;
            }
            None => {}
        }
        Ok(chunk)
    }

    /// Calls `waker` when buffer `index` may have new records. False if its split has to poll, as it does for turns and evictions.
    pub(super) fn wake_on_records(&mut self, index: usize, waker: &Waker) -> bool {
        let buffer = &self.buffers[index];
        // before its first response a consumer may wait for its events to be handled, such as the request for a token
        buffer.state == State::Live
            && buffer.has_response()
            && buffer.chunks.is_empty()
            && self.live.wake_on_message(waker)
    }

    /// Returns a chunk that was not read to its end, so that it can be evicted.
    pub(super) fn put_back(&mut self, index: usize, chunk: Chunk) {
        self.count(index, &chunk);
        self.buffers[index].chunks.push_front(chunk);
    }

    /// Stops fetching for buffer `index`, and drops its newest records until at most `bytes` are left.
    pub(super) fn truncate(&mut self, index: usize, bytes: usize) -> Result<()> {
        self.stop(index)?;
        while self.buffers[index].bytes > bytes
            && let Some(chunk) = self.buffers[index].chunks.pop_back()
        {
            self.uncount(index, &chunk);
            (self.buffers[index].next, self.buffers[index].is_drained) = (chunk.offset, false);
        }
        Ok(())
    }

    /// Removes the backlog consumers that are no longer used. Dropping them takes a while.
    pub(super) fn take_unused(&mut self) -> Vec<Queue> {
        let now = self.last_maintenance;
        let unused = self.backlog_consumers.extract_if(|_, of| of.turns == 0 && now > of.used_at + UNUSED_TIMEOUT);
        unused.map(|(_, consumer)| consumer.discarded).collect()
    }

    /// The partitions whose splits have left records unread since the last call.
    pub(super) fn take_unpolled(&mut self) -> Vec<(String, i32)> {
        let unpolled = |buffer: &mut Buffer| buffer.take_is_unpolled().then(|| buffer.partition.clone());
        self.buffers.iter_mut().filter_map(unpolled).collect()
    }

    pub(super) fn set_listed_end(&mut self, partition: &(String, i32), end: i64) {
        if let Some(index) = self.indexes.get(partition) {
            self.buffers[*index].listed_end = Some(end);
        }
    }

    fn maintain(&mut self) -> Result<()> {
        let elapsed = self.context.clock.monotonic().saturating_sub(self.last_maintenance);
        if elapsed < MAINTENANCE_INTERVAL {
            return Ok(());
        }
        self.last_maintenance += elapsed;
        self.now += elapsed.min(STEP_MAX);
        self.budget_bytes = budget_bytes();
        self.account.set_used((self.live_bytes + self.backlog_bytes()) as u64);
        for consumer in self.backlog_consumers.values() {
            while consumer.discarded.take().is_some() {}
            handle_events(&consumer.discarded)?;
        }
        handle_events(&self.live)
    }

    fn live_limit(&self) -> usize {
        self.budget_bytes / 4
    }

    fn backlog_limit(&self) -> usize {
        self.budget_bytes - self.live_limit()
    }

    fn backlog_bytes(&self) -> usize {
        self.groups.iter().map(|group| group.backlog_bytes).sum()
    }

    /// The two sums in which a chunk of buffer `index` counts.
    fn sums(&mut self, index: usize, chunk: &Chunk) -> [&mut usize; 2] {
        let buffer = &mut self.buffers[index];
        [
            if chunk.is_live { &mut self.live_bytes } else { &mut self.groups[buffer.group].backlog_bytes },
            &mut buffer.bytes,
        ]
    }

    fn count(&mut self, index: usize, chunk: &Chunk) {
        self.sums(index, chunk).into_iter().for_each(|sum| *sum += chunk.bytes);
    }

    fn uncount(&mut self, index: usize, chunk: &Chunk) {
        self.sums(index, chunk).into_iter().for_each(|sum| *sum -= chunk.bytes);
    }

    fn append(&mut self, index: usize, messages: Messages) {
        let chunk = self.buffers[index].receive(messages);
        self.count(index, &chunk);
        self.buffers[index].chunks.push_back(chunk);
    }

    /// Distributes the records of the live consumer to their buffers, as far as there is room.
    fn receive_live(&mut self) -> Result<()> {
        while self.live_bytes <= self.live_limit() {
            self.live_room_at = self.now;
            let Some(messages) = self.live.take() else { break };
            for (partition, messages) in messages.by_partition() {
                if let Some(&index) = self.indexes.get(&partition)
                    && self.buffers[index].state == State::Live
                {
                    self.append(index, messages);
                }
            }
        }
        if self.now > self.live_room_at + EVICTION_DELAY {
            self.evict(true, self.live_limit())?;
        }
        Ok(())
    }

    /// True if buffer `index` is so low that its next response is due.
    fn is_low(&self, index: usize) -> bool {
        let buffer = &self.buffers[index];
        buffer.bytes <= self.groups[buffer.group].response_bytes.unwrap_or(RESERVED_BYTES_MIN) / 2
    }

    /// If buffer `index` has a turn, takes its response. The turn goes on while no other partition needs the memory.
    fn receive_turn(&mut self, index: usize) -> Result<()> {
        let State::Turn { role, reserved_bytes, deadline } = self.buffers[index].state else { return Ok(()) };
        if !self.is_low(index) {
            return Ok(());
        }
        let (before, mut has_more) = (self.buffers[index].bytes, true);
        while has_more && let Some(messages) = self.buffers[index].assignment.as_ref().and_then(|of| of.queue.take()) {
            has_more = messages.is_full();
            self.append(index, messages);
        }
        let worker_bytes = self.backlog_limit() / self.context.workers.clamp(1, WORKERS_MAX);
        let is_contended = self.groups.iter().any(|group| !group.queued.is_empty());
        let buffer = &mut self.buffers[index];
        let received = buffer.bytes - before;
        if received == 0 {
            if self.now > deadline || (is_contended && buffer.unfetched() == 0) {
                // the live consumer can wait for it without a reservation
                buffer.is_drained = true;
                self.stop(index)?;
            }
            return Ok(());
        }
        let group = &mut self.groups[buffer.group];
        let mut response_bytes = group.response_bytes.unwrap_or(RESERVED_BYTES_MIN).max(received);
        if group.response_bytes.is_none() && response_bytes * NARROW_RESPONSES <= worker_bytes / group.partitions {
            group.consumer = Role::NarrowBacklog.consumer_of(group.worker, &self.context);
            response_bytes *= 4;
        }
        let has_new_role = role != group.consumer.1;
        group.response_bytes = Some(response_bytes);
        group.backlog_bytes = group.backlog_bytes - reserved_bytes + response_bytes;
        let is_behind = buffer.unfetched() > 0;
        let deadline = if is_behind { self.now + TURN_TIMEOUT } else { deadline };
        buffer.state = State::Turn { role, reserved_bytes: response_bytes, deadline };
        if is_contended || has_new_role || self.now > deadline || self.backlog_bytes() > self.backlog_limit() {
            self.stop(index)?;
        }
        Ok(())
    }

    /// Moves buffer `index` to the kind of consumer that its lag calls for.
    fn choose_consumer(&mut self, index: usize) -> Result<()> {
        let buffer = &mut self.buffers[index];
        if buffer.is_complete() {
            return self.stop(index);
        }
        if buffer.state == State::Live && buffer.has_backlog() {
            self.stop(index)?;
        }
        let is_low = self.is_low(index);
        let buffer = &mut self.buffers[index];
        if buffer.state != State::Stopped || !is_low {
            return Ok(());
        }
        if buffer.unfetched() > 0 {
            buffer.state = State::Queued;
            self.groups[buffer.group].queued.push(index);
            return Ok(());
        }
        let mut list = TopicPartitionList::with_capacity(1);
        buffer.attach(&self.live, State::Live, &mut list)?;
        assign(&self.live, &list)
    }

    /// Starts as many turns as the budget has room for.
    fn start_turns(&mut self) -> Result<()> {
        loop {
            let (used, limit) = (self.backlog_bytes(), self.backlog_limit());
            let waiting = self.groups.iter_mut().filter(|group| !group.queued.is_empty());
            let Some(group) = waiting.min_by_key(|group| (group.backlog_bytes, group.last_turn)) else { return Ok(()) };
            // until its first response, nothing is known of a topic's compression
            let reserved_bytes = group.response_bytes.unwrap_or(limit / 2 + 1);
            // a response that is too large for the budget is fetched alone
            let is_alone = used <= limit / 2 && self.backlog_consumers.values().all(|consumer| consumer.turns == 0);
            if used + reserved_bytes > limit && !is_alone {
                return Ok(());
            }
            let consumer = match self.backlog_consumers.entry(group.consumer) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let discarded = consumers::open(group.consumer.1, &self.connection, &self.context)?;
                    entry.insert(BacklogConsumer {
                        discarded,
                        topics: HashSet::new(),
                        turns: 0,
                        used_at: self.last_maintenance,
                    })
                }
            };
            // a split that has stopped asking would not read its response
            let rank = |buffer: &Buffer| (self.now > buffer.polled_at + EVICTION_DELAY, buffer.watermark);
            let first = (0..group.queued.len()).min_by_key(|at| rank(&self.buffers[group.queued[*at]]));
            let index = group.queued.remove(first.expect("the group has a queued buffer"));
            let mut list = TopicPartitionList::with_capacity(1);
            let turn = State::Turn { role: group.consumer.1, reserved_bytes, deadline: self.now + TURN_TIMEOUT };
            self.turns += 1;
            consumer.turns += 1;
            group.backlog_bytes += reserved_bytes;
            (group.last_turn, self.turn_at) = (self.turns, self.now);
            let buffer = &mut self.buffers[index];
            buffer.attach(&consumer.discarded, turn, &mut list)?;
            if consumer.topics.insert((buffer.group, buffer.partition.0.clone())) {
                find_leaders(&consumer.discarded, &buffer.partition.0);
            }
            assign(&consumer.discarded, &list)?;
        }
    }

    /// Stops fetching for buffer `index`, which keeps its records.
    fn stop(&mut self, index: usize) -> Result<()> {
        let buffer = &mut self.buffers[index];
        let group = &mut self.groups[buffer.group];
        match std::mem::replace(&mut buffer.state, State::Stopped) {
            State::Stopped => {}
            State::Queued => group.queued.retain(|queued| *queued != index),
            State::Live => buffer.unassign(&self.live)?,
            State::Turn { role, reserved_bytes, .. } => {
                let consumer = role.consumer_of(group.worker, &self.context);
                let consumer = self.backlog_consumers.get_mut(&consumer).expect("a consumer outlives its turns");
                (consumer.turns, consumer.used_at) = (consumer.turns - 1, self.last_maintenance);
                group.backlog_bytes -= reserved_bytes;
                buffer.unassign(&consumer.discarded)?;
            }
        }
        Ok(())
    }

    /// Frees half of the `limit` of the live buffers or of the backlog, and stops fetching for the splits that are not being read.
    fn evict(&mut self, is_live: bool, limit: usize) -> Result<()> {
        debug!(is_live, "kafka: evicting prefetched records that are not being read");
        let holds = |buffer: &Buffer| buffer.chunks.iter().any(|chunk| chunk.is_live == is_live);
        let share = limit / 2 / self.buffers.iter().filter(|buffer| holds(buffer)).count().max(1);
        let share = if share < REMAINDER_BYTES_MIN { 0 } else { share };
        for index in 0..self.buffers.len() {
            let buffer = &self.buffers[index];
            if holds(buffer) && buffer.bytes > share {
                self.truncate(index, share)?;
            } else if (buffer.state == State::Live) == is_live && self.now > buffer.polled_at + EVICTION_DELAY {
                self.stop(index)?;
            }
        }
        Ok(())
    }
}

impl Drop for Prefetch {
    fn drop(&mut self) {
        INSTANCES.fetch_sub(1, Relaxed);
    }
}

/// One instance's part of the memory that the process has for prefetching.
fn budget_bytes() -> usize {
    let all = memory::part(Purpose::Prefetch).and_then(|part| usize::try_from(part.bytes).ok());
    (all.unwrap_or(usize::MAX) / INSTANCES.load(Relaxed).max(1)).min(BUDGET_BYTES_MAX)
}
