//! One worker: the loop that steps its dataflow until it ends.

use super::io_thread::Offload;
use crate::checkpointing::restore_point::{Checkpoints, Maintenance, SplitNames};
use crate::checkpointing::start_options::StartOptions;
use crate::checkpointing::startup::{agree, expect_targets, prepare_sources, record_end, use_pins};
use crate::dataflow::build;
use crate::dataflow::local::Local;
use crate::handover::control::Progress;
use crate::handover::start::begin;
use crate::mesh::Peers;
use crate::metrics::startup::Startup;
use crate::sink::groups::members::join_groups;
use crate::sink::threads::SinkThreads;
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
