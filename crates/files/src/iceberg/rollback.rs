//! Detects that branch `main` has lost a snapshot in which the sink changed rows.
//!
//! Sequence numbers are never reused, and fall along a branch's history. If that history passes over the number of the sink's last
//! snapshot, the branch was rolled back. If it only ends before, the snapshot has expired.

use super::metadata::{MAIN, Metadata, Properties, Snapshot};

/// See the module.
pub(super) struct RollbackDetector {
    /// The table property that keeps `last` between runs. None without checkpoints.
    property: Option<String>,
    /// The sequence number of the last snapshot in which the sink changed rows. It is 0 once its loss is reported.
    last: i64,
}

impl RollbackDetector {
    pub fn new(markers: &[String], metadata: &Metadata) -> Self {
        let property = markers.first().map(|marker| format!("{marker}/sequence-number"));
        RollbackDetector { last: property.as_ref().and_then(|name| metadata.property(name)).unwrap_or(0), property }
    }

    /// Describes the rollback that `metadata` shows, once.
    pub fn detect(&mut self, metadata: &Metadata) -> Option<String> {
        let history = metadata.history(MAIN);
        let base = history.iter().find(|snapshot| snapshot.sequence_number <= self.last);
        let exists = || metadata.snapshots.iter().any(|snapshot| snapshot.sequence_number == self.last);
        let event = match base {
            _ if self.last == 0 => return None,
            Some(base) if base.sequence_number == self.last => return None,
            Some(base) => format!("was rolled back to snapshot {}", base.snapshot_id),
            None if history.last().is_none_or(|first| first.parent_snapshot_id.is_none()) && exists() => {
                "was rolled back to its beginning or replaced".to_owned()
            }
            None => return None,
        };
        self.last = 0;
        Some(event)
    }

    /// The properties for a commit. `with_rows` is its snapshot, if it changes rows.
    pub fn properties(&self, with_rows: Option<&Snapshot>) -> Properties {
        let last = with_rows.map_or(self.last, |snapshot| snapshot.sequence_number);
        self.property.iter().map(|name| (name.clone(), last.to_string())).collect()
    }

    /// Records a committed snapshot that has changed rows.
    pub fn on_commit(&mut self, snapshot: &Snapshot) {
        self.last = snapshot.sequence_number;
    }
}
