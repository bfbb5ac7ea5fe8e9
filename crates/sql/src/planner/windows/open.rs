//! Aggregates, rankings and joins over the rows or results of open windows, for `EMIT CHANGES`.
//!
//! They are the usual steps for updating rows, between two others. The first retracts the rows of a window in the epoch after it has
//! closed, which frees their state. The last drops the changes that this causes, so that the results stay:
//!
//! ```text
//! keep while open ─▶ aggregate, ranking or join whose key has a bound of the window ─▶ drop changes of closed windows
//! ```

use super::flink_windows::{MILLISECOND, compile_column};
use crate::names::from::hints::Retention;
use crate::planner::Planner;
use crate::planner::stream::{Bound, Place, ProjectBuilder, Role, Stream};
use crate::text::settings::Dialect;
use arrow::datatypes::{Field, IntervalMonthDayNano};
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::logical_plan::{Aggregate, Window};
use datafusion_expr::{Expr as Logical, lit};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_functions::temporal::zones::last_instant;
use highwater_plan::{
    Action, CollectionInputStep, DropClosedStep, Emit, Input, JoinStep, PresentEpochs, Route, Step, StepId, Ttl,
    WindowShape, Zone, upstream,
};
use std::sync::Arc;

/// A column that tells when the window of a row closes.
#[derive(Clone, Copy)]
pub(in crate::planner) struct WindowColumn {
    row: usize,
    /// The number of the windows.
    id: usize,
    /// The window has closed when the watermark is so many microseconds past the column's value.
    closes_after: Micros,
    /// The zone, if the column has local times.
    zone: Option<Zone>,
}

impl Planner<'_> {
    /// Lowers `aggregate` over the changelog `stream`, if it groups by open windows.
    pub(in crate::planner) fn aggregate_open_windows(
        &mut self,
        stream: &Stream,
        aggregate: &Aggregate,
    ) -> Result<Option<Stream>> {
        let mut stream = stream.clone();
        stream.compact();
        let schema = aggregate.input.schema();
        let keys = key_columns(&stream, &aggregate.group_expr, schema);
        self.check_window_keys(&stream, &keys, "GROUP BY")?;
        let Some(window) = self.open_window_in(&stream, &keys) else { return Ok(None) };
        let copied = Vec::from_iter(aggregate.group_expr.iter().map(|key| column_of(&stream, key, schema)));
        self.while_open(stream, window, &keys, &copied, |planner, rows| planner.aggregate(rows, aggregate, false))
            .map(Some)
    }

    /// Lowers the window functions of `node`, if their `partition` is by open windows.
    pub(in crate::planner) fn rank_open_windows(
        &mut self,
        stream: &Stream,
        node: &Window,
        partition: &[Logical],
        limit: Option<usize>,
        is_row_number: bool,
    ) -> Result<Option<Stream>> {
        let schema = node.input.schema();
        let mut rows = stream.clone();
        rows.compact();
        let keys = key_columns(&rows, partition, schema);
        if is_row_number {
            self.check_window_keys(&rows, &keys, "PARTITION BY")?;
        }
        let Some(window) = self.open_window_in(&rows, &keys) else { return Ok(None) };
        // other functions over append-only rows do not wait for windows, so they have no late rows either
        if stream.emit != Emit::Updating
            && !(is_row_number && self.are_keys_of_windows(stream, window.id, partition, schema))
        {
            return Ok(None);
        }
        let copied = Vec::from_iter(rows.row_places().into_iter().map(Some));
        self.while_open(rows, window, &keys, &copied, |planner, rows| planner.over(rows, node, limit)).map(Some)
    }

    /// For each side of `join`, the column by which it can free its rows. Either the join equates a bound of open windows, or the other
    /// side is the bounded `table`, which is complete before a window closes.
    pub(in crate::planner) fn open_windows_of_join(
        &self,
        streams: &[Stream; 2],
        join: &JoinStep,
        table: Option<usize>,
    ) -> [Option<WindowColumn>; 2] {
        if let Some(table) = table {
            return [0, 1]
                .map(|side| self.open_window_in(&streams[side], &join.sides[side].output).filter(|_| side != table));
        }
        let pairs = join.sides[0].keys.iter().zip(&join.sides[1].keys).filter_map(|(left, right)| {
            let left = self.window_column(&streams[0], *left)?;
            let right = self.window_column(&streams[1], *right)?;
            let is_open = self.windows[left.id].emits_changes || self.windows[right.id].emits_changes;
            let closes_after = left.closes_after.max(right.closes_after);
            (is_open && left.zone.is_some() == right.zone.is_some())
                .then_some([left, right].map(|side| WindowColumn { closes_after, ..side }))
        });
        pairs.min_by_key(|[left, _]| left.closes_after).map_or([None; 2], |pair| pair.map(Some))
    }

    /// Adds `join`. `open` is the result of [`Planner::open_windows_of_join`].
    pub(in crate::planner) fn join_open_windows(
        &mut self,
        streams: &mut [Stream; 2],
        join: JoinStep,
        open: [Option<WindowColumn>; 2],
    ) -> Result<Stream> {
        let missing = || Error::internal("a join of open windows does not emit their bounds");
        let first =
            open.into_iter().flatten().find(|window| self.windows[window.id].emits_changes).ok_or_else(missing)?;
        let retention = streams.iter().find_map(|stream| self.inherited_retention(stream));
        let read = streams.each_ref().map(|stream| stream.base);
        self.add_branches(streams);
        let mut bounds = Vec::new();
        let mut roles = Vec::new();
        for (side, stream) in streams.iter_mut().enumerate() {
            let is_padded = join.kind.gives_pairs() && join.kind.gives_unmatched(1 - side);
            for row in &join.sides[side].output {
                bounds.extend(open[side].filter(|window| window.row == *row).map(|_| roles.len()));
                roles.push(
                    open[side]
                        .filter(|_| !is_padded)
                        .map_or(Role::None, |window| window.role_in_results(stream.roles[*row])),
                );
            }
            stream.retention = Some(Retention::Forever);
            if let Some(window) = open[side] {
                self.keep_while_open(stream, window, join.route(side), &read);
            }
        }
        let row = bounds.iter().copied().max_by_key(|column| roles[*column] != Role::None).ok_or_else(missing)?;
        let mut joined = self.join_always(streams, join)?;
        for (column, role) in roles.into_iter().enumerate().filter(|(_, role)| *role != Role::None) {
            joined.roles[column] = role;
        }
        self.drop_closed(joined, WindowColumn { row, ..first }, bounds, retention)
    }

    /// The one among the columns `keys` that tells most exactly when an open window closes.
    pub(in crate::planner) fn open_window_in(&self, stream: &Stream, keys: &[usize]) -> Option<WindowColumn> {
        let columns = keys.iter().filter_map(|row| self.window_column(stream, *row));
        columns.filter(|column| self.windows[column.id].emits_changes).min_by_key(|column| column.closes_after)
    }

    /// Adds the steps that `lower` makes of `stream`, so that they keep only open windows. They must work by `keys`, which include
    /// `window`. `copied` has, for the first columns of their results, the column of `stream` that each is a copy of.
    pub(in crate::planner) fn while_open(
        &mut self,
        mut stream: Stream,
        window: WindowColumn,
        keys: &[usize],
        copied: &[Option<usize>],
        lower: impl FnOnce(&mut Self, Stream) -> Result<Stream>,
    ) -> Result<Stream> {
        let retention = self.inherited_retention(&stream);
        let roles = stream.roles.clone();
        self.materialize(&mut stream)?;
        self.add_branches(std::slice::from_mut(&mut stream));
        let read = [stream.base];
        self.keep_while_open(&mut stream, window, Route::by_key(keys.to_vec()), &read);
        let mut results = lower(self, stream)?;
        let mut bound = None;
        for (row, from) in results.row_places().into_iter().zip(copied) {
            results.roles[row] = from.map_or(Role::None, |from| window.role_in_results(roles[from]));
            bound = bound.or((*from == Some(window.row)).then_some(row));
        }
        let row = bound.ok_or_else(|| Error::internal("the results of open windows lack their bound"))?;
        self.drop_closed(results, WindowColumn { row, ..window }, vec![row], retention)
    }

    /// True if the changes of step `id` come from open windows, and add up to ever more rows.
    pub(in crate::planner) fn grows_with_closed_windows(&self, id: StepId) -> bool {
        let mut before = upstream(&self.steps, id, |step| &step.inputs);
        self.steps.properties(id).retention.grows_with.is_some()
            && before.any(|id| self.steps[id].keeps_only_open_windows())
    }

    /// A warning for each step that keeps the results of closed windows for retractions that cannot come.
    pub(in crate::planner) fn steps_keeping_closed_windows(&self) -> Vec<String> {
        let keeps = |step: &&Step| {
            matches!(step.action, Action::MatchRetractions(_) | Action::KeptResults(_))
                && step.has_state()
                && step.expiry.is_none()
                && self.grows_with_closed_windows(step.inputs[0].from)
        };
        let advice = "look rows up and call external functions before the window, or leave EMIT CHANGES out";
        let warning =
            |step: &Step| format!("step \"{}\" keeps the results of closed windows for ever; {advice}", step.name);
        self.steps.iter().filter(keeps).map(warning).collect()
    }

    fn window_column(&self, stream: &Stream, row: usize) -> Option<WindowColumn> {
        let Role::Window(id, bound) = stream.roles[row] else { return None };
        let traits = self.windows[id];
        let is_flinks = self.env.dialect == Dialect::Flink;
        // Flink's sessions end a microsecond later than they show
        let after_end = Micros::from(is_flinks && traits.fixed.is_none());
        let closes_after = match bound {
            Bound::Start => traits.fixed?.size,
            Bound::End => after_end,
            Bound::Time => after_end + if is_flinks { MILLISECOND } else { 1 },
        };
        Some(WindowColumn {
            row,
            id,
            closes_after,
            zone: self.env.zone.filter(|_| traits.local && bound != Bound::Time),
        })
    }

    /// Refuses `keys` that have a bound of open windows but do not tell them apart. Over closed windows it would stand for the window.
    fn check_window_keys(&self, stream: &Stream, keys: &[usize], clause: &str) -> Result<()> {
        let is_ambiguous = |row: &usize| {
            let Role::Window(id, _) = stream.roles[*row] else { return false };
            let has = |bound: Bound| keys.iter().any(|key| stream.roles[*key] == Role::Window(id, bound));
            let has_end = has(Bound::End) || has(Bound::Time);
            let identifies = match self.windows[id].fixed {
                Some(windows) => has_end || windows.shape == WindowShape::Hop,
                None => has_end && has(Bound::Start),
            };
            self.windows[id].emits_changes && !identifies
        };
        if self.follows_flink() || !keys.iter().any(is_ambiguous) {
            return Ok(());
        }
        let error = format!("with EMIT CHANGES this {clause} needs both bounds, because several windows may share one");
        Err(Error::invalid(error).help(format!("{clause} window_start, window_end")))
    }

    /// Adds the step that keeps the rows of `stream` until their windows close by the common watermark of the steps `read`.
    fn keep_while_open(&mut self, stream: &mut Stream, window: WindowColumn, route: Route, read: &[StepId]) {
        let others = read.iter().filter(|id| **id != stream.base);
        let spec = CollectionInputStep {
            ttl: Some(Ttl { time: window.row, keep: window.closes_after, admit: window.closes_after }),
            presence: PresentEpochs::WhileOpen,
            extra_sources: others.flat_map(|id| self.sources_of(*id)).collect(),
        };
        let name = format!("keep {}", self.steps[stream.base].name);
        let input = Input { from: stream.base, route };
        let lateness = read.iter().map(|id| self.watermark_lag(*id)).max().unwrap_or(0);
        stream.base =
            self.step(name, Action::CollectionInput(spec), vec![input], Arc::clone(&stream.rows), Emit::Updating);
        self.steps[stream.base].lateness = lateness;
        self.steps[stream.base].zone = window.zone;
        stream.emit = Emit::Updating;
        stream.retention = Some(Retention::Forever);
        stream.place = None;
        for role in &mut stream.roles {
            if matches!(role, Role::Window(..) | Role::Expiry | Role::ShiftedExpiry { .. }) {
                *role = Role::None;
            }
        }
    }

    /// Adds the step that drops the changes of closed windows from `results`. Their `retention` counts from the end of the window.
    fn drop_closed(
        &mut self,
        mut results: Stream,
        window: WindowColumn,
        bounds: Vec<usize>,
        retention: Option<Retention>,
    ) -> Result<Stream> {
        self.materialize(&mut results)?;
        let action = Action::DropClosed(DropClosedStep { bounds, closes_after: window.closes_after });
        let input = Input { from: results.base, route: Route::Forward };
        let rows = Arc::clone(&results.rows);
        results.base = self.step("changes of open windows".into(), action, vec![input], rows, Emit::Updating);
        self.steps[results.base].zone = window.zone;
        results.retention = retention;
        // in a FULL JOIN no column has the window of every row
        if retention.is_some() && results.roles[window.row] != Role::None {
            let end = compile_column(&results, window.row, |bound| window.end_of(bound))?;
            let field = Field::new("expiry time", end.data_type(&results.rows)?, true);
            let mut builder = ProjectBuilder::of_all(&results);
            builder.add(end, Arc::new(field), Role::Expiry);
            builder.apply(&mut results);
        }
        Ok(results)
    }
}

impl WindowColumn {
    /// The role that a column keeps in results by these windows. They change until the window closes, whatever their other times are.
    fn role_in_results(self, role: Role) -> Role {
        match role {
            Role::Window(id, _) if id == self.id => role,
            Role::Clock => role,
            _ => Role::None,
        }
    }

    /// The instant at which the window closes, if this column has the value `bound`.
    fn end_of(self, bound: Logical) -> Logical {
        let length = IntervalMonthDayNano::new(0, 0, self.closes_after.saturating_mul(1000));
        let end = bound + lit(ScalarValue::IntervalMonthDayNano(Some(length)));
        match self.zone {
            Some(zone) => last_instant(end, zone.0),
            None => end,
        }
    }
}

/// The column of the rows that `key` is, unless it is computed.
fn column_of(stream: &Stream, key: &Logical, schema: &DFSchema) -> Option<usize> {
    match stream.column_place(key, schema)? {
        Place::Row(row) => Some(row),
        Place::Window(_) => None,
    }
}

fn key_columns(stream: &Stream, keys: &[Logical], schema: &DFSchema) -> Vec<usize> {
    keys.iter().filter_map(|key| column_of(stream, key, schema)).collect()
}
