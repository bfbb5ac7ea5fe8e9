//! Chooses the recorded epochs that a diff replays.

use highwater_checkpoint::history::{RecordedEpochs, ReplayStart, first_checkpoint};
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::Plan;
use highwater_runtime::replay::changed::unrepeatable_tables;
use highwater_runtime::{StartFrom, checkpoint_to_restore};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The records that the epochs of a diff have at most, unless a user chooses them.
const RECORDS: u64 = 1_000_000;

/// The epochs of a diff.
#[derive(Serialize, Deserialize)]
pub(super) struct Epochs {
    /// The log may have dropped them by the time of the second replay.
    pub recorded: RecordedEpochs,
    /// The tables that cannot be read again, and so have no records in these epochs.
    pub unrepeatable: BTreeSet<String>,
    /// True if no records are replayed, so that those tables have their latest rows.
    pub is_present: bool,
    /// The reason why these are not the epochs that the user has asked for.
    pub note: Option<String>,
}

impl Epochs {
    /// Chooses epochs of `plan`, the pipeline in `store`. If some of its tables cannot be read again, the others are replayed only if the
    /// user names a range or the diff `needs_records`.
    pub(super) fn choose(
        plan: &Plan,
        store: &Store,
        (from, until): (Option<ReplayStart>, Option<Epoch>),
        needs_records: bool,
    ) -> Result<Epochs> {
        let newest = checkpoint_to_restore(store, &StartFrom::Latest)?;
        let unrepeatable = newest.map(|newest| unrepeatable_tables(plan, &newest)).unwrap_or_default();
        let is_present = !unrepeatable.is_empty() && from.is_none() && until.is_none() && !needs_records;
        let preset = if is_present { ReplayStart::Present } else { ReplayStart::Newest { records: RECORDS } };
        let mut recorded = RecordedEpochs::read(store, from.unwrap_or(preset), until)?;
        if recorded.checkpoint.is_none() && !unrepeatable.is_empty() {
            // only checkpoints have the rows of such tables
            let first = first_checkpoint(store)?;
            let start =
                first.filter(|first| *first < recorded.last()).map_or(ReplayStart::Present, ReplayStart::Checkpoint);
            recorded = RecordedEpochs::read(store, start, until)?;
        }
        let mut note = None;
        if recorded.has_changes {
            recorded = RecordedEpochs::read(store, ReplayStart::Newest { records: u64::MAX }, until)?;
            note = Some(format!(
                "the epochs before {} were not compared, because the pipeline was changed or recomputed then",
                recorded.first()
            ));
        }
        recorded.remove_tables(&unrepeatable);
        Ok(Epochs { recorded, unrepeatable, is_present, note })
    }
}
