//! The topics, and the memory limit of their logs.
//!
//! Each partition has a lock of its own. The memory limit is shared: a request that exceeds it trims the largest logs to one common size
//! before it is answered. So the limit is exceeded by no more than the requests in progress. Readers that wait for new records wait here,
//! too.

use crate::batch::Header;
use crate::log::Log;
use crate::protocol::{ApiResult, ErrorCode};
use crate::unpoisoned;
use highwater_core::error::{Error, Result};
use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, RwLock};
use std::time::Instant;

/// Limit of the partitions of all topics together.
pub const PARTITIONS_MAX: usize = 10_000;

const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Bounds of the size at which a partition begins a new file. Small files free the disk soon after memory has dropped their records, but
/// there are more of them.
const ROLL_BYTES_MIN: usize = 64 << 10;
const ROLL_BYTES_MAX: usize = 16 << 20;
/// Trimming frees this share of the limit in addition, so that it does not happen at every request.
const TRIM_SHARE: usize = 16;

/// Location of the logs on disk.
#[derive(Clone)]
pub struct Storage {
    /// Has a directory for each partition, named by the topic's id, which is never reused.
    pub dir: PathBuf,
    pub fsync: bool,
}

impl Storage {
    fn partition_dir(&self, topic_id: i64, index: usize) -> PathBuf {
        self.dir.join(format!("{topic_id}-{index}"))
    }
}

pub struct Topic {
    pub id: i64,
    pub partitions: Vec<Arc<Mutex<Log>>>,
}

#[derive(Default)]
pub struct Topics {
    by_name: RwLock<BTreeMap<String, Arc<Topic>>>,
    storage: Option<Storage>,
    memory_limit: usize,
    memory_used: AtomicUsize,
    partition_count: AtomicUsize,
    /// Held by the thread that trims logs.
    trimming: Mutex<()>,
    has_trimmed: AtomicBool,
    pub notifier: Notifier,
}

impl Topics {
    pub fn new(storage: Option<Storage>, memory_limit: usize) -> Self {
        Topics { storage, memory_limit, ..Topics::default() }
    }

    /// Creates a topic, or adds partitions to the one of this name. Stored logs are opened with their records.
    pub fn extend(&self, name: &str, id: i64, partitions: usize) -> Result<()> {
        let mut by_name = unpoisoned(self.by_name.write());
        let mut logs = by_name.get(name).map_or_else(Vec::new, |topic| topic.partitions.clone());
        for index in logs.len()..partitions {
            let log = match &self.storage {
                Some(storage) => Log::open(storage.partition_dir(id, index), storage.fsync)
                    .map_err(|error| error.within(format!("topic {name:?}, partition {index}")))?,
                None => Log::default(),
            };
            self.partition_count.fetch_add(1, Ordering::Relaxed);
            self.memory_used.fetch_add(log.weight(), Ordering::Relaxed);
            logs.push(Arc::new(Mutex::new(log)));
        }
        by_name.insert(name.to_owned(), Arc::new(Topic { id, partitions: logs }));
        drop(by_name);
        self.enforce_memory_limit();
        Ok(())
    }

    /// Removes a topic and its files.
    pub fn remove(&self, name: &str) {
        let Some(topic) = unpoisoned(self.by_name.write()).remove(name) else { return };
        self.partition_count.fetch_sub(topic.partitions.len(), Ordering::Relaxed);
        for (index, log) in topic.partitions.iter().enumerate() {
            let weight = unpoisoned(log.lock()).close();
            self.memory_used.fetch_sub(weight, Ordering::Relaxed);
            if let Some(storage) = &self.storage {
                remove_dir(storage.partition_dir(topic.id, index));
            }
        }
        self.notifier.notify();
    }

    /// Removes directories of deleted topics, which a kill may have left behind.
    pub fn remove_orphans(&self) -> Result<()> {
        let Some(storage) = &self.storage else { return Ok(()) };
        let mut known = HashSet::new();
        for topic in unpoisoned(self.by_name.read()).values() {
            known.extend((0..topic.partitions.len()).map(|index| storage.partition_dir(topic.id, index)));
        }
        let entries =
            fs::read_dir(&storage.dir).map_err(|error| Error::unavailable(format!("cannot read: {error}")))?;
        // Only names that the broker itself makes: a user has chosen the directory, and it may have other files.
        let is_numbers = |name: &str| name.split('-').all(|part| part.parse::<u64>().is_ok());
        let is_partition_dir = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()).is_some_and(is_numbers);
        entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| is_partition_dir(path) && !known.contains(path))
            .for_each(remove_dir);
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<Arc<Topic>> {
        unpoisoned(self.by_name.read()).get(name).cloned()
    }

    pub fn names(&self) -> Vec<String> {
        unpoisoned(self.by_name.read()).keys().cloned().collect()
    }

    pub fn partition_count(&self) -> usize {
        self.partition_count.load(Ordering::Relaxed)
    }

    pub fn partition(&self, name: &str, index: i32) -> ApiResult<Arc<Mutex<Log>>> {
        let topic = self.get(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let index = usize::try_from(index).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
        topic.partitions.get(index).cloned().ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    /// The logs of all partitions, with topic and partition number.
    pub fn partitions(&self) -> Vec<(String, i32, Arc<Mutex<Log>>)> {
        let by_name = unpoisoned(self.by_name.read());
        let of_topic = |(name, topic): (&String, &Arc<Topic>)| {
            let logs = topic.partitions.iter().enumerate();
            logs.map(|(index, log)| (name.clone(), index as i32, log.clone())).collect::<Vec<_>>()
        };
        by_name.iter().flat_map(of_topic).collect()
    }

    /// Appends a batch. The caller must call [`Topics::settle`] afterwards, with no log locked.
    pub fn append(&self, log: &Mutex<Log>, header: &Header, batch: &[u8]) -> ApiResult<i64> {
        self.change(log, |log, roll_bytes| log.append(header, batch, roll_bytes))
    }

    /// Ends a transaction in one partition. The caller must call [`Topics::settle`] afterwards.
    pub fn end_transaction(
        &self,
        log: &Mutex<Log>,
        producer_id: i64,
        epoch: i16,
        commit: bool,
        at_ms: i64,
    ) -> ApiResult<()> {
        self.change(log, |log, roll_bytes| log.end_transaction(producer_id, epoch, commit, at_ms, roll_bytes))
    }

    fn change<T>(&self, log: &Mutex<Log>, change: impl FnOnce(&mut Log, u64) -> T) -> T {
        let share = self.memory_limit / (8 * self.partition_count().max(1));
        let mut log = unpoisoned(log.lock());
        let before = log.weight();
        let done = change(&mut log, share.clamp(ROLL_BYTES_MIN, ROLL_BYTES_MAX) as u64);
        // Under the log's lock, so that the removal of a topic subtracts exactly what was added.
        self.memory_used.fetch_add(log.weight() - before, Ordering::Relaxed);
        done
    }

    /// Wakes waiting readers, and trims the logs if they exceed the memory limit.
    pub fn settle(&self) {
        self.notifier.notify();
        self.enforce_memory_limit();
    }

    fn enforce_memory_limit(&self) {
        let is_over = || self.memory_used.load(Ordering::Relaxed) > self.memory_limit;
        if !is_over() {
            return;
        }
        let _guard = unpoisoned(self.trimming.lock());
        if !is_over() {
            return;
        }
        if !self.has_trimmed.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the development broker holds {} MiB of records, its limit: from now on the oldest records of the \
                 largest partitions are dropped",
                self.memory_limit >> 20
            );
        }
        let logs: Vec<_> = self.partitions().into_iter().map(|(_, _, log)| log).collect();
        let weights = logs.iter().map(|log| unpoisoned(log.lock()).weight()).collect();
        let level = level_for(weights, self.memory_limit - self.memory_limit / TRIM_SHARE);
        for log in logs {
            let mut log = unpoisoned(log.lock());
            let trimmed = log.trim_to(level);
            self.memory_used.fetch_sub(trimmed, Ordering::Relaxed);
        }
    }
}

/// The greatest size such that the weights, each cut to it, sum to at most `total`.
fn level_for(mut weights: Vec<usize>, total: usize) -> usize {
    weights.sort_unstable();
    let mut left = total;
    for (index, weight) in weights.iter().enumerate() {
        let level = left / (weights.len() - index);
        if *weight > level {
            return level;
        }
        left -= weight;
    }
    usize::MAX
}

fn remove_dir(path: PathBuf) {
    if let Err(error) = fs::remove_dir_all(&path) {
        tracing::warn!("{}: cannot remove: {error}", path.display());
    }
}

/// True if Kafka allows this topic name.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=TOPIC_NAME_BYTES_MAX).contains(&name.len()) && name != "." && name != ".." && name.bytes().all(is_allowed)
}

/// Wakes readers when something has changed. It costs nothing if no reader waits.
#[derive(Default)]
pub struct Notifier {
    notified: Mutex<u64>,
    changed: Condvar,
    waiting: AtomicUsize,
}

impl Notifier {
    pub fn notify(&self) {
        if self.waiting.load(Ordering::SeqCst) > 0 {
            *unpoisoned(self.notified.lock()) += 1;
            self.changed.notify_all();
        }
    }

    /// Waits until `is_ready` returns true, but not beyond `deadline`. It is called now and after each notification.
    pub fn wait_until(&self, deadline: Instant, mut is_ready: impl FnMut() -> bool) {
        // Incremented before the first check, so that any later writer sees the waiter and notifies it.
        self.waiting.fetch_add(1, Ordering::SeqCst);
        loop {
            let before = *unpoisoned(self.notified.lock());
            if is_ready() {
                break;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let unchanged = |notified: &mut u64| *notified == before;
            let notified = unpoisoned(self.notified.lock());
            let (notified, waited) = unpoisoned(self.changed.wait_timeout_while(notified, left, unchanged));
            drop(notified);
            if waited.timed_out() {
                break;
            }
        }
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_logs_are_trimmed_to_one_size() {
        assert_eq!(level_for(vec![10, 50, 100], 1000), usize::MAX);
        assert_eq!(level_for(vec![10, 50, 100], 110), 50);
        assert_eq!(level_for(vec![10, 50, 100], 70), 30);
        assert_eq!(level_for(vec![10, 50, 100], 0), 0);
        assert_eq!(level_for(vec![], 0), usize::MAX);
    }

    #[test]
    fn topic_names_cannot_leave_the_directory() {
        assert!(is_valid_name("words.v1_x-y"));
        for name in ["", ".", "..", "a/b", "ä", &"x".repeat(250)] {
            assert!(!is_valid_name(name), "{name:?}");
        }
    }
}
