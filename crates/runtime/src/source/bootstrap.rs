//! Loads the table of a join by processing time before the rows that are looked up in it are read.
//!
//! Otherwise a start would join the first rows with whatever part of the table it has read by then. Every worker sees all reports, so each
//! decides by itself. Only the reading waits: epochs and checkpoints go on, and a replay needs none of this.

use highwater_connector::Split;
use highwater_core::time::{Epoch, Report};
use highwater_plan::{Action, Plan, StepId, Tick};
use highwater_start::tables::is_lookup_table;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tracing::{info, warn};

/// Time after which the rest of a partition is taken for an open transaction, which is no part of its table yet.
const PATIENCE: Duration = Duration::from_secs(10);

/// The progress of each lookup table's share on each worker.
#[derive(Default)]
pub struct Bootstrap(RefCell<BTreeMap<(StepId, usize), Share>>);

#[derive(Default)]
struct Share {
    /// The epochs that it has reported, up to the first in which it was loaded.
    epochs: Epoch,
    is_loaded: bool,
}

impl Bootstrap {
    pub fn on_report(&self, report: &Report) {
        let mut shares = self.0.borrow_mut();
        let share = shares.entry((report.source as StepId, report.worker as usize)).or_default();
        if !share.is_loaded {
            *share = Share { epochs: share.epochs + 1, is_loaded: !report.loading };
        }
    }

    /// True if all `workers` have loaded `table` within the first `epochs` epochs of the run.
    pub fn is_loaded(&self, table: StepId, workers: usize, epochs: Epoch) -> bool {
        let shares = self.0.borrow();
        (0..workers)
            .all(|worker| shares.get(&(table, worker)).is_some_and(|share| share.is_loaded && share.epochs <= epochs))
    }
}

/// The rows that a split of a lookup table, or of a reprocessed one, had at the start of the run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Backlog {
    /// They are being read, up to this position if that is known.
    Until(Option<u64>),
    Read,
}

impl Backlog {
    /// The state after the last poll of `split`. `quiet_for` is the time since its last rows if that poll was empty. `table` and `part` name
    /// the split in the log.
    pub fn after_poll(self, split: &dyn Split, table: &str, part: &str, quiet_for: Option<Duration>) -> Backlog {
        let Backlog::Until(end) = self else { return self };
        // a partition that always has an open transaction is never caught up
        let end = end.or_else(|| Some(split.position().saturating_add(split.lag_rows()?)));
        let is_drained = quiet_for.is_some() && split.caught_up();
        let is_stuck = end.is_some() && quiet_for.is_some_and(|quiet_for| quiet_for >= PATIENCE);
        if is_drained || end.is_some_and(|end| split.position() >= end) {
            Backlog::Read
        } else if is_stuck {
            warn!(
                table,
                %part,
                "the table has given no rows for {PATIENCE:?}, perhaps because of an open transaction; its readers go on without the rest of them"
            );
            Backlog::Read
        } else {
            Backlog::Until(end)
        }
    }
}

/// The sources that source `id` waits for: the stored tables that its rows are looked up in.
pub fn awaited_tables(plan: &Plan, id: StepId) -> BTreeSet<StepId> {
    let source = |id: StepId| match &plan.steps[id].action {
        Action::Source(step) => Some(&step.source),
        _ => None,
    };
    // Waiting would deadlock if epochs end by row counts or at this source's commits, or if it is a lookup table itself.
    let must_read = matches!(plan.settings.tick, Tick::Rows(_))
        || source(id).is_some_and(|source| source.log().is_some())
        || is_lookup_table(plan, id);
    let joins = plan.processing_time_joins().filter(|[rows, _]| !must_read && rows.contains(&id));
    joins
        .flat_map(|[_, tables]| tables)
        .filter(|table| source(*table).is_some_and(|source| source.input().is_some()))
        .collect()
}

/// Logs that the source of `table` waits for the `awaited` sources.
pub fn log_wait(plan: &Plan, table: &str, awaited: &BTreeSet<StepId>) {
    for (_, source) in plan.sources().filter(|(id, _)| awaited.contains(id)) {
        info!(table, lookup_table = source.table, "the table is read once its lookup table is loaded");
    }
}
