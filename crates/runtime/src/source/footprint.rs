//! Backpressure by memory: the sources of a process share the part of its budget that is for rows in flight.
//!
//! Steps spill only between epochs, so an epoch must not bring more state than fits. The encoded size of its rows says little about that:
//! a key of 8 bytes takes over 100 in a join. A row's footprint is therefore its decoded size and an allowance for each keyed step behind it.

use crate::context::local::Local;
use crate::metrics::StepCounters;
use crate::process::budget::{Budget, ROW_OVERHEAD, Reservation};
use highwater_core::batch::{Batch, bytes_of};
use highwater_core::time::Epoch;
use highwater_plan::{StepId, upstream};
use std::collections::VecDeque;
use std::sync::Arc;

/// A step on disk only sorts the rows of an epoch, and works faster with large epochs.
const SPILLED_ROW_OVERHEAD: u64 = 64;

/// Limit for a row's overhead in all steps together: few rows bring a new key to many steps.
const ROW_OVERHEAD_MAX: u64 = 4 * ROW_OVERHEAD;

/// The footprint of one turn, after which the steps can report what the rows have really taken.
const TURN_BYTES: u64 = 4 << 20;

/// Estimates the footprints of the rows of one source.
pub(crate) struct Estimator {
    keyed_steps: Vec<Arc<StepCounters>>,
}

impl Estimator {
    pub fn new(source: StepId, local: &Local) -> Self {
        let steps = &local.plan.steps;
        let is_keyed = |id: &StepId| {
            let step = &steps[*id];
            let is_routed = step.inputs.iter().any(|input| !input.route.key().is_empty());
            step.action.over_collections() || (step.has_state() && is_routed)
        };
        let is_behind = |id: &StepId| upstream(steps, *id, |step| &step.inputs).any(|from| from == source);
        let keyed = (0..steps.len()).filter(is_keyed).filter(is_behind);
        Estimator { keyed_steps: keyed.map(|id| local.counters(id)).collect() }
    }

    /// The memory that `rows` may take until their epoch is finished, in bytes.
    pub fn footprint(&self, rows: &Batch) -> u64 {
        let of_step = |step: &Arc<StepCounters>| if step.has_spilled() { SPILLED_ROW_OVERHEAD } else { ROW_OVERHEAD };
        let overhead = self.keyed_steps.iter().map(of_step).sum::<u64>().min(ROW_OVERHEAD_MAX);
        bytes_of([rows]) as u64 + rows.num_rows() as u64 * overhead
    }
}

/// The footprint of the rows that one source has in flight on one worker.
pub(super) struct Footprint {
    estimator: Estimator,
    budget: Arc<Budget>,
    reservation: Reservation,
    /// The bytes of each epoch that is not finished.
    epochs: VecDeque<(Epoch, u64)>,
    of_turn: u64,
}

impl Footprint {
    /// `None` without a memory limit.
    pub fn new(source: StepId, local: &Local) -> Option<Self> {
        local.budget.bytes().map(|_| Footprint {
            estimator: Estimator::new(source, local),
            budget: Arc::clone(&local.budget),
            reservation: local.budget.in_flight.reserve(),
            epochs: VecDeque::new(),
            of_turn: 0,
        })
    }

    fn bytes(&self) -> u64 {
        self.epochs.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Adds `rows` to the open `epoch`.
    pub fn record(&mut self, epoch: Epoch, rows: &Batch) {
        let bytes = self.estimator.footprint(rows);
        match self.epochs.back_mut() {
            Some((last, sum)) if *last == epoch => *sum += bytes,
            _ => self.epochs.push_back((epoch, bytes)),
        }
        self.of_turn += bytes;
        self.budget.admit(bytes);
        self.reservation.resize(self.bytes() as usize);
    }

    /// Begins a turn, and releases the epochs that have finished since the last one.
    pub fn update(&mut self, local: &Local) {
        self.epochs.retain(|(epoch, _)| local.probe.less_equal(epoch));
        self.of_turn = 0;
        self.reservation.resize(self.bytes() as usize);
    }

    /// True if the other operators should get their turn.
    pub fn is_turn_over(&self) -> bool {
        self.of_turn >= TURN_BYTES
    }

    /// True if the open `epoch` should end. With half of the pool left, the next one is read while it is finished.
    pub fn is_full(&self, epoch: Epoch) -> bool {
        let Budget { in_flight, growth, .. } = self.budget.as_ref();
        let has_rows = self.epochs.back().is_some_and(|(last, _)| *last == epoch);
        has_rows && (in_flight.used() > in_flight.limit() / 2 || growth.free() == 0)
    }

    /// True if the source has to wait for an epoch to finish. It can always have some rows in flight, so that no other source starves it.
    pub fn must_wait(&self) -> bool {
        let is_pool_full = self.budget.in_flight.free() == 0 && self.bytes() > self.reservation.fair_share() / 4;
        is_pool_full || (self.budget.growth.free() == 0 && !self.epochs.is_empty())
    }
}
