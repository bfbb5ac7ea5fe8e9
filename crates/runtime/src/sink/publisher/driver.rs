//! Drives one publisher on its worker. It tells the machine the events and the time, hands its jobs to a thread, and shows its state.

use super::ledger::{Origin, ShardId};
use super::machine::{Action, End, Job, Machine, Progress, Rules};
use super::setup::Setup;
use super::target::{Outcome, Target, attempts};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::metrics::StepCounters;
use crate::process::io_thread::IoThread;
use crate::state::step_checkpoint::SharedOutbox;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Micros};
use highwater_plan::StepId;
use highwater_start::inheritance::Inheritance;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tracing::warn;

pub type Piece<A> = <<A as Adapter>::Target as Target>::Piece;
pub type Notice<A> = <<A as Adapter>::Target as Target>::Notice;

/// The side of one kind of publisher that stays on the worker. It finds the next piece of work for its [`Target`].
pub trait Adapter: 'static {
    /// The messages that the operator reads.
    type Message: Clone;
    type Target: Target;
    /// The name of the operator and of its thread.
    const NAME: &str;
    /// False if the publisher only prepares files for another one, which moves the markers and shows whether the sink has worked.
    const OWNS_MARKERS: bool = true;
    /// True if it publishes the rows of all workers.
    const IS_SHARED: bool;

    /// Returns the checkpoint up to which the target can be given all records, if the message has changed that.
    fn on_message(&mut self, message: Self::Message) -> Option<Epoch>;
    fn next_piece(&mut self) -> Option<Piece<Self>>;
    fn on_success(&mut self, progress: &Progress, notice: Option<&Notice<Self>>);
    /// The first checkpoint that may have records which the target has not taken. None if it has all committed ones.
    fn first_untaken(&self) -> Option<Epoch>;
    /// True if the next piece has to wait for other publishers.
    fn must_wait(&self) -> bool {
        false
    }
    /// True if only an earlier run had its shard, so that it ends with the records that it has inherited.
    fn is_retiring(&self) -> bool {
        false
    }
    /// See [`Rules::check_interval`].
    fn check_interval(&self) -> Option<Duration> {
        None
    }
    /// True if the attempt in progress has advanced since the last call.
    fn take_has_advanced(&mut self) -> bool {
        false
    }
}

/// When a driver needs its next turn, the earliest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Turn {
    After(Duration),
    WhenWoken,
    Never,
}

/// A publisher's message to a worker that has staged rows for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Receipt {
    /// Readers see the checkpoints up to this one.
    Visible(Epoch),
    /// So many rows of this sink were left out.
    Skipped(StepId, u64),
}

/// Receipts, each with the number of the worker that it is sent to.
pub type Receipts = Vec<(u64, Receipt)>;

/// The messages of a turn.
pub struct Outputs<N> {
    pub notices: Vec<N>,
    pub receipts: Receipts,
}

impl<N> Default for Outputs<N> {
    fn default() -> Self {
        Outputs { notices: Vec::new(), receipts: Vec::new() }
    }
}

/// A publisher on its worker.
pub struct Driver<A: Adapter> {
    machine: Machine,
    adapter: A,
    thread: IoThread<Job<Piece<A>>, Outcome<Notice<A>>>,
    shards: Vec<ShardId>,
    /// For each shard whose marker the publisher owns, its outbox and its number.
    outboxes: Vec<(SharedOutbox, u32)>,
    local: Local,
    /// The table and the counters of the first shard.
    table: String,
    counters: Arc<StepCounters>,
    /// True while the run waits for this publisher before it counts as having worked.
    is_untried: bool,
    busy_since: Option<Micros>,
    /// The sinks that another copy of the pipeline was seen writing.
    shared_sinks: BTreeSet<StepId>,
}

impl<A: Adapter> Driver<A> {
    /// The publisher of `shards`.
    pub fn new(adapter: A, target: A::Target, shards: &[ShardId], setup: &Setup, inheritance: &Inheritance) -> Self {
        let Setup { local, checkpoints, outboxes, .. } = setup;
        let Checkpoints { store, beginning, .. } = checkpoints.as_ref();
        let (first, sinks) = (inheritance.first, &inheritance.sinks);
        let ledger = Origin { local, store, beginning, first, targets: &beginning.targets, sinks }.ledger(shards);
        let rules = Rules {
            table: ledger.only_table(),
            first_epoch: first,
            check_interval: adapter.check_interval(),
            skips_refused: beginning.skip_refused,
            deadline: None,
        };
        let mut machine = Machine::new(rules, ledger.published.clone());
        if adapter.is_retiring() {
            machine.on_end(End::Stopped);
        }

        let owned = shards.iter().filter(|_| A::OWNS_MARKERS);
        let owned = Vec::from_iter(owned.filter_map(|(id, shard)| Some((outboxes.get(id)?.clone(), *shard as u32))));
        if let Some((outbox, _)) = owned.first() {
            let lineage = Arc::clone(&ledger.lineage);
            outbox.borrow_mut().unchecked.push(Box::new(move || lineage.report().to_vec()));
        }
        let thread = checkpoints.threads.assign(A::NAME, ledger.sink(0));
        let driver = Driver {
            machine,
            is_untried: A::OWNS_MARKERS && !adapter.is_retiring(),
            adapter,
            table: ledger.sink(0).table.clone(),
            thread: IoThread::on_thread(thread, &checkpoints.offload, attempts(target, ledger)),
            shards: shards.to_vec(),
            outboxes: owned,
            local: local.clone(),
            counters: local.counters(shards[0].0),
            busy_since: None,
            shared_sinks: BTreeSet::new(),
        };

        // A checkpoint may be taken before the target answers, and must not forget the restored progress.
        driver.report_published();
        if driver.is_untried {
            local.control.add_publisher();
            driver.counters.publishing().is_untried = true;
        }
        driver
    }

    pub(super) fn wake_with(&self, waker: Waker) {
        self.thread.wake_with(waker);
    }

    pub(super) fn on_message(&mut self, message: A::Message) {
        if let Some(epoch) = self.adapter.on_message(message) {
            self.machine.on_commit(epoch);
        }
    }

    /// The first epoch whose records the target may lack.
    pub(super) fn frontier(&self) -> Epoch {
        self.adapter.first_untaken().unwrap_or(self.machine.next_epoch())
    }

    /// The last checkpoint that readers of the target are known to see.
    pub(super) fn visible(&self) -> Option<Epoch> {
        if self.has_retired() { Some(Epoch::MAX) } else { self.machine.visible() }
    }

    pub(super) fn has_retired(&self) -> bool {
        self.adapter.is_retiring() && self.machine.has_finished()
    }

    /// Tells the machine what has happened since the last call, and does what it decides. `is_last` is true if no message will follow.
    pub(super) fn advance(&mut self, is_last: bool, outputs: &mut Outputs<Notice<A>>) -> Result<Turn> {
        if self.local.control.failed() {
            return Ok(Turn::Never);
        }
        let outcome = self.thread.poll().map_err(|error| self.machine.locate(error))?;
        let now = self.local.context.clock.monotonic();
        match outcome {
            Some(Ok((progress, notice))) => {
                self.adapter.on_success(&progress, notice.as_ref());
                self.show_findings(&progress, &mut outputs.receipts);
                self.on_success(progress, now);
                outputs.notices.extend(notice);
            }
            Some(Err(failure)) => {
                if let Some(error) = self.machine.on_failure(failure, now)? {
                    warn!(table = self.table, %error, "cannot publish now; trying again");
                    self.counters.failed();
                    self.counters.set_retry(Some(error.to_string()), self.local.context.clock.wall());
                }
            }
            None => {}
        }

        // The last checkpoint has the progress until now, and the successor goes on from there.
        if self.local.deliveries.is_left(self.shards[0].0) {
            return Ok(Turn::Never);
        }
        if leaves_rest_to_next_run(&self.local) {
            if self.adapter.take_has_advanced() {
                self.machine.on_advance();
            }
            self.machine.on_stopping(now)?;
        }
        if is_last && !self.adapter.is_retiring() {
            self.machine.on_end(if self.local.ended.get() { End::InputEnded } else { End::Stopped });
        }
        if !self.machine.is_busy() && self.adapter.must_wait() {
            return Ok(Turn::WhenWoken);
        }

        let action = self.machine.next_action(now, || self.adapter.next_piece());
        if self.machine.is_busy() {
            let since = *self.busy_since.get_or_insert_with(|| self.local.context.clock.wall());
            self.counters.publishing().busy_since.get_or_insert(since);
        }
        Ok(match action {
            Action::Attempt(job) => {
                self.thread.submit(job);
                Turn::WhenWoken
            }
            Action::Wait => Turn::WhenWoken,
            Action::Pause(pause) => Turn::After(pause),
            Action::Finish => Turn::Never,
        })
    }

    fn on_success(&mut self, progress: Progress, now: Duration) {
        let was_retrying = self.machine.is_retrying();
        self.machine.on_success(progress, now);
        self.report_published();

        // Several publishers on a worker may share their counters, so each clears only what it has set.
        if was_retrying && !self.machine.is_retrying() {
            self.counters.set_retry(None, 0);
        }
        let own = self.busy_since.take();
        self.counters.publishing().busy_since.take_if(|since| Some(*since) == own);

        if self.is_untried && self.machine.has_worked() {
            self.is_untried = false;
            self.local.control.on_first_publish();
            self.counters.publishing().is_untried = false;
        }
    }

    /// Counts the rows that an attempt has left out, and shows the sinks that another copy of the pipeline writes.
    fn show_findings(&mut self, progress: &Progress, receipts: &mut Receipts) {
        let Local { context, plan, .. } = &self.local;
        for (index, rows) in &progress.skipped {
            let (id, shard) = self.shards[*index];
            receipts.push(((shard % context.workers) as u64, Receipt::Skipped(id, *rows)));
        }

        let now = context.clock.wall();
        let seen = BTreeSet::from_iter(progress.other_copies.iter().map(|index| self.shards[*index].0));
        seen.iter().for_each(|id| self.local.counters(*id).account().on_other_copy(now));
        if let Some(id) = seen.difference(&self.shared_sinks).next() {
            warn!(
                step = plan.steps[*id].name,
                "another pipeline of this name, with another checkpoint store, writes the same target, so rows may arrive twice"
            );
        }
        self.shared_sinks.extend(seen);
        self.shared_sinks.retain(|id| self.local.counters(*id).account().has_other_copy(now));
    }

    /// Tells the next checkpoint how far each shard is published, so that it drops those records.
    fn report_published(&self) {
        for ((outbox, shard), epoch) in self.outboxes.iter().zip(self.machine.published()) {
            outbox.borrow_mut().published.insert(*shard, *epoch);
        }
    }
}

/// True if the run is stopping, and may give up on a target. After a drain, or without checkpoints, no later run would write its rows.
pub fn leaves_rest_to_next_run(local: &Local) -> bool {
    local.control.stopping() && !local.control.draining() && local.takes_checkpoints()
}
