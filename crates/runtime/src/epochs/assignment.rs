//! Which worker reads a split.
//!
//! Splits are dealt to the workers in turn, and each source begins where the one before it has left off. So no worker is without a split
//! while there are as many splits as workers.

use highwater_connector::RowOrder;
use highwater_plan::{Plan, SourceStep, StepId};
use std::collections::BTreeMap;

/// The workers of all splits, including those that are found later.
pub struct Assignment {
    workers: usize,
    /// For each source, the worker of its first split and the order of its rows.
    sources: BTreeMap<StepId, (usize, RowOrder)>,
}

impl Assignment {
    /// For a run in which each source begins with the number of splits that `count_splits` returns.
    pub fn new(plan: &Plan, workers: usize, count_splits: impl Fn(StepId, &SourceStep) -> usize) -> Self {
        let mut sources = BTreeMap::new();
        let mut next = 0;
        for (id, step) in plan.sources() {
            sources.insert(id, (next, step.row_order()));
            let splits = count_splits(id, step);
            // a source that keeps all workers busy may grow without moving the splits of the others at the next start
            next += if step.row_order() == RowOrder::AcrossSplits || splits >= workers { 1 } else { splits.max(1) };
        }
        Assignment { workers, sources }
    }

    /// The worker that reads split `number` of `source`. Splits that have to be read one after the other share one.
    pub fn worker_of(&self, source: StepId, number: u32) -> usize {
        let (first, order) = self.sources[&source];
        (first + if order == RowOrder::AcrossSplits { 0 } else { number as usize }) % self.workers
    }
}

/// Warns if `plan` reads topics, and all its sources together have fewer `splits` than there are `workers`.
pub fn warn_of_idle_workers(plan: &Plan, splits: usize, workers: usize) {
    if (1..workers).contains(&splits) && plan.sources().any(|(_, step)| step.source.has_partitions()) {
        tracing::warn!(
            workers,
            partitions = splits,
            "there are more workers than partitions, so some workers read nothing and help only with keyed steps; add partitions, or lower --workers"
        );
    }
}
