//! The context that the operators of one worker share.

use highwater_start::backfill::roles::Backfill;
use super::checkpoints::Checkpoints;
use highwater_start::beginning::FollowerRole;
use crate::epochs::orders::Order;
use crate::process::handover::Progress;
use super::mode::Following;
use super::recorder::{Recorder, compared_states};
use crate::metrics::{Metrics, StepCounters};
use crate::process::control::RunControl;
use super::replay::Replay;
use crate::source::absent::AbsentTables;
use crate::source::acknowledgements::Acknowledgements;
use crate::source::alignment::Backlogs;
use crate::source::bootstrap::Bootstrap;
use crate::source::ceilings::LastReports;
use crate::source::commits::Rounds;
use super::file_scans::FileScans;
use crate::source::logs::Logs;
use crate::source::snapshots::Snapshots;
use crate::source::poison_row::LastRead;
use crate::process::budget::Budget;
use crate::steps::async_lookup::pacing::LookupRoom;
use super::left_out::LeftOutChanges;
use crate::materialized::view_store::ViewStore;
use crate::materialized::partial_epochs::PartialEpochs;
use highwater_connector::Context;
use highwater_core::error::Error;
use highwater_core::state::groups_of;
use highwater_core::time::Epoch;
use highwater_plan::{Interval, Plan, StepId};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::dataflow::operators::probe::Handle;
use timely::scheduling::Activator;

/// Everything that the operators of one worker share.
#[derive(Clone)]
pub struct Local {
    /// The plan that the dataflow is built from.
    pub plan: Arc<Plan>,
    /// Clock, address of the embedded broker and number of workers, for connectors.
    pub context: Context,
    /// Records failures and requests to stop.
    pub control: Arc<RunControl>,
    /// The counters of this process.
    pub metrics: Arc<Metrics>,
    /// The memory that this process may take.
    pub budget: Arc<Budget>,
    /// Passes an epoch when every sink on every worker has finished it.
    pub probe: Handle<Epoch>,
    /// Set while a source of this worker needs the epoch to end, to stay within its budget.
    pub early_tick: Rc<EarlyTick>,
    /// The sources of this worker that have more rows than they could read in their last turn.
    pub behind: Rc<RefCell<BTreeSet<StepId>>>,
    /// How far behind in event time the sources of this worker are.
    pub backlogs: Rc<Backlogs>,
    /// How many more rows the lookups of this worker can take.
    pub lookup_room: Rc<LookupRoom>,
    /// Cumulative busy time of each async function step on this worker, for the backpressure on sources.
    pub async_busy_time: Rc<RefCell<BTreeMap<StepId, Duration>>>,
    /// For each source of this worker, a search for the record that has caused an error.
    pub locators: Rc<RefCell<Vec<Locator>>>,
    /// The changes that steps of this worker have left out since its last checkpoint.
    pub left_out: Rc<LeftOutChanges>,
    /// The workers of this process.
    pub workers: Range<usize>,
    /// The number of this worker.
    pub worker: usize,
    /// The checkpoint store and the checkpoint that was restored, if there are checkpoints.
    pub checkpoints: Option<Arc<Checkpoints>>,
    /// Recorded epochs to replay instead of reading new input. A replay takes no checkpoints and writes no sink.
    pub replay: Option<Arc<Replay>>,
    /// The rows of materialized views, for queries.
    pub view_store: Arc<ViewStore>,
    /// The epochs that views do not show; on worker 0 only.
    pub partial_epochs: Rc<PartialEpochs>,
    /// The last committed checkpoint; on worker 0 only.
    pub committed: Rc<Cell<Option<Epoch>>>,
    /// The acknowledgements of this worker's splits that wait for their epochs.
    pub acknowledgements: Rc<Acknowledgements>,
    /// The snapshots that sources are reading; on worker 0 only.
    pub snapshots: Rc<Snapshots>,
    /// The commits of lake tables that sources are reading; on worker 0 only.
    pub rounds: Rc<RefCell<Rounds>>,
    /// The tables whose snapshots are taken while the others go on; on worker 0 only.
    pub absent: Rc<AbsentTables>,
    /// The progress of each source through its initial backlog.
    pub bootstrap: Rc<Bootstrap>,
    /// The order in which bounded files are read, and the rows that they may skip.
    pub file_scans: Arc<FileScans>,
    /// The reports from which the ceilings of watermarks follow; on worker 0 only.
    pub last_reports: Rc<LastReports>,
    /// The transaction logs that sources are reading; in use on worker 0 only.
    pub logs: Rc<Logs>,
    /// The rows that this worker read last, if there are checkpoints. If it panics they are the suspects.
    pub last_read: LastRead,
    /// True once all input has ended; stays false after a request to stop.
    pub ended: Rc<Cell<bool>>,
    /// Records results and input during a handover.
    pub recorder: Rc<Recorder>,
    /// The state of a run that has begun as a follower.
    pub following: Rc<Following>,
}

/// Finds the place of the record for which a step has failed with an error.
pub type Locator = Box<dyn Fn(StepId, &Error) -> Option<String>>;

impl Local {
    /// This worker's counters of step `id`.
    pub fn counters(&self, id: StepId) -> Arc<StepCounters> {
        self.metrics.counters(id, self.worker)
    }

    /// The key groups that this worker owns.
    pub fn groups(&self) -> Range<usize> {
        groups_of(self.worker, self.context.workers)
    }

    /// The first epoch of the run.
    pub fn first_epoch(&self) -> Epoch {
        self.checkpoints.as_ref().map_or(0, |checkpoints| checkpoints.beginning.first)
    }

    /// How the run's new steps get their past.
    pub fn backfill(&self) -> &Backfill {
        self.checkpoints.as_ref().map_or(Backfill::NONE, |checkpoints| &checkpoints.beginning.backfill)
    }

    /// True if the restored checkpoint may have a part of a database's transaction.
    pub fn may_begin_in_transaction(&self) -> bool {
        let Some(checkpoints) = &self.checkpoints else { return false };
        let mut of_databases = self.plan.sources().filter(|(source, _)| self.logs.number_of(*source).is_some());
        of_databases.any(|(_, step)| checkpoints.beginning.may_split_transaction(&step.table))
    }

    /// True if this run reads a snapshot of `table`, which an earlier run has read.
    pub fn takes_new_snapshot(&self, table: &str) -> bool {
        self.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.beginning.new_snapshots.contains(table))
    }

    /// If `source` is absent at the start of the run, the source whose connection it will join.
    pub fn host_of(&self, source: StepId) -> Option<StepId> {
        self.checkpoints.as_ref()?.beginning.absent.get(&source).copied()
    }

    /// True if checkpoints are taken.
    pub fn takes_checkpoints(&self) -> bool {
        self.checkpoints.is_some() && self.replay.is_none() && !self.backfill().is_former
    }

    /// Interval between checkpoints; `None` if there are none.
    pub fn checkpoint_interval(&self) -> Option<Interval> {
        let checkpoints = self.checkpoints.as_ref()?;
        Some(self.plan.settings.checkpoint_interval_for(checkpoints.store.is_local()))
    }

    /// Set if the run has begun as a follower.
    pub(crate) fn follower_role(&self) -> Option<&FollowerRole> {
        self.checkpoints.as_ref()?.beginning.follower.as_ref()
    }

    /// True until the takeover. Nothing may be written or acknowledged meanwhile.
    pub(crate) fn is_following(&self) -> bool {
        self.is_before_takeover(Epoch::MAX)
    }

    /// True if the run is a follower in `epoch`.
    pub(crate) fn is_before_takeover(&self, epoch: Epoch) -> bool {
        self.follower_role().is_some() && self.following.live_from.get().is_none_or(|live| epoch < live)
    }

    /// The time at which a follower corrects sinks. It has no other rows.
    pub(crate) fn correction_time(&self) -> Option<Epoch> {
        self.following.live_from.get().map(|live| live - 1)
    }

    /// Carries out the part of `order` that concerns the whole worker.
    pub(crate) fn on_order(&self, order: &Order) {
        match order {
            Order::Record { follower } => match follower.zip(self.checkpoints.as_ref()) {
                Some((follower, own)) => self.recorder.begin(follower, compared_states(&self.plan, &own.beginning)),
                None => self.recorder.end(),
            },
            Order::GoLive { first, former, .. } => {
                self.following.live_from.set(Some(*first));
                self.recorder.end();
                match former.as_deref().map(serde_json::from_str) {
                    Some(Ok(manifest)) => _ = self.following.former.set(manifest),
                    Some(Err(error)) => self.control.fail(Error::internal(error.to_string())),
                    None => {}
                }
                self.checkpoints.iter().for_each(|own| self.control.set_generation(own.beginning.generation));
                self.control.handover().set_progress(Progress::Live);
            }
            _ => {}
        }
    }
}
