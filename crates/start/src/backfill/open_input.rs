//! Finds the part of a source that the open windows are made of. An append-only sink needs no more than that after an edit.
//!
//! Positions say nothing of event time, so checkpoints keep a few [earlier ones](EarlierPositions), each with the latest event time before
//! it. They are spaced ever wider, which also serves an edit that makes the windows longer.

use super::catch_up::{Positions, with_checked_starts};
use super::roles::{PastSplit, is_append_only};
use arrow::array::{ArrayRef, AsArray, Int64Array, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int64Type, Schema, TimeUnit};
use highwater_checkpoint::manifest::{EarlierPositions, Manifest, SourceState, SplitState};
use highwater_connector::{Context, SplitStart};
use highwater_core::batch::batch_of;
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use highwater_plan::{Action, Emit, Grouping, JoinScope, Plan, SourceStep, Step, StepId, Transform, upstream};
use std::sync::Arc;

const HOUR: Micros = 3_600_000_000;

/// The ages of two neighbouring positions differ by this factor at most.
const SPACING: Micros = 3;

/// The oldest positions serve windows that are so many times as long as the present ones.
const LONGER_MAX: Micros = 60;

/// How far behind the watermark a row may be that still counts in the states before `sink`. None if there is no such bound.
pub(super) fn reach_of(plan: &Plan, sink: StepId) -> Option<Micros> {
    let reach_of_step = |step: &Step| match &step.action {
        _ if step.emit != Emit::Append => None,
        Action::Source(source) => (!source.by_processing_time()).then_some(0),
        Action::Transform(stages) => Some(
            stages
                .iter()
                .map(|stage| match stage.transform {
                    Transform::AssignWindows { windows, .. } => windows.size,
                    _ => 0,
                })
                .sum(),
        ),
        Action::Aggregate(spec) => match spec.grouping {
            Grouping::Windowed { windows, .. } => Some(windows.size),
            Grouping::Attached { .. } => Some(0),
            _ => None,
        },
        Action::Join(join) => match &join.scope {
            JoinScope::InWindows(_) => Some(0),
            JoinScope::Interval(bounds) => bounds.least.checked_abs()?.checked_add(bounds.most.checked_abs()?),
            _ => None,
        },
        Action::Rank(_) | Action::Sort(_) => Some(0),
        _ => (!step.has_state()).then_some(0),
    };
    upstream(&plan.steps, sink, |step| &step.inputs).map(|id| &plan.steps[id]).try_fold(0, |sum: Micros, step| {
        // A window in local time is longer when the clocks go back.
        let shift = if step.zone.is_some() { 2 * HOUR } else { 0 };
        sum.checked_add(reach_of_step(step)?)?.checked_add(step.lateness + shift)
    })
}

/// Keeps the earlier positions of one source while a pipeline runs.
pub struct PositionHistory {
    /// How far the source's watermark is behind its rows.
    delay: Micros,
    /// The age of the newest positions that can be of use.
    reach: Micros,
    /// The positions, the oldest first.
    pub earlier: Vec<EarlierPositions>,
}

impl PositionHistory {
    /// An empty history for source step `id`. None unless an append-only sink has windows over it.
    pub fn new(plan: &Plan, id: StepId) -> Option<PositionHistory> {
        let Action::Source(source) = &plan.steps[id].action else { return None };
        let delay = watermark_delay(source, &plan.steps[id].schema).filter(|_| source.source.log().is_none())?;
        let sinks = plan
            .sinks()
            .filter(|(sink, step)| is_append_only(plan, *sink, step) && plan.sources_of(*sink).contains(&id));
        let reach = sinks.filter_map(|(sink, _)| reach_of(plan, sink)).max().filter(|reach| *reach > 0)?;
        Some(PositionHistory { delay, reach: reach.saturating_add(delay), earlier: Vec::new() })
    }

    /// Notes the `splits` of a checkpoint, if they have come far enough. Those that have ended have `reached` this watermark.
    pub fn record<'a>(&mut self, splits: impl Iterator<Item = &'a SplitState> + Clone, reached: Watermark) {
        let open = splits.clone().filter(|split| split.watermark != Watermark::END);
        let has_untimed_rows = open.clone().any(|split| split.watermark.is_none() && split.start.position > Some(0));
        let highest = open.clone().map(|split| split.watermark).fold(reached, Watermark::max);
        let Some(highest) = highest.moment().filter(|_| !has_untimed_rows) else { return };
        let latest = highest.saturating_add(self.delay);
        if self.earlier.last().is_some_and(|last| latest.saturating_sub(last.latest) <= self.reach / 2) {
            return;
        }

        self.earlier.push(EarlierPositions {
            latest,
            found: splits.map(|split| split.number + 1).max().unwrap_or_default(),
            open: open.map(|split| (split.number, split.start.clone())).collect(),
        });
        self.thin_out(latest);
    }

    fn thin_out(&mut self, now: Micros) {
        let age = |positions: &EarlierPositions| now.saturating_sub(positions.latest);
        let is_needless = |[older, _, newer]: &[EarlierPositions; 3]| age(older) <= age(newer).saturating_mul(SPACING);
        while let Some(at) = self.earlier.array_windows().position(is_needless) {
            self.earlier.remove(at + 1);
        }
        while self.earlier.get(1).is_some_and(|second| age(second) > self.reach.saturating_mul(LONGER_MAX)) {
            self.earlier.remove(0);
        }
    }
}

/// The constant by which the watermark of `source` is behind a row. None if it is computed in another way.
fn watermark_delay(source: &SourceStep, schema: &Schema) -> Option<Micros> {
    let time = source.time.as_ref().filter(|time| time.follows_rows && !time.watermark.is_volatile())?;
    let mut read = Vec::new();
    time.watermark.collect_columns(&mut read);
    if read.iter().any(|column| *column != time.column) {
        return None;
    }

    // The times lie in months of different lengths, and in both halves of a year.
    let times = [0, 45, 200].map(|day| (20_000 + day) * 24 * HOUR);
    let micros = DataType::Timestamp(TimeUnit::Microsecond, None);
    let fields = Vec::from_iter(schema.fields().iter().map(|field| Field::clone(field).with_nullable(true)));
    let mut columns: Vec<ArrayRef> =
        fields.iter().map(|field| new_null_array(field.data_type(), times.len())).collect();
    columns[time.column] = cast(&Int64Array::from_iter_values(times), fields[time.column].data_type()).ok()?;
    let rows = batch_of(Arc::new(Schema::new(fields)), columns, times.len()).ok()?;
    let marks = cast(&cast(&time.watermark.evaluate(&rows).ok()?, &micros).ok()?, &DataType::Int64).ok()?;
    let mut delays = marks.as_primitive::<Int64Type>().iter().zip(times).map(|(mark, time)| time.checked_sub(mark?));
    let delay = delays.next()??;
    delays.all(|other| other == Some(delay)).then_some(delay)
}

/// The splits with which `step` reads all its rows from the event time `since` again, up to the checkpoint `manifest`. None if no earlier
/// positions are old enough, or if some of these rows are gone.
pub(super) fn splits_since(
    step: &SourceStep,
    since: Micros,
    manifest: &Manifest,
    context: &Context,
) -> Result<Option<Vec<PastSplit>>> {
    let saved = manifest.sources.iter().find(|saved| saved.table == step.table);
    let Some(SourceState { splits, earlier, .. }) = saved else { return Ok(None) };
    let Some(from) = earlier.iter().rfind(|positions| positions.latest < since) else { return Ok(None) };
    let positions = Positions::of(manifest, &step.table);
    let open = from.open.iter().map(|(number, start)| (*number, Some(start)));
    let found_since = (from.found..positions.count()).map(|number| (number, None));

    let past = |(number, start): (u32, Option<&SplitStart>)| {
        let id = splits[splits.binary_search_by_key(&number, |split| split.number).ok()?].start.id();
        let start = start.cloned().unwrap_or_else(|| SplitStart::whole(id));
        let stop = positions.stop_of(id);
        let is_readable = start.id() == id && step.source.can_reread(id) && start.position <= Some(stop.position);
        is_readable.then(|| PastSplit {
            number,
            start,
            end: stop.position,
            watermark: stop.watermark,
            stops: Vec::new(),
        })
    };
    let splits: Option<Vec<PastSplit>> = open.chain(found_since).map(past).collect();
    splits.map_or(Ok(None), |splits| with_checked_starts(step, splits, context))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_positions_serve_the_present_windows_and_longer_ones() {
        let mut history = PositionHistory { delay: 5, reach: 65, earlier: Vec::new() };
        for now in 0..20_000 {
            let start = SplitStart { name: "partition".to_owned(), position: Some(now as u64) };
            let split = SplitState { number: 0, start, watermark: Watermark::at(now - 5), idle: false };
            history.record([&split].into_iter(), Watermark::NONE);
            assert!(history.earlier.len() <= 14, "{} positions at {now}", history.earlier.len());
            for reach in [65, 650, 3_600].into_iter().filter(|reach| *reach < now) {
                let from = history.earlier.iter().rfind(|positions| positions.latest < now - reach).unwrap();
                assert_eq!(from.open[0].1.position, Some(from.latest as u64));
                assert!(now - from.latest <= 4 * reach, "{now} is read again from {}", from.latest);
            }
        }
    }
}
