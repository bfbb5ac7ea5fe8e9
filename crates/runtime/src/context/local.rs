//! The context that every step of a worker needs.
//!
//! What only sources share is in [`Sources`](crate::source::shared::Sources), and what only worker 0 has is in the
//! [`Coordinator`](crate::coordinator::Coordinator).

use super::deliveries::Deliveries;
use super::file_scans::FileScans;
use super::left_out::LeftOutChanges;
use super::mode::Mode;
use super::partition_traffic::PartitionTraffic;
use super::recorder::{Recorder, compared_states};
use crate::epochs::orders::Order;
use crate::metrics::{Metrics, StepCounters};
use crate::process::budget::Budget;
use crate::process::control::RunControl;
use crate::process::handover::Progress;
use highwater_connector::Context;
use highwater_connector::schema_change::NarrowColumn;
use highwater_core::error::Error;
use highwater_core::state::groups_of;
use highwater_core::time::Epoch;
use highwater_plan::{Interval, Plan, SourceStep, StepId};
use highwater_start::backfill::roles::Backfill;
use highwater_start::beginning::Beginning;
use highwater_start::repairs::{RecordId, Repairs};
use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::operators::probe::Handle;

/// A worker's view of its run.
#[derive(Clone)]
pub struct Local {
    /// The plan that the dataflow is built from.
    pub plan: Arc<Plan>,
    /// Clock, address of the embedded broker and number of workers, for connectors.
    pub context: Context,
    /// What the run starts from, and what becomes of its results.
    pub mode: Mode,
    /// The number of this worker.
    pub worker: usize,
    /// The workers of this process.
    pub workers: Range<usize>,
    /// Records failures and requests to stop.
    pub control: Arc<RunControl>,
    /// The counters of this process.
    pub metrics: Arc<Metrics>,
    /// The memory that this process may take.
    pub budget: Arc<Budget>,
    /// The order in which bounded files are read, and the rows that joins let them skip.
    pub file_scans: Arc<FileScans>,
    /// Chooses the writers of the partitions of sinks.
    pub partition_traffic: Arc<PartitionTraffic>,
    /// Passes an epoch when every sink on every worker has finished it.
    pub probe: Handle<Epoch>,
    /// How far the targets of exactly-once sinks are behind.
    pub deliveries: Rc<Deliveries>,
    /// What the sources of this worker can do about the failure of a later step.
    pub origins: Rc<Origins>,
    /// The changes that steps of this worker have left out since its last checkpoint.
    pub left_out: Rc<LeftOutChanges>,
    /// Records results and input during a handover.
    pub recorder: Rc<Recorder>,
    /// True once all input has ended; stays false after a request to stop.
    pub ended: Rc<Cell<bool>>,
}

/// The calls by which a step that has failed reaches the sources of its rows.
#[derive(Default)]
pub struct Origins {
    /// For each source, a search for the record that has caused an error.
    pub locators: RefCell<Vec<Locator>>,
    /// Turns the error into a restart without its table, if the other tables can go on.
    pub set_aside: OnceCell<SetAside>,
    /// The repairs that the run was started with, and the command that asks for further ones.
    pub repairs: Repairs,
}

/// The record that has caused an error.
pub struct Located {
    /// Its place in words.
    pub place: String,
    /// Its name, if it can be skipped.
    pub record: Option<RecordId>,
}

type Locator = Box<dyn Fn(StepId, &Error) -> Option<Located>>;
type SetAside = Box<dyn Fn(Error, StepId, &Local) -> Error>;

impl Local {
    /// This worker's counters of step `id`.
    pub fn counters(&self, id: StepId) -> Arc<StepCounters> {
        self.metrics.counters(id, self.worker)
    }

    /// The key groups that this worker owns.
    pub fn groups(&self) -> Range<usize> {
        groups_of(self.worker, self.context.workers)
    }

    /// The state and the positions that the run begins with.
    pub fn beginning(&self) -> &Beginning {
        self.mode.beginning()
    }

    /// The first epoch of the run.
    pub fn first_epoch(&self) -> Epoch {
        self.beginning().first
    }

    /// On worker 0, reports the sinks whose targets have just taken their first rows of this run.
    pub fn note_taken_rows(&self) {
        for id in self.deliveries.take_proven_sinks() {
            self.counters(id).account().has_taken_rows = true;
            self.control.on_sink_proven();
        }
    }

    /// How the run's new steps get their past.
    pub fn backfill(&self) -> &Backfill {
        &self.beginning().backfill
    }

    /// True if the restored checkpoint may have a part of a database's transaction.
    pub fn may_begin_in_transaction(&self) -> bool {
        let mut of_databases = self.plan.sources().filter(|(_, step)| step.source.log().is_some());
        of_databases.any(|(_, step)| self.beginning().may_split_transaction(&step.table))
    }

    /// True if this run reads a snapshot of `table`, which an earlier run has read.
    pub fn takes_new_snapshot(&self, table: &str) -> bool {
        self.beginning().new_snapshots.contains(table)
    }

    /// True if checkpoints wait until source step `id` has read the rows that it had at the start. A database has a snapshot instead.
    pub fn awaits_backlog(&self, id: StepId, step: &SourceStep) -> bool {
        self.backfill().reprocessed.contains(&id) && step.source.log().is_none()
    }

    /// If `source` is absent at the start of the run, the source whose connection it will join.
    pub fn host_of(&self, source: StepId) -> Option<StepId> {
        self.beginning().absent.get(&source).copied()
    }

    /// True if checkpoints are taken.
    pub fn takes_checkpoints(&self) -> bool {
        self.mode.checkpoints_to().is_some()
    }

    /// Interval between checkpoints; `None` if there are none.
    pub fn checkpoint_interval(&self) -> Option<Interval> {
        Some(self.plan.settings.checkpoint_interval_for(self.mode.restores_from()?.store.is_local()))
    }

    /// True until the takeover. Nothing may be written or acknowledged meanwhile.
    pub fn is_following(&self) -> bool {
        self.mode.is_before_takeover(Epoch::MAX)
    }

    /// Adds the advice `by_option` to the `error` of a bad record, and last the command that skips the `record`. The version that runs
    /// beside a follower has read its records, so a follower advises no skip. Neither does a column that is too narrow: more rows would follow.
    pub fn advise_skip(&self, error: Error, by_option: Option<&str>, record: Option<RecordId>) -> Error {
        let may_skip = !self.is_following() && !NarrowColumn::is_cause_of(&error);
        let skip = record.filter(|_| may_skip).and_then(|record| self.origins.repairs.advise_skip(&record));
        let advice = Vec::from_iter(error.advice().into_iter().chain(by_option).chain(skip.as_deref())).join("; ");
        if advice.is_empty() { error } else { error.help(advice) }
    }

    /// Carries out the part of `order` that concerns the whole worker.
    pub fn on_order(&self, order: &Order) {
        match (order, &self.mode) {
            (Order::Record { follower: Some(follower) }, _) if self.takes_checkpoints() => {
                self.recorder.begin(*follower, compared_states(&self.plan, self.beginning()));
            }
            (Order::Record { .. }, _) => self.recorder.end(),
            (Order::Stop { left, .. }, _) => self.deliveries.leave(left),
            (Order::GoLive { first, former, inheritance, .. }, Mode::Follower(own, takeover)) => {
                takeover.live_from.set(Some(*first));
                self.recorder.end();
                match former.as_deref().map(serde_json::from_str) {
                    Some(Ok(manifest)) => _ = takeover.former.set(manifest),
                    Some(Err(error)) => self.control.fail(Error::internal(error.to_string())),
                    None => {}
                }
                match serde_json::from_str(inheritance) {
                    Ok(inheritance) => _ = takeover.inheritance.set(Rc::new(inheritance)),
                    Err(error) => self.control.fail(Error::internal(error.to_string())),
                }
                self.control.set_generation(own.beginning.generation);
                self.control.handover().set_progress(Progress::Live);
            }
            _ => {}
        }
    }
}
