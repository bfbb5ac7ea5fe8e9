//! Starts the workers of a run in this process, and waits for their end.

use crate::context::checkpoints::Maintenance;
use crate::context::replay::Replay;
use crate::materialized::view_store::ViewStore;
use crate::metrics::{Metrics, Snapshot};
use crate::process::budget::Budget;
use crate::process::control::RunControl;
use crate::process::handover::give_up;
use crate::process::io_thread::Offload;
use crate::process::memory::Watchdog;
use crate::source::acknowledgements::refuse_open_files;
use crate::views::Views;
use crate::worker::{CheckpointOptions, ProcessContext, Recovery, SLEEP_MAX, work};
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch};
use highwater_mesh::{Guard, Mesh, Peers};
use highwater_plan::Plan;
use highwater_plan::views::ViewPlanner;
use highwater_start::StartOptions;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use timely::communication::WorkerGuards;
use timely::{CommunicationConfig, WorkerConfig};

/// Interval at which failures, stop requests and counters are exchanged with the other processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The threads and processes that run a plan.
pub enum Workers {
    /// This number of threads, all in this process.
    Threads(usize),
    /// Threads of this process and of others, which are connected already.
    Mesh(Mesh),
}

/// A running pipeline, as far as it runs in this process.
pub struct Running {
    control: Arc<RunControl>,
    metrics: Arc<Metrics>,
    view_store: Arc<ViewStore>,
    view_planner: Option<&'static dyn ViewPlanner>,
    clock: Arc<dyn Clock>,
    budget: Arc<Budget>,
    workers: WorkerGuards<()>,
    others: Option<RemoteProcesses>,
    _watchdog: Option<Watchdog>,
}

/// The connections to the other processes of a run, and the thread that watches them.
struct RemoteProcesses {
    process: usize,
    peers: Peers,
    guard: Guard,
    watching: Arc<AtomicBool>,
    watcher: JoinHandle<()>,
}

/// Starts `plan`. `embedded_broker` is the address of the broker called `embedded`.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a plan that cannot run. Later failures are returned by
/// [`Running::wait`].
pub fn start(plan: Plan, workers: Workers, embedded_broker: Option<String>, clock: Arc<dyn Clock>) -> Result<Running> {
    start_with(plan, workers, Environment { embedded_broker, ..Environment::new(clock) })
}

/// The environment of a run: clock, checkpoint store, threads for background work.
pub struct Environment {
    /// The address of the broker called `embedded`.
    pub embedded_broker: Option<String>,
    /// The clock of the whole run; there is no other source of time.
    pub clock: Arc<dyn Clock>,
    /// The checkpoint store to use instead of the one that the plan names.
    pub store: Option<Store>,
    /// The checkpoint to begin from, and what may be dropped for it.
    pub start_options: StartOptions,
    /// Runs background work, such as writing checkpoints, outside the workers.
    pub offload: Offload,
    /// Recorded epochs to replay instead of reading new input: see [`replay::start`](crate::replay::start).
    pub replay: Option<Arc<Replay>>,
    /// Maintenance of committed checkpoints: folding and sweeping.
    pub maintenance: Maintenance,
}

impl Environment {
    /// Defaults for everything but the clock.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (start_options, offload, maintenance) =
            (StartOptions::default(), Offload::default(), Maintenance::default());
        Environment { embedded_broker: None, clock, store: None, start_options, offload, replay: None, maintenance }
    }

    /// Opens the checkpoint store of `plan`. A replay has none.
    pub(crate) fn recovery(self, plan: &Plan) -> Result<Recovery> {
        let Environment { store, start_options, offload, maintenance, replay, .. } = self;
        let store = match (replay, store, &plan.settings.checkpoint_store) {
            (Some(replay), ..) => return Ok(Recovery::Replay(replay)),
            (None, Some(store), _) => store,
            (None, None, Some(location)) => Store::open(location, &plan.settings.name)?,
            (None, None, None) => return refuse_open_files(plan).map(|()| Recovery::None),
        };
        Ok(Recovery::Checkpoints(Box::new(CheckpointOptions { store, start_options, offload, maintenance })))
    }
}

/// Starts `plan` in the given environment.
///
/// # Errors
/// As [`start`], and if the store of checkpoints cannot be opened.
pub fn start_with(plan: Plan, workers: Workers, environment: Environment) -> Result<Running> {
    launch(plan, workers, environment, RunControl::default())
}

/// Starts `plan` as the [follower](crate::handover) with this `number` of the generation that is running in its checkpoint store.
///
/// # Errors
/// As [`start_with`], and if the plan has no checkpoints.
pub fn start_follower(plan: Plan, workers: Workers, environment: Environment, number: u64) -> Result<Running> {
    if plan.settings.checkpoint_store.is_none() && environment.store.is_none() {
        return Err(give_up("the pipeline has no checkpoints"));
    }
    let control = RunControl::default();
    control.handover().follow(number);
    launch(plan, workers, environment, control)
}

fn launch(plan: Plan, workers: Workers, environment: Environment, control: RunControl) -> Result<Running> {
    plan.check()?;
    let (embedded_broker, clock) = (environment.embedded_broker.clone(), Arc::clone(&environment.clock));
    let control = Arc::new(control);
    let (first, count) = match &workers {
        Workers::Threads(threads) => (0, *threads),
        Workers::Mesh(mesh) => {
            let (process, _, threads) = mesh.place();
            (process * threads, threads)
        }
    };
    let budget = Budget::of(&plan.settings, count, &environment.offload)?;
    let repairs = environment.start_options.repairs.clone();
    repairs.check(&plan)?;
    let recovery = environment.recovery(&plan)?;
    let metrics = Arc::new(Metrics::new(&plan, first, count, Arc::clone(&clock)));
    if let Recovery::Checkpoints(options) = &recovery {
        metrics.store_latency.get_or_init(|| options.store.latency());
    }
    let watch = |limit| Watchdog::start(limit, &plan, count.max(1), &budget, &control, &metrics);
    let watchdog = plan.settings.memory_limit.map(watch).transpose()?.or_else(|| Watchdog::without_limit(count.max(1)));
    let view_planner = plan.view_planner;

    let (builders, local, all, others) = match workers {
        Workers::Threads(0) => return Err(Error::invalid("a pipeline needs at least one worker")),
        Workers::Threads(threads) => {
            let communication =
                if threads == 1 { CommunicationConfig::Thread } else { CommunicationConfig::Process(threads) };
            let (builders, _) = communication.try_build().map_err(Error::internal)?;
            (builders, 0..threads, threads, None)
        }
        Workers::Mesh(mesh) => {
            let (process, processes, threads) = mesh.place();
            let (builders, guard, peers) = mesh.into_parts()?;
            let others = RemoteProcesses::watch(process, peers, guard, &control, &metrics)?;
            (builders, process * threads..(process + 1) * threads, processes * threads, Some(others))
        }
    };

    let context = Context { embedded_broker, clock: Arc::clone(&clock), workers: all };
    let mut shared = ProcessContext::new(plan, context, local, &control, &metrics, Arc::clone(&budget), recovery);
    shared.peers = others.as_ref().map(|others| others.peers.clone());
    shared.repairs = repairs;
    let view_store = Arc::clone(&shared.view_store);
    let work = move |worker: &mut timely::worker::Worker| {
        let step = |worker: &mut timely::worker::Worker| {
            worker.step_or_park(Some(SLEEP_MAX));
        };
        shared.control.unpark_when_ending();
        work(worker, &shared, &step);
        shared.control.set_ending();
    };
    let workers = timely::execute::execute_from(builders, Box::new(()), WorkerConfig::default(), work)
        .map_err(Error::internal)?;
    Ok(Running { control, metrics, view_store, view_planner, clock, budget, workers, others, _watchdog: watchdog })
}

impl RemoteProcesses {
    /// Starts the thread that passes on failures and stop requests in both directions, and sends this process's counters to the
    /// others.
    fn watch(
        process: usize,
        peers: Peers,
        guard: Guard,
        control: &Arc<RunControl>,
        metrics: &Arc<Metrics>,
    ) -> Result<Self> {
        let watching = Arc::new(AtomicBool::new(true));
        let (on, control, metrics, watched_peers) =
            (Arc::clone(&watching), Arc::clone(control), Arc::clone(metrics), peers.clone());
        let watch = move || {
            watched_peers.unpark_on_change(std::thread::current());
            let mut stop_sent = false;
            while on.load(Ordering::Acquire) {
                watched_peers.share(metrics.share());
                if let Some(failure) = watched_peers.failure() {
                    control.fail(failure);
                } else if let Some(error) = control.error() {
                    watched_peers.send_failure(&error);
                }
                if watched_peers.stop_requested() {
                    control.stop();
                } else if control.stopping() && !stop_sent {
                    stop_sent = true;
                    watched_peers.request_stop();
                }
                std::thread::park_timeout(CHECK_INTERVAL);
            }
        };
        let watcher = std::thread::Builder::new().name("peers".into()).spawn(watch);
        let watcher = watcher.map_err(|error| {
            Error::unavailable("cannot start the thread that watches the other processes").caused_by(error)
        })?;
        Ok(RemoteProcesses { process, peers, guard, watching, watcher })
    }
}

impl Running {
    /// The counters of all processes as they are now.
    pub fn snapshot(&self) -> Snapshot {
        let mut shares = self.others.as_ref().map(|others| others.peers.shared()).unwrap_or_default();
        if let Some(others) = &self.others {
            shares[others.process].clear(); // its own counters are newer than its last report
        }
        self.metrics.snapshot(&shares)
    }

    /// The epochs that have begun and are not finished; the last one is open. Known in the process with worker 0.
    pub fn open_epochs(&self) -> Range<Epoch> {
        self.metrics.epochs_finished.load(Ordering::Relaxed)..self.metrics.epochs_opened.load(Ordering::Relaxed)
    }

    /// The counters of this process.
    pub fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.metrics)
    }

    /// A handle by which another thread can stop the run.
    pub fn control(&self) -> Arc<RunControl> {
        Arc::clone(&self.control)
    }

    /// The materialized views, which can be queried during the run and after its end. Only the process with worker 0 can answer
    /// queries.
    pub fn views(&self) -> Views {
        Views::new(
            Arc::clone(&self.view_store),
            Arc::clone(&self.control),
            Arc::clone(&self.clock),
            self.view_planner,
            Arc::clone(&self.budget),
        )
    }

    /// The connections to the other processes, if there are any.
    pub fn peers(&self) -> Option<Peers> {
        self.others.as_ref().map(|others| others.peers.clone())
    }

    /// True when the run is over in this process.
    pub fn finished(&self) -> bool {
        self.abandoned() || self.workers.guards().iter().all(JoinHandle::is_finished)
    }

    /// True if the workers are not waited for: beyond the memory limit one may keep allocating until the kernel kills
    /// the process, and the error has to be reported first. Where there are other processes, those report it.
    fn abandoned(&self) -> bool {
        self.control.out_of_memory() && self.others.is_none()
    }

    /// Waits for the end of the run. Returns the last counters, and the error if the run failed.
    ///
    /// # Errors
    /// The first error, on whichever process it happened.
    pub fn wait(self) -> (Snapshot, Result<()>) {
        let abandoned = self.abandoned();
        let Running { control, metrics, workers, others, .. } = self;
        if abandoned {
            // dropping them would join them; they end by themselves, as the run has failed
            std::mem::forget(workers);
        } else {
            workers.join().into_iter().filter_map(Result::err).for_each(|text| control.fail(Error::internal(text)));
        }
        let mut shares = Vec::new();
        if let Some(others) = others {
            others.watching.store(false, Ordering::Release);
            others.watcher.thread().unpark();
            if others.watcher.join().is_err() {
                control.fail(Error::internal("the thread that watches the other processes panicked"));
            }
            others.peers.share(metrics.share());
            if let Some(error) = control.error() {
                others.peers.send_failure(&error);
            }
            if let Err(error) = others.guard.release() {
                control.fail(error);
            }
            shares = others.peers.shared();
            shares[others.process].clear();
        }
        (metrics.snapshot(&shares), control.error().map_or(Ok(()), Err))
    }
}
