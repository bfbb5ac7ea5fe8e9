//! Records that a run has passed its probation: each of its sinks has taken rows of it (ADR 75).
//!
//! A run is known by the epoch of its first checkpoint, which a server can compare with the newest one before a change.

use crate::store::Store;
use bytes::Bytes;
use highwater_core::error::Result;
use highwater_core::time::Epoch;

pub(crate) const FOLDER: &str = "proven";

/// Records that the run whose first checkpoint is `epoch` has passed, and forgets the earlier ones.
pub fn record_passed(store: &Store, epoch: Epoch) -> Result<()> {
    store.create(&path(epoch), Bytes::from_static(b"{}"))?;
    passed(store)?.into_iter().filter(|other| *other < epoch).try_for_each(|other| store.delete(&path(other)))
}

/// True if a run has passed that began after the `checkpoint` with this epoch.
pub fn has_passed_since(store: &Store, checkpoint: Option<Epoch>) -> Result<bool> {
    Ok(passed(store)?.into_iter().max() > checkpoint)
}

fn passed(store: &Store) -> Result<Vec<Epoch>> {
    Ok(store.list(FOLDER)?.iter().filter_map(|entry| entry.path.rsplit_once('/')?.1.parse().ok()).collect())
}

fn path(epoch: Epoch) -> String {
    format!("{FOLDER}/{epoch}")
}
