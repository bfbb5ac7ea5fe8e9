//! Names the tables that are behind the rest of their pipeline.

use super::{Analyzer, Cause, Detail, Reason};
use highwater_connector::table_status::{TableState, TableStatus};
use highwater_runtime::metrics::facts::SplitFacts;

/// Number of tables that one cause names.
const NAMES_MAX: usize = 20;

impl Analyzer<'_> {
    /// One cause for the tables that have the same state for the same reason.
    pub(super) fn tables_behind(&self) -> Vec<Cause> {
        let mut tables = Vec::from_iter(&self.0.tables);
        tables.sort_by(|one, other| (one.state, &one.reason).cmp(&(other.state, &other.reason)));
        tables.chunk_by(|one, other| one.state == other.state && one.reason == other.reason).map(cause_of).collect()
    }

    /// True if `split` is a partition of a mirrored topic that is set aside, which is a cause of its own.
    pub(super) fn is_set_aside(&self, split: &SplitFacts) -> bool {
        let place = split.description.as_deref().unwrap_or_default();
        let is_its_topic = |status: &TableStatus| place.starts_with(&format!("topic \"{}\"", status.table));
        self.0.tables.iter().any(|status| status.state == TableState::SetAside && is_its_topic(status))
    }
}

fn cause_of(tables: &[&TableStatus]) -> Cause {
    let TableStatus { state, reason, advice, .. } = tables[0];
    let names = Vec::from_iter(tables.iter().take(NAMES_MAX).map(|status| status.table.as_str())).join(", ");
    let subject = match tables.len() {
        1 => format!("table {names} is"),
        count if count <= NAMES_MAX => format!("tables {names} are"),
        count => format!("tables {names} and {} more are", count - NAMES_MAX),
    };
    let (kind, detail, help) = match state {
        TableState::SetAside => {
            (Reason::CannotPublish, Detail::SetAside, "a table catches up by itself once the cause is gone")
        }
        TableState::Snapshotting => {
            (Reason::Backfill, Detail::Snapshotting, "a table's changes follow when its snapshot has been read")
        }
        TableState::Repairing => (Reason::Backfill, Detail::Repairing, "new changes are copied meanwhile"),
    };
    Cause::new(kind, format!("{subject} {}: {reason}", state.text()))
        .detail(detail)
        .help(advice.as_deref().unwrap_or(help))
}
