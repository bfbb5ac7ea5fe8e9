//! The operator that runs a worker's publishers of one sink or group, and the one after it, which learns how far those of all workers are.

use super::driver::{Adapter, Driver, Notice, Outputs, Receipt, Receipts, Turn};
use super::setup::Setup;
use crate::checkpointing::Commits;
use crate::context::deliveries::DeliveryQueue;
use crate::epochs::least;
use crate::state::step_checkpoint::SharedOutbox;
use crate::steps::poller::Poller;
use highwater_core::time::Epoch;
use highwater_plan::StepId;
use highwater_start::inheritance::Inheritance;
use std::rc::Rc;
use std::task::Waker;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Capability, Exchange};

/// The outputs of [`operator`].
pub struct Published<'scope, A: Adapter> {
    pub notices: Stream<'scope, Epoch, Vec<Notice<A>>>,
    /// Its frontier is the first checkpoint that the target has not taken.
    pub receipts: Stream<'scope, Epoch, Receipts>,
    /// Runs the operator.
    pub waker: Waker,
}

/// Builds the operator for the publishers of `sinks`. They are made by `open` once the run may write, since that fences those of a primary.
/// A worker may have none, but all workers need the same dataflow.
pub fn operator<'scope, A: Adapter>(
    input: Stream<'scope, Epoch, Vec<A::Message>>,
    sinks: &[StepId],
    setup: &Rc<Setup>,
    open: impl FnOnce(&Setup, &Inheritance) -> Vec<Driver<A>> + 'static,
) -> Published<'scope, A> {
    let scope = input.scope();
    let name = &setup.local.plan.steps[sinks[0]].name;
    let mut builder = OperatorBuilder::new(format!("{} {name}", A::NAME), scope);
    let mut input = builder.new_input(input, Pipeline);
    let (notice_output, notices) = builder.new_output();
    let (receipt_output, receipts) = builder.new_output_connection([]);
    let mut notice_output = OutputBuilder::<_, CapacityContainerBuilder<Vec<Notice<A>>>>::from(notice_output);
    let mut receipt_output = OutputBuilder::<_, CapacityContainerBuilder<Receipts>>::from(receipt_output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let waker = poller.waker();

    let mut publishers = Publishers::new(sinks, setup, Box::new(open), poller.waker());
    builder.build(move |capabilities| {
        // The capabilities keep the run from ending before everything is published.
        let mut held: Option<[Capability<Epoch>; 2]> = capabilities.try_into().ok();
        move |frontiers| {
            let Some([for_notices, for_receipts]) = &mut held else { return input.for_each(|_, _| {}) };
            if !publishers.open_if_live() {
                return poller.sleep();
            }
            input.for_each(|_, messages| messages.drain(..).for_each(|message| publishers.on_message(message)));

            let mut outputs = Outputs::default();
            let turn = publishers.advance(frontiers[0].is_empty(), &mut outputs);
            if !outputs.notices.is_empty() {
                notice_output.activate().session_with_builder(for_notices).give_iterator(outputs.notices.into_iter());
            }
            if !outputs.receipts.is_empty() {
                let receipts = outputs.receipts.into_iter();
                receipt_output.activate().session_with_builder(for_receipts).give_iterator(receipts);
            }
            if let Some(frontier) = publishers.frontier().filter(|frontier| frontier > for_receipts.time()) {
                for_receipts.downgrade(&frontier);
            }
            match turn {
                Turn::After(pause) => poller.rest(pause),
                Turn::WhenWoken => poller.sleep(),
                Turn::Never => held = None,
            }
        }
    });
    Published { notices, receipts, waker }
}

type Open<A> = Box<dyn FnOnce(&Setup, &Inheritance) -> Vec<Driver<A>>>;

/// The publishers of one operator. There are several if the worker finishes shards that only an earlier run had.
struct Publishers<A: Adapter> {
    sinks: Vec<StepId>,
    setup: Rc<Setup>,
    /// `None` once the drivers are made.
    open: Option<Open<A>>,
    drivers: Vec<Driver<A>>,
    waker: Waker,
    /// The last checkpoint that was reported as visible.
    visible: Option<Epoch>,
}

impl<A: Adapter> Publishers<A> {
    fn new(sinks: &[StepId], setup: &Rc<Setup>, open: Open<A>, waker: Waker) -> Self {
        let setup = Rc::clone(setup);
        let mut publishers =
            Publishers { sinks: sinks.to_vec(), setup, open: Some(open), drivers: Vec::new(), waker, visible: None };
        publishers.outboxes().for_each(|outbox| outbox.borrow_mut().unopened_publishers += 1);
        publishers.open_if_live();
        publishers
    }

    fn outboxes(&self) -> impl Iterator<Item = &SharedOutbox> {
        self.sinks.iter().filter_map(|id| self.setup.outboxes.get(id))
    }

    /// Makes the drivers, unless that is done. Returns false while the run is a follower.
    fn open_if_live(&mut self) -> bool {
        let Some(inheritance) = self.setup.inheritance() else { return self.setup.local.control.failed() };
        if let Some(open) = self.open.take() {
            self.drivers = open(&self.setup, inheritance);
            self.drivers.iter().for_each(|driver| driver.wake_with(self.waker.clone()));
            self.outboxes().for_each(|outbox| outbox.borrow_mut().unopened_publishers -= 1);
        }
        true
    }

    fn on_message(&mut self, message: A::Message) {
        self.drivers.iter_mut().for_each(|driver| driver.on_message(message.clone()));
    }

    /// Gives each driver a turn. `is_last` is true if no message will follow.
    fn advance(&mut self, is_last: bool, outputs: &mut Outputs<Notice<A>>) -> Turn {
        let local = &self.setup.local;
        let mut next = Turn::Never;
        for driver in &mut self.drivers {
            let turn = driver.advance(is_last, outputs).map_err(|error| local.control.fail(error));
            next = next.min(turn.unwrap_or(Turn::Never));
        }

        let visible = self.drivers.iter().map(Driver::visible).min().flatten();
        if let Some(epoch) = visible.filter(|_| visible > self.visible && A::OWNS_MARKERS) {
            self.visible = visible;
            // The other workers of a shard have the accounts of their former shards.
            let others = self.outboxes().next().map_or(0, |outbox| outbox.borrow().other_workers as usize);
            let receivers =
                if A::IS_SHARED { 0..local.context.workers } else { local.worker..local.worker + others + 1 };
            outputs.receipts.extend(receivers.map(|worker| (worker as u64, Receipt::Visible(epoch))));
        }
        self.drivers.retain(|driver| !driver.has_retired());
        next
    }

    fn frontier(&self) -> Option<Epoch> {
        self.drivers.iter().map(Driver::frontier).min()
    }
}

/// Builds the operator that enters the `commits` and a publisher's `receipts` into its `queue`, and into this worker's accounts. The
/// publisher's `waker` is called when the target has advanced through inherited checkpoints, for which other shards may wait.
pub fn watch<'scope>(
    commits: Stream<'scope, Epoch, Commits>,
    receipts: Stream<'scope, Epoch, Receipts>,
    waker: Waker,
    queue: Rc<DeliveryQueue>,
    setup: &Rc<Setup>,
) {
    let setup = Rc::clone(setup);
    let name = &setup.local.plan.steps[queue.sinks[0]].name;
    let mut builder = OperatorBuilder::new(format!("watch {name}"), commits.scope());
    let mut commits = builder.new_input(commits, Pipeline);
    let mut receipts = builder.new_input(receipts.exchange(|(worker, _)| *worker), Pipeline);
    let mut counters = Vec::new();
    builder.build(move |_| {
        move |frontiers| {
            let Some(inheritance) = setup.inheritance() else { return };
            let local = &setup.local;
            let now = local.context.clock.monotonic();
            let before = queue.untaken();
            if counters.is_empty() {
                counters.extend(queue.sinks.iter().map(|id| local.counters(*id)));
                inheritance.first.checked_sub(1).inspect(|restored| queue.on_commit(*restored, now));
            }
            commits.for_each(|_, batch| batch.drain(..).for_each(|(_, epoch)| queue.on_commit(epoch, now)));
            receipts.for_each(|_, batch| {
                for (_, receipt) in batch.drain(..) {
                    match receipt {
                        Receipt::Visible(epoch) => counters.iter().for_each(|of| of.account().on_visible(epoch)),
                        Receipt::Skipped(id, rows) => local.counters(id).account().skip(rows),
                    }
                }
            });

            let frontier = least(&frontiers[1..]).unwrap_or(Epoch::MAX);
            if queue.frontier() < frontier.min(inheritance.first) {
                waker.wake_by_ref();
            }
            let has_advanced = frontier > queue.frontier();
            queue.on_frontier(frontier);
            // A publisher that has failed gives up its capability, although its target has not taken the rows.
            if has_advanced && frontier < Epoch::MAX && !local.control.failed() {
                local.note_taken_rows();
            }
            if queue.untaken() != before {
                counters.iter().for_each(|of| of.account().set_untaken(queue.untaken()));
            }
        }
    });
}
