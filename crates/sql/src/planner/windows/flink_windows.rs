//! Windows in Flink's dialect.
//!
//! `window_time` is a millisecond before the end, not a microsecond. A row that comes exactly the gap after the last one belongs to its
//! session: so the gap is planned a microsecond longer, and the results have the end without it. Windows over instants are cut by local
//! time. Only both bounds together make a GROUP BY or a ranking wait for windows.

use super::WindowTraits;
use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::stream::{Bound, Pending, Place, ProjectBuilder, Role, Stream, called};
use crate::text::settings::Dialect;
use arrow::datatypes::{FieldRef, IntervalMonthDayNano, Metadata};
use datafusion_common::{Column, DFSchema, ScalarValue};
use datafusion_expr::{Expr as Logical, lit};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_functions::temporal::zones::{last_instant, to_local};
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{Action, Input, JoinScope, Old, Position, SortColumn};
use std::sync::Arc;

pub(super) const MILLISECOND: Micros = 1000;

impl Planner<'_> {
    /// True if windows follow Flink's rules.
    pub(in crate::planner) fn follows_flink(&self) -> bool {
        self.env.dialect == Dialect::Flink && !self.rules.has(Old::PartialFlinkDialect)
    }

    /// True if a step with `action` emits a row when the watermark has reached its time, and not only when it has passed it.
    pub(in crate::planner) fn emits_rows_at_watermark(&self, action: &Action, inputs: &[Input]) -> bool {
        // an ORDER BY with further columns has to wait for all rows of a time
        let is_by_arrival = |order: &[SortColumn], time: usize| {
            let rows = &self.steps[inputs[0].from].schema;
            order.iter().all(|sort| sort.column == time || Position::is_column(rows.field(sort.column).name()))
        };
        let waits = match action {
            _ if !self.follows_flink() => false,
            Action::Join(join) => matches!(join.scope, JoinScope::AsOf(_)),
            Action::Match(spec) => is_by_arrival(&spec.order, spec.time),
            Action::OverTime(spec) => is_by_arrival(&spec.order, spec.time()),
            Action::Earliest(spec) => spec.time.is_some_and(|time| is_by_arrival(&spec.order, time)),
            _ => false,
        };
        // The clock, or the end of a file, releases the rows anyway. In a test, a table in memory stands for a stream.
        let may_stand_still = |id: usize| {
            let Action::Source(source) = &self.steps[id].action else { return false };
            !source.by_processing_time() && (!source.source.bounded() || source.connector == "memory")
        };
        waits && inputs.iter().flat_map(|input| self.sources_of(input.from)).any(may_stand_still)
    }

    /// True if a step whose keys have the bounds for which `is_key` holds, at least one, works window by window. In Flink a single bound is
    /// a key like any other; where it tells closed windows apart, the results are the same and windows need less state.
    pub(in crate::planner) fn are_window_keys(&self, traits: WindowTraits, is_key: impl Fn(Bound) -> bool) -> bool {
        let start = is_key(Bound::Start);
        let end = is_key(Bound::End) || is_key(Bound::Time);
        let is_unique = (start && traits.unique_start) || (end && traits.unique_end);
        !self.follows_flink() || self.query.context.append_only || (start && end) || (traits.closed && is_unique)
    }

    /// As [`Planner::are_window_keys`], for the assigned windows `id` and the expressions `keys` over `schema`.
    pub(in crate::planner) fn are_keys_of_windows(
        &self,
        stream: &Stream,
        id: usize,
        keys: &[Logical],
        schema: &DFSchema,
    ) -> bool {
        let is_key = |bound: Bound| {
            let has_role = |place| matches!(place, Place::Row(row) if stream.roles[row] == Role::Window(id, bound));
            keys.iter().filter_map(|key| stream.column_place(key, schema)).any(has_role)
        };
        let has_bounds = stream.bounds_of(id).iter().all(Option::is_some);
        (has_bounds || !self.follows_flink()) && self.are_window_keys(self.windows[id], is_key)
    }

    /// Makes the bounds of windows ordinary columns, unless a step by `keys` works window by window.
    pub(in crate::planner) fn forget_partly_keyed_windows(
        &self,
        stream: &mut Stream,
        keys: &[Logical],
        schema: &DFSchema,
    ) {
        let role = |role: &Role| match role {
            Role::Window(id, _) if !self.are_keys_of_windows(stream, *id, keys, schema) => Role::None,
            other => *other,
        };
        stream.roles = stream.roles.iter().map(role).collect();
    }

    /// The column by which windows over column `time` are cut: an instant, or if they are `local` its local time. It is added if needed.
    pub(super) fn time_of_windows(&self, stream: &mut Stream, time: usize, local: bool) -> Result<usize> {
        let is_local = matches!(stream.roles[time], Role::Window(id, Bound::End) if self.windows[id].local);
        let Some(zone) = self.env.zone.filter(|_| is_local != local) else { return Ok(time) };
        let convert = if local { to_local } else { last_instant };
        let value = compile_column(stream, time, |time| convert(time, zone.0))?;
        let mut builder = ProjectBuilder::of_all(stream);
        let field = called(&value, &stream.rows.fields()[time]);
        let time = builder.add(value, field, Role::None);
        builder.apply(stream);
        Ok(time)
    }

    /// `windows` so that sessions include a row that comes exactly the gap after the last one, if they are Flink's.
    pub(super) fn with_last_row(&self, windows: Pending) -> Pending {
        match windows {
            Pending::Sessions { gap, partition } if self.env.dialect == Dialect::Flink => {
                Pending::Sessions { gap: gap + 1, partition }
            }
            other => other,
        }
    }

    /// Sets the bounds of the newest windows in the rows of `stream` to those of Flink, if it is their dialect.
    pub(in crate::planner) fn set_window_times(&mut self, stream: &mut Stream, sessions: bool) -> Result<()> {
        // the time to live of local windows counts from a hidden `window_time`
        let expires = stream.retention.is_some() && self.windows[self.windows.newest()].local;
        let is_read = |row: usize| expires || stream.columns.contains(&Place::Row(row));
        let earlier = |(row, role): (usize, &Role)| match role {
            Role::Window(id, Bound::Time) if *id == self.windows.newest() && is_read(row) => {
                Some((row, if sessions { MILLISECOND } else { MILLISECOND - 1 }))
            }
            Role::Window(id, Bound::End) if *id == self.windows.newest() && sessions => Some((row, 1)),
            _ => None,
        };
        if self.env.dialect != Dialect::Flink {
            return Ok(());
        }
        let changed: Vec<(usize, Micros)> = stream.roles.iter().enumerate().filter_map(earlier).collect();
        if sessions {
            // sessions close a microsecond after the end that their results show
            self.steps[stream.base].lateness += 1;
        }
        if changed.is_empty() {
            return Ok(());
        }
        let zone = self.env.zone.filter(|_| self.windows[self.windows.newest()].local);
        let mut builder = ProjectBuilder::default();
        for (row, field) in stream.rows.fields().iter().enumerate() {
            let value = match changed.iter().find(|(column, _)| *column == row) {
                Some((_, by)) => compile_column(stream, row, |bound| {
                    let by = ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(0, 0, by * 1000)));
                    // of local windows only `window_time` changes: it is event time, so it must be an instant
                    match zone {
                        Some(zone) => last_instant(bound - lit(by), zone.0),
                        None => bound - lit(by),
                    }
                })?,
                None => Expr::column(field.name(), row),
            };
            builder.add(value, Arc::clone(field), stream.roles[row]);
        }
        builder.apply(stream);
        Ok(())
    }
}

/// Compiles the expression that `value` makes of column `row` of the rows.
pub(super) fn compile_column(stream: &Stream, row: usize, value: impl FnOnce(Logical) -> Logical) -> Result<Expr> {
    // names need not be distinct
    let numbered = |(n, field): (usize, &FieldRef)| (None, Arc::new(field.as_ref().clone().with_name(format!("c{n}"))));
    let fields = stream.rows.fields().iter().enumerate().map(numbered).collect();
    let numbered = DFSchema::new_with_metadata(fields, Metadata::new()).map_err(from_datafusion)?;
    compile(&value(Logical::Column(Column::from_name(format!("c{row}")))), &numbered, &stream.rows)
}
