//! One worker: it begins the run together with the others, builds the dataflow, and steps it until it ends.

use crate::context::checkpoints::{Checkpoints, Maintenance};
use crate::context::file_scans::FileScans;
use crate::context::local::{Local, Origins};
use crate::context::mode::Mode;
use crate::context::partition_traffic::PartitionTraffic;
use crate::context::replay::Replay;
use crate::coordinator::Coordinator;
use crate::dataflow::{Shared, build};
use crate::handover::start::begin;
use crate::materialized::shard_updates::ShardUpdates;
use crate::materialized::view_store::ViewStore;
use crate::metrics::Metrics;
use crate::metrics::startup::Startup;
use crate::process::budget::Budget;
use crate::process::control::{Abandoned, RunControl};
use crate::process::handover::Progress;
use crate::process::io_thread::Offload;
use crate::sink::groups::members::join_groups;
use crate::source::alignment::peers::BacklogChannel;
use crate::source::shared::Sources;
use crate::startup::announcement::agree;
use crate::startup::occupied_copies::refuse_occupied;
use crate::startup::sinks::{expect_targets, use_pins};
use crate::startup::{PreparedSources, prepare_sources, record_end};
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch};
use highwater_mesh::Peers;
use highwater_plan::{Plan, Tick};
use highwater_start::StartOptions;
use highwater_start::beginning::Beginning;
use highwater_start::repairs::Repairs;
use std::cell::RefCell;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::WorkerConfig;
use timely::communication::Allocator;
use timely::worker::Worker;

/// The longest time that a worker sleeps. Messages, timers and a failure of the run wake it earlier.
pub const SLEEP_MAX: Duration = Duration::from_millis(200);

/// The same for a worker on its caller's thread, which gets a turn of its own after each sleep.
const TURN_INTERVAL: Duration = Duration::from_millis(20);

/// The earlier data that a run builds on.
pub enum Recovery {
    None,
    /// A checkpoint store, to restore from and to add to.
    Checkpoints(Box<CheckpointOptions>),
    /// Recorded epochs to replay.
    Replay(Arc<Replay>),
}

/// The checkpoint store of a run, and how to use it.
#[derive(Clone)]
pub struct CheckpointOptions {
    /// The store.
    pub store: Store,
    /// The checkpoint to begin from, and what may be dropped for it.
    pub start_options: StartOptions,
    /// Runs background work outside the workers.
    pub offload: Offload,
    /// Maintenance of committed checkpoints: folding and sweeping.
    pub maintenance: Maintenance,
}

/// Everything that the workers of one process share.
pub struct ProcessContext {
    plan: Arc<Plan>,
    context: Context,
    /// The numbers of this process's workers.
    workers: Range<usize>,
    /// `None` without a mesh.
    pub peers: Option<Peers>,
    /// Those of the start options, which also apply without checkpoints.
    pub repairs: Repairs,
    pub control: Arc<RunControl>,
    metrics: Arc<Metrics>,
    budget: Arc<Budget>,
    pub view_store: Arc<ViewStore>,
    shard_updates: Arc<ShardUpdates>,
    file_scans: Arc<FileScans>,
    partition_traffic: Arc<PartitionTraffic>,
    recovery: Recovery,
}

impl ProcessContext {
    /// For the process that has these `workers`.
    pub fn new(
        plan: Plan,
        context: Context,
        workers: Range<usize>,
        control: &Arc<RunControl>,
        metrics: &Arc<Metrics>,
        budget: Arc<Budget>,
        recovery: Recovery,
    ) -> Self {
        ProcessContext {
            view_store: Arc::new(ViewStore::of(&plan, workers.start == 0)),
            shard_updates: Arc::new(ShardUpdates::of(&plan)),
            file_scans: Arc::new(FileScans::new(&plan)),
            partition_traffic: Arc::new(PartitionTraffic::new(&context, workers.len())),
            plan: Arc::new(plan),
            context,
            workers,
            peers: None,
            repairs: Repairs::default(),
            control: Arc::clone(control),
            metrics: Arc::clone(metrics),
            budget,
            recovery,
        }
    }

    /// The context of `worker`, before it knows what it restores.
    fn local(&self, worker: usize) -> Local {
        Local {
            plan: Arc::clone(&self.plan),
            context: self.context.clone(),
            mode: Mode::Transient,
            worker,
            workers: self.workers.clone(),
            control: Arc::clone(&self.control),
            metrics: Arc::clone(&self.metrics),
            budget: Arc::clone(&self.budget),
            file_scans: Arc::clone(&self.file_scans),
            partition_traffic: Arc::clone(&self.partition_traffic),
            probe: Default::default(),
            deliveries: Rc::default(),
            origins: Rc::new(Origins { repairs: self.repairs.clone(), ..Origins::default() }),
            left_out: Rc::default(),
            recorder: Rc::default(),
            ended: Rc::default(),
        }
    }
}

/// Runs one worker to its end. `step` gives each of its operators one turn.
pub fn work(worker: &mut Worker, process: &ProcessContext, step: &impl Fn(&mut Worker)) {
    let control = &process.control;
    let sources = Rc::new(Sources::new(&process.plan));
    let run = || {
        run(worker, process, &sources, step).unwrap_or_else(|error| control.fail(error));
        drop_all(worker);
    };

    // a panic is a bug; the other workers must be notified instead of waiting for this one
    if let Err(panic) = catch_unwind(AssertUnwindSafe(run)) {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        let suspect = lock(&sources.last_read).take();
        let after = match suspect.as_ref().map(|suspect| suspect.place.as_str()) {
            None | Some("") => String::new(),
            Some(place) => format!(", after it had read {place} and what follows"),
        };
        control.fail(Error::internal(format!("worker {} panicked: {text}{after}", worker.index())));
        if let Some(suspect) = suspect.filter(|_| !panic.is::<Abandoned>()) {
            control.set_suspect(suspect);
        }
        // timely continues stepping dataflows that are left until they end by themselves, which these would not
        if catch_unwind(AssertUnwindSafe(|| drop_all(worker))).is_err() {
            tracing::debug!("a dataflow that had panicked could not be dropped");
        }
    }
    if worker.index() == 0 {
        process.view_store.end();
    }
}

/// Builds the plan's dataflow on `worker`, and steps it until it has ended or the run has failed.
fn run(
    worker: &mut Worker,
    process: &ProcessContext,
    sources: &Rc<Sources>,
    step: &impl Fn(&mut Worker),
) -> Result<()> {
    let mut local = process.local(worker.index());
    join_groups(&local.plan);
    let mut options = StartOptions::default();
    match &process.recovery {
        Recovery::None if local.plan.copies.is_empty() => {}
        Recovery::None => {
            // No worker may write before the targets have been asked.
            let leader = local.clone();
            let check = move || refuse_occupied(&leader).map(|()| Beginning::default());
            if agree(worker, &local, check, step).is_none() {
                return Ok(());
            }
        }
        Recovery::Replay(replay) => {
            let checkpoints = Checkpoints::for_reading(replay.store.clone(), replay.beginning.clone());
            local.mode = Mode::Replay(Arc::new(checkpoints), Arc::clone(replay));
        }
        Recovery::Checkpoints(checkpoints) => {
            let Some(mode) = restore(worker, &local, checkpoints, step) else { return Ok(()) };
            local.mode = mode;
            options = checkpoints.start_options.clone();
        }
    }

    let mut backlog_channel = BacklogChannel::new(worker);
    let mut shared = Shared {
        sources: Rc::clone(sources),
        coordinator: None,
        view_store: Arc::clone(&process.view_store),
        shard_updates: Arc::clone(&process.shard_updates),
    };
    if local.worker == 0 {
        // A follower prepares its sources when it takes over.
        let prepared = match &local.mode {
            Mode::Durable(checkpoints) => prepare_sources(&local, checkpoints, &options)?,
            _ => PreparedSources::default(),
        };
        shared.coordinator = Some(Rc::new(Coordinator::new(&local.plan, Rc::clone(sources), options, prepared)));
    }
    let built =
        worker.dataflow::<Epoch, _, _>(|scope| build(scope, &local, &shared).map_err(|it| local.control.fail(it)));
    if let Some(peers) = &process.peers {
        // the last channel that timely makes for a dataflow is the one for the progress of its outermost scope
        peers.sum_progress_of(worker.peek_identifier() - 1);
    }
    if let Ok(replay_rounds) = built {
        rebuild_state(worker, &local, &replay_rounds, step);
    }

    let ticks_by_time = matches!(local.plan.settings.tick, Tick::Every(_));
    let mut unfinished = Some(0);
    while worker.has_dataflows() && !local.control.failed() {
        backlog_channel.iter_mut().for_each(|channel| channel.exchange(&sources.backlogs.peers));
        step(worker);
        // the metronome has no input, so timely does not tell it that an epoch is finished
        let reached = local.probe.with_frontier(|frontier| frontier.first().copied());
        if reached != unfinished && (ticks_by_time || reached.is_none()) {
            sources.early_tick.wake();
        }
        unfinished = reached;
    }

    match local.mode.checkpoints_to() {
        _ if local.control.failed() => {}
        Some(checkpoints) if local.worker == 0 => record_end(&local, checkpoints)?,
        Some(_) => {}
        None => sources.acknowledgements.run(|_| true),
    }
    Ok(())
}

/// Has worker 0 execute the start, and returns the mode in which the run goes on. `None` if it has failed, or its input had ended before.
fn restore(
    worker: &mut Worker,
    local: &Local,
    options: &CheckpointOptions,
    step: &impl Fn(&mut Worker),
) -> Option<Mode> {
    let CheckpointOptions { store, start_options, offload, maintenance } = options.clone();
    let isolate = start_options.isolate.clone();
    let (leader, leader_store) = (local.clone(), store.clone());
    let beginning = agree(worker, local, move || begin(&leader, &leader_store, &start_options), step);
    let beginning = beginning.filter(|beginning| !beginning.finished)?;

    expect_targets(&local.plan, &beginning);
    use_pins(&local.plan, &beginning.targets.pins);
    let own = Arc::new(Checkpoints { offload, isolate, maintenance, ..Checkpoints::for_reading(store, beginning) });
    let Some(role) = &own.beginning.follower else {
        local.control.set_generation(own.beginning.generation);
        local.control.handover().set_progress(Progress::Live);
        return Some(Mode::Durable(own));
    };

    local.recorder.begin(role.number, role.compared.clone());
    if local.worker == 0 {
        local.control.handover().set_progress(Progress::Restoring);
    }
    Some(Mode::Follower(own, Rc::default()))
}

/// Steps the dataflow until the restored rows, which are replayed in `rounds`, have passed through it, and reports the progress.
fn rebuild_state(worker: &mut Worker, local: &Local, rounds: &Range<Epoch>, step: &impl Fn(&mut Worker)) {
    let rebuilds = (0..local.plan.steps.len()).any(|id| local.plan.is_recomputed(id));
    let end = local.backfill().state_times(local.first_epoch()).end;
    let total = (rounds.end - rounds.start).max(1);
    let mut reached = 0;
    while reached < end && worker.has_dataflows() && !local.control.failed() {
        if rebuilds {
            let done = reached.saturating_sub(rounds.start).min(total - 1);
            local.metrics.set_startup(local.worker, Startup::Rebuilding { done, total });
        }
        step(worker);
        reached = local.probe.with_frontier(|frontier| frontier.first().copied()).unwrap_or(end);
    }
    if !local.control.failed() {
        local.metrics.finish_startup(local.worker);
    }
}

/// Runs `plan` on the calling thread, with one worker and without checkpoints. `after_turn` is called whenever the operators have had a
/// turn, and ends the run early by returning true or an error.
pub fn run_on_this_thread(
    plan: Plan,
    clock: &Arc<dyn Clock>,
    control: &Arc<RunControl>,
    metrics: &Arc<Metrics>,
    after_turn: &mut dyn FnMut() -> Result<bool>,
) -> Result<()> {
    let context = Context { embedded_broker: None, clock: Arc::clone(clock), workers: 1 };
    let budget = Budget::of(&plan.settings, 1, &Offload::default())?;
    let shared = ProcessContext::new(plan, context, 0..1, control, metrics, budget, Recovery::None);
    let after_turn = RefCell::new(after_turn);
    let step = |worker: &mut Worker| {
        worker.step_or_park(Some(TURN_INTERVAL));
        if !control.failed() {
            match after_turn.borrow_mut()() {
                Ok(true) => drop_all(worker),
                Ok(false) => {}
                Err(error) => control.fail(error),
            }
        }
    };
    // timely keeps its own time, and `execute_directly` itself cannot run work that borrows
    let timer = timely::execute_directly(|worker| worker.timer());
    let allocator = Allocator::Thread(Default::default());
    work(&mut Worker::new(WorkerConfig::default(), allocator, timer), &shared, &step);
    control.error().map_or(Ok(()), Err)
}

/// Drops all dataflows of `worker`.
fn drop_all(worker: &mut Worker) {
    for dataflow in worker.installed_dataflows() {
        worker.drop_dataflow(dataflow);
    }
}
