//! Keeps the watermark from passing the rows of a split that has not been found yet (ADR 21).
//!
//! Worker 0 computes a source's watermark from the reports of all workers, and then has the source searched for new splits. When these
//! are assigned, that watermark becomes the source's ceiling. So a split that existed when a row was read is open before that row moves
//! the watermark of any step.

use crate::epochs::watermarks::{SourceMark, source_mark};
use highwater_core::time::{Ceiling, Report, Watermark};
use highwater_plan::{Plan, SourceStep, StepId, Tick};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// True if the watermark of `step` waits for searches. Epochs that end after a number of rows must not depend on timing.
pub fn has_ceiling(plan: &Plan, step: &SourceStep) -> bool {
    step.source.discovers_before_watermarks()
        && step.source.discovery_interval().is_some()
        && step.time.is_some()
        && !step.by_processing_time()
        && matches!(plan.settings.tick, Tick::Every(_))
}

/// The sources that share a step with source `id`, itself included.
pub fn combined_sources(plan: &Plan, id: StepId) -> BTreeSet<StepId> {
    let combining = (0..plan.steps.len()).filter(|other| plan.steps[*other].inputs.len() > 1);
    let combined = combining.map(|other| plan.sources_of(other)).filter(|sources| sources.contains(&id));
    combined.flatten().chain([id]).collect()
}

/// The last report of each source from each worker.
#[derive(Default)]
pub struct LastReports {
    reports: RefCell<BTreeMap<(StepId, usize), Report>>,
    has_changed: Cell<bool>,
}

impl LastReports {
    pub fn on_report(&self, report: &Report) {
        self.reports.borrow_mut().insert((report.source as StepId, report.worker as usize), report.clone());
        self.has_changed.set(true);
    }

    /// True if a report has arrived since the last call.
    pub fn take_changed(&self) -> bool {
        self.has_changed.take()
    }

    /// The ceiling that source `id` gets from a search that begins now. `combined` are its [`combined_sources`].
    pub fn ceiling(&self, id: StepId, combined: &BTreeSet<StepId>, workers: usize) -> Ceiling {
        let reports = self.reports.borrow();
        let mark_of =
            |source: StepId| source_mark(&Vec::from_iter((0..workers).map(|worker| reports.get(&(source, worker)))));
        let active = combined.iter().filter_map(|source| match mark_of(*source) {
            SourceMark::Active(mark) if mark != Watermark::END => Some(mark),
            _ => None,
        });
        match mark_of(id) {
            SourceMark::Active(own) => Ceiling { own, others: Watermark::NONE },
            SourceMark::Idle(own) => Ceiling { own, others: active.max().unwrap_or_default() },
        }
    }
}
