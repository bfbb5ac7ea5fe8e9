//! The tables that are set aside, snapshotted or repaired while the rest of the pipeline runs.

use super::{Metrics, StepCounters};
use highwater_connector::table_status::{TableState, TableStatus};
use highwater_core::error::poison::lock;
use highwater_plan::Plan;
use tracing::{info, warn};

/// The tables that `plan` has set aside. The process whose `first` worker is 0 reports them.
pub(super) fn report_planned(plan: &Plan, first: usize) -> Vec<TableStatus> {
    plan.set_aside.iter().filter(|_| first == 0).cloned().inspect(log).collect()
}

fn log(status: &TableStatus) {
    let TableStatus { table, state, reason, advice } = status;
    match state {
        TableState::SetAside => warn!(table, help = advice.as_deref(), "the table is set aside: {reason}"),
        _ => info!(table, "the table is {}: {reason}", state.text()),
    }
}

impl StepCounters {
    /// Records the status of the step's table; `None` once it is up to date again. Only changes are logged.
    pub(crate) fn set_table_status(&self, status: Option<TableStatus>) {
        let mut current = lock(&self.table_status);
        match (&*current, &status) {
            (Some(old), None) => info!(table = old.table, "the table is no longer {}", old.state.text()),
            (old, Some(new)) if old.as_ref() != Some(new) => log(new),
            _ => {}
        }
        *current = status;
    }
}

impl Metrics {
    /// Records the statuses of the tables whose copies are to be repaired.
    pub fn set_repairs(&self, statuses: Vec<TableStatus>) {
        let mut current = lock(&self.repairs);
        statuses.iter().filter(|status| !current.contains(status)).for_each(log);
        *current = statuses;
    }

    /// Records that a table without steps is set aside, or with `None` that it is gone.
    pub fn set_unplanned_table(&self, table: &str, status: Option<TableStatus>) {
        let mut current = lock(&self.set_aside);
        status.iter().filter(|status| !current.contains(status)).for_each(log);
        current.retain(|old| old.table != table);
        current.extend(status);
    }

    /// The statuses that this process knows.
    pub(super) fn table_statuses(&self) -> Vec<TableStatus> {
        let counters = self.steps.iter().flat_map(|step| step.counters());
        let mut statuses: Vec<_> = counters.filter_map(|(_, cells)| lock(&cells.table_status).clone()).collect();
        statuses.extend_from_slice(&lock(&self.set_aside));
        statuses.extend_from_slice(&lock(&self.repairs));
        deduplicate(&mut statuses);
        statuses
    }
}

/// Sorts by state and table, and keeps one of the statuses that several workers report.
pub(super) fn deduplicate(statuses: &mut Vec<TableStatus>) {
    statuses.sort_by(|one, other| (one.state, &one.table).cmp(&(other.state, &other.table)));
    statuses.dedup_by(|one, other| one.state == other.state && one.table == other.table);
}
