//! Assigns rows to the windows of `TUMBLE` and related functions.

use super::Planner;
use super::stream::{Bound, Pending, PendingWindows, Place, Role, Stream};
use crate::names::windows::{WINDOW_COLUMNS, WindowAssign, WindowKind};
use arrow::datatypes::{Field, FieldRef, Schema};
use datafusion_common::Column;
use highwater_core::batch::event_time_type;
use highwater_core::error::{Error, Result};
use highwater_plan::{Emit, Stage, Transform};
use sqlparser::tokenizer::Location;
use std::sync::Arc;

impl Planner<'_> {
    pub(super) fn assign(&mut self, assign: &WindowAssign, emit_final: bool) -> Result<Stream> {
        let mut stream = self.lower(&assign.input, emit_final)?;
        let column = assign.input.schema().maybe_index_of_column(&assign.time);
        let column = column.ok_or_else(|| Error::internal(format!("no column {}", assign.time)))?;
        let updating = stream.emit == Emit::Updating;
        let unsupported = match &assign.windows {
            WindowKind::Sessions { .. } if updating => Some("sessions of"),
            WindowKind::Fixed(_) if updating && assign.late.is_some() => Some("LATE INTO for windows over"),
            _ => None,
        };
        if let Some(what) = unsupported {
            return Err(Error::invalid(format!("{what} {} are not supported", self.changing(stream.base)))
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
                self.error_location =
                    assign.time.spans.first().map(|span| Location::new(span.start.line, span.start.column));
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
        stream.pending = Some(PendingWindows { time, windows });
        if let Some(late) = &assign.late {
            self.branch_off(&mut stream, assign, late)?;
        }
        stream.columns = assign.kept.iter().map(|index| stream.columns[*index]).collect();
        stream.columns.extend(Bound::ALL.map(Place::Window));
        if updating {
            self.emit_on_close(&mut stream)?;
        }
        Ok(stream)
    }
}

/// Adds a stage that assigns the pending windows to the rows, because something reads their bounds.
pub(super) fn assign_windows(planner: &mut Planner, stream: &mut Stream) -> Result<()> {
    if stream.pending.is_some() {
        stream.compact();
    }
    let (time, windows) = match stream.pending.take() {
        None => return Ok(()),
        Some(PendingWindows { time, windows: Pending::Fixed(windows) }) => (time, windows),
        Some(PendingWindows { windows: Pending::Sessions { .. }, .. }) => {
            return Err(Error::invalid("the output of SESSION must be aggregated: a session's bounds are known only when it has closed")
                .help("GROUP BY window_start, window_end and the columns of PARTITION BY; compute with the bounds in an outer query"));
        }
    };
    let width = stream.rows.fields().len();
    let bound = |name: &str| Arc::new(Field::new(name, event_time_type(), false));
    let fields: Vec<FieldRef> = stream.rows.fields().iter().cloned().chain(WINDOW_COLUMNS.map(bound)).collect();
    stream.rows = Arc::new(Schema::new(fields));
    let schema = Arc::clone(&stream.rows);
    stream.stages.push(Stage { transform: Transform::AssignWindows { time, windows }, schema });
    planner.windows += 1;
    stream.roles.extend(Bound::ALL.map(|bound| Role::Window(planner.windows, bound)));
    for place in &mut stream.columns {
        if let Place::Window(bound) = *place {
            let offset = Bound::ALL.iter().position(|other| *other == bound).expect("all bounds are there");
            *place = Place::Row(width + offset);
        }
    }
    planner.set_window_times(stream, false)
}
