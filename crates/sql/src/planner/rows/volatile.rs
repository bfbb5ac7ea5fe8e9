//! Filters and projections that call random or external functions, `current_watermark`, or the clock of a step.
//!
//! A row must get such a value once. So the input is append-only, or the value is kept, and the step does not count as [recomputed](highwater_plan::is_recomputed):
//! collections and views after it keep its rows in checkpoints.

use crate::names::errors::to_datafusion;
use crate::names::time::clock;
use crate::planner::Planner;
use crate::planner::stream::{Bound, Place, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::{Field, Fields, Metadata, Schema};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema};
use datafusion_expr::{Expr as Logical, ExprSchemable, LogicalPlan};
use highwater_core::error::{Error, Result};
use highwater_functions::volatile::{
    calls_random, has_random_values, nondeterministic_function, over_changelog, watermark_argument,
};
use highwater_plan::expr::from_datafusion;
use highwater_plan::expr::tree::Tree;
use highwater_plan::{Action, Emit, Input, JoinScope, JoinStep, Old, RetractionMatching, Route, event_time_type};
use std::sync::Arc;

impl Planner<'_> {
    /// True if `plan` has random values and several readers, which must all get the same.
    pub(in crate::planner) fn shares_random_values(&self, plan: &LogicalPlan) -> bool {
        !self.rules.has(Old::RepeatedRandomCalls) && self.shared.has_several_readers(plan) && has_random_values(plan)
    }

    /// Prepares `stream` for the random functions in `exprs`, if there are any.
    pub(super) fn prepare_random(&mut self, stream: &mut Stream, exprs: &[Logical]) -> Result<()> {
        match exprs.iter().find_map(nondeterministic_function) {
            Some(function) if stream.emit == Emit::Updating => Err(over_changelog(&function)),
            // a row gets another value in each of its windows
            Some(_) if exprs.iter().any(calls_random) => assign_windows(self, stream),
            _ => Ok(()),
        }
    }

    /// Adds the watermark to `stream` as the query's last column. Returns `exprs` with that column in place of `current_watermark`, and
    /// `schema` with it.
    pub(super) fn with_watermark(
        &mut self,
        stream: &mut Stream,
        exprs: &[Logical],
        schema: &DFSchema,
    ) -> Result<(Vec<Logical>, DFSchema)> {
        if stream.emit == Emit::Updating {
            return Err(over_changelog("current_watermark"));
        }
        let watermark = Field::new("current watermark", event_time_type(), true);
        let field = self.column_step(stream, Action::CurrentWatermark, watermark, Role::None)?;
        let column = Logical::Column(Column::from_name(field.field(0).name()));
        let schema = schema.join(&field).map_err(from_datafusion)?;
        let replace = |part: Logical| match watermark_argument(&part) {
            Some(time) if is_event_time(stream, time, &schema) => {
                column.clone().cast_to(&time.get_type(&schema)?, &schema).map(Transformed::yes)
            }
            Some(time) => {
                let time = match time {
                    Logical::Column(_) => format!("'{time}'"),
                    _ => "this expression".to_owned(),
                };
                let error = Error::invalid(format!("current_watermark takes event time, but {time} has no watermark"));
                Err(to_datafusion(error.help("give it the column that WATERMARK FOR names, or window_time")))
            }
            None => Ok(Transformed::no(part)),
        };
        let replaced = exprs.iter().map(|expr| Ok(expr.clone().transform_up(replace).map_err(from_datafusion)?.data));
        Ok((replaced.collect::<Result<_>>()?, schema))
    }

    /// Adds the processing time to `stream` as the query's last column. Returns `exprs` with that column in place of the clock of a
    /// step, and `schema` with it.
    pub(super) fn with_processing_time(
        &mut self,
        stream: &mut Stream,
        exprs: &[Logical],
        schema: &DFSchema,
    ) -> Result<(Vec<Logical>, DFSchema)> {
        stream.compact();
        let values = stream.rows.fields().len();
        let time = Field::new("processing time", timestamp_ltz_type(), false);
        let field = self.column_step(stream, Action::ProcessingTime, time, Role::Clock)?;
        if stream.emit == Emit::Updating {
            self.match_retractions(
                stream,
                "times of present rows".to_owned(),
                0..values,
                RetractionMatching::TimesOfStep,
            );
            self.set_forgetting(stream.base, stream);
        }
        let column = Column::from_name(field.field(0).name());
        let replaced =
            exprs.iter().map(|expr| clock::replace_step_clock(expr.clone(), &column).map_err(from_datafusion));
        Ok((replaced.collect::<Result<_>>()?, schema.join(&field).map_err(from_datafusion)?))
    }

    /// Warns if the clock gives the time of the left row of `join` alone, and that row may wait long for its partners or be missing.
    pub(in crate::planner) fn warn_of_stale_clock(&mut self, streams: &[Stream; 2], join: &JoinStep) {
        let read = |side: usize| {
            let compared =
                join.condition.iter().flat_map(|condition| &condition.reads).filter(move |(of, _)| *of == side);
            join.sides[side].output.iter().chain(compared.map(|(_, column)| column)).copied()
        };
        let has_clock = read(0).any(|column| streams[0].rows.field(column).name().contains(clock::CLOCK))
            && !read(1).any(|column| streams[1].roles[column] == Role::Clock);
        let waits = match join.scope {
            JoinScope::WithTable { table } => table == 0,
            JoinScope::Always | JoinScope::Remembered => {
                !self.steps.properties(streams[1].base).keys.is_unique(&join.sides[1].keys)
            }
            JoinScope::InWindows(_) | JoinScope::AsOf(_) | JoinScope::Interval(_) => false,
        };
        if has_clock && join.kind.gives_pairs() && (waits || join.kind.gives_unmatched(1)) {
            let warning = if self.rules.has(Old::ClockOfLeftRow) {
                "now() in or downstream of a join is the time at which its left row was read: long ago if that row has waited for its partner, \
                 and NULL if there is no left row. Write the side first whose rows come last, or bound the join by time"
            } else if self.query.rounds.is_empty() {
                "PROCTIME() downstream of a join is the time at which its left row was read: long ago if that row has waited for its partner. \
                 Write the side first whose rows come last, or call now(), which gives the later time"
            } else {
                "now() in a recursive term is the time at which the row of its table was read: long ago if the recursion reaches that row \
                 later. Compare with the clock before the recursion, or after it"
            };
            self.warnings.push(warning.to_owned());
        }
    }

    /// Adds a step whose `action` appends `column`, and returns the schema of that column.
    fn column_step(&mut self, stream: &mut Stream, action: Action, column: Field, role: Role) -> Result<DFSchema> {
        self.materialize(stream)?;
        let (width, name) = (stream.rows.fields().len(), column.name().clone());
        let fields: Fields = stream.rows.fields().iter().cloned().chain([Arc::new(column)]).collect();
        stream.rows = Arc::new(Schema::new(fields));
        let input = Input { from: stream.base, route: Route::Forward };
        stream.base = self.step(name, action, vec![input], Arc::clone(&stream.rows), stream.emit);
        stream.roles.push(role);
        stream.columns.push(Place::Row(width));
        DFSchema::from_unqualified_fields(stream.rows.fields()[width..].into(), Metadata::new())
            .map_err(from_datafusion)
    }
}

fn is_event_time(stream: &Stream, time: &Logical, schema: &DFSchema) -> bool {
    match stream.column_place(time, schema) {
        Some(Place::Row(row)) => matches!(stream.roles[row], Role::Time | Role::Window(_, Bound::Time)),
        place => place == Some(Place::Window(Bound::Time)),
    }
}
