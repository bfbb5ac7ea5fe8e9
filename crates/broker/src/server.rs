//! State that all connections share, and the thread that handles timeouts of members and transactions.

use crate::coordinator::Coordinator;
use crate::journal::Journal;
use crate::topics::{PARTITIONS_MAX, Storage, Topics};
use crate::wire::{Disconnect, WireResult};
use crate::{Config, transactions, unpoisoned};
use highwater_core::error::{Error, Result};
use std::fs::{self, File, TryLockError};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Interval at which timeouts of members and transactions are checked.
const TICK: Duration = Duration::from_millis(100);
/// A file that is locked while a broker uses the directory.
const LOCK_FILE: &str = "lock";
const PARTITIONS_DIR: &str = "partitions";

pub struct Server {
    pub address: SocketAddr,
    pub config: Config,
    pub topics: Topics,
    /// Start time. It makes the member ids of this run differ from those of others.
    pub started_ms: i64,
    coordinator: Mutex<Coordinator>,
    coordinator_changed: Condvar,
    stopping: AtomicBool,
    /// Locked while the broker runs. The system unlocks it however the process ends.
    _dir_lock: Option<File>,
}

impl Server {
    /// Loads the stored state, and writes the transaction markers that are missing after a kill.
    pub fn open(config: Config, address: SocketAddr) -> Result<Server> {
        let Some(dir) = &config.dir else {
            let topics = Topics::new(None, config.memory_limit);
            let mut coordinator = Coordinator::new(Default::default(), None);
            coordinator.ensure_instance().map_err(|code| Error::internal(format!("memory refuses: {code:?}")))?;
            return Ok(Server::new(config, address, topics, coordinator, None));
        };
        let dir_lock = lock(dir)?;
        let storage = Storage { dir: dir.join(PARTITIONS_DIR), fsync: config.fsync };
        fs::create_dir_all(&storage.dir).map_err(|error| storage_error(dir, error))?;
        let (journal, state) = Journal::open(dir, config.fsync)?;
        let topics = Topics::new(Some(storage), config.memory_limit);
        let partitions: usize = state.topics.values().map(|(_, partitions)| *partitions as usize).sum();
        if partitions > PARTITIONS_MAX {
            return Err(Error::data(format!("its topics have {partitions} partitions; the limit is {PARTITIONS_MAX}"))
                .within(format!("directory {:?}", dir.display())));
        }
        for (name, (id, partitions)) in &state.topics {
            topics.extend(name, *id, *partitions as usize)?;
        }
        topics.remove_orphans()?;
        let mut coordinator = Coordinator::new(state, Some(journal));
        let storage_error = |code| Error::unavailable(format!("cannot write the ledger: {code:?}"));
        coordinator.ensure_instance().map_err(storage_error)?;
        transactions::resume(&mut coordinator, &topics)
            .map_err(|code| Error::unavailable(format!("cannot end the transactions of the last run: {code:?}")))?;
        Ok(Server::new(config, address, topics, coordinator, Some(dir_lock)))
    }

    fn new(
        config: Config,
        address: SocketAddr,
        topics: Topics,
        coordinator: Coordinator,
        _dir_lock: Option<File>,
    ) -> Self {
        Server {
            address,
            config,
            topics,
            started_ms: transactions::now_ms(),
            coordinator: Mutex::new(coordinator),
            coordinator_changed: Condvar::new(),
            stopping: AtomicBool::new(false),
            _dir_lock,
        }
    }

    pub fn coordinator(&self) -> MutexGuard<'_, Coordinator> {
        unpoisoned(self.coordinator.lock())
    }

    /// Wakes the requests that wait for a change of the coordinator.
    pub fn notify_coordinator(&self) {
        self.coordinator_changed.notify_all();
    }

    /// Releases the coordinator's lock until there is a change or the time `until` has come.
    pub fn wait<'a>(
        &self,
        coordinator: MutexGuard<'a, Coordinator>,
        until: Instant,
    ) -> WireResult<MutexGuard<'a, Coordinator>> {
        if self.is_stopping() {
            return Err(Disconnect("the broker stops"));
        }
        let left = until.saturating_duration_since(Instant::now());
        let (coordinator, _) = unpoisoned(self.coordinator_changed.wait_timeout(coordinator, left));
        Ok(coordinator)
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Stops the broker: every thread that waits for something returns.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        // Under the lock, so that no thread can miss this between its check of `stopping` and its wait.
        let coordinator = self.coordinator();
        self.notify_coordinator();
        drop(coordinator);
        self.topics.notifier.notify();
    }

    /// Handles timeouts until the broker stops. To stop it, the thread must also be unparked.
    pub fn run_timeouts(&self) {
        while !self.is_stopping() {
            std::thread::park_timeout(TICK);
            let now = Instant::now();
            let mut coordinator = self.coordinator();
            let mut has_changed = false;
            coordinator.groups.values_mut().for_each(|group| has_changed |= group.check_timeouts(now));
            coordinator.groups.retain(|_, group| !group.members.is_empty());
            transactions::abort_overdue(&mut coordinator, &self.topics, now);
            drop(coordinator);
            if has_changed {
                self.notify_coordinator();
            }
        }
    }
}

/// Creates `dir` and locks it: two brokers would overwrite each other's files.
fn lock(dir: &Path) -> Result<File> {
    let file = fs::create_dir_all(dir)
        .and_then(|()| File::create(dir.join(LOCK_FILE)))
        .map_err(|error| storage_error(dir, error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(storage_error(dir, error)),
        Err(TryLockError::WouldBlock) => {
            Err(Error::invalid(format!("another development broker uses the directory {:?}", dir.display()))
                .help("stop it first, or start this one with another directory"))
        }
    }
}

fn storage_error(dir: &Path, error: std::io::Error) -> Error {
    Error::unavailable(format!("cannot use the directory {:?}: {error}", dir.display())).caused_by(error)
}
