//! Keeps the records that a sink leaves out, if their source has a table for dead letters.

use crate::context::local::Local;
use arrow::array::{Array, AsArray, StringArray};
use arrow::datatypes::DataType;
use highwater_checkpoint::skipped::SkippedRecords;
use highwater_connector::column_lists::COLUMN_LIST;
use highwater_connector::{OnSkip, Staging};
use highwater_core::batch::{Batch, WEIGHT};
use highwater_core::error::Result;
use highwater_format::json::objects_of;
use highwater_plan::{Action, Plan, StepId};
use std::collections::BTreeSet;
use std::sync::Arc;
use tracing::warn;

/// The table whose dead letters get the records that `sink` skips. Dead letters themselves have none.
pub fn source_with_dead_letters(plan: &Plan, sink: StepId) -> Option<&str> {
    let mut sources = plan.sources_of(sink).into_iter().filter(|_| !plan.is_behind_dead_letters(sink));
    sources.find_map(|id| match &plan.steps[id].action {
        Action::Source(step) if step.bad.dead_letters => Some(step.table.as_str()),
        _ => None,
    })
}

/// The callback with which the shard at `place` of the at-least-once `sink` reports a row that it leaves out.
pub fn on_skip(local: &Local, sink: StepId, place: String) -> OnSkip {
    let counters = local.counters(sink);
    let source = source_with_dead_letters(&local.plan, sink).map(str::to_owned);
    let letters = source.zip(local.mode.checkpoints_to().map(|checkpoints| checkpoints.store.clone()));
    let clock = Arc::clone(&local.context.clock);
    let mut number = 0;
    Box::new(move |row, error| {
        warn!(place, %error, "record left out: the target rejects it permanently");
        counters.account().skip_unflushed();
        let Some((source, store)) = &letters else { return };
        // The number makes the name of the file, which must differ from those of earlier runs.
        number = clock.wall().unsigned_abs().max(number + 1);
        let records = vec![(number, objects_of(&row).ok().and_then(|mut texts| texts.pop()))];
        let skipped =
            SkippedRecords { source: source.clone(), place: place.clone(), reason: error.to_string(), records };
        if let Err(error) = skipped.store(store) {
            warn!(place, %error, "the record that was left out gets no dead letter");
        }
    })
}

/// The texts of those `records` of a checkpoint that have these `numbers`.
pub fn texts_of(
    records: impl Iterator<Item = Result<Batch>>,
    numbers: &BTreeSet<u64>,
    staging: &dyn Staging,
) -> Result<Vec<(u64, Option<String>)>> {
    let mut texts = Vec::new();
    let mut first = 0;
    for batch in records {
        let batch = batch?;
        let end = first + batch.num_rows() as u64;
        let text = |number: &u64| (*number, text_of(&batch.slice((number - first) as usize, 1), staging));
        texts.extend(numbers.range(first..end).map(text));
        first = end;
    }
    Ok(texts)
}

/// The message of a single `record`, or else its columns as a JSON object.
fn text_of(record: &Batch, staging: &dyn Staging) -> Option<String> {
    if let Some(message) = staging.message_column().and_then(|name| record.column_by_name(name)) {
        let text = arrow::compute::cast(message, &DataType::Utf8).ok()?;
        let text: &StringArray = text.as_string();
        if text.is_valid(0) {
            return Some(text.value(0).to_owned());
        }
    }
    let fields = record.schema_ref().fields().iter().enumerate();
    let shown = fields
        .filter(|(_, field)| ![WEIGHT, COLUMN_LIST].contains(&field.name().as_str()) && !field.name().starts_with('$'));
    objects_of(&record.project(&Vec::from_iter(shown.map(|(index, _)| index))).ok()?).ok()?.pop()
}
