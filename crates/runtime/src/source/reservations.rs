//! Reserves and releases what sources keep for a pipeline in external systems, such as replication slots.

use crate::dataflow::local::Local;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, Owner, SplitStart};
use highwater_core::error::Result;
use highwater_core::time::SystemClock;
use highwater_plan::{Plan, SourceStep};
use std::sync::Arc;

/// Lists the splits of a source that no checkpoint has. It reserves nothing for a run that will not be resumed.
pub fn reserve_splits(step: &SourceStep, local: &Local) -> Result<Vec<String>> {
    match local.checkpoints.as_ref().filter(|checkpoints| checkpoints.maintenance.follow) {
        Some(checkpoints) => step.source.reserve(&owner(&local.plan, &checkpoints.store, step), &local.context),
        None => step.source.splits(&local.context),
    }
}

/// Removes what the sources of `plan` have reserved for the stopped pipeline in `store`, which cannot resume from its
/// checkpoints afterwards. Returns a description of what was removed. It may be repeated.
pub fn release_sources(plan: &Plan, store: &Store) -> Result<Vec<String>> {
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let log = Log::read(store)?;
    // damaged state must be removable, too
    let manifest = log.latest_checkpoint().and_then(|last| Manifest::read(store, &last.manifest_ref()).ok());
    let mut removed = Vec::new();
    for (_, step) in plan.sources() {
        let saved = manifest.iter().flat_map(|manifest| &manifest.sources).filter(|saved| saved.table == step.table);
        let splits: Vec<SplitStart> = saved.flat_map(|saved| &saved.splits).map(|split| split.start.clone()).collect();
        let released = step.source.release(&owner(plan, store, step), &splits, &context);
        removed.extend(released.map_err(|error| error.within(format!("table \"{}\"", step.table)))?);
    }
    Ok(removed)
}

/// The owner follows from the store's location, not from its contents: a pipeline whose checkpoints were deleted by hand finds its
/// reservation again, instead of leaving one behind at each start.
fn owner(plan: &Plan, store: &Store, step: &SourceStep) -> Owner {
    let directory = store.is_local().then(|| std::fs::canonicalize(store.location()).ok()).flatten();
    let location = directory.map_or_else(|| store.location().to_owned(), |path| path.display().to_string());
    Owner::new(&location, &plan.settings.name, &step.table)
}
