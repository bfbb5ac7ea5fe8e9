//! Keeps the markers of a lost future from hiding records (ADR 74).
//!
//! A store that was restored from a backup numbers its checkpoints anew, and may take some while a target is down. The target's marker
//! then counts their records as published. A start from such a checkpoint, or from its savepoint, gives them epochs after the marker.

use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::markers::MarkerCheck;
use highwater_checkpoint::object::{ObjectRef, SectionInfo, SectionKind};
use highwater_core::time::Epoch;
use std::collections::BTreeSet;

/// The comparisons of markers that were still due when `manifest` was written.
pub(crate) fn due_checks(manifest: &Manifest) -> BTreeSet<MarkerCheck> {
    let of_sinks = manifest.sinks.iter().flat_map(|sink| {
        sink.unchecked.iter().map(|(&shard, &first)| MarkerCheck { step: sink.step.clone(), shard, first })
    });
    of_sinks.collect()
}

/// Removes all comparisons from `manifest` that are not `kept`.
pub(crate) fn retain_checks(manifest: &mut Manifest, kept: &BTreeSet<MarkerCheck>) {
    for sink in &mut manifest.sinks {
        sink.unchecked
            .retain(|&shard, &mut first| kept.contains(&MarkerCheck { step: sink.step.clone(), shard, first }));
    }
}

/// Moves the records that have waited for a comparison to the epochs from `next` on, in their order. Returns the first epoch after them.
pub(crate) fn renumber_unchecked_records(manifest: &mut Manifest, next: Epoch) -> Epoch {
    let checks = due_checks(manifest);
    let Some(earliest) = checks.iter().map(|check| check.first).min() else { return next };
    let next = next.max(manifest.epoch + 1);
    let shift = next - earliest;
    let has_waited = |step: &str, shard: u32, epoch: Epoch| {
        checks.iter().any(|check| check.step == step && check.shard == shard && check.first <= epoch)
    };

    // An object may also have records of sinks whose markers are right. Those keep their epoch, so that they are not repeated.
    let mut moved = Vec::new();
    for object in &mut manifest.outputs {
        let epoch = object.epoch;
        let is_moved = |section: &mut SectionInfo| {
            section.kind == SectionKind::Output
                && section.table.parse().is_ok_and(|shard| has_waited(&section.step, shard, epoch))
        };
        let sections = object.sections.extract_if(.., is_moved).collect();
        moved.push(ObjectRef { epoch: epoch + shift, sections, ..object.clone() });
    }
    manifest.outputs.append(&mut moved);
    manifest.outputs.retain(|object| object.sections.iter().any(|section| section.kind == SectionKind::Output));
    for rows in manifest.waiting.iter_mut().filter(|rows| has_waited(&rows.step, rows.shard, rows.epoch)) {
        rows.epoch += shift;
    }

    // A target that has not answered yet may have a still later marker.
    manifest.sinks.iter_mut().flat_map(|sink| sink.unchecked.values_mut()).for_each(|first| *first = next);
    manifest.epoch + shift + 1
}
