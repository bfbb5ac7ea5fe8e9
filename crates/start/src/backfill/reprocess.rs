//! Decides which keyed sinks lose their former keys when all input is processed again (ADR 88).
//!
//! Such a sink keeps its rows until the input is read, and then gets one change for each key, as after an edit. A key is deleted only if the
//! run reads all the input that it may have come from.

use super::decision::Decision;
use super::history::History;
use super::resyncs::Resyncs;
use super::roles::{Correction, emits_by_watermark};
use super::sink_keys::KeyedSink;
use super::supply::{BackfillOptions, Suppliers, Supply};
use super::verdict::{Caveat, Past};
use crate::captions::describe_steps;
use crate::changed_sinks::{SinkChange, SinkChanges};
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::{Context, Gives};
use highwater_core::error::Result;
use highwater_core::time::{Rewind, Watermark};
use highwater_plan::{Plan, SourceStep, StepId, Tick, upstream};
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
        let marks = former_watermarks(abandoned, plan, sink.id);
        let keys = abandoned.keys_of(former).and_then(|stored| sink.with_present_columns(stored));
        // Damaged state may be the very reason for reprocessing.
        if let (true, Some(marks), Some(keys), Some(history)) = (reads_all, marks, keys, history)
            && history.is_intact(abandoned, &keys.state)?
        {
            decision.pasts.insert(sink.id, Past::Reprocessed);
            decision.backfill.corrected.insert(sink.id, Correction::Keys(keys));
            decision.backfill.reprocessed.extend(sources);
            decision.backfill.awaited_watermarks.extend(marks);
        } else {
            decision.caveats.insert(sink.id, Caveat::KeysOutlastReprocess);
        }
    }
    decision.backfill.former = decision.backfill.reads_former_output().then(|| abandoned.clone());
    Ok(decision)
}

/// The watermarks that the sources of `sink` had in `abandoned`, where its rows wait for them: until then a closed window looks like a key
/// that is gone. Returns `None` if the wait might never end, because a source does not become idle.
fn former_watermarks(abandoned: &Manifest, plan: &Plan, sink: StepId) -> Option<Vec<(StepId, Watermark)>> {
    let waiting = upstream(&plan.steps, sink, |step| &step.inputs).filter(|id| emits_by_watermark(&plan.steps[*id]));
    let awaited = BTreeSet::from_iter(waiting.flat_map(|id| plan.event_time_sources(id)));
    let sources =
        plan.sources().filter(|(id, step)| awaited.contains(id) && step.time.is_some() && !step.source.bounded());
    let former = |step: &SourceStep| {
        let saved = abandoned.sources.iter().find(|saved| saved.table == step.table)?;
        let open = || saved.splits.iter().filter(|split| split.watermark != Watermark::END);
        let least_active = open().filter(|split| !split.idle).map(|split| split.watermark).min();
        Some(least_active.unwrap_or_else(|| open().map(|split| split.watermark).fold(saved.reached, Watermark::max)))
    };
    sources.map(|(id, step)| step.idle_timeout.map(|_| (id, former(step).unwrap_or_default()))).collect()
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
