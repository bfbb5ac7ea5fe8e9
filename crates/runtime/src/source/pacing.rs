//! Backpressure: limits a source's in-flight rows to what the external functions downstream process in about [`TARGET`].
//!
//! A source's budget is in bytes. Before a model or a service that is hours of calls, and until they have returned no epoch ends: there is no
//! checkpoint and no stop. So a source divides the time that those steps have spent on its worker by the rows whose epochs are finished.
//! That holds whatever filters, aggregates and exchanges lie between.
//!
//! A vectorized call may take a [fixed time](fixed_cost) whatever its size. Smaller batches would then only lower the throughput.

mod fixed_cost;

use crate::context::local::Local;
use crate::process::io_thread::Offload;
use crate::steps::async_calls::{BusyTimes, ROUNDS_MIN, TARGET};
use fixed_cost::{Calls, FixedCost};
use highwater_core::time::Epoch;
use highwater_plan::{Action, StepId, Tick, upstream};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The rows in flight at the start, unless a function is asynchronous and so declared as slow. Tiny epochs would make rows late that are in
/// time without a function.
const FIRST_ROWS: usize = 4096;

/// Limit for the factor by which the rows in flight grow with an epoch.
const GROWTH_MAX: usize = 8;

/// The adaptive limit of in-flight rows of one source on one worker.
pub(super) struct Pacer {
    /// The steps behind the source that run external code.
    steps: Vec<StepId>,
    async_busy_times: Rc<BusyTimes>,
    target: Duration,
    rows_min: usize,
    /// The number of rows that may be in flight.
    allowed: usize,
    /// The epochs that are not finished.
    in_flight: VecDeque<EpochRows>,
    fixed_cost: FixedCost,
    /// The time in those steps until the last finished epoch.
    spent: Duration,
    /// Exponentially decayed sums of rows and busy seconds, with a half-life of one update.
    recent: (f64, f64),
}

/// The rows that a source has read in one epoch.
struct EpochRows {
    epoch: Epoch,
    rows: usize,
    largest_batch: usize,
}

impl Pacer {
    /// None if `source` has no such steps behind it, or if its epochs do not end by real time.
    pub fn new(source: StepId, async_busy_times: &Rc<BusyTimes>, local: &Local) -> Option<Self> {
        let plan = &local.plan;
        let (Tick::Every(tick), Offload::Threads) = (plan.settings.tick, &local.budget.offload) else { return None };
        let is_behind = |id: &StepId| upstream(&plan.steps, *id, |step| &step.inputs).any(|from| from == source);
        let steps = (0..plan.steps.len()).filter(|id| plan.steps[*id].action.runs_external_code()).filter(is_behind);
        let steps: Vec<StepId> = steps.collect();
        let rows_min = ROUNDS_MIN * steps.iter().map(|id| plan.steps[*id].action.concurrency().unwrap_or(1)).max()?;
        let is_slow = steps.iter().any(|id| plan.steps[*id].action.concurrency().is_some());
        Some(Pacer {
            steps,
            async_busy_times: Rc::clone(async_busy_times),
            target: TARGET.max(2 * tick),
            rows_min,
            allowed: if is_slow { rows_min } else { FIRST_ROWS },
            in_flight: VecDeque::new(),
            fixed_cost: FixedCost::default(),
            spent: Duration::ZERO,
            recent: (0.0, 0.0),
        })
    }

    /// The number of rows that the next batch may have. Several are in flight, so that calls go on while an epoch ends.
    pub fn room(&self) -> usize {
        let in_flight: usize = self.in_flight.iter().map(|read| read.rows).sum();
        self.allowed.saturating_sub(in_flight).min(self.allowed / ROUNDS_MIN)
    }

    /// True if the open `epoch` should end.
    pub fn is_full(&self, epoch: Epoch) -> bool {
        self.in_flight.back().is_some_and(|last| last.epoch == epoch && last.rows >= self.allowed / 2)
    }

    pub fn record(&mut self, epoch: Epoch, rows: usize) {
        match self.in_flight.back_mut() {
            Some(last) if last.epoch == epoch => {
                last.rows += rows;
                last.largest_batch = last.largest_batch.max(rows);
            }
            _ => self.in_flight.push_back(EpochRows { epoch, rows, largest_batch: rows }),
        }
    }

    /// Updates the throughput estimate and the limit of in-flight rows from the epochs completed since the last call.
    pub fn update(&mut self, local: &Local) {
        let mut finished = 0;
        let mut largest_batch = 0;
        while let Some(read) = self.in_flight.pop_front_if(|read| !local.probe.less_equal(&read.epoch)) {
            finished += read.rows;
            largest_batch = largest_batch.max(read.largest_batch);
        }
        if finished == 0 {
            return;
        }
        let time_in = |id: &StepId| match &local.plan.steps[*id].action {
            action @ Action::Transform(_) if action.concurrency().is_some() => {
                self.async_busy_times.borrow().get(id).copied().unwrap_or_default()
            }
            _ => local.counters(*id).busy_time(),
        };
        let spent: Duration = self.steps.iter().map(time_in).sum();
        let seconds = spent.saturating_sub(std::mem::replace(&mut self.spent, spent)).as_secs_f64();
        self.recent = (self.recent.0 / 2.0 + finished as f64, self.recent.1 / 2.0 + seconds);
        let affordable = (self.recent.0 / self.recent.1 * self.target.as_secs_f64()) as usize;
        let efficient = self.fixed_cost.update(self.synchronous_calls(local)) * (largest_batch * ROUNDS_MIN) as f64;
        let affordable = affordable.max(efficient as usize);
        // few rows that were cheap say little about many
        let proven = self.allowed.max(finished.saturating_mul(2 * GROWTH_MAX));
        self.allowed = affordable.min(proven).min(self.allowed.saturating_mul(GROWTH_MAX)).max(self.rows_min);
    }

    /// The calls so far of the steps that the worker waits for. Those of the others overlap.
    fn synchronous_calls(&self, local: &Local) -> Calls {
        let mut calls = Calls::default();
        for id in self.steps.iter().filter(|id| local.plan.steps[**id].action.concurrency().is_none()) {
            let counters = local.counters(*id);
            let (batches, rows) = counters.input();
            calls.batches += batches;
            calls.rows += rows;
            calls.time += counters.busy_time();
        }
        calls
    }
}
