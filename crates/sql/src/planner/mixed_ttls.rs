//! Unions whose parts differ in their `state_ttl`, or in the column from which it counts.
//!
//! The union has the shortest TTL, and a hidden column `event time + (own TTL - shortest TTL)`, so each row still expires on time.
//! Steps that compare timestamps between rows, such as deduplication, use the unshifted event time and the longest TTL.

use super::Planner;
use super::retention::EXPIRY_COLUMNS;
use super::stream::{Place, ProjectBuilder, Role, Stream};
use super::windows::assign_windows;
use crate::names::compile::compile;
use crate::names::hints::Retention;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use datafusion_common::{Column, DFSchema, ScalarValue};
use datafusion_expr::{Expr as Logical, cast, lit};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{Action, StepId, Ttl, event_time_type};
use std::sync::Arc;

impl Planner<'_> {
    /// The union of `streams`, in which each row keeps its time to live.
    pub(super) fn union_with_retention(&mut self, streams: Vec<Stream>, schema: SchemaRef) -> Result<Stream> {
        let keep_of = |stream: &Stream| match self.inherited_retention(stream) {
            Some(Retention::For(keep)) => Some(keep),
            _ => None,
        };
        let keeps: Vec<Option<Micros>> = streams.iter().map(keep_of).collect();
        let Some(least) = keeps.iter().flatten().copied().min() else {
            // Flink's time to live of one part must not forget the rows of the others
            let is_kept = |retention: &Retention| !matches!(retention, Retention::Forget(_));
            let hinted = streams.iter().find_map(|stream| stream.retention.filter(is_kept));
            let hinted = hinted.filter(|_| !self.settings.revision().is_first());
            let union = self.union(streams, schema)?;
            return Ok(Stream { retention: union.retention.or(hinted), ..union });
        };
        let is_time = |stream: &Stream, column: usize| match stream.columns[column] {
            Place::Row(row) => stream.roles[row] == Role::Time && stream.expiry_column() == Some(row),
            Place::Window(_) => false,
        };
        let has_time = (0..schema.fields().len()).any(|column| streams.iter().all(|stream| is_time(stream, column)));
        let has_lost_time =
            streams.iter().zip(&keeps).any(|(stream, keep)| keep.is_some() && stream.expiry_column().is_none());
        if has_lost_time || (has_time && keeps.iter().all(|keep| *keep == Some(least))) {
            return Ok(Stream { retention: Some(Retention::For(least)), ..self.union(streams, schema)? });
        }
        self.union_with_expiry_columns(streams, &schema, least)
    }

    /// The roles of the hidden times of a union of `streams`. Tables without a watermark do not count: their rows never expire in any step.
    fn expiry_roles(&self, streams: &[Stream], least: Micros) -> Vec<Role> {
        let has_watermark =
            |id: StepId| matches!(&self.steps[id].action, Action::Source(source) if source.time.is_some());
        let mut timed = streams.iter().filter(|stream| self.sources_of(stream.base).into_iter().any(has_watermark));
        match timed.try_fold(least, |longest, stream| Some(longest.max(self.longest_ttl(stream)?))) {
            Some(longest) if longest == least => vec![Role::Expiry],
            longest => {
                vec![Role::ShiftedExpiry { longest: longest.map_or(Retention::Forever, Retention::For) }, Role::Expiry]
            }
        }
    }

    /// The union of `streams` with its hidden times. `least` is the shortest time to live.
    fn union_with_expiry_columns(
        &mut self,
        mut streams: Vec<Stream>,
        schema: &Schema,
        least: Micros,
    ) -> Result<Stream> {
        let roles = self.expiry_roles(&streams, least);
        let hidden = &EXPIRY_COLUMNS.map(|name| Arc::new(Field::new(name, event_time_type(), false)))[..roles.len()];
        for stream in &mut streams {
            assign_windows(self, stream)?;
            let shifted = Planner::ttl(stream).map(|ttl| (ttl.time, ttl.keep - least));
            let unshifted = stream.expiry_columns().pop().map(|time| (time, 0));
            let mut builder = ProjectBuilder::of_all(stream);
            for (field, time) in hidden.iter().zip([shifted, unshifted]) {
                let column = builder.add(expiry_time(&stream.rows, time)?, Arc::clone(field), Role::None);
                stream.columns.push(Place::Row(column));
            }
            builder.apply(stream);
        }
        let width = schema.fields().len();
        let fields: Fields = schema.fields().iter().chain(hidden).cloned().collect();
        let without_ttl =
            streams.iter().filter(|stream| stream.retention.is_none()).map(|stream| stream.base).collect();
        let mut union = self.union(streams, Arc::new(Schema::new(fields)))?;
        self.parts_without_ttl.insert(union.base, without_ttl);
        union.roles[width..][..roles.len()].copy_from_slice(&roles);
        union.columns.truncate(width);
        union.retention = Some(Retention::For(least));
        Ok(union)
    }

    /// The steps whose rows reach step `id` through a union, and have no time to live where those of its other parts have one.
    pub(super) fn parts_without_ttl(&self, id: StepId) -> Vec<StepId> {
        let before = highwater_plan::upstream(&self.steps, id, highwater_plan::stateless_inputs);
        before.filter_map(|id| self.parts_without_ttl.get(&id)).flatten().copied().collect()
    }
}

impl Stream {
    /// The longest retention that any of its rows has.
    pub(super) fn longest_retention(&self) -> Option<Retention> {
        match self.expiry_column().map(|column| self.roles[column]) {
            Some(Role::ShiftedExpiry { longest }) => Some(longest),
            _ => self.retention,
        }
    }

    /// Gives all rows the longest retention, counted from their event time if they have one.
    pub(super) fn with_single_ttl(mut self) -> Self {
        let Some(shifted) = self.shifted_expiry() else { return self };
        let dropped = if self.has_event_time() { self.expiry_columns() } else { vec![shifted] };
        self.retention = self.longest_retention();
        dropped.into_iter().for_each(|column| self.roles[column] = Role::None);
        self
    }
}

/// Compiles `column + shift` as the timestamp from which the TTL counts. None gives the constant [`Ttl::NEVER`].
fn expiry_time(rows: &Schema, column_and_shift: Option<(usize, Micros)>) -> Result<Expr> {
    let unique = |(row, field): (usize, &Arc<Field>)| field.as_ref().clone().with_name(format!("c{row}"));
    let numbered = Schema::new(rows.fields().iter().enumerate().map(unique).collect::<Fields>());
    let time = match column_and_shift {
        Some((time, shift)) => {
            let micros = cast(Logical::Column(Column::from_name(format!("c{time}"))), DataType::Int64);
            cast(micros + lit(shift.min(Ttl::NEVER)), event_time_type())
        }
        None => lit(ScalarValue::TimestampMicrosecond(Some(Ttl::NEVER), None)),
    };
    compile(&time, &DFSchema::try_from(numbered).map_err(from_datafusion)?, rows)
}
