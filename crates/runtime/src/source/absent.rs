//! Takes the snapshots of a mirror's tables while the other tables go on (ADR 62).
//!
//! ```text
//! absent    the table gives no rows; a thread reads its snapshot into a spool, and tries again after an error
//! loading   the spool is read, and then the table's changes up to where the others are; no epoch is whole meanwhile
//! present   from the next whole epoch on
//! ```
//! So a checkpoint has all of a snapshot or nothing of it. All of this happens on worker 0.

use super::spool::Spool;
use crate::metrics::StepCounters;
use crate::process::control::RunControl;
use crossbeam_channel::{Receiver, Sender, bounded};
use highwater_checkpoint::gaps::Refusal;
use highwater_connector::log::LogTable;
use highwater_connector::table_status::TableStatus;
use highwater_connector::{Context, Owner, Phase, Polled, Source, Split, SplitStart};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Epoch};
use highwater_plan::StepId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Pauses between the attempts for a table that is set aside.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(10) };

/// A pause is at least so many times as long as the scans that have failed, which bounds their load on the database.
const PAUSE_FACTOR: u32 = 4;

/// Pauses before the attempts for a table whose copy has refused a row. Each one that fails restarts the run.
const REFUSED_BACKOFF: Backoff = Backoff { first: Duration::from_secs(10), longest: Duration::from_secs(600) };

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The tables that were absent at the start of the run.
#[derive(Default)]
pub struct AbsentTables {
    /// The tables that no thread has been started for, by their host.
    unstarted: RefCell<BTreeMap<StepId, Group>>,
    results: RefCell<Vec<Receiver<Vec<Taken>>>>,
    /// The snapshots on their way to their sources.
    loading: RefCell<BTreeMap<StepId, Taken>>,
    /// The first epoch with rows of each snapshot.
    loaded_from: RefCell<BTreeMap<StepId, Epoch>>,
    /// Has further references from the beginning of a snapshot until its table has joined the log.
    hold: Arc<()>,
}

/// A table without a snapshot.
pub struct AbsentTable {
    pub id: StepId,
    pub name: String,
    pub source: Arc<dyn Source>,
    pub owner: Option<Owner>,
    pub refusal: Option<Refusal>,
    pub counters: Arc<StepCounters>,
}

impl AbsentTable {
    /// The time from the start of the run to the first attempt.
    fn delay(&self) -> Duration {
        let Some(refusal) = &self.refusal else { return Duration::ZERO };
        (0..refusal.repeats).fold(REFUSED_BACKOFF.first, |pause, _| REFUSED_BACKOFF.after(pause))
    }
}

/// The tables that join the connection of one running table.
struct Group {
    host: Arc<dyn Source>,
    tables: Vec<AbsentTable>,
}

/// A complete snapshot.
pub(super) struct Taken {
    id: StepId,
    pub rows: Spool,
    changes: SplitStart,
    /// The snapshot may have the effects of the transactions before this offset.
    pub end: u64,
    _hold: Arc<()>,
}

impl AbsentTables {
    /// Adds a table that is to join the connection of the source `host` with step `host_id`.
    pub fn add(&self, table: AbsentTable, host_id: StepId, host: &Arc<dyn Source>) {
        table.counters.set_table_status(Some(match &table.refusal {
            Some(refusal) => refusal.status.clone(),
            None => TableStatus::snapshotting(&table.name, "the log does not have all its rows"),
        }));
        let mut unstarted = self.unstarted.borrow_mut();
        unstarted
            .entry(host_id)
            .or_insert_with(|| Group { host: Arc::clone(host), tables: Vec::new() })
            .tables
            .push(table);
    }

    /// Returns the splits of changes of the tables whose snapshots are complete, and are loaded from `epoch` on. The first call starts the
    /// threads, so the hosts must be reading by then.
    pub fn poll(&self, epoch: Epoch, control: &Arc<RunControl>, context: &Context) -> Vec<(StepId, SplitStart)> {
        for group in self.unstarted.take().into_values() {
            let (sender, receiver) = bounded(1);
            self.results.borrow_mut().push(receiver);
            let task = SnapshotTask {
                group,
                hold: Arc::downgrade(&self.hold),
                control: Arc::clone(control),
                context: Context { workers: 1, ..context.clone() },
            };
            if let Err(error) = std::thread::Builder::new().name("snapshots".into()).spawn(move || task.run(&sender)) {
                control.fail(Error::unavailable("no thread is left to take snapshots").caused_by(error));
            }
        }
        let mut splits = Vec::new();
        for taken in self.results.borrow().iter().flat_map(Receiver::try_iter).flatten() {
            splits.push((taken.id, taken.changes.clone()));
            self.loaded_from.borrow_mut().insert(taken.id, epoch);
            self.loading.borrow_mut().insert(taken.id, taken);
        }
        splits
    }

    pub(super) fn take_snapshot(&self, source: StepId) -> Option<Taken> {
        self.loading.borrow_mut().remove(&source)
    }

    /// True if `source`, which was absent, is present at the end of the whole `epoch`.
    pub fn has_joined(&self, source: StepId, epoch: Epoch) -> bool {
        self.loaded_from.borrow().get(&source).is_some_and(|first| *first <= epoch)
    }

    /// True while the logs must not be acknowledged, because a table will read them from its snapshot on.
    pub(super) fn holds_logs(&self) -> bool {
        Arc::strong_count(&self.hold) > 1
    }
}

/// The opened splits of a table.
struct Opened {
    parts: Vec<Box<dyn Split>>,
    /// It is not polled on this thread. It keeps the snapshot alive, and knows the table's definition.
    changes: Box<dyn Split>,
    start: SplitStart,
}

/// The work of one thread.
struct SnapshotTask {
    group: Group,
    hold: Weak<()>,
    control: Arc<RunControl>,
    context: Context,
}

impl SnapshotTask {
    fn run(mut self, sender: &Sender<Vec<Taken>>) {
        let mut pause = BACKOFF.first;
        let start = self.context.clock.monotonic();
        let mut delayed = std::mem::take(&mut self.group.tables);
        while let Some(hold) = self.hold.upgrade().filter(|_| !self.control.is_ending()) {
            let elapsed = self.context.clock.monotonic().saturating_sub(start);
            self.group.tables.extend(delayed.extract_if(.., |table| table.delay() <= elapsed));
            if self.group.tables.is_empty() {
                drop(hold);
                self.context.clock.sleep(BACKOFF.first);
                continue;
            }
            let (taken, wasted) = self.attempt(hold);
            self.group.tables.retain(|table| taken.iter().all(|taken| taken.id != table.id));
            if sender.send(taken).is_err() || (self.group.tables.is_empty() && delayed.is_empty()) {
                return;
            }
            self.context.clock.sleep(pause.max(wasted * PAUSE_FACTOR));
            pause = BACKOFF.after(pause);
        }
    }

    /// Reads all tables in one snapshot. Returns those that are complete, and the time that the scans of the others have taken.
    fn attempt(&self, hold: Arc<()>) -> (Vec<Taken>, Duration) {
        let Group { host, tables } = &self.group;
        let new = Vec::from_iter(tables.iter().map(|table| LogTable {
            name: &table.name,
            source: table.source.as_ref(),
            owner: table.owner.clone(),
            splits: None,
        }));
        let listed = host.admit(&new, &self.context).unwrap_or_else(|error| vec![Err(error); tables.len()]);
        let mut opened = Vec::from_iter(tables.iter().zip(listed).map(|(table, names)| self.open(table, names?)));
        let mut taken = Vec::new();
        let mut wasted = Duration::ZERO;
        for (table, opened) in tables.iter().zip(&mut opened) {
            let start = self.context.clock.monotonic();
            match opened.as_mut().map_err(|error| error.clone()).and_then(|opened| self.read(table.id, opened, &hold)) {
                Ok(snapshot) => taken.push(snapshot),
                Err(_) if self.control.is_ending() => break,
                Err(error) if error.is_replan() => self.control.fail(error),
                Err(error) => {
                    wasted += self.context.clock.monotonic().saturating_sub(start);
                    table.counters.set_table_status(Some(match error.kind() {
                        ErrorKind::Unavailable => TableStatus::snapshotting(&table.name, error.to_string()),
                        _ => TableStatus::set_aside(&table.name, &error),
                    }));
                }
            }
        }
        (taken, wasted)
    }

    fn open(&self, table: &AbsentTable, names: Vec<String>) -> Result<Opened> {
        let mut starts: Vec<SplitStart> = names.into_iter().map(SplitStart::whole).collect();
        starts.sort_by_key(|start| table.source.phase(start.id()) == Phase::AfterSnapshot);
        let mut parts = table.source.open(&starts, &self.context)?;
        let (changes, start) =
            parts.pop().zip(starts.pop()).ok_or_else(|| Error::internal("the table has no splits"))?;
        // scans that are queued together share their connections
        parts.iter_mut().try_for_each(|part| part.poll(0).map(drop))?;
        Ok(Opened { parts, changes, start })
    }

    fn read(&self, id: StepId, opened: &mut Opened, hold: &Arc<()>) -> Result<Taken> {
        let mut spool = Spool::default();
        for mut part in std::mem::take(&mut opened.parts) {
            loop {
                if self.control.is_ending() {
                    return Err(Error::unavailable("the run has ended"));
                }
                match part.poll(BATCH_ROWS)? {
                    Polled::Rows { rows, .. } => spool.push(&rows, part.take_refused())?,
                    Polled::Pending => self.context.clock.sleep(POLL_INTERVAL),
                    Polled::Ended => break,
                }
            }
        }
        let mut changes = SplitStart { position: Some(0), ..opened.start.clone() };
        opened.changes.cursor().iter().for_each(|cursor| changes.set_cursor(cursor));
        let end = opened.changes.log_progress().map_or(0, |progress| progress.begun.get());
        Ok(Taken { id, rows: spool.finish()?, changes, end, _hold: Arc::clone(hold) })
    }
}
