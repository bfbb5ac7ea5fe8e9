//! `LATE INTO`: a branch beside the step that waits for windows, which gives the rows that come too late for them.
//!
//! The branch reads the same rows as that step and follows the watermark of the same sources. So it gives exactly the rows that the step
//! drops and counts. A stream carries the branches of its windows until such a step reads it.

use crate::names::from::windows::{LateColumn, LateInto, WindowAssign};
use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::stream::{Branch, Pending, PendingWindows, Place, Stream};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::{Cast, Expr as Logical, lit};
use highwater_core::batch::event_time_type;
use highwater_core::error::{Error, Result};
use highwater_functions::temporal::zones::from_local;
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Action, Emit, Input, Lateness, Route, Stage, StepId, Transform};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The column of a LATE INTO table with the origin of a row.
pub(in crate::planner) const PLACE: &str = "place";

impl Planner<'_> {
    /// Adds a branch for the late rows of `stream`, whose windows are pending.
    pub(super) fn branch_off(&mut self, stream: &mut Stream, assign: &WindowAssign, late: &LateInto) -> Result<()> {
        stream.compact();
        let Some(PendingWindows { time, mut windows, local, .. }) = stream.pending.clone() else {
            return Err(Error::internal("late rows without windows"));
        };
        if let Pending::Sessions { partition: Some(keys), .. } = &mut windows {
            *keys = self.add_keys(stream, keys)?;
        }
        self.materialize(stream)?;
        stream.exclusive = false;
        let (lateness, route, reason) = match windows {
            Pending::Fixed(windows) => {
                (Lateness::Windows { time, windows }, Route::Forward, "all its windows have closed")
            }
            Pending::Sessions { gap, partition: Some(keys) } => {
                let route = Route::by_key(keys.clone());
                (Lateness::Sessions { time, gap, keys }, route, "its session would have closed")
            }
            Pending::Sessions { partition: None, .. } => {
                return Err(Error::invalid("LATE INTO needs the key of the sessions: SESSION has no PARTITION BY")
                    .help("write SESSION(TABLE t PARTITION BY key, DESCRIPTOR(ts), gap)"));
            }
        };
        let bound = |name: &str| Arc::new(Field::new(name, event_time_type(), false));
        let added = ["window_start", "window_end", "watermark"].map(bound);
        let fields: Fields = stream.rows.fields().iter().cloned().chain(added).collect();
        let width = stream.rows.fields().len();
        let rows = Arc::new(Schema::new(fields));
        // Columns are named by their numbers here, as names need not be distinct.
        let numbered = |(number, field): (usize, &FieldRef)| field.as_ref().clone().with_name(number.to_string());
        let numbers: Vec<Field> = rows.fields().iter().enumerate().map(numbered).collect();
        let numbers = DFSchema::try_from(Schema::new(numbers)).map_err(from_datafusion)?;
        let mut exprs = Vec::new();
        for (column, field) in late.columns.iter().zip(late.schema.fields()) {
            let number = |row: usize| Logical::Column(datafusion_common::Column::from_name(row.to_string()));
            let time = |row: usize| match (self.env.zone.filter(|_| local), field.data_type()) {
                (Some(zone), DataType::Timestamp(_, Some(_))) => from_local(number(row), zone.0, lit(false)),
                _ => number(row),
            };
            let value = match column {
                LateColumn::Row(column) => {
                    let index = assign.input.schema().maybe_index_of_column(column);
                    match index.map(|index| stream.columns[index]) {
                        Some(Place::Row(row)) => number(row),
                        _ => return Err(Error::internal(format!("late rows have no column {column}"))),
                    }
                }
                LateColumn::Reason => lit(reason),
                LateColumn::WindowStart => time(width),
                LateColumn::WindowEnd => time(width + 1),
                LateColumn::Watermark => time(width + 2),
                LateColumn::Place => stream.place.map_or(Logical::Literal(ScalarValue::Null, None), number),
                LateColumn::Nothing => Logical::Literal(ScalarValue::Null, None),
            };
            let value = Logical::Cast(Cast::new(Box::new(value), field.data_type().clone()));
            exprs.push(compile(&value, &numbers, &rows)?);
        }
        stream.late.push(Branch {
            table: late.table.clone(),
            lateness: Arc::new(lateness),
            local,
            input: Input { from: stream.base, route },
            rows,
            values: exprs,
            schema: Arc::clone(&late.schema),
        });
        Ok(())
    }

    /// Adds the steps of the branches of `streams`, all of which are read by one step that waits for their windows.
    pub(in crate::planner) fn add_branches(&mut self, streams: &mut [Stream]) {
        let behind = streams.iter().map(|stream| self.watermark_lag(stream.base)).max().unwrap_or(0);
        let sources: BTreeSet<StepId> = streams.iter().flat_map(|stream| self.sources_of(stream.base)).collect();
        for Branch { table, lateness, local, input, rows, values, schema } in
            streams.iter_mut().flat_map(|stream| std::mem::take(&mut stream.late))
        {
            let action = Action::LateRows { lateness, sources: sources.iter().copied().collect() };
            let base =
                self.step(format!("late rows for {table}"), action, vec![input], Arc::clone(&rows), Emit::Append);
            self.steps[base].lateness = self.steps[base].lateness.max(behind);
            self.steps[base].zone = self.env.zone.filter(|_| local);
            let mut branch = Stream::of_step(base, Arc::clone(&schema), Emit::Append);
            branch.stages.push(Stage { transform: Transform::Project(values), schema });
            self.query.late.push(branch);
        }
    }

    pub(crate) fn sources_of(&self, id: StepId) -> Vec<StepId> {
        self.steps.properties(id).sources.all.clone()
    }

    /// The step at or before `id` that waits for windows to close, or for the watermark to pass a row.
    pub(in crate::planner) fn waits_for_windows(&self, id: StepId) -> Option<StepId> {
        self.steps.properties(id).order.waiting_step
    }
}
