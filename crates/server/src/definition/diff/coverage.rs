//! Decides whether a replay has passed any row through the changed part of a query.
//!
//! A query can emit rows without any input: open windows close, rows expire, and a global aggregate has its initial result. Both
//! definitions take those rows from the same state, so their equality says nothing about the change.

use highwater_checkpoint::history::RecordedEpochs;
use highwater_plan::{Plan, StepId, upstream};
use highwater_runtime::backfill::Decision;
use highwater_runtime::replay::scans::Scans;
use std::collections::BTreeSet;

/// For each step of `plan`, a digest of which rows it emits.
pub(super) fn row_digests(plan: &Plan) -> Vec<String> {
    plan.traces().iter().map(|trace| trace.rows()).collect()
}

/// The sinks and views of `plan` whose changes the replay tests. `old_digests` are the [`row_digests`] of the old definition.
pub(super) fn covered_outputs(
    plan: &Plan,
    old_digests: &[String],
    recorded: &RecordedEpochs,
    scans: &Scans,
    decision: &Decision,
) -> BTreeSet<StepId> {
    let bound = recorded.bindings.iter().flat_map(|binding| &binding.sources);
    let with_records = bound.filter(|bound| bound.splits.iter().any(|split| split.rows > 0));
    let with_records = BTreeSet::from_iter(with_records.map(|bound| &bound.source));
    let read = plan.sources().filter(|(_, step)| with_records.contains(&step.table) || scans.contains(&step.table));
    let read = BTreeSet::from_iter(read.map(|(id, _)| id));
    let gets_records = |id: StepId| plan.sources_of(id).iter().any(|source| read.contains(source));

    let old_digests = BTreeSet::from_iter(old_digests);
    let is_changed = Vec::from_iter(row_digests(plan).iter().map(|digest| !old_digests.contains(digest)));

    let is_covered = |output: &StepId| {
        let steps = || upstream(&plan.steps, *output, |step| &step.inputs);
        let is_backfilled = recorded.checkpoint.is_some()
            && steps().any(|id| decision.pasts.contains_key(&id))
            && !steps().any(|id| id != *output && decision.caveats.contains_key(&id));
        is_backfilled || (gets_records(*output) && steps().filter(|id| is_changed[*id]).all(gets_records))
    };
    plan.outputs().filter(is_covered).collect()
}
