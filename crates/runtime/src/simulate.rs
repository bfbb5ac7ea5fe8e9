//! Runs a pipeline step by step, for simulations. The workers are the real ones, but only one moves at a time, and the driver
//! chooses which.
//!
//! Each worker is a thread that waits for the *permit*, makes one step and hands the permit back. A simulated store or
//! broker can also hand it back in the middle of a step, by [`yield_now`]. So other workers, even of other generations,
//! can move between any two requests of a step. If the clock is advanced only by the driver, and background work is
//! done inline, everything that happens follows from the driver's choices.

use crate::metrics::Metrics;
use crate::process::budget::Budget;
use crate::process::control::RunControl;
use crate::process::io_thread::Offload;
use crate::run::Environment;
use crate::worker::{ProcessContext, work};
use crossbeam_channel::{Receiver, Sender, bounded};
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::Plan;
use std::cell::RefCell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use timely::communication::{WorkerGuards, initialize_from};
use timely::worker::Worker;
use timely::{CommunicationConfig, WorkerConfig};

/// A run whose workers are stepped by a driver. If it is dropped they end where they are, as if killed.
pub struct Simulated {
    control: Arc<RunControl>,
    metrics: Arc<Metrics>,
    handles: Vec<WorkerHandle>,
    guards: Option<WorkerGuards<()>>,
}

/// The driver's side of a worker.
struct WorkerHandle {
    go: Option<Sender<()>>,
    back: Receiver<()>,
}

/// The worker's side; see [`WorkerHandle`].
struct StepPermit {
    go: Receiver<()>,
    back: Sender<()>,
    /// True if the driver will not let this worker move again.
    killed: bool,
}

thread_local! {
    static PERMIT: RefCell<Option<StepPermit>> = const { RefCell::new(None) };
}

/// Hands the permit back in the middle of a step and waits for it. False once the run was killed: then the caller must
/// not continue with its request. On a thread that is no simulated worker it returns true at once.
pub fn yield_now() -> bool {
    PERMIT.with_borrow_mut(|permit| {
        let Some(permit) = permit else { return true };
        if !permit.killed {
            permit.killed = permit.back.send(()).is_err() || permit.go.recv().is_err();
        }
        !permit.killed
    })
}

impl Simulated {
    /// Prepares a run of `plan` on this number of workers. Nothing moves yet. The environment must have background work done
    /// inline.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a plan that cannot run, or an environment with threads.
    pub fn new(plan: Plan, workers: usize, environment: Environment) -> Result<Self> {
        plan.check()?;
        if workers == 0 || matches!(environment.offload, Offload::Threads) {
            return Err(Error::invalid("a simulation has workers, and no threads beside them"));
        }
        let control = Arc::new(RunControl::default());
        let clock = Arc::clone(&environment.clock);
        let metrics = Arc::new(Metrics::new(&plan, 0, workers, Arc::clone(&clock)));
        let context = Context { embedded_broker: environment.embedded_broker.clone(), clock, workers };
        let budget = Budget::of(&plan.settings, workers, &environment.offload)?;
        let recovery = environment.recovery(&plan)?;
        let communication =
            if workers == 1 { CommunicationConfig::Thread } else { CommunicationConfig::Process(workers) };
        let (builders, others) = communication.try_build().map_err(Error::internal)?;
        let (mut handles, mut permits) = (Vec::new(), Vec::new());
        for _ in 0..workers {
            let ((go, resumed), (back, yielded)) = (bounded(0), bounded(1));
            handles.push(WorkerHandle { go: Some(go), back: yielded });
            permits.push(Some(StepPermit { go: resumed, back, killed: false }));
        }
        let permits = Mutex::new(permits);
        let shared = ProcessContext::new(plan, context, 0..workers, &control, &metrics, budget, recovery);
        let guards = initialize_from(builders, others, move |allocator| {
            // without a clock timely activates operators at once, even if they asked for a later time
            let mut worker = Worker::new(WorkerConfig::default(), allocator, None);
            let mut permits = permits.lock().unwrap_or_else(PoisonError::into_inner);
            let mut permit = permits[worker.index()].take().expect("each worker takes its own");
            drop(permits);
            permit.killed = permit.go.recv().is_err();
            PERMIT.set(Some(permit));
            let step = |worker: &mut Worker| {
                if yield_now() {
                    worker.step();
                }
            };
            work(&mut worker, &shared, &step);
            drop(worker);
            PERMIT.set(None);
        });
        Ok(Simulated { control, metrics, handles, guards: Some(guards.map_err(Error::internal)?) })
    }

    /// Makes the run the [follower](crate::handover) with this `number`, before its first step.
    pub fn follow(&self, number: u64) {
        self.control.handover().follow(number);
    }

    /// The run's first error and its stop requests. A driver can also stop the run by it.
    pub fn control(&self) -> Arc<RunControl> {
        Arc::clone(&self.control)
    }

    /// The first epoch that is not complete. Every sink has taken all rows of the epochs before it.
    pub fn complete(&self) -> Epoch {
        self.metrics.epochs_finished.load(Relaxed)
    }

    /// The epoch of this run's last checkpoint, even if it was not written because nothing had changed.
    pub fn checkpoint(&self) -> Option<Epoch> {
        self.metrics.last_checkpoint()
    }

    /// Number of workers.
    pub fn workers(&self) -> usize {
        self.handles.len()
    }

    /// True when all workers have ended.
    pub fn finished(&self) -> bool {
        self.handles.iter().all(|handle| handle.go.is_none())
    }

    /// Moves `worker` to the end of its step, or to the next [`yield_now`]. False if it has ended.
    pub fn step(&mut self, worker: usize) -> bool {
        let handle = &mut self.handles[worker];
        let moved = handle.go.as_ref().is_some_and(|go| go.send(()).is_ok()) && handle.back.recv().is_ok();
        if !moved {
            handle.go = None;
        }
        moved
    }

    /// Ends all workers where they are: [`yield_now`] returns false for whatever they still do.
    pub fn kill(&mut self) {
        self.control.fail(Error::internal("killed by the simulation"));
        for handle in &mut self.handles {
            // one worker after the other, so that the order in which things are dropped is always the same
            handle.go = None;
            while handle.back.recv().is_ok() {}
        }
        if let Some(guards) = self.guards.take() {
            // a worker's panic is reported as the run's error already
            drop(guards.join());
        }
    }
}

impl Drop for Simulated {
    fn drop(&mut self) {
        self.kill();
    }
}
