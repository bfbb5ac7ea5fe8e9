//! Assigns rows to the windows of `TUMBLE` and related functions.

pub(super) mod flink_windows;
pub(super) mod late;
pub(super) mod open;

use super::Planner;
use super::stream::{Bound, Pending, PendingWindows, Place, Role, Stream};
use crate::names::from::windows::{
    WINDOW_COLUMNS, WINDOWS_OF_A_ROW_MAX, WindowAssign, WindowKind, has_too_many_per_row,
};
use arrow::datatypes::{Field, FieldRef, Schema};
use datafusion_common::Column;
use highwater_core::batch::event_time_type;
use highwater_core::error::{Error, Result};
use highwater_plan::{
    Action, Emit, Input, JoinScope, Route, SessionsStep, Stage, StepId, Transform, WindowShape, Windows,
    describe_sessions,
};
use sqlparser::tokenizer::Location;
use std::ops::Index;
use std::sync::Arc;

/// The properties of windows that later steps depend on.
#[derive(Debug, Clone, Copy)]
pub(super) struct WindowTraits {
    /// True if their start and end are local times.
    pub local: bool,
    /// True if a step has waited for them: the rows of a window come together, and none is late.
    pub closed: bool,
    /// True if no two of them have the same start.
    pub unique_start: bool,
    /// True if no two of them have the same end.
    pub unique_end: bool,
    /// Their definition; None for sessions, and for a union of different windows.
    pub fixed: Option<Windows>,
    /// True if their results are updated while they are open.
    pub emits_changes: bool,
}

/// The properties of all windows, by their numbers. Each assignment of windows has its own number: see [`Role::Window`].
#[derive(Clone, Default)]
pub(super) struct NumberedWindows(Vec<WindowTraits>);

impl NumberedWindows {
    /// Gives windows with these `traits` the next number, and returns it.
    pub fn add(&mut self, traits: WindowTraits) -> usize {
        self.0.push(traits);
        self.newest()
    }

    /// The number of the windows that were added last.
    pub fn newest(&self) -> usize {
        self.0.len() - 1
    }
}

impl Index<usize> for NumberedWindows {
    type Output = WindowTraits;

    fn index(&self, number: usize) -> &WindowTraits {
        &self.0[number]
    }
}

impl WindowTraits {
    pub fn of(pending: &PendingWindows) -> Self {
        let unique_start = matches!(pending.windows, Pending::Fixed(windows) if windows.shape == WindowShape::Hop);
        let fixed = if let Pending::Fixed(windows) = pending.windows { Some(windows) } else { None };
        let PendingWindows { local, emits_changes, .. } = *pending;
        WindowTraits { local, closed: false, unique_start, unique_end: !pending.sessions(), fixed, emits_changes }
    }
}

impl Planner<'_> {
    pub(super) fn assign(&mut self, assign: &WindowAssign, emit_final: bool) -> Result<Stream> {
        let mut stream = self.lower_input_of_windows(assign, emit_final)?;
        let column = assign.input.schema().maybe_index_of_column(&assign.time);
        let column = column.ok_or_else(|| Error::internal(format!("no column {}", assign.time)))?;
        let updating = stream.emit == Emit::Updating;
        let unsupported = match &assign.windows {
            WindowKind::Sessions { .. } if updating => Some("sessions of"),
            WindowKind::Fixed(_) if updating && assign.late.is_some() => Some("LATE INTO for windows over"),
            _ => None,
        };
        if let Some(what) = unsupported {
            return Err(Error::unsupported(format!("{what} {} are not supported", self.changing(stream.base)))
                .help("TUMBLE, HOP and CUMULATE use the rows that are current when a window closes; later changes are dropped and counted"));
        }
        if stream.pending.is_some() {
            assign_windows(self, &mut stream)?;
        }
        let time = match stream.columns[column] {
            Place::Row(row) if matches!(stream.roles[row], Role::Time | Role::Window(_, Bound::Time | Bound::End)) => {
                row
            }
            _ => {
                let name = &assign.time.name;
                self.query.error_location =
                    assign.time.spans.first().map(|span| Location::new(span.start.line, span.start.column));
                if self.is_behind(stream.base, |action| matches!(action, Action::ProcessingTime)) {
                    return Err(Error::invalid(
                        "a window by processing time needs the time at which a table's rows were read",
                    )
                    .help(
                        "select PROCTIME() as a column of each table, before the UNION or DISTINCT, and window by that",
                    ));
                }
                if self.steps.properties(stream.base).sources.has_clock {
                    let error = format!(
                        "a window needs event time, but no watermark covers column '{name}' after a temporal filter"
                    );
                    return Err(Error::invalid(error)
                        .help("filter the windows instead: HAVING window_end > now() - INTERVAL '1' HOUR"));
                }
                let is_plain_join =
                    |action: &Action| matches!(action, Action::Join(join) if join.scope == JoinScope::Always);
                if self.is_behind(stream.base, is_plain_join) {
                    let error = format!(
                        "a window needs event time, but no watermark covers column '{name}' downstream of a join"
                    );
                    return Err(Error::invalid(error).help(format!(
                        "a join keeps event time if ON bounds the times of both sides (b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR), \
                         or with FOR SYSTEM_TIME AS OF; or window the rows before the join, or GROUP BY floor({name} TO MINUTE)"
                    )));
                }
                return Err(Error::invalid(format!("a window needs event time, but column '{name}' has no watermark"))
                    .help(match updating {
                        true => "updating results keep a table's event time only through filters, projections and \
                             row_number(); window the rows before they are joined or aggregated"
                            .to_owned(),
                        false => format!(
                            "declare one in CREATE TABLE: WATERMARK FOR {name} AS {name} - INTERVAL '5' SECOND; over \
                         the results of a window, use its window_time"
                        ),
                    }));
            }
        };
        let windows = match &assign.windows {
            WindowKind::Fixed(windows) => Pending::Fixed(*windows),
            WindowKind::Sessions { gap, partition: None } => Pending::Sessions { gap: *gap, partition: None },
            WindowKind::Sessions { gap, partition: Some(columns) } => {
                let row = |column: &Column| match assign.input.schema().maybe_index_of_column(column) {
                    Some(index) => match stream.columns[index] {
                        Place::Row(row) => Ok(row),
                        Place::Window(_) => Err(Error::internal("a bound of windows that are assigned already")),
                    },
                    None => Err(Error::internal(format!("no column {column}"))),
                };
                let partition = columns.iter().map(row).collect::<Result<_>>()?;
                Pending::Sessions { gap: *gap, partition: Some(partition) }
            }
        };
        let windows = self.with_last_row(windows);
        let time = self.time_of_windows(&mut stream, time, assign.local)?;
        let emits_changes = assign.emits_changes && !emit_final;
        if emits_changes && matches!(&windows, Pending::Fixed(windows) if has_too_many_per_row(windows)) {
            let error = format!("with EMIT CHANGES each row would update more than {WINDOWS_OF_A_ROW_MAX} windows");
            return Err(
                Error::invalid(error).help("choose a longer step; for the total so far, use TUMBLE with EMIT CHANGES")
            );
        }
        stream.pending = Some(PendingWindows { time, windows, local: assign.local, emits_changes });
        if let Some(late) = &assign.late {
            self.branch_off(&mut stream, assign, late)?;
        }
        stream.columns = assign.kept.iter().map(|index| stream.columns[*index]).collect();
        stream.columns.extend(Bound::ALL.map(Place::Window));
        if updating && emits_changes {
            assign_windows(self, &mut stream)?;
        } else if updating {
            self.emit_on_close(&mut stream)?;
        }
        Ok(stream)
    }

    /// Notes that `step` waits for the windows `id` to close.
    pub(super) fn close_windows(&mut self, step: StepId, id: usize) {
        let traits = &mut self.windows.0[id];
        traits.closed = true;
        self.steps[step].zone = self.env.zone.filter(|_| traits.local);
    }

    /// The traits of the union of the windows `ids`. None if only some are in local time: no one watermark closes them.
    pub(super) fn common_traits(&self, ids: &[usize]) -> Option<WindowTraits> {
        let all = || ids.iter().map(|id| self.windows[*id]);
        let local = all().next()?.local;
        let closed = all().all(|traits| traits.closed);
        let fixed = all().next()?.fixed.filter(|first| all().all(|traits| traits.fixed == Some(*first)));
        let emits_changes = all().any(|traits| traits.emits_changes);
        let traits = WindowTraits { local, closed, unique_start: false, unique_end: false, fixed, emits_changes };
        all().all(|traits| traits.local == local).then_some(traits)
    }
}

/// Assigns the pending windows to the rows, because something reads their bounds.
pub(super) fn assign_windows(planner: &mut Planner, stream: &mut Stream) -> Result<()> {
    if stream.pending.is_some() {
        stream.compact();
    }
    let Some(mut pending) = stream.pending.take() else { return Ok(()) };
    if let Pending::Sessions { partition: Some(keys), .. } = &mut pending.windows {
        *keys = planner.add_keys(stream, keys)?;
    }
    let time = pending.time;
    let width = stream.rows.fields().len();
    let bound = |name: &str| Arc::new(Field::new(name, event_time_type(), false));
    let fields: Vec<FieldRef> = stream.rows.fields().iter().cloned().chain(WINDOW_COLUMNS.map(bound)).collect();
    let schema = Arc::new(Schema::new(fields));
    let id = planner.windows.add(WindowTraits::of(&pending));
    match &pending.windows {
        Pending::Fixed(windows) if has_too_many_per_row(windows) => {
            let count = windows.size / windows.slide;
            let error = format!("each row would be copied into {count} windows; the limit is {WINDOWS_OF_A_ROW_MAX}");
            return Err(Error::invalid(error).help(
                "choose a longer step, or read CUMULATE of append-only rows with GROUP BY window_start, window_end, and compute \
                 with the bounds in an outer query: that copies no rows",
            ));
        }
        Pending::Fixed(windows) => {
            let transform = Transform::AssignWindows { time, windows: *windows };
            stream.stages.push(Stage { transform, schema: Arc::clone(&schema) });
        }
        Pending::Sessions { partition: None, .. } => {
            return Err(Error::invalid("the output of SESSION without PARTITION BY must be aggregated: its keys are those of the GROUP BY")
                .help("GROUP BY window_start, window_end and compute with the bounds in an outer query, or name the key: SESSION(TABLE t PARTITION BY key, DESCRIPTOR(ts), gap)"));
        }
        Pending::Sessions { .. } if pending.emits_changes => {
            return Err(Error::invalid(
                "EMIT CHANGES over SESSION needs a GROUP BY of exactly its bounds and its PARTITION BY",
            )
            .help("filter the input of SESSION instead of its output, and compute with the bounds in an outer query"));
        }
        Pending::Sessions { gap, partition: Some(keys) } => {
            planner.materialize(stream)?;
            planner.add_branches(std::slice::from_mut(stream));
            let route = Route::by_key(keys.clone());
            let input = Input { from: stream.base, route };
            let action = Action::AssignSessions(SessionsStep { time, gap: *gap, keys: keys.clone() });
            let name = format!("rows {}", describe_sessions(*gap));
            stream.base = planner.step(name, action, vec![input], Arc::clone(&schema), Emit::Append);
            planner.close_windows(stream.base, id);
            // any other event time is behind the watermark when the rows leave
            stream
                .roles
                .iter_mut()
                .filter(|role| !matches!(role, Role::Position(_)))
                .for_each(|role| *role = Role::None);
            stream.emit = Emit::Append;
            stream.exclusive = true;
        }
    }
    stream.rows = schema;
    stream.roles.extend(Bound::ALL.map(|bound| Role::Window(id, bound)));
    for place in &mut stream.columns {
        if let Place::Window(bound) = *place {
            let offset = Bound::ALL.iter().position(|other| *other == bound).expect("all bounds are there");
            *place = Place::Row(width + offset);
        }
    }
    planner.set_window_times(stream, pending.sessions())?;
    if pending.sessions() && planner.follows_flink() {
        // the next steps must wait a microsecond longer than this one, as they see an end that is so much earlier
        planner.materialize(stream)?;
        planner.steps[stream.base].lateness += 1;
    }
    if planner.query.feeds_window_partitions {
        planner.expire_windows_together(stream, id);
    }
    Ok(())
}
