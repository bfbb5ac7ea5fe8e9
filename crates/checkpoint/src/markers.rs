//! What runs have found out by comparing the markers of sinks with their checkpoints (ADR 74).
//!
//! A checkpoint can be taken before a target has answered. It then lists the shard as [unchecked](crate::manifest::SinkState::unchecked),
//! and only a record here tells a later run that the comparison has passed since.

use crate::seal::{checksum, seal, unseal};
use crate::store::Store;
use bytes::Bytes;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(crate) const FOLDER: &str = "markers";
const PASSED: &str = "markers/passed-";
const AHEAD: &str = "markers/ahead-";

/// The comparison of one shard's marker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MarkerCheck {
    /// The step of the sink.
    pub step: String,
    /// The shard.
    pub shard: u32,
    /// The first epoch that cannot have been published before the comparison.
    pub first: Epoch,
}

#[derive(Serialize, Deserialize)]
struct PassedChecks {
    checks: Vec<MarkerCheck>,
}

/// Records that these `checks` have passed. Their shards may publish afterwards.
pub fn record_passed(store: &Store, checks: &[MarkerCheck]) -> Result<()> {
    let bytes = seal(&PassedChecks { checks: checks.to_vec() })?;
    store.create(&format!("{PASSED}{}.json", &checksum(&bytes)[..16]), bytes).map(drop)
}

/// The checks that are recorded as passed.
pub fn find_passed(store: &Store) -> Result<BTreeSet<MarkerCheck>> {
    let mut passed = BTreeSet::new();
    for entry in store.list(FOLDER)?.iter().filter(|entry| entry.path.starts_with(PASSED)) {
        let Some(bytes) = store.get(&entry.path)? else { continue };
        let PassedChecks { checks } = unseal(&bytes).map_err(|error| store.about(&entry.path, error))?;
        passed.extend(checks);
    }
    Ok(passed)
}

/// Records that a target has this `marker`, which another history of the store has left.
pub fn record_ahead(store: &Store, marker: Epoch) -> Result<()> {
    store.create(&format!("{AHEAD}{marker}"), Bytes::from_static(b"{}")).map(drop)
}

/// The highest marker that was [recorded](record_ahead) as being ahead.
pub fn find_ahead(store: &Store) -> Result<Option<Epoch>> {
    Ok(store.list(FOLDER)?.iter().filter_map(|entry| entry.path.strip_prefix(AHEAD)?.parse().ok()).max())
}
