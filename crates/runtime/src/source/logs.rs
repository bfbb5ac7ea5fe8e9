//! Lets epochs end at commits, in all tables of a database at the same one (ADR 31). The splits that read logs are on worker 0, with the metronome.
//!
//! ```text
//! between ticks   a split reads only transactions that all tables of its log have fetched
//! at a tick       the *target* is the end of the latest transaction that one has begun; all read up to it, then the epoch ends
//! ```
//! So a tick waits for the database only in a transaction that is too large for the queue of a split.

use super::snapshots::Snapshots;
use highwater_connector::Split;
use highwater_connector::log::{LogProgress, Offset};
use highwater_core::time::Epoch;
use highwater_plan::{Plan, StepId};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use timely::scheduling::Activator;

/// Time without progress after which a tick no longer waits for a log, so that the other sources go on.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Where the open epoch would end now. Greater is worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cut {
    /// At a commit of every log.
    AtCommit,
    /// Inside a transaction whose end the epoch cannot wait for. It must not end with a checkpoint.
    InTransaction,
    /// Splits are on their way to a commit.
    NotYet,
}

/// The result of a source's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TurnEnd {
    /// It has read rows, or waits for room that later steps are about to make.
    Progressing,
    /// It has found no rows.
    Empty,
    /// The source has used up its byte budget for the open epoch.
    EpochFull,
}

/// The logs that the sources of a plan read.
#[derive(Default)]
pub struct Logs {
    logs: Vec<RefCell<Log>>,
    /// For each source that reads a log, its index in `logs`.
    index: BTreeMap<StepId, usize>,
    metronome: OnceCell<Activator>,
}

#[derive(Default)]
struct Log {
    tables: BTreeMap<StepId, Table>,
    target: Option<Target>,
}

#[derive(Default)]
struct Table {
    /// The source operator; none until it has opened its splits.
    operator: Option<Activator>,
    /// None if this worker has no split that reads the log.
    progress: Option<Progress>,
    /// The last epoch in which the source used up its byte budget.
    full_epoch: Option<Epoch>,
}

/// How far a split has come in its log.
pub struct Progress {
    log: Arc<LogProgress>,
    unpolled_chunks: Option<Arc<AtomicUsize>>,
}

impl Progress {
    /// None if `split` reads no log.
    pub fn of(split: &dyn Split) -> Option<Self> {
        Some(Progress { log: split.log_progress()?, unpolled_chunks: split.unpolled_chunks() })
    }

    /// True if a poll would find nothing.
    fn is_drained(&self) -> bool {
        self.unpolled_chunks.as_ref().is_some_and(|chunks| chunks.load(SeqCst) == 0)
    }

    /// The split's frontier in the log: all records before this offset have been polled. That of an idle split advances without polling.
    fn passed(&self) -> u64 {
        // read first, because a chunk is counted before this offset passes it
        let fetched = self.log.fetched.get();
        self.log.finished.get().max(if self.is_drained() { fetched } else { 0 })
    }
}

/// The offset at which the tables of a log stop.
struct Target {
    offset: u64,
    /// The epoch that is to end there, or the last one that has tried.
    epoch: Epoch,
    /// True once `epoch` was found to end there.
    is_reached: bool,
    /// The least finished offset of the tables, and when they last made progress.
    finished: u64,
    moved_at: Duration,
}

impl Logs {
    /// Groups the sources of `plan` by their logs.
    pub fn new(plan: &Plan) -> Self {
        let mut by_name: BTreeMap<String, Log> = BTreeMap::new();
        for (id, step) in plan.sources() {
            if let Some(log) = step.source.log() {
                by_name.entry(log.name).or_default().tables.insert(id, Table::default());
            }
        }
        let index = by_name.values().enumerate().flat_map(|(index, log)| log.tables.keys().map(move |id| (*id, index)));
        let index = index.collect();
        Logs { logs: by_name.into_values().map(RefCell::new).collect(), index, metronome: OnceCell::new() }
    }

    /// Sets the operator that is woken when a [`Cut::NotYet`] may be over.
    pub fn wakes(&self, metronome: Activator) {
        // a worker has one metronome
        let _ = self.metronome.set(metronome);
    }

    /// A number that is the same for the sources that read one log; none if `source` reads none.
    pub fn number_of(&self, source: StepId) -> Option<usize> {
        self.index.get(&source).copied()
    }

    /// The number of sources that read a log.
    pub fn tables(&self) -> usize {
        self.index.len()
    }

    fn log_of(&self, source: StepId) -> Option<&RefCell<Log>> {
        self.number_of(source).map(|index| &self.logs[index])
    }

    /// Records that the `operator` of `source` has opened its splits.
    pub fn opened(&self, source: StepId, operator: Activator, progress: Option<Progress>) {
        if let Some(log) = self.log_of(source) {
            log.borrow_mut().tables.insert(source, Table { operator: Some(operator), progress, full_epoch: None });
        }
    }

    /// Limits what `source` reads in its next turn, which is in `epoch`. True if the epoch's end waits for the source.
    pub fn begin_turn(&self, source: StepId, epoch: Epoch) -> bool {
        let Some(log) = self.log_of(source).map(RefCell::borrow) else { return false };
        let Some(own) = &log.tables[&source].progress else { return false };
        if own.is_drained() {
            // the turn of an idle table must not cost a look at all others
            own.log.limit.set(0);
            return false;
        }
        let target = log.target.as_ref().filter(|target| !target.is_reached || epoch <= target.epoch);
        own.log.limit.set(match target {
            // the order to end an earlier epoch is on its way
            Some(target) if epoch < target.epoch => 0,
            Some(target) => target.offset,
            None if !log.is_open() => 0,
            None => log
                .least(|progress| progress.log.fetched.get())
                .saturating_add(own.log.is_backed_up.load(SeqCst).into())
                .max(log.begun()),
        });
        target.is_some_and(|target| !target.is_reached && epoch == target.epoch)
    }

    /// Records how a turn of `source` has ended for which `epoch` waits.
    pub fn end_turn(&self, source: StepId, epoch: Epoch, end: TurnEnd, now: Duration) {
        let Some(mut log) = self.log_of(source).map(RefCell::borrow_mut) else { return };
        match end {
            TurnEnd::Progressing => log.target.iter_mut().for_each(|target| target.moved_at = now),
            TurnEnd::EpochFull => log.tables.entry(source).or_default().full_epoch = Some(epoch),
            TurnEnd::Empty => {}
        }
        if log.state(now) != Cut::NotYet {
            self.metronome.get().into_iter().for_each(Activator::activate);
        }
    }

    /// True if [`Logs::cut`] has been called for `epoch`, and has stopped a log.
    pub fn is_cutting(&self, epoch: Epoch) -> bool {
        self.logs.iter().any(|log| log.borrow().target.as_ref().is_some_and(|target| target.epoch == epoch))
    }

    /// Stops the logs at their next commits, and tells whether `epoch` can end. Those whose `snapshots` are being read have not begun.
    pub fn cut(&self, epoch: Epoch, snapshots: &Snapshots, now: Duration) -> Cut {
        let begun = self.logs.iter().filter(|log| !log.borrow().tables.keys().any(|id| snapshots.is_pending(*id)));
        begun.map(|log| log.borrow_mut().cut(epoch, now)).max().unwrap_or(Cut::AtCommit)
    }
}

impl Log {
    fn is_open(&self) -> bool {
        self.tables.values().all(|table| table.operator.is_some())
    }

    fn progress(&self) -> impl Iterator<Item = &Progress> {
        self.tables.values().filter_map(|table| table.progress.as_ref())
    }

    fn least(&self, offset: fn(&Progress) -> u64) -> u64 {
        self.progress().map(offset).min().unwrap_or(Offset::END)
    }

    /// The offset after the latest transaction that any table has begun to emit, or has in its snapshot.
    fn begun(&self) -> u64 {
        self.progress().map(|progress| progress.log.begun.get()).max().unwrap_or(0)
    }

    fn cut(&mut self, epoch: Epoch, now: Duration) -> Cut {
        if !self.is_open() {
            return Cut::NotYet;
        }
        let is_first_call = self.target.as_ref().is_none_or(|target| target.epoch != epoch);
        if is_first_call {
            // a target that was missed stays, or tables that run ahead could keep it out of reach
            let missed = self.target.take().filter(|target| !target.is_reached);
            let new = Target { offset: self.begun(), epoch, is_reached: false, finished: 0, moved_at: now };
            self.target = Some(Target { epoch, ..missed.unwrap_or(new) });
        }
        let cut = self.state(now);
        if is_first_call && cut != Cut::AtCommit {
            let has_records = |table: &&Table| table.progress.as_ref().is_some_and(|progress| !progress.is_drained());
            self.tables.values().filter(has_records).flat_map(|table| &table.operator).for_each(Activator::activate);
        }
        self.target.iter_mut().for_each(|target| target.is_reached = cut == Cut::AtCommit);
        cut
    }

    /// Compares the tables with the target.
    fn state(&mut self, now: Duration) -> Cut {
        let finished = self.least(Progress::passed);
        let Some(target) = self.target.as_mut().filter(|target| finished < target.offset) else { return Cut::AtCommit };
        if finished > target.finished {
            (target.finished, target.moved_at) = (finished, now);
        }
        let is_stuck = |table: &Table| {
            table.full_epoch == Some(target.epoch)
                && table.progress.as_ref().is_some_and(|progress| progress.passed() < target.offset)
        };
        match self.tables.values().any(is_stuck) || now.saturating_sub(target.moved_at) >= STALL_TIMEOUT {
            true => Cut::InTransaction,
            false => Cut::NotYet,
        }
    }
}
