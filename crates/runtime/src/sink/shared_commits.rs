//! The operators that publish all shards of a sink in one commit.
//!
//! ```text
//! committed checkpoints ─▶ schedule, worker 0 ── Order ─▶ write, each worker ── Notice ─▶ commit, worker 0
//!                              ▲──────────────────────────── Cuts ───────────────────────────┘
//! ```
//! A *cut* orders all shards to complete their files at the same checkpoint, so every commit shows the table as of one checkpoint. While a
//! cut is being committed the shards write on until the next one is due. Then their records wait in the outboxes, which hold the
//! pipeline back when they are full.

pub(super) mod commit;
mod write;

use super::publisher::driver::Driver;
use super::publisher::ledger::{Ledger, shards_of};
use super::publisher::machine::Failure;
use super::publisher::operator::{operator, watch};
use super::publisher::setup::Setup;
use super::shard::OutboxReader;
use crate::checkpointing::Commits;
use crate::steps::poller::Poller;
use commit::{CommitAdapter, CommitTarget};
use highwater_connector::Sink;
use highwater_connector::commits::{Committable, SharedCommits};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use highwater_plan::StepId;
use highwater_start::inheritance::Inheritance;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Exchange;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use write::{WriteAdapter, Writer};

/// Least time between cuts while there is no new checkpoint. They commit the records of the last one.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// A message to the writer of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Order {
    /// The first order: the table has the shard's records up to this checkpoint.
    Resume(Option<Epoch>),
    /// Write the records up to checkpoint `epoch`, if there is one, and with `cut` prepare them for a commit.
    Write { epoch: Option<Epoch>, cut: bool },
}

/// Orders, each with the number of the worker that it is sent to.
type Orders = Vec<(u64, Order)>;

/// A writer's answer to [`Order::Write`].
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Notice {
    shard: usize,
    /// The checkpoint of the order.
    epoch: Option<Epoch>,
    files: Files,
}

/// The state of the files that a writer has written since the last cut.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Files {
    None,
    Open,
    /// The writer asks for a cut.
    Full,
    /// The answer to a cut; none if the shard has had no records.
    Prepared(Option<Committable>),
}

/// Decides which checkpoints are cuts. The two operators on worker 0 share it.
#[derive(Default)]
struct Cuts {
    interval: Option<Duration>,
    /// The markers of the shards, from when the committer is open until the shards are told.
    markers: Option<Vec<Option<Epoch>>>,
    has_resumed: bool,
    /// The last committed checkpoint, and the last one that the shards were ordered to write.
    committed: Option<Epoch>,
    ordered: Option<Epoch>,
    last_cut: Option<Duration>,
    /// True from a cut until it is committed.
    is_committing: bool,
    full_shards: BTreeSet<usize>,
}

impl Cuts {
    /// Begins a run with this `first` epoch. Records that an earlier run has left are committed at once.
    fn begin(&mut self, first: Epoch, now: Duration) {
        self.committed = first.checked_sub(1);
        self.last_cut = self.committed.is_none().then_some(now);
    }

    /// True if the next order is a cut.
    fn is_due(&self, has_ended: bool, now: Duration) -> bool {
        let is_time = self.last_cut.is_none_or(|last| self.interval.is_some_and(|interval| now - last >= interval));
        has_ended || is_time || !self.full_shards.is_empty()
    }

    /// The next order for all shards, if there is something to write or to `cut`.
    fn next_order(&mut self, cut: bool, has_ended: bool, now: Duration) -> Option<Order> {
        let is_idle = self.last_cut.is_some_and(|last| now - last >= IDLE_INTERVAL);
        let has_work = has_ended || self.committed > self.ordered || !self.full_shards.is_empty() || (cut && is_idle);
        if !has_work {
            return None;
        }
        self.ordered = self.committed;
        if cut {
            self.is_committing = true;
            self.last_cut = Some(now);
        }
        Some(Order::Write { epoch: self.committed, cut })
    }
}

/// The shared commits of `sink`, if it has them. A sink with a single shard needs none.
pub fn shared_commits_of(sink: &dyn Sink) -> Option<&dyn SharedCommits> {
    sink.staging().filter(|_| !sink.single())?.shared_commits()
}

fn required(ledger: &Ledger) -> Result<&dyn SharedCommits> {
    shared_commits_of(ledger.sink(0).sink.as_ref()).ok_or_else(|| Error::internal("the sink has no shared commits"))
}

/// Files that were written for a fenced committer can never be committed. The run is restarted, and writes them again.
fn restart_if_fenced(error: Error) -> Failure {
    if error.kind() == ErrorKind::Fenced { Failure::Final(Error::unavailable(error.to_string())) } else { error.into() }
}

/// Builds the three operators for the sink of step `id`, which commits in this `interval`.
pub(super) fn publish_together(
    commits: Stream<'_, Epoch, Commits>,
    id: StepId,
    interval: Option<Duration>,
    setup: &Rc<Setup>,
) {
    let cuts = Rc::new(RefCell::new(Cuts { interval, ..Cuts::default() }));
    let orders = schedule(commits.clone(), Rc::clone(&cuts), id, setup).exchange(|(worker, _)| *worker);

    let open_writer = move |setup: &Setup, inheritance: &Inheritance| {
        let shard = (id, setup.local.worker);
        let adapter = WriteAdapter::new(OutboxReader::new(shard, setup, inheritance));
        vec![Driver::new(adapter, Writer::default(), &[shard], setup, inheritance)]
    };
    let notices = operator(orders, &[id], setup, open_writer).notices.exchange(|_| 0);

    let open_committer = move |setup: &Setup, inheritance: &Inheritance| {
        let local = &setup.local;
        if local.worker != 0 {
            return Vec::new();
        }
        cuts.borrow_mut().begin(inheritance.first, local.context.clock.monotonic());
        let shards = shards_of(&local.plan, id, local.context.workers);
        vec![Driver::new(CommitAdapter::new(cuts, shards.len()), CommitTarget::default(), &shards, setup, inheritance)]
    };
    let published = operator(notices, &[id], setup, open_committer);
    watch(commits, published.receipts, published.waker, setup.local.deliveries.add(vec![id]), setup);
}

/// Builds the operator that passes committed checkpoints on to the shards, as orders.
fn schedule<'scope>(
    commits: Stream<'scope, Epoch, Commits>,
    cuts: Rc<RefCell<Cuts>>,
    id: StepId,
    setup: &Setup,
) -> Stream<'scope, Epoch, Orders> {
    let scope = commits.scope();
    let local = setup.local.clone();
    let mut builder = OperatorBuilder::new(format!("schedule {}", local.plan.steps[id].name), scope);
    let mut commits = builder.new_input(commits, Pipeline);
    let (output, orders) = builder.new_output();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Orders>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let outbox = setup.outboxes[&id].clone();

    builder.build(move |mut capabilities| {
        let mut held = capabilities.pop().filter(|_| local.worker == 0);
        move |frontiers| {
            let mut cuts = cuts.borrow_mut();
            commits.for_each(|_, batch| {
                for (_, epoch) in batch.drain(..) {
                    outbox.borrow_mut().committed(epoch);
                    cuts.committed = cuts.committed.max(Some(epoch));
                }
            });
            held.take_if(|_| local.control.failed() || local.deliveries.is_left(id));
            let Some(capability) = &held else { return };
            let mut send = |orders: Vec<Order>| {
                output.activate().session_with_builder(capability).give_iterator((0..).zip(orders));
            };

            if let Some(markers) = cuts.markers.take() {
                send(markers.into_iter().map(Order::Resume).collect());
                cuts.has_resumed = true;
            }
            let has_ended = frontiers[0].frontier().is_empty();
            let now = local.context.clock.monotonic();
            let cut = cuts.is_due(has_ended, now);
            if !cuts.has_resumed || (cut && cuts.is_committing) {
                return poller.wait();
            }

            if let Some(order) = cuts.next_order(cut, has_ended, now) {
                send(vec![order; local.context.workers]);
            }
            held.take_if(|_| has_ended);
            poller.rest(Duration::MAX);
        }
    });
    orders
}
