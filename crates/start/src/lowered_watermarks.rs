//! Lowers the stored watermark of a table, because a user asks for it or because the table's `max_future` no longer allows it (ADR 77).
//!
//! The watermarks of its splits are lowered before a start is decided, so that backfills end at the new ones. Those of the steps follow
//! once each step has its state. Nothing here reads a clock, so a dry run, the run and a replay get the same values from the same checkpoint.

use crate::beginning::Beginning;
use crate::repairs::WatermarkReset;
use arrow::array::{ArrayRef, AsArray, TimestampMicrosecondArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, TimeUnit, TimestampMicrosecondType};
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::Changes;
use highwater_core::batch::batch_of;
use highwater_core::time::{Micros, Watermark, format_micros};
use highwater_plan::state::Access;
use highwater_plan::{Action, Plan, SourceStep, StepId, upstream};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The watermarks that a start lowers.
#[derive(Debug, Default)]
pub(crate) struct Lowering {
    /// The new watermark of each table.
    pub tables: BTreeMap<String, Watermark>,
    /// A sentence for each of them, and for each reset that has nothing to do.
    pub notes: Vec<String>,
}

impl Lowering {
    /// Decides for `checkpoint`, whose last epoch had the processing time `wall` if that is known.
    pub(crate) fn new(plan: &Plan, checkpoint: &Manifest, wall: Option<Micros>, resets: &[WatermarkReset]) -> Self {
        let mut lowering = Lowering::default();
        for (id, step) in plan.sources().filter(|(_, step)| step.time.is_some() && !step.by_processing_time()) {
            let table = &step.table;
            let reset = resets.iter().rfind(|reset| reset.table == *table);
            let Some(stored) = highest_watermark(checkpoint, table) else {
                lowering.notes.extend(reset.map(|_| format!("table \"{table}\" has no watermark yet")));
                continue;
            };

            // The row that has set the watermark was read by this time, so the same limit never forbids what it has allowed.
            let read_by = wall.map_or(checkpoint.created, |wall| wall.max(checkpoint.created));
            let limit = read_by.saturating_add(step.max_future.as_micros().try_into().unwrap_or(Micros::MAX));
            let is_forbidden = stored > limit && stored > watermark_at(plan, id, step, limit);
            if reset.is_none() && !is_forbidden {
                continue;
            }

            let preset = watermark_at(plan, id, step, checkpoint.created);
            let wanted = reset.and_then(|reset| reset.to).filter(|to| !is_forbidden || *to <= limit);
            let to = wanted.unwrap_or(preset);
            let [from_text, to_text] = [stored, to].map(format_micros);
            if to < stored {
                let reason = if reset.is_none() { ", because 'max_future' does not allow it" } else { "" };
                lowering.notes.push(format!(
                    "the watermark of table \"{table}\" goes back from {from_text} to {to_text}{reason}"
                ));
                lowering.tables.insert(table.clone(), Watermark::at(to));
            } else {
                lowering.notes.push(format!(
                    "the watermark of table \"{table}\" stays at {from_text}, which is not after {to_text}; to go back further, name a time: {table}@TIME"
                ));
            }
        }
        lowering
    }

    /// The reason why a follower cannot do this: it takes its watermarks from the running generation.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.tables.keys().next().map(|table| format!("the watermark of table \"{table}\" is lowered"))
    }
}

/// The highest watermark among the splits of `table`.
fn highest_watermark(checkpoint: &Manifest, table: &str) -> Option<Micros> {
    let source = checkpoint.sources.iter().find(|source| source.table == table)?;
    source.splits.iter().map(|split| split.watermark).chain([source.reached]).filter_map(Watermark::moment).max()
}

/// The watermark that follows from a row of source `id` with the event time `time`; that time itself if it depends on other columns.
fn watermark_at(plan: &Plan, id: StepId, step: &SourceStep, time: Micros) -> Micros {
    let evaluate = || {
        let attribute = step.time.as_ref()?;
        let fields = plan.steps[id].schema.fields().iter();
        let fields = Vec::from_iter(fields.map(|field| Field::new(field.name(), field.data_type().clone(), true)));
        let mut columns: Vec<ArrayRef> = fields.iter().map(|field| new_null_array(field.data_type(), 1)).collect();
        let times = TimestampMicrosecondArray::from_value(time, 1);
        columns[attribute.column] = match fields[attribute.column].data_type() {
            DataType::Timestamp(_, zone) => Arc::new(times.with_timezone_opt(zone.clone())),
            _ => return None,
        };

        let marks = attribute.watermark.evaluate(&batch_of(Arc::new(Schema::new(fields)), columns, 1).ok()?).ok()?;
        let marks = cast(&marks, &DataType::Timestamp(TimeUnit::Microsecond, None)).ok()?;
        marks.as_primitive::<TimestampMicrosecondType>().iter().next()?
    };
    evaluate().unwrap_or(time)
}

/// Makes `beginning`, whose splits have the watermarks of `tables` already, lower those of the steps that follow these tables.
pub fn lower_steps(plan: &Plan, beginning: &mut Beginning, tables: BTreeMap<String, Watermark>) {
    beginning.lowered_tables.extend(tables);
    let Beginning { manifest: Some(manifest), states, lowered_tables, former_watermarks, .. } = beginning else {
        return;
    };
    if lowered_tables.is_empty() {
        return;
    }

    // Nothing is known about the state of a program's own operator, so its watermark must not go back.
    for (id, step) in plan.steps.iter().enumerate().filter(|(_, step)| !matches!(step.action, Action::Custom(_))) {
        let Some(state) = manifest.steps.iter_mut().find(|state| states.get(&step.name) == Some(&state.name)) else {
            continue;
        };
        let Some(to) = lowest_of_sources(plan, id, lowered_tables) else { continue };
        let to = Watermark::at(to.micros().saturating_sub(step.lateness));
        if state.watermark > to && state.watermark != Watermark::END {
            former_watermarks.entry(step.name.clone()).or_insert(state.watermark);
            state.watermark = to;
        }
    }
}

/// The least watermark in `tables` among the sources that step `id` follows.
fn lowest_of_sources(plan: &Plan, id: StepId, tables: &BTreeMap<String, Watermark>) -> Option<Watermark> {
    let sources = plan.event_time_sources(id);
    let followed = plan.sources().filter(|(source, _)| sources.contains(source));
    followed.filter_map(|(_, step)| tables.get(&step.table).copied()).min()
}

/// True if the deltas of step `id` still have rows that its watermark has made obsolete. A lower one would bring them back.
pub fn prunes_by_watermark(plan: &Plan, id: StepId) -> bool {
    matches!(plan.steps[id].action, Action::Match(_) | Action::LateRows { .. })
        || matches!(
            plan.declaration(id).spilling,
            Some(Access::Keyed { timer: Some(_) } | Access::Windows { ends: Some(_) })
        )
}

fn has_windows(plan: &Plan, id: StepId) -> bool {
    match &plan.steps[id].action {
        Action::Aggregate(spec) => spec.windowed(),
        Action::AssignSessions(_) | Action::DropClosed(_) => true,
        _ => matches!(plan.declaration(id).spilling, Some(Access::Windows { ends: Some(_) })),
    }
}

/// For each view and sink whose rows depend on a watermark that `beginning` lowers, what that means. The texts follow its name.
pub(crate) fn describe_effects(plan: &Plan, beginning: &Beginning) -> BTreeMap<StepId, String> {
    if beginning.lowered_tables.is_empty() {
        return BTreeMap::new();
    }
    let former = |id: StepId| beginning.former_watermarks.get(&plan.steps[id].name).copied();
    let describe = |output: StepId| {
        let before = || upstream(&plan.steps, output, |step| &step.inputs);
        let is_custom = |id: StepId| matches!(plan.steps[id].action, Action::Custom(_));
        if before().any(|id| is_custom(id) && lowest_of_sources(plan, id, &beginning.lowered_tables).is_some()) {
            return Some("reads a custom operator, which keeps its watermark".to_owned());
        }

        let windows = Vec::from_iter(before().filter(|id| has_windows(plan, *id) && former(*id).is_some()));
        let Some(until) = windows.iter().filter_map(|id| former(*id)).max() else {
            let expires = |id: StepId| {
                prunes_by_watermark(plan, id)
                    || matches!(plan.declaration(id).spilling, Some(Access::Changelog { ttl: Some(_) }))
            };
            let text = "takes rows that were late again; rows that the former watermark has dropped or expired do not come back";
            return before().any(|id| expires(id) && former(id).is_some()).then(|| text.to_owned());
        };
        let after = windows.iter().map(|id| beginning.mark_of(&plan.steps[*id].name)).min()?;
        let effect = match &plan.steps[output].action {
            Action::Sink(step) if matches!(step.sink.changes(), Changes::Keyed | Changes::Upsert) => {
                "a row that it has for one is overwritten"
            }
            _ => "it gets a second row where it has one already",
        };
        let [after, until] = [after, until].map(|mark| format_micros(mark.micros()));
        Some(format!("has windows that open again, empty: those that end after {after} and by {until}; {effect}"))
    };
    plan.outputs().filter_map(|id| Some((id, describe(id)?))).collect()
}
