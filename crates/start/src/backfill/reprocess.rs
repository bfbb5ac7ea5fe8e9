//! Decides which keyed sinks lose their former keys when all input is processed again (ADR 88).
//!
//! Such a sink keeps its rows until the input is read, and then gets one change for each key, as after an edit. A key is deleted only if the
//! run reads all the input that it may have come from.

use super::decision::Decision;
use super::history::History;
use super::resyncs::Resyncs;
use super::roles::Correction;
use super::sink_keys::KeyedSink;
use super::supply::{BackfillOptions, Suppliers, Supply};
use super::verdict::{Caveat, Past};
use crate::captions::describe_steps;
use crate::changed_sinks::{SinkChange, SinkChanges};
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::{Context, Gives};
use highwater_core::error::Result;
use highwater_core::time::{Rewind, Watermark};
use highwater_plan::{Plan, SourceStep, StepId, Tick};
use std::collections::BTreeSet;

/// The decision for `plan`, which reads its input from `rewind` on in place of resuming the checkpoint `abandoned`.
pub(crate) fn decide_reprocess(
    abandoned: &Manifest,
    plan: &Plan,
    rewind: Rewind,
    history: Option<&History>,
    context: &Context,
) -> Result<Decision> {
    let mut decision = Decision::default();
    if rewind != Rewind::Beginning {
        return Ok(decision);
    }
    let captions = describe_steps(plan);
    let resyncs = Resyncs::new();
    let suppliers = Suppliers::new(plan, &captions, abandoned, &resyncs, BackfillOptions::default(), context);
    let feeds_keys = |source: &StepId| KeyedSink::all(plan).any(|sink| plan.sources_of(sink.id).contains(source));
    let whole = plan.sources().filter(|(id, step)| feeds_keys(id) && is_read_whole(*id, step, &suppliers));
    let whole = BTreeSet::from_iter(whole.map(|(id, _)| id));

    let changes = SinkChanges::new(abandoned, plan);
    for sink in KeyedSink::all(plan) {
        let former = match changes.of(sink.id) {
            SinkChange::Same | SinkChange::Readdressed => &plan.steps[sink.id].name,
            SinkChange::Renamed(former) => former,
            SinkChange::Moved(_) | SinkChange::Returned | SinkChange::New => continue,
        };
        let sources = BTreeSet::from_iter(plan.sources_of(sink.id));
        let is_read =
            |table: &String| plan.sources().any(|(id, step)| sources.contains(&id) && step.identity() == table);
        let reads_all = sources.is_subset(&whole)
            && abandoned.lineages.get(former).is_some_and(|old| !old.has_gap && old.sources.iter().all(is_read));
        let keys = abandoned.keys_of(former).and_then(|stored| sink.with_present_columns(stored));
        // Damaged state may be the very reason for reprocessing.
        if let (true, Some(keys), Some(history)) = (reads_all, keys, history)
            && history.is_intact(abandoned, &keys.state)?
        {
            decision.pasts.insert(sink.id, Past::Reprocessed);
            decision.backfill.corrected.insert(sink.id, Correction::Keys(keys));
            decision.backfill.reprocessed.extend(sources);
        } else {
            decision.caveats.insert(sink.id, Caveat::KeysOutlastReprocess);
        }
    }
    decision.backfill.former = decision.backfill.reads_former_output().then(|| abandoned.clone());
    Ok(decision)
}

/// True if source step `id` gives all rows again that it has given so far, or a snapshot of them, and if the run can tell when it has.
fn is_read_whole(id: StepId, step: &SourceStep, suppliers: &Suppliers) -> bool {
    let Suppliers { plan, manifest, .. } = suppliers;
    let source = &step.source;
    let is_history = plan.has_events(id) || step.by_processing_time();
    let has_end = matches!(plan.settings.tick, Tick::Every(_)) && (source.bounded() || source.input().is_some());
    let has_other_input =
        manifest.sources.iter().any(|saved| saved.table == step.table && saved.input != source.input());
    if is_history || !has_end || has_other_input {
        return false;
    }
    if source.log().is_some() || (source.keeps_commits_whole() && source.gives() != Gives::Rows) {
        return !source.skips_earlier_rows();
    }

    // A file or a partition that was cut short still has its beginning, but not its stored position.
    let splits = manifest.sources.iter().filter(|saved| saved.table == step.table).flat_map(|saved| &saved.splits);
    let open =
        Vec::from_iter(splits.filter(|split| split.watermark != Watermark::END).map(|split| split.start.clone()));
    matches!(suppliers.reread(step), Ok(Supply::Nothing | Supply::Reread { loss: None, .. }))
        && (open.is_empty() || source.resume(open, false, suppliers.context).is_ok())
}
