//! One worker: the loop that steps its dataflow until it ends.

use crate::process::io_thread::Offload;
use crate::context::checkpoints::{Checkpoints, Maintenance};
use crate::coordinator::manifest_builder::SplitNames;
use highwater_start::options::StartOptions;
use crate::startup::{agree, expect_targets, prepare_sources, record_end, use_pins};
use crate::dataflow::build;
use crate::context::local::Local;
use crate::process::handover::Progress;
use crate::handover::start::begin;
use highwater_mesh::Peers;
use crate::metrics::startup::Startup;
use crate::sink::groups::members::join_groups;
use crate::context::sink_threads::SinkThreads;
use crate::source::start_positions::StartPositions;
use highwater_checkpoint::store::Store;
use highwater_core::time::Epoch;
use highwater_plan::Tick;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use timely::worker::Worker;

/// The longest time that a worker sleeps. Messages, timers and a failure of the run wake it earlier.
pub const SLEEP_MAX: Duration = Duration::from_millis(200);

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

/// Builds the plan's dataflow on `worker` and steps it until it has ended or the run has failed. `step` gives each operator one
/// turn. With a checkpoint store the run begins from a checkpoint and takes new ones.
pub fn run(
    worker: &mut Worker,
    mut local: Local,
    kept: Option<CheckpointOptions>,
    peers: Option<&Peers>,
    step: &impl Fn(&mut Worker),
) {
    join_groups(&local.plan);
    if let Some(CheckpointOptions { store, start_options, offload, maintenance }) = kept {
        let Some(beginning) = agree(worker, &local, &store, &start_options, begin, step) else {
            return drop_all(worker);
        };
        if beginning.finished {
            return drop_all(worker);
        }
        if let Some(role) = &beginning.follower {
            local.recorder.begin(role.number, role.compared.clone());
            if worker.index() == 0 {
                local.control.handover().set_progress(Progress::Restoring);
            }
        } else {
            local.control.set_generation(beginning.generation);
            local.control.handover().set_progress(Progress::Live);
        }
        beginning.manifest.iter().for_each(|manifest| expect_targets(&local.plan, manifest));
        use_pins(&local.plan, &beginning.targets.pins);
        let mut checkpoints = Checkpoints {
            store,
            beginning,
            offload,
            threads: SinkThreads::default(),
            names: SplitNames::default(),
            isolate: start_options.isolate.clone(),
            maintenance,
            leftovers: None,
            starts: StartPositions::default(),
        };
        if worker.index() == 0
            && maintenance.follow
            && checkpoints.beginning.follower.is_none()
            && let Err(error) = prepare_sources(&local, &mut checkpoints, &start_options)
        {
            local.control.fail(error);
            return drop_all(worker);
        }
        local.checkpoints = Some(Arc::new(checkpoints));
    }
    if let Some(replay) = &local.replay {
        local.checkpoints = Some(Arc::new(replay.checkpoints()));
    }
    let built = worker.dataflow::<Epoch, _, _>(|scope| build(scope, &local).map_err(|error| local.control.fail(error)));
    if let Some(peers) = peers {
        // the last channel that timely makes for a dataflow is the one for the progress of its outermost scope
        peers.sum_progress_of(worker.peek_identifier() - 1);
    }
    if let Ok(replay_rounds) = built {
        rebuild_state(worker, &local, &replay_rounds, step);
    }
    let ticks_by_time = matches!(local.plan.settings.tick, Tick::Every(_));
    let mut unfinished = Some(0);
    while worker.has_dataflows() && !local.control.failed() {
        step(worker);
        // the metronome has no input, so timely does not tell it that an epoch is finished
        let reached = local.probe.with_frontier(|frontier| frontier.first().copied());
        if reached != unfinished && worker.index() == 0 && (ticks_by_time || reached.is_none()) {
            local.early_tick.wake();
        }
        unfinished = reached;
    }
    if !local.takes_checkpoints() && !local.control.failed() {
        local.acknowledgements.run(|_| true);
    }
    if let (Some(checkpoints), 0, false) = (&local.checkpoints, worker.index(), local.control.failed())
        && local.takes_checkpoints()
        && let Err(error) = record_end(checkpoints, local.ended.get())
    {
        local.control.fail(error);
    }
    drop_all(worker);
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

/// Drops all dataflows of `worker`.
pub fn drop_all(worker: &mut Worker) {
    for dataflow in worker.installed_dataflows() {
        worker.drop_dataflow(dataflow);
    }
}

/// Earlier data that a run builds on: checkpoints or recorded epochs.
#[derive(Clone)]
struct Recovery {
    /// The checkpoint store, to restore from and to add to.
    checkpoints: Option<CheckpointOptions>,
    /// Recorded epochs to replay.
    replay: Option<Arc<Replay>>,
}

/// Everything that the workers of one process share.
struct ProcessContext {
    plan: Arc<Plan>,
    context: Context,
    /// The numbers of this process's workers.
    workers: Range<usize>,
    /// `None` without a mesh.
    peers: Option<Peers>,
    control: Arc<RunControl>,
    metrics: Arc<Metrics>,
    budget: Arc<Budget>,
    view_store: Arc<ViewStore>,
    file_scans: Arc<source::file_scans::FileScans>,
    recovery: Recovery,
}

/// Runs `plan` on the calling thread, with one worker and without checkpoints. `after_turn` is called whenever the operators have had a
/// turn, and ends the run early by returning true or an error.
fn run_on_this_thread(
    plan: Plan,
    clock: &Arc<dyn Clock>,
    control: &Arc<RunControl>,
    metrics: &Arc<Metrics>,
    after_turn: &mut dyn FnMut() -> Result<bool>,
) -> Result<()> {
    let shared = ProcessContext {
        context: Context { embedded_broker: None, clock: Arc::clone(clock), workers: 1 },
        workers: 0..1,
        file_scans: Arc::new(source::file_scans::FileScans::new(&plan)),
        peers: None,
        control: Arc::clone(control),
        metrics: Arc::clone(metrics),
        budget: Budget::of(&plan.settings, 1, &Offload::default())?,
        view_store: Arc::new(ViewStore::of(&plan, true)),
        recovery: Recovery { checkpoints: None, replay: None },
        plan: Arc::new(plan),
    };
    let after_turn = RefCell::new(after_turn);
    let step = |worker: &mut timely::worker::Worker| {
        worker.step_or_park(Some(CHECK_INTERVAL));
        if !control.failed() {
            match after_turn.borrow_mut()() {
                Ok(true) => worker::drop_all(worker),
                Ok(false) => {}
                Err(error) => control.fail(error),
            }
        }
    };
    // timely keeps its own time, and `execute_directly` itself cannot run work that borrows
    let timer = timely::execute_directly(|worker| worker.timer());
    let allocator = Allocator::Thread(Default::default());
    work(&mut timely::worker::Worker::new(WorkerConfig::default(), allocator, timer), &shared, &step);
    control.error().map_or(Ok(()), Err)
}

/// Runs one worker to its end. `step` gives each of its operators one turn.
fn work(worker: &mut timely::worker::Worker, shared: &ProcessContext, step: &impl Fn(&mut timely::worker::Worker)) {
    let ProcessContext {
        plan,
        context,
        workers,
        peers,
        control,
        metrics,
        budget,
        view_store,
        file_scans,
        recovery: Recovery { checkpoints: kept, replay },
    } = shared;
    let last_read = LastRead::default();
    let local = Local {
        plan: Arc::clone(plan),
        context: context.clone(),
        control: Arc::clone(control),
        metrics: Arc::clone(metrics),
        budget: Arc::clone(budget),
        probe: Handle::new(),
        early_tick: Rc::default(),
        behind: Rc::default(),
        backlogs: Rc::default(),
        lookup_room: Rc::default(),
        async_busy_time: Rc::default(),
        locators: Rc::default(),
        left_out: Rc::default(),
        workers: workers.clone(),
        worker: worker.index(),
        checkpoints: None,
        replay: replay.clone(),
        view_store: Arc::clone(view_store),
        committed: Rc::default(),
        acknowledgements: Rc::default(),
        snapshots: Rc::default(),
        rounds: Rc::default(),
        absent: Rc::default(),
        bootstrap: Rc::default(),
        file_scans: Arc::clone(file_scans),
        last_reports: Rc::default(),
        partial_epochs: Rc::default(),
        logs: Rc::new(source::logs::Logs::new(plan)),
        last_read: Arc::clone(&last_read),
        ended: Rc::default(),
        recorder: Rc::default(),
        following: Rc::default(),
    };
    // a panic is a bug; the other workers must be notified instead of waiting for this one
    if let Err(panic) =
        catch_unwind(AssertUnwindSafe(|| worker::run(worker, local, kept.clone(), peers.as_ref(), step)))
    {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        let suspect = last_read.lock().unwrap_or_else(PoisonError::into_inner).take();
        let after = match suspect.as_ref().map(|suspect| suspect.place.as_str()) {
            None | Some("") => String::new(),
            Some(place) => format!(", after it had read {place} and what follows"),
        };
        control.fail(Error::internal(format!("worker {} panicked: {text}{after}", worker.index())));
        if let Some(suspect) = suspect.filter(|_| !panic.is::<Abandoned>()) {
            control.set_suspect(suspect);
        }
        // timely continues stepping dataflows that are left until they end by themselves, which these would not
        if catch_unwind(AssertUnwindSafe(|| worker::drop_all(worker))).is_err() {
            tracing::debug!("a dataflow that had panicked could not be dropped");
        }
    }
    if worker.index() == 0 {
        view_store.end();
    }
}
