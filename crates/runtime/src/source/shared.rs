//! What the sources of one worker share with each other, and with the metronome on worker 0.

use super::absent::AbsentTables;
use super::acknowledgements::Acknowledgements;
use super::alignment::Backlogs;
use super::bootstrap::Bootstrap;
use super::inboxes::Inboxes;
use super::logs::Logs;
use super::poison_row::LastRead;
use super::skipped_records::SkippedLetters;
use crate::steps::async_calls::BusyTimes;
use crate::steps::async_lookup::pacing::LookupRoom;
use highwater_checkpoint::feed::BatchOrigin;
use highwater_core::batch::Batch;
use highwater_core::time::Epoch;
use highwater_plan::{Plan, StepId};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use timely::scheduling::Activator;

/// Batches that a follower's primary has stored, in the order in which it has read them.
pub type StoredBatches = VecDeque<(BatchOrigin, Batch)>;

/// The state that is common to the sources of one worker.
#[derive(Default)]
pub struct Sources {
    /// The metronome's orders that they have not seen yet.
    pub inboxes: Inboxes,
    /// Set while one of them needs the epoch to end, to stay within its budget.
    pub early_tick: EarlyTick,
    /// Those that have more rows than they could read in their last turn.
    pub behind: RefCell<BTreeSet<StepId>>,
    /// How far behind in event time each is.
    pub backlogs: Rc<Backlogs>,
    /// How many more rows the lookups behind them can take.
    pub lookup_room: Rc<LookupRoom>,
    /// The load of the async functions behind them.
    pub async_busy_times: Rc<BusyTimes>,
    /// The acknowledgements of their splits that wait for their epochs.
    pub acknowledgements: Acknowledgements,
    /// The progress of each through its initial backlog.
    pub bootstrap: Bootstrap,
    /// The transaction logs of databases. Their splits are assigned to worker 0.
    pub logs: Logs,
    /// The tables whose snapshots are taken while the others go on. They are loaded where their logs are read.
    pub absent: Rc<AbsentTables>,
    /// In a follower, the stored input of the epochs that are being replayed, by epoch and table.
    pub stored_inputs: RefCell<BTreeMap<(Epoch, String), StoredBatches>>,
    /// Made when the first source with dead letters asks for the records that sinks have skipped.
    pub skipped_letters: OnceCell<Option<RefCell<SkippedLetters>>>,
    /// The rows that they read last, if there are checkpoints. If the worker panics, these are the suspects.
    pub last_read: LastRead,
}

impl Sources {
    /// For the sources of `plan`.
    pub fn new(plan: &Plan) -> Self {
        Sources { logs: Logs::new(plan), ..Sources::default() }
    }

    /// Sets the operator that they wake when an epoch may have to end.
    pub fn wakes(&self, metronome: Activator) {
        self.logs.wakes(metronome.clone());
        // a worker has one metronome
        let _ = self.early_tick.metronome.set(metronome);
    }
}

/// A source's request to the metronome to end the epoch early.
#[derive(Default)]
pub struct EarlyTick {
    requested: Cell<bool>,
    metronome: OnceCell<Activator>,
}

impl EarlyTick {
    /// Requests that the epoch ends.
    pub fn request(&self) {
        if !self.requested.replace(true) {
            self.wake();
        }
    }

    /// Lets the metronome check whether the epoch should end.
    pub fn wake(&self) {
        self.metronome.get().into_iter().for_each(Activator::activate);
    }

    /// True if there was a request since the last call.
    pub fn take(&self) -> bool {
        self.requested.replace(false)
    }
}
