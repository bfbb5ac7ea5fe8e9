//! Lets the splits of several tables and workers share consumers. Each split reads from a [`Feed`].

use super::PartitionRange;
use super::buffer::{Chunk, State};
use super::prefetch::Prefetch;
use super::watch::{self, WatchedTopic};
use crate::config::Connection;
use crate::consume::SharedConsumer;
use crate::offsets::known_offsets;
use highwater_connector::Context;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use rdkafka::consumer::Consumer;
use rdkafka::{Offset, TopicPartitionList};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::Waker;
use std::time::Duration;

/// What the feeds of one connection share. Its consumers and its thread end with the last of them.
struct Fetcher {
    prefetch: Mutex<Prefetch>,
    topics: Mutex<Vec<Weak<WatchedTopic>>>,
    _running: Sender<()>,
}

impl Fetcher {
    /// Opens the live consumer, and starts a thread for the work that no worker should wait for.
    fn start(connection: &Connection, delay: Duration, context: &Context) -> Result<Arc<Self>> {
        let (_running, stopped) = channel();
        let prefetch = Mutex::new(Prefetch::new(connection, delay, context)?);
        let fetcher = Arc::new(Fetcher { prefetch, topics: Mutex::default(), _running });
        let (weak, clock) = (Arc::downgrade(&fetcher), Arc::clone(&context.clock));
        let run = move || {
            while stopped.recv_timeout(watch::INTERVAL) == Err(RecvTimeoutError::Timeout)
                && let Some(fetcher) = weak.upgrade()
            {
                let unused = lock(&fetcher.prefetch).take_unused();
                let consumer = Arc::clone(lock(&fetcher.prefetch).live_consumer());
                let topics: Vec<_> = lock(&fetcher.topics).iter().filter_map(Weak::upgrade).collect();
                let unpolled = lock(&fetcher.prefetch).take_unpolled();
                drop((fetcher, unused));
                watch::check(&topics, &consumer, clock.as_ref());
                let ends = list_ends(&unpolled, &consumer);
                let Some(fetcher) = weak.upgrade() else { return };
                ends.iter().for_each(|(partition, end)| lock(&fetcher.prefetch).set_listed_end(partition, *end));
            }
        };
        std::thread::Builder::new().name("topic watch".into()).spawn(run).map_err(|error| {
            Error::unavailable("cannot start a thread").help("raise the limit on threads").caused_by(error)
        })?;
        Ok(fetcher)
    }
}

/// Asks for the ends of `partitions`, so that the lag of a paused source goes on growing. Those without a response are left out.
fn list_ends(partitions: &[(String, i32)], consumer: &SharedConsumer) -> Vec<((String, i32), i64)> {
    if partitions.is_empty() {
        return Vec::new();
    }
    let mut requested = TopicPartitionList::with_capacity(partitions.len());
    for (topic, partition) in partitions {
        _ = requested.add_partition_offset(topic, *partition, Offset::End);
    }
    consumer.offsets_for_times(requested, watch::INTERVAL).map(|found| known_offsets(&found)).unwrap_or_default()
}

/// Whether the last that a broker has said about a partition is up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contact {
    UpToDate,
    /// Its broker does not respond, but another one does.
    LeaderLost,
    None,
}

/// The records of one partition.
pub(super) struct Feed {
    fetcher: Arc<Fetcher>,
    index: usize,
    pub(super) topic: Arc<WatchedTopic>,
}

impl Feed {
    /// Starts to fetch `ranges`, and returns their feeds in the same order. New records may be held back for `delay`.
    pub(super) fn open(
        ranges: &[PartitionRange],
        connection: &Connection,
        delay: Duration,
        context: &Context,
    ) -> Result<Vec<Feed>> {
        static OPEN: Mutex<Vec<Weak<Fetcher>>> = Mutex::new(Vec::new());
        let mut open = lock(&OPEN);
        open.retain(|fetcher| fetcher.strong_count() > 0);
        let accepts = |fetcher: &Arc<Fetcher>| lock(&fetcher.prefetch).accepts(ranges, connection, delay, context);
        let found = open.iter().filter_map(Weak::upgrade).find(accepts);
        let fetcher = match found {
            Some(fetcher) => fetcher,
            None => Fetcher::start(connection, delay, context).inspect(|fetcher| open.push(Arc::downgrade(fetcher)))?,
        };
        let indexes = lock(&fetcher.prefetch).add(ranges)?;
        let topics = WatchedTopic::all_of(ranges);
        lock(&fetcher.topics).extend(topics.values().map(Arc::downgrade));
        let feed = |(index, range): (usize, &PartitionRange)| Feed {
            fetcher: Arc::clone(&fetcher),
            index,
            topic: Arc::clone(&topics[&range.topic]),
        };
        Ok(indexes.zip(ranges).map(feed).collect())
    }

    fn prefetch(&self) -> MutexGuard<'_, Prefetch> {
        lock(&self.fetcher.prefetch)
    }

    /// See [`Prefetch::take`].
    pub(super) fn take(&self, watermark: Watermark) -> Result<Option<Chunk>> {
        self.prefetch().take(self.index, watermark)
    }

    /// See [`Prefetch::wake_on_records`].
    pub(super) fn wake_on_records(&self, waker: &Waker) -> bool {
        self.prefetch().wake_on_records(self.index, waker)
    }

    /// Returns the rest of `chunk`, which begins at `offset`.
    pub(super) fn put_back(&self, chunk: Chunk, offset: i64) {
        if !chunk.messages.is_empty() {
            self.prefetch().put_back(self.index, Chunk { offset, ..chunk });
        }
    }

    /// Stops fetching, and frees the records that were not read.
    pub(super) fn close(&self) -> Result<()> {
        self.prefetch().truncate(self.index, 0)
    }

    /// The offset after all that was taken or skipped; none while records wait.
    pub(super) fn position(&self) -> Option<i64> {
        self.prefetch().buffers[self.index].skip_invisible()
    }

    /// The offset after the partition's last record; none before the first response.
    pub(super) fn high(&self) -> Option<i64> {
        self.prefetch().buffers[self.index].high()
    }

    /// As [`Feed::high`], but it also advances while nothing is fetched.
    pub(super) fn latest_end(&self) -> Option<i64> {
        let buffer = &mut self.prefetch().buffers[self.index];
        buffer.high().max(buffer.listed_end)
    }

    pub(super) fn is_queued(&self) -> bool {
        self.prefetch().buffers[self.index].state == State::Queued
    }

    pub(super) fn contact(&self) -> Contact {
        let prefetch = self.prefetch();
        let buffer = &prefetch.buffers[self.index];
        match buffer.consumer().map(|consumer| consumer.context()) {
            None if buffer.is_complete() => Contact::UpToDate,
            Some(monitor) if monitor.serves(&buffer.partition) => Contact::UpToDate,
            Some(monitor) if monitor.has_broker() => Contact::LeaderLost,
            _ => Contact::None,
        }
    }

    /// A consumer for requests about the partition.
    pub(super) fn consumer(&self) -> SharedConsumer {
        Arc::clone(self.prefetch().live_consumer())
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        // a consumer that has failed reports that to the other feeds
        _ = self.close();
    }
}
