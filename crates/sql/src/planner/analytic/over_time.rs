//! Window functions over event time in Flink's dialect, and where results must be append-only or not all rows can be kept: they are emitted
//! when the watermark has passed the row, and are final.

use crate::names::from::hints::Retention;
use crate::planner::Planner;
use crate::planner::requirements::WindowInput;
use crate::planner::stream::{Bound, Place, PositionOf, Role, Stream};
use crate::text::settings::Dialect;
use arrow::datatypes::{FieldRef, Schema};
use datafusion_common::ScalarValue;
use datafusion_expr::expr::{NullTreatment, WindowFunction};
use datafusion_expr::{Expr as Logical, WindowFrameBound, WindowFrameUnits};
use highwater_core::error::Result;
use highwater_plan::expr::{FrameCall, FrameFunction, OverCall};
use highwater_plan::{Action, Emit, Input, KeptRows, Old, OverTimeStep, Past, Position, Route, SortColumn};
use std::sync::Arc;

/// Functions that read rows after the current one, whatever their frame.
const AHEAD: [&str; 4] = ["lead", "ntile", "percent_rank", "cume_dist"];

impl Planner<'_> {
    /// The past rows that `calls` need, if they are ordered by event time and no row that is still to come can change their results. None
    /// if the results have to be kept up to date.
    pub(super) fn past_of(
        &self,
        stream: &Stream,
        order: &[SortColumn],
        calls: &[WindowFunction],
        compiled: &[OverCall],
    ) -> Option<Past> {
        // results that are kept up to date need all rows
        let waits = self.env.dialect == Dialect::Flink || self.needs_final_results(stream) || self.lacks_bound(stream);
        if !waits || stream.emit == Emit::Updating || !stream.is_ordered_by_event_time(order) {
            return None;
        }
        let keeps_one_row = self.rules.has(Old::UncorrectedFunctions);
        let past = calls.iter().map(past_of_call).collect::<Option<Vec<_>>>()?;
        let past = past.into_iter().reduce(longer)?;
        let skips_nulls = |call: &WindowFunction| {
            call.fun.name() == "lag" && call.params.null_treatment == Some(NullTreatment::IgnoreNulls)
        };
        let past = if !keeps_one_row && calls.iter().any(skips_nulls) { Past::All } else { past };
        if past != Past::All
            || self.steps.properties(stream.base).retention.grows_with.is_none()
            || self.env.settings.unbounded_state
        {
            return Some(past);
        }
        match stream.longest_retention() {
            Some(Retention::For(keep)) => Some(Past::Ttl(keep)),
            // running totals are state by key, like that of GROUP BY
            _ if !keeps_one_row && KeptRows::of_sliding_frames(compiled).is_some() => Some(past),
            _ => self.forgets_after(stream).map(|_| past),
        }
    }

    /// Adds the step. `fields` are the columns of its output: those of the stream, and the results.
    pub(in crate::planner) fn over_time(
        &mut self,
        stream: Stream,
        name: String,
        (keys, order, calls): (Vec<usize>, Vec<SortColumn>, Vec<OverCall>),
        past: Past,
        fields: &[FieldRef],
    ) -> Result<Stream> {
        let width = stream.rows.fields().len();
        let route = Route::by_key(keys.clone());
        let input = Input { from: stream.base, route };
        let position = self.needs_positions_by_time().then(Position::field);
        let rows = Arc::new(Schema::new([fields, position.as_slice()].concat()));
        // `Old::UncorrectedFunctions` keeps one row for `lag … IGNORE NULLS`, and computes it from that
        let fits = |call: &FrameCall| {
            call.function != FrameFunction::LagIgnoreNulls || matches!(past, Past::All | Past::Ttl(_))
        };
        let calls =
            calls.iter().map(|call| call.clone().with_incremental(call.incremental().cloned().filter(fits))).collect();
        let action = Action::OverTime(Arc::new(OverTimeStep { keys, order, calls, past }));
        let base = self.step(name, action, vec![input], Arc::clone(&rows), Emit::Append);
        self.set_expiry_of_frames(base, past, &stream);
        let mut made = Stream::of_step(base, Arc::clone(&rows), Emit::Append);
        made.keep_time(&stream);
        made.retention = stream.retention;
        made.columns = stream.columns;
        made.columns.extend((width..fields.len()).map(Place::Row));
        if position.is_some() {
            made.set_position_by_time(fields.len());
        }
        Ok(made)
    }
}

impl Planner<'_> {
    /// True if rows arrive in `order`, epoch by epoch: it begins with processing time, and no upstream step has buffered rows.
    pub(super) fn is_arrival_order(&self, stream: &Stream, order: &[SortColumn]) -> bool {
        stream.emit == Emit::Append
            && stream.retention.is_none_or(|retention| !matches!(retention, Retention::For(_)))
            && order.first().is_some_and(|sort| !sort.descending && self.is_clock(stream, sort.column))
            && self.steps.properties(stream.base).order.is_immediate
    }

    /// True if the first row of a key in `order` is emitted once, when the watermark has passed it. Flink does so for event time, and so
    /// does a query whose results must not change.
    pub(super) fn waits_for_first_row(&self, stream: &Stream, order: &[SortColumn]) -> bool {
        let expires = matches!(stream.retention, Some(Retention::For(_)));
        (self.needs_final_results(stream) || (self.env.dialect == Dialect::Flink && !expires && order.len() == 1))
            && !self.rules.has(Old::UpdatingFirstRows)
            && stream.emit == Emit::Append
            && stream.is_ordered_by_event_time(order)
    }

    /// True if results over `stream` should be append-only: their table needs that, or expiry would change them under open windows.
    pub(super) fn needs_final_results(&self, stream: &Stream) -> bool {
        self.query.context.append_only
            || (self.query.context.feeds_windows == Some(WindowInput::OnWatermark) && Planner::ttl(stream).is_some())
    }

    /// True if a step that keeps all rows of `stream` would be refused: they do not end, and no setting bounds them or allows that.
    pub(in crate::planner) fn lacks_bound(&self, stream: &Stream) -> bool {
        !self.env.settings.unbounded_state
            && Planner::ttl(stream).is_none()
            && self.forgets_after(stream).is_none()
            && self.steps.properties(stream.base).retention.grows_with.is_some()
    }
}

impl Stream {
    /// Makes `column` the only position by event time.
    pub(super) fn set_position_by_time(&mut self, column: usize) {
        let by_time = Role::Position(PositionOf::EventTime);
        self.roles.iter_mut().filter(|role| **role == by_time).for_each(|role| *role = Role::None);
        self.roles[column] = by_time;
    }

    /// True if `order` begins with the rows' event time, ascending.
    pub(in crate::planner) fn is_ordered_by_event_time(&self, order: &[SortColumn]) -> bool {
        order.first().is_some_and(|sort| self.is_event_time(sort.column) && !sort.descending)
    }

    /// True if a watermark covers `column`.
    pub(in crate::planner) fn is_event_time(&self, column: usize) -> bool {
        matches!(self.roles[column], Role::Time | Role::Window(_, Bound::Time))
    }

    pub(in crate::planner) fn has_event_time(&self) -> bool {
        (0..self.roles.len()).any(|column| self.is_event_time(column))
    }
}

/// The past rows that a function needs. None if it reads rows after the current one.
fn past_of_call(call: &WindowFunction) -> Option<Past> {
    let name = call.fun.name();
    if AHEAD.contains(&name) {
        return None;
    }
    if name == "lag" {
        return Some(match call.params.args.get(1) {
            None => Past::Rows(1),
            Some(Logical::Literal(ScalarValue::Int64(Some(rows)), _)) => Past::Rows(usize::try_from(*rows).ok()?),
            Some(_) => Past::All,
        });
    }
    let frame = &call.params.window_frame;
    match &frame.end_bound {
        WindowFrameBound::CurrentRow | WindowFrameBound::Preceding(_) => {}
        WindowFrameBound::Following(_) => return None,
    }
    let (WindowFrameBound::Preceding(start), false) = (&frame.start_bound, is_numbering(name)) else {
        let now = frame.start_bound == WindowFrameBound::CurrentRow && !is_numbering(name);
        return Some(if now { Past::Rows(0) } else { Past::All });
    };
    Some(match (frame.units, start) {
        (WindowFrameUnits::Rows, ScalarValue::UInt64(Some(rows))) => Past::Rows(usize::try_from(*rows).ok()?),
        (WindowFrameUnits::Range, ScalarValue::IntervalMonthDayNano(Some(span))) if span.months == 0 => {
            let days = i64::from(span.days).checked_mul(86_400_000_000)?;
            Past::Time(days.checked_add(span.nanoseconds / 1000 + 1)?)
        }
        _ => Past::All,
    })
}

/// True for functions whose results depend on all rows before the current one, whatever their frame.
fn is_numbering(name: &str) -> bool {
    matches!(name, "row_number" | "rank" | "dense_rank")
}

/// The larger of two retentions. If one counts rows and the other time, all rows are kept.
fn longer(one: Past, other: Past) -> Past {
    match (one, other) {
        (Past::Rows(0), past) | (past, Past::Rows(0)) => past,
        (Past::Rows(one), Past::Rows(other)) => Past::Rows(one.max(other)),
        (Past::Time(one), Past::Time(other)) => Past::Time(one.max(other)),
        _ => Past::All,
    }
}
