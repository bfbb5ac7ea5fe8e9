//! The operators that publish all shards of a sink in one commit.
//!
//! ```text
//! committed checkpoints ─▶ schedule, worker 0 ── Order ─▶ write, each worker ── Notice ─▶ commit, worker 0
//!                              ▲────────────────────────── Progress ─────────────────────────┘
//! ```
//! A *cut* orders all shards to complete their files at the same checkpoint, so every commit shows the table as of one checkpoint. While a
//! cut is being committed the shards write on until the next one is due. Then their records wait in the outboxes, which hold the
//! pipeline back when they are full.

mod commit;
mod write;

use crate::checkpointing::Commits;
use crate::context::checkpoints::Checkpoints;
use crate::sink::jobs;
use crate::sink::shard::check_history;
use crate::state::step_checkpoint::{SharedOutbox, Staged, holds_output};
use crate::steps::Site;
use crate::steps::poller::Poller;
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::store::Store;
use highwater_connector::commits::{Committable, SharedCommits};
use highwater_connector::{Context, ShardName, Sink};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Exchange;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use write::{Backlog, Writer};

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

/// A message of the writer of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Notice {
    /// The writer asks for a cut.
    Full,
    /// The answer to a cut; none if the shard has had no records since the last one.
    Prepared(Option<Committable>),
}

/// Notices, each with the number of its shard.
type Notices = Vec<(usize, Notice)>;

/// The state that the two operators on worker 0 share.
#[derive(Default)]
struct Progress {
    /// The markers of the shards, from when the committer is open until the shards are told.
    markers: Option<Vec<Option<Epoch>>>,
    /// True from a cut until it is committed.
    is_committing: bool,
    full_shards: BTreeSet<usize>,
}

/// The sink that the operators publish, on one worker.
#[derive(Clone)]
pub struct Target {
    /// The sink, which has [`SharedCommits`].
    pub sink: Arc<dyn Sink>,
    /// The names of all its shards.
    pub shards: Vec<ShardName>,
    /// The outbox of this worker's shard.
    pub outbox: SharedOutbox,
    /// The sink's step.
    pub site: Site,
    /// The store of the staged records.
    pub checkpoints: Arc<Checkpoints>,
}

impl Target {
    fn fail(&self, error: Error) {
        self.site.local.control.fail(error.within(format!("table \"{}\"", self.shards[0].table)));
    }
}

/// The shared commits of `sink`, if it has them. A sink with a single shard needs none.
pub fn shared_commits_of(sink: &dyn Sink) -> Option<&dyn SharedCommits> {
    sink.staging().filter(|_| !sink.single())?.shared_commits()
}

fn required(sink: &dyn Sink) -> Result<&dyn SharedCommits> {
    shared_commits_of(sink).ok_or_else(|| Error::internal("the sink has no shared commits"))
}

/// Builds the three operators.
pub fn publish_together(commits: Stream<'_, Epoch, Commits>, target: Target) -> Result<()> {
    let progress = Rc::new(RefCell::new(Progress::default()));
    let orders = schedule(commits.clone(), Rc::clone(&progress), &target)?.exchange(|(worker, _)| *worker);
    let notices = write::write(commits, orders, target.clone())?.exchange(|_| 0);
    commit::commit(notices, progress, target)
}

/// Builds the operator that passes committed checkpoints on to the shards, and decides which are cuts.
fn schedule<'scope>(
    commits: Stream<'scope, Epoch, Commits>,
    progress: Rc<RefCell<Progress>>,
    target: &Target,
) -> Result<Stream<'scope, Epoch, Orders>> {
    let scope = commits.scope();
    let mut builder = OperatorBuilder::new(format!("schedule {}", target.site.name()), scope);
    let mut commits = builder.new_input(commits, Pipeline);
    let (output, orders) = builder.new_output();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Orders>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let interval = required(target.sink.as_ref())?.interval();
    let local = target.site.local.clone();
    let is_first_worker = scope.index() == 0;
    let workers = scope.peers() as u64;
    // the last committed checkpoint
    let mut newest = target.checkpoints.beginning.first.checked_sub(1);
    // records that an earlier run has left are committed at once
    let mut last_cut = newest.is_none().then(|| local.context.clock.monotonic());
    builder.build(move |mut capabilities| {
        let mut held = capabilities.pop().filter(|_| is_first_worker);
        let mut has_resumed = false;
        let mut ordered = None;
        move |frontiers| {
            commits.for_each(|_, batch| newest = batch.drain(..).map(|(_, epoch)| epoch).max().max(newest));
            if local.control.failed() {
                held = None;
            }
            let Some(capability) = &held else { return };
            let mut progress = progress.borrow_mut();
            let mut send = |orders: Orders| {
                output.activate().session_with_builder(capability).give_iterator(orders.into_iter());
            };
            if let Some(markers) = progress.markers.take() {
                send((0..).zip(markers.into_iter().map(Order::Resume)).collect());
                has_resumed = true;
            }
            let now = local.context.clock.monotonic();
            let has_ended = frontiers[0].frontier().is_empty();
            let is_due = last_cut.is_none_or(|last| interval.is_some_and(|interval| now - last >= interval));
            let cut = has_ended || is_due || !progress.full_shards.is_empty();
            if !has_resumed || (cut && progress.is_committing) {
                return poller.wait();
            }
            let is_idle = last_cut.is_some_and(|last| now - last >= IDLE_INTERVAL);
            if has_ended || newest > ordered || (cut && (is_idle || !progress.full_shards.is_empty())) {
                ordered = newest;
                send((0..workers).map(|worker| (worker, Order::Write { epoch: newest, cut })).collect());
                if cut {
                    progress.is_committing = true;
                    last_cut = Some(now);
                }
            }
            if has_ended {
                held = None;
            }
            // commits activate the operator
            poller.rest(Duration::MAX);
        }
    });
    Ok(orders)
}

/// Publishes the records of sink step `step` that an earlier generation, which had these `shards`, has left in `outputs`.
pub fn commit_leftovers(
    shared: &dyn SharedCommits,
    shards: &[ShardName],
    step: &str,
    store: &Store,
    outputs: &[ObjectRef],
    reached: &[Option<Epoch>],
    context: &Context,
) -> Result<()> {
    let mut committer = shared.committer(shards, context)?;
    let mut committables = Vec::new();
    for shard in 0..shards.len() {
        check_history(committer.published(shard), reached.get(shard).copied().flatten())?;
        let stored: Vec<_> = outputs.iter().filter(|object| holds_output(object, step, shard)).cloned().collect();
        let mut backlog = Backlog::of(&Staged::of(&stored), committer.published(shard));
        let mut writer = Writer::new(store, step, shard, context);
        writer.write(shared, &mut backlog).map_err(jobs::Failure::into_error)?;
        committables.extend(writer.prepare().map_err(jobs::Failure::into_error)?);
    }
    if committables.is_empty() { Ok(()) } else { committer.commit(&committables) }
}
