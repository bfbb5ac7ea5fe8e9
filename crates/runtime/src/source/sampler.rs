//! Takes samples of a source's refused records and late rows.
//!
//! Steps count late rows after pre-aggregation and exchange, where neither a row's values nor its position exist any more. So the source
//! compares its rows with the watermark that those steps have reached. Watermarks only advance: a row that is late now is late on arrival,
//! unless a filter drops it or an open session takes it. A row that becomes late on its way is counted, but not sampled.

use crate::context::local::Local;
use crate::metrics::samples::{Sample, Samples};
use highwater_connector::bad::Refused;
use highwater_core::batch::Batch;
use highwater_core::batch::display::{CHARACTERS_MAX, shortened, values_of};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Micros, Watermark, format_micros};
use highwater_operator::event_time::event_times;
use highwater_plan::{Action, Grouping, Input, JoinScope, Plan, SourceStep, StepId, Transform, Windows};
use std::collections::VecDeque;

/// Samples of each kind that a worker takes in an epoch, so that a flood of bad rows costs little.
const EPOCH_SAMPLES_MAX: usize = 10;

/// The watermark from which on a step drops a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deadline {
    /// The end of the row's last window.
    WindowEnd(Windows),
    /// The row's event time plus this.
    After(Micros),
}

impl Deadline {
    fn of(self, time: Micros) -> Micros {
        match self {
            Deadline::WindowEnd(windows) => windows.last_of(time).end,
            Deadline::After(delay) => time.saturating_add(delay),
        }
    }
}

/// The first steps downstream of `source` that drop late rows.
fn deadlines(plan: &Plan, source: StepId) -> Vec<(StepId, Deadline)> {
    let mut found = Vec::new();
    // steps that pass the source's rows on, each with the windows that were assigned on the way
    let mut passing: Vec<(StepId, Option<Windows>)> = vec![(source, None)];
    for (id, step) in plan.steps.iter().enumerate() {
        let reached =
            |(port, input): (usize, &Input)| Some((port, passing.iter().find(|(from, _)| *from == input.from)?.1));
        let Some((port, windows)) = step.inputs.iter().enumerate().find_map(reached) else { continue };
        let assigned = windows.map(Deadline::WindowEnd);
        let deadline = match &step.action {
            Action::Transform(stages) => {
                let own = stages.iter().rev().find_map(|stage| match stage.transform {
                    Transform::AssignWindows { windows, .. } => Some(windows),
                    _ => None,
                });
                passing.push((id, own.or(windows)));
                None
            }
            Action::PreAggregate(_) | Action::Union | Action::Lookup(_) => {
                passing.push((id, windows));
                None
            }
            Action::Aggregate(spec) => match spec.grouping {
                Grouping::Windowed { windows, .. } => Some(Deadline::WindowEnd(windows)),
                Grouping::Session { gap, .. } => Some(Deadline::After(gap)),
                Grouping::Attached { .. } => assigned,
                Grouping::Final | Grouping::Updating => step.row_ttl().map(Deadline::After),
            },
            Action::Join(join) => match join.scope {
                JoinScope::InWindows(_) => assigned,
                JoinScope::AsOf(_) if port == 0 && !step.joins_changes_with_versions() => Some(Deadline::After(1)),
                JoinScope::Interval(bounds) => Some(Deadline::After(bounds.retention(port, join.kind).admit)),
                JoinScope::WithTable { table } if table != port => {
                    passing.push((id, windows));
                    None
                }
                _ => None,
            },
            Action::AssignSessions(sessions) => Some(Deadline::After(sessions.gap)),
            Action::Rank(_) | Action::EmitOnClose(_) => assigned,
            action if action.sorts_by_event_time() => Some(Deadline::After(1)),
            Action::Match(_) | Action::Keyed(_) | Action::Custom(_) => Some(Deadline::After(1)),
            Action::OverWithinTtl(spec) => Some(Deadline::After(spec.ttl.admit)),
            Action::TopWithinTtl(_, ttl) => Some(Deadline::After(ttl.admit)),
            Action::Earliest(spec) => spec.ttl.map(|ttl| Deadline::After(ttl.admit)),
            Action::CollectionInput(retention) => retention.ttl.map(|ttl| Deadline::After(ttl.admit)),
            _ => None,
        };
        found.extend(deadline.map(|deadline| (id, deadline)));
    }
    found
}

/// Samples the batches of one source on one worker.
pub struct Sampler {
    table: String,
    /// Index of the event-time column.
    time_column: Option<usize>,
    /// Number of the table's columns in a batch; a weight and a source position may follow them.
    column_count: usize,
    deadlines: Vec<(StepId, Deadline)>,
    local: Local,
    epoch: Epoch,
    /// Numbers of samples that were taken in `epoch`.
    late: usize,
    refused: usize,
}

impl Sampler {
    /// A sampler for source step `id`.
    pub fn new(id: StepId, step: &SourceStep, local: &Local) -> Sampler {
        Sampler {
            table: step.table.clone(),
            time_column: step.time.as_ref().map(|time| time.column),
            column_count: step.columns.len(),
            deadlines: if step.time.is_some() { deadlines(&local.plan, id) } else { Vec::new() },
            local: local.clone(),
            epoch: 0,
            late: 0,
            refused: 0,
        }
    }

    /// Samples a batch of `epoch`: its `rows`, whose positions `place` names, and its `refused` records.
    pub fn take(&mut self, epoch: Epoch, rows: &Batch, refused: &[Refused], place: impl Fn(usize) -> String) {
        if self.epoch != epoch {
            (self.epoch, self.late, self.refused) = (epoch, 0, 0);
        }
        // a character has up to four bytes
        let text =
            |record: &Vec<u8>| shortened(&String::from_utf8_lossy(&record[..record.len().min(4 * CHARACTERS_MAX + 1)]));
        let refused = refused.iter().rev().take(EPOCH_SAMPLES_MAX - self.refused);
        let refused =
            refused.map(|bad| self.sample(bad.origin.place.clone(), &bad.reason, bad.record.as_ref().map(text)));
        // a row that cannot be shown is no reason to end the run
        let samples = Samples { refused: refused.collect(), late: self.late_rows(rows, place).unwrap_or_default() };
        if !samples.late.is_empty() || !samples.refused.is_empty() {
            self.late += samples.late.len();
            self.refused += samples.refused.len();
            self.local.metrics.samples.lock().merge(samples);
        }
    }

    fn late_rows(&self, rows: &Batch, place: impl Fn(usize) -> String) -> Result<VecDeque<Sample>> {
        let mut samples = VecDeque::new();
        let Some(column) = self.time_column.filter(|_| self.local.metrics.samples.wants_late_rows()) else {
            return Ok(samples);
        };
        for &(id, deadline) in &self.deadlines {
            let (step, (mark, counted)) = (&self.local.plan.steps[id], self.local.metrics.lateness_of(id));
            // the plan does not say whether a custom operator drops late rows
            let Some(mark) = mark.moment().filter(|_| counted > 0 || !matches!(step.action, Action::Custom(_))) else {
                continue;
            };
            let times = event_times(rows.column(column))?;
            let closed_until = step.operator_mark(Watermark::at(mark)).micros();
            let is_late = |time| deadline.of(step.zone.map_or(time, |zone| zone.local_time(time))) <= closed_until;
            let late = times.iter().enumerate().rev().filter(|(_, time)| **time < mark && is_late(**time));
            for (row, &time) in late.take(EPOCH_SAMPLES_MAX - self.late - samples.len()) {
                let values = rows.schema_ref().fields().iter().zip(values_of(rows, row, self.column_count)?);
                let values: Vec<String> = values
                    .map(|(field, value)| format!("{}={}", field.name(), value.as_deref().unwrap_or("NULL")))
                    .collect();
                let behind = humantime::format_duration(std::time::Duration::from_micros(mark.abs_diff(time)));
                let reason = format!("{behind} behind the watermark {} of {}", format_micros(mark), step.name);
                samples.push_back(self.sample(place(row), &reason, Some(shortened(&values.join(", ")))));
            }
        }
        Ok(samples)
    }

    fn sample(&self, place: String, reason: &str, content: Option<String>) -> Sample {
        Sample {
            at: self.local.context.clock.wall(),
            table: self.table.clone(),
            place,
            reason: shortened(reason),
            content,
        }
    }
}
