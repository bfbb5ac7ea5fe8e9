//! Runs a publisher in a dataflow. It tells the machine the events and the time, hands its jobs to a thread, and shows its state.

use super::ledger::{Origin, ShardId};
use super::machine::{Action, End, Job, Machine, Progress, Rules};
use super::target::{Outcome, Target, attempts};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::metrics::StepCounters;
use crate::process::io_thread::IoThread;
use crate::state::step_checkpoint::SharedOutbox;
use crate::steps::poller::Poller;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Micros};
use highwater_plan::StepId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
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

    /// Returns the checkpoint up to which the target can be given all records, if the message has changed that.
    fn on_message(&mut self, message: Self::Message) -> Option<Epoch>;
    fn next_piece(&mut self) -> Option<Piece<Self>>;
    fn on_success(&mut self, progress: &Progress, notice: Option<&Notice<Self>>);
    /// See [`Rules::check_interval`].
    fn check_interval(&self) -> Option<Duration> {
        None
    }
    /// True if the attempt in progress has advanced since the last call.
    fn take_has_advanced(&mut self) -> bool {
        false
    }
}

/// The things from which the publishers of a worker are built.
pub struct Setup<'a> {
    pub local: &'a Local,
    pub checkpoints: &'a Checkpoints,
    /// The outbox of each exactly-once sink of which the worker has a shard.
    pub outboxes: &'a BTreeMap<StepId, SharedOutbox>,
}

/// Builds the operator of a publisher. On a worker without the `driver` it does nothing, but all workers need the same dataflow.
pub fn operator<'scope, A: Adapter>(
    input: Stream<'scope, Epoch, Vec<A::Message>>,
    step: &str,
    mut driver: Option<Driver<A>>,
) -> Stream<'scope, Epoch, Vec<Notice<A>>> {
    let scope = input.scope();
    let mut builder = OperatorBuilder::new(format!("{} {step}", A::NAME), scope);
    let mut input = builder.new_input(input, Pipeline);
    let (output, notices) = builder.new_output();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Vec<Notice<A>>>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    driver.iter().for_each(|driver| driver.thread.wake_with(poller.waker()));

    builder.build(move |mut capabilities| {
        // The capability keeps the run from ending before everything is published.
        let mut held = capabilities.pop().filter(|_| driver.is_some());
        move |frontiers| {
            let Some((driver, capability)) = driver.as_mut().zip(held.as_ref()) else {
                return input.for_each(|_, _| {});
            };
            input.for_each(|_, messages| messages.drain(..).for_each(|message| driver.on_message(message)));
            let send = |notice| output.activate().session_with_builder(capability).give(notice);
            match driver.advance(frontiers[0].frontier().is_empty(), send) {
                Ok(Action::Attempt(job)) => {
                    driver.thread.submit(job);
                    poller.sleep();
                }
                Ok(Action::Wait) => poller.sleep(),
                Ok(Action::Pause(pause)) => poller.rest(pause),
                Ok(Action::Finish) => held = None,
                Err(error) => {
                    driver.local.control.fail(error);
                    held = None;
                }
            }
        }
    });
    notices
}

/// A publisher on its worker.
pub struct Driver<A: Adapter> {
    machine: Machine,
    adapter: A,
    thread: IoThread<Job<Piece<A>>, Outcome<Notice<A>>>,
    /// For each shard whose marker the publisher owns, its outbox and its number.
    outboxes: Vec<(SharedOutbox, u32)>,
    local: Local,
    /// The table and the counters of the first shard.
    table: String,
    counters: Arc<StepCounters>,
    /// True while the run waits for this publisher before it counts as having worked.
    is_untried: bool,
    busy_since: Option<Micros>,
}

impl<A: Adapter> Driver<A> {
    /// The publisher of `shards`.
    pub fn new(adapter: A, target: A::Target, shards: &[ShardId], setup: &Setup) -> Self {
        let Setup { local, checkpoints, outboxes } = *setup;
        let Checkpoints { store, beginning, .. } = checkpoints;
        let origin = Origin {
            local,
            store,
            beginning,
            committed: beginning.first.checked_sub(1),
            targets: &beginning.targets,
            sinks: beginning.manifest.as_ref().map_or(&[], |manifest| &manifest.sinks),
        };
        let ledger = origin.ledger(shards);
        let rules = Rules {
            table: ledger.only_table(),
            first_epoch: beginning.first,
            check_interval: adapter.check_interval(),
            skips_refused: beginning.skip_refused,
            deadline: None,
        };

        let thread = checkpoints.threads.assign(A::NAME, ledger.sink(0));
        let owned = shards.iter().filter(|_| A::OWNS_MARKERS);
        let driver = Driver {
            machine: Machine::new(rules, ledger.published.clone()),
            adapter,
            table: ledger.sink(0).table.clone(),
            thread: IoThread::on_thread(thread, &checkpoints.offload, attempts(target, ledger)),
            outboxes: owned.map(|(id, shard)| (outboxes[id].clone(), *shard as u32)).collect(),
            local: local.clone(),
            counters: local.counters(shards[0].0),
            is_untried: A::OWNS_MARKERS,
            busy_since: None,
        };

        // A checkpoint may be taken before the target answers, and must not forget the restored progress.
        driver.report_published();
        if driver.is_untried {
            local.control.add_publisher();
            driver.counters.publishing().is_untried = true;
        }
        driver
    }

    fn on_message(&mut self, message: A::Message) {
        if let Some(epoch) = self.adapter.on_message(message) {
            self.machine.on_commit(epoch);
        }
    }

    /// Tells the machine what has happened since the last call, and returns its decision. `is_last` is true if no message will follow.
    fn advance(&mut self, is_last: bool, send: impl FnMut(Notice<A>)) -> Result<Action<Piece<A>>> {
        if self.local.control.failed() {
            return Ok(Action::Finish);
        }
        // Opening the target would fence the primary's publisher.
        if self.local.is_following() {
            return Ok(Action::Wait);
        }

        let outcome = self.thread.poll().map_err(|error| self.machine.locate(error))?;
        let now = self.local.context.clock.monotonic();
        match outcome {
            Some(Ok((progress, notice))) => {
                self.adapter.on_success(&progress, notice.as_ref());
                self.on_success(progress, now);
                notice.into_iter().for_each(send);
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

        if self.adapter.take_has_advanced() {
            self.machine.on_advance();
        }
        if leaves_rest_to_next_run(&self.local) {
            self.machine.on_stopping(now)?;
        }
        if is_last {
            self.machine.on_end(if self.local.ended.get() { End::InputEnded } else { End::Stopped });
        }

        let action = self.machine.next_action(now, || self.adapter.next_piece());
        if self.machine.is_busy() {
            let since = *self.busy_since.get_or_insert_with(|| self.local.context.clock.wall());
            self.counters.publishing().busy_since.get_or_insert(since);
        }
        Ok(action)
    }

    fn on_success(&mut self, progress: Progress, now: Duration) {
        let was_retrying = self.machine.is_retrying();
        self.machine.on_success(progress, now);
        self.report_published();

        // The two publishers of a lake table on worker 0 share their counters, so each clears only what it has set.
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
