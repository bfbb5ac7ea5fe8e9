//! The coordinator: the part of worker 0 that assigns splits, ends epochs and commits checkpoints.
//!
//! ```text
//! metronome ─ orders ─▶ sources ─ … ─▶ writers ─ acknowledgements ─▶ committer ─ commits ─▶ publishers
//!     ▲                    │ reports                                     │
//!     └─── Coordinator ◀───┴─────────────────────────────────────────────┘
//! ```
//! The [metronome] and the [committer] are state machines under small timely operators. Those exist on every worker, because all workers
//! build the same dataflow, but only worker 0 has a [`Coordinator`].

pub(crate) mod committer;
mod log_writer;
mod manifest_builder;
pub(crate) mod metronome;
mod processing_time;
mod schedule;
mod split_assigner;
#[cfg(test)]
mod tests;

use crate::context::checkpoints::Checkpoints;
use crate::handover::shadow::ShadowCheckpoints;
use crate::materialized::partial_epochs::PartialEpochs;
use crate::source::ceilings::{LastReports, has_ceiling};
use crate::source::commits::Rounds;
use crate::source::shared::Sources;
use crate::source::snapshots::Snapshots;
use crate::startup::PreparedSources;
use highwater_core::time::{Epoch, Report};
use highwater_plan::Plan;
use highwater_start::StartOptions;
use manifest_builder::SplitNames;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// The state on worker 0 that the metronome and the committer share.
#[derive(Default)]
pub struct Coordinator {
    /// The sources of worker 0, which has the splits that read the logs of databases.
    sources: Rc<Sources>,
    /// The options with which a follower takes over.
    options: StartOptions,
    /// The start positions for the metronome, and the reservations for the committer to release.
    prepared: RefCell<PreparedSources>,
    /// The names of the splits, if checkpoints need them.
    names: SplitNames,
    /// The last committed checkpoint.
    committed: Cell<Option<Epoch>>,
    /// The snapshots that sources are reading.
    snapshots: Snapshots,
    /// The commits of lake tables that sources are reading.
    rounds: RefCell<Rounds>,
    /// The reports from which the ceilings of watermarks follow, if a source has one.
    last_reports: Option<LastReports>,
    /// The epochs that views do not show.
    pub partial_epochs: Rc<PartialEpochs>,
    /// A follower's checkpoints before its takeover.
    shadow: RefCell<ShadowCheckpoints>,
    /// The positions with which a follower's sources go live, until the committer takes them.
    resumed: Cell<Option<Arc<Checkpoints>>>,
}

impl Coordinator {
    /// For a run of `plan` whose sources are `prepared`.
    pub fn new(plan: &Plan, sources: Rc<Sources>, options: StartOptions, prepared: PreparedSources) -> Self {
        Coordinator {
            sources,
            options,
            prepared: RefCell::new(prepared),
            last_reports: plan.sources().any(|(_, step)| has_ceiling(plan, step)).then(LastReports::default),
            ..Coordinator::default()
        }
    }

    /// Notes a source's report as soon as it arrives, before its epoch is complete.
    pub fn on_report(&self, report: &Report) {
        self.last_reports.iter().for_each(|reports| reports.on_report(report));
        self.snapshots.on_report(report);
        self.rounds.borrow_mut().on_report(report);
    }
}
