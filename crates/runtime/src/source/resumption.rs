//! Decides at a restart which sources go on from their positions, and which take a new snapshot (ADR 32).

use crate::dataflow::local::Local;
use highwater_checkpoint::gaps::Gaps;
use highwater_checkpoint::manifest::{Manifest, SplitState};
use highwater_checkpoint::store::Store;
use highwater_connector::SplitStart;
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use highwater_plan::SourceStep;
use std::collections::BTreeSet;
use tracing::{info, warn};

/// Lets the sources check their positions in `manifest`. Returns the tables that take a new snapshot, whose positions are removed:
/// those that need one, and those for which one is `wanted`.
pub fn resume_sources(
    local: &Local,
    store: &Store,
    manifest: &mut Manifest,
    accept_gap: bool,
    wanted: &BTreeSet<String>,
) -> Result<BTreeSet<String>> {
    let may_have_gaps = local.plan.sources().any(|(_, step)| step.source.snapshots_after_gap());
    let gaps = if may_have_gaps { Gaps::after(store, manifest.generation)? } else { Gaps::default() };
    let mut new_snapshots = BTreeSet::new();
    for (_, SourceStep { table, source, .. }) in local.plan.sources() {
        let Some(saved) = manifest.sources.iter_mut().find(|saved| saved.table == *table) else { continue };
        let (open, ended): (Vec<SplitState>, Vec<SplitState>) =
            saved.splits.drain(..).partition(|split| split.watermark != Watermark::END);
        let starts: Vec<SplitStart> = open.iter().map(|split| split.start.clone()).collect();
        let wants_snapshot = wanted.contains(table) || source.wants_new_snapshot(&starts);
        match (!wants_snapshot).then(|| source.resume(starts, accept_gap, &local.context)) {
            None => {}
            Some(Err(gap)) if gap.is_gap() && source.snapshots_after_gap() => warn!(table, "{gap}"),
            Some(Err(error)) => return Err(error.within(format!("table \"{table}\""))),
            Some(Ok(_)) if gaps.contains(table) && source.snapshots_after_gap() => {}
            Some(Ok(starts)) => {
                let resumed = open.into_iter().zip(starts).map(|(split, start)| SplitState { start, ..split });
                saved.splits = resumed.chain(ended).collect();
                saved.splits.sort_by_key(|split| split.number);
                continue;
            }
        }
        info!(table, "takes a new snapshot, and passes on how it differs from the kept rows");
        new_snapshots.insert(table.clone());
    }
    manifest.sources.retain(|saved| !new_snapshots.contains(&saved.table));
    Ok(new_snapshots)
}

/// With `'scan.on-gap' = 'snapshot'`, records a gap in the checkpoint store and turns it into a retryable error, so that the pipeline
/// restarts with a new snapshot. Other errors are returned unchanged.
pub fn restart_after_gap(error: Error, step: &SourceStep, local: &Local) -> Error {
    if !error.is_gap() || !step.source.snapshots_after_gap() || local.replay.is_some() {
        return error;
    }
    let Some(checkpoints) = &local.checkpoints else {
        return error.help("run it again; with a 'checkpoint_store' it would take a new snapshot by itself");
    };
    let log_of = |step: &SourceStep| step.source.log().map(|log| log.name);
    let has_gap =
        |other: &&SourceStep| other.table == step.table || error.is_gap_of_whole_log() && log_of(other) == log_of(step);
    let mut tables = local.plan.sources().map(|(_, other)| other).filter(has_gap);
    match tables.try_for_each(|other| Gaps::record(&checkpoints.store, checkpoints.beginning.generation, &other.table))
    {
        Ok(()) => Error::unavailable(error.to_string()).help("the next start takes a new snapshot of the table"),
        Err(unrecorded) => unrecorded,
    }
}
