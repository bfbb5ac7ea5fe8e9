//! Decides which epochs end with a checkpoint, and in which one a run may stop.

use super::Coordinator;
use crate::context::local::Local;
use crate::source::logs::Cut;
use highwater_core::time::Epoch;
use highwater_plan::Interval;
use std::time::Duration;

/// Least interval between checkpoints that are taken early to free memory.
const EARLY_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Decides which epochs end with a checkpoint.
pub(super) struct CheckpointSchedule {
    every: Option<Interval>,
    /// When the last checkpoint was ordered. `None` after a restore: then the first one comes as soon as the sources have read
    /// something, so that readers of the output need not wait for another interval.
    last: Option<Duration>,
    /// The last epoch that was ordered to end with a checkpoint.
    requested: Option<Epoch>,
    /// The footprint of the rows that this process had read by then.
    admitted: u64,
}

impl CheckpointSchedule {
    pub fn new(local: &Local) -> Self {
        let is_first_run = local.first_epoch() == 0;
        let last = is_first_run.then(|| local.context.clock.monotonic());
        CheckpointSchedule { every: local.checkpoint_interval(), last, requested: None, admitted: 0 }
    }

    /// Makes the next checkpoint due at once.
    pub fn hurry(&mut self) {
        self.last = None;
    }

    fn is_under_way(&self, coordinator: &Coordinator) -> bool {
        self.requested
            .is_some_and(|requested| coordinator.committed.get().is_none_or(|committed| committed < requested))
    }

    /// The monotonic time at which the interval ends; [`Duration::MAX`] while that would not cause a checkpoint.
    pub fn due_at(&self, coordinator: &Coordinator) -> Duration {
        match self.every {
            Some(Interval::Every(every)) if !self.is_under_way(coordinator) => {
                self.last.map_or(Duration::ZERO, |last| last.saturating_add(every))
            }
            _ => Duration::MAX,
        }
    }

    /// True if `epoch` ends with a checkpoint. A checkpoint that is due by time waits while another one is under way.
    pub fn ends_with_checkpoint(&mut self, epoch: Epoch, local: &Local, coordinator: &Coordinator) -> bool {
        let now = local.context.clock.monotonic();
        // deltas and staged records are held until a checkpoint, and grow with the rows since the last one
        let admitted = local.budget.admitted();
        let frees_memory = local.recorder.wants_checkpoint()
            || (local.budget.is_short() && admitted - self.admitted > local.budget.staged.limit());

        let due = match self.every {
            None => false,
            Some(Interval::Every(every)) => match self.last {
                Some(last) if frees_memory => now.saturating_sub(last) >= every.min(EARLY_CHECKPOINT_INTERVAL),
                Some(last) => now.saturating_sub(last) >= every,
                // the first epoch is the one in which sources are opened
                None => epoch > local.first_epoch(),
            },
            Some(Interval::Epochs(epochs)) => (epoch + 1).is_multiple_of(epochs),
        };
        if !due || (self.is_under_way(coordinator) && matches!(self.every, Some(Interval::Every(_)))) {
            return false;
        }
        (self.last, self.requested) = (Some(now), Some(epoch));
        self.admitted = admitted;
        true
    }
}

/// Decides when a run that was asked to stop may do so. Its last checkpoint must have no part of a transaction, or of a snapshot that
/// cannot be resumed.
#[derive(Default)]
pub(super) struct StopCondition {
    has_warned: bool,
    /// The epoch in which it began to wait for a lake table.
    first_epoch: Option<Epoch>,
}

impl StopCondition {
    /// Warns once that a stop waits for the backfill.
    pub fn note_backfill(&mut self, local: &Local) {
        if local.control.stopping() && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "the pipeline stops once its new steps are backfilled; if it is killed, the next run restarts the backfill"
            );
        }
    }

    pub fn is_met(&mut self, epoch: Epoch, local: &Local, coordinator: &Coordinator) -> bool {
        if local.takes_checkpoints() && coordinator.snapshots.delay_stop(local.control.draining()) {
            return false;
        }
        if local.takes_checkpoints() && coordinator.rounds.borrow().is_reading() {
            // the reports of a small commit take a few epochs, too
            let is_slow = epoch > *self.first_epoch.get_or_insert(epoch) + local.plan.settings.inflight_epochs as u64;
            if is_slow && !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    "the pipeline stops once it has read up to a commit of its lake tables; if it is killed, the next run resumes from the last checkpoint"
                );
            }
            return false;
        }

        let cut = coordinator.sources.logs.cut(epoch, &coordinator.snapshots, local.context.clock.monotonic());
        let is_delayed = cut == Cut::InTransaction && local.takes_checkpoints();
        if is_delayed && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "the pipeline stops once it has read up to a commit of its database; if it is killed, the next run resumes from the last checkpoint"
            );
        }
        cut != Cut::NotYet && !is_delayed
    }
}
