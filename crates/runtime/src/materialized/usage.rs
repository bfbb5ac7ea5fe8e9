//! Counts the memory and the disk space of a view, in the budget and in the metrics.
//!
//! Layers and indexes count until they are dropped, so those that only a reader's snapshot still holds count, too.

use crate::metrics::{StateGauge, StepCounters};
use crate::process::budget::{Budget, Reservation};
use highwater_core::error::poison::lock;
use std::sync::{Arc, Mutex};

/// The sizes of a layer, an index or a whole view, in bytes.
#[derive(Clone, Copy, Default)]
pub struct Sizes {
    /// Memory that spilling would free.
    pub state: usize,
    /// Memory that spilled data still needs.
    pub filters: usize,
    /// Disk space.
    pub disk: usize,
}

/// The account of one view.
pub struct Usage {
    /// The budget of the process.
    pub budget: Arc<Budget>,
    totals: Mutex<Totals>,
}

struct Totals {
    sizes: Sizes,
    state: Reservation,
    filters: Reservation,
    gauge: StateGauge,
}

/// A part of a view's [`Usage`], which is released when it is dropped.
pub struct Charge {
    usage: Arc<Usage>,
    /// The bytes that it counts.
    pub sizes: Sizes,
}

impl Usage {
    /// An empty account that reports to `counters`.
    pub fn new(budget: &Arc<Budget>, counters: &Arc<StepCounters>) -> Arc<Self> {
        let totals = Totals {
            sizes: Sizes::default(),
            state: budget.state.reserve(),
            filters: budget.filters.reserve(),
            gauge: StateGauge::new(Arc::clone(counters)),
        };
        Arc::new(Usage { budget: Arc::clone(budget), totals: Mutex::new(totals) })
    }

    /// Counts `sizes`.
    pub fn charge(self: &Arc<Self>, sizes: Sizes) -> Charge {
        self.update(sizes, usize::saturating_add);
        Charge { usage: Arc::clone(self), sizes }
    }

    /// The bytes that views have to spill if `added` more are to fit. They spill a little before the pool is full, because the disk slows
    /// them down much less than it does operators.
    pub fn excess(&self, added: usize) -> usize {
        let pool = &self.budget.state;
        (pool.used() + added as u64).saturating_sub(pool.limit() - pool.limit() / 8) as usize
    }

    /// True if `bytes` are enough to be spilled. Small layers are soon merged, and would free little.
    pub fn is_worth_spilling(&self, bytes: usize) -> bool {
        bytes as u64 > lock(&self.totals).state.fair_share() / 16
    }

    fn update(&self, change: Sizes, apply: fn(usize, usize) -> usize) {
        let Totals { sizes, state, filters, gauge } = &mut *lock(&self.totals);
        sizes.state = apply(sizes.state, change.state);
        sizes.filters = apply(sizes.filters, change.filters);
        sizes.disk = apply(sizes.disk, change.disk);
        state.resize(sizes.state);
        filters.resize(sizes.filters);
        gauge.set(sizes.state + sizes.filters, sizes.disk as u64);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.usage.update(self.sizes, usize::saturating_sub);
    }
}
