//! Unions whose parts differ in their `state_ttl`, or in the column from which it counts.
//!
//! The union has the shortest TTL, and a hidden column `event time + (own TTL - shortest TTL)`, so each row still expires on time.
//! Deduplication also reads the unshifted event time. Steps that cannot keep a TTL for each row, such as windows, take the longest.

use super::retention::{EXPIRY_COLUMNS, input_kept_in_state};
use crate::names::from::hints::Retention;
use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::stream::{Place, ProjectBuilder, Role, Stream};
use crate::planner::windows::assign_windows;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use datafusion_common::{Column, DFSchema, ScalarValue};
use datafusion_expr::{Expr as Logical, cast, lit};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{
    Action, Emit, Old, Stage, Step, StepId, Transform, Ttl, event_time_type, stateless_inputs, upstream,
};
use std::slice;
use std::sync::Arc;

impl Planner<'_> {
    /// The union of `streams`, in which each row keeps its time to live.
    pub(in crate::planner) fn union_with_retention(
        &mut self,
        streams: Vec<Stream>,
        schema: SchemaRef,
    ) -> Result<Stream> {
        let keep_of = |stream: &Stream| match self.inherited_retention(stream) {
            Some(Retention::For(keep)) => Some(keep),
            _ => None,
        };
        let keeps: Vec<Option<Micros>> = streams.iter().map(keep_of).collect();
        let Some(least) = keeps.iter().flatten().copied().min() else {
            // Flink's time to live of one part must not forget the rows of the others
            let is_kept = |retention: &Retention| !matches!(retention, Retention::Forget(_));
            let hinted = streams.iter().find_map(|stream| stream.retention.filter(is_kept));
            let hinted = hinted.filter(|_| !self.rules.has(Old::FewerTtls));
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

    /// The first table with a watermark from which the rows of step `id` come.
    fn table_with_watermark(&self, id: StepId) -> Option<String> {
        self.sources_of(id).into_iter().find_map(|id| match &self.steps[id].action {
            Action::Source(source) if source.time.is_some() => Some(source.table.clone()),
            _ => None,
        })
    }

    /// The roles of the hidden times of a union of `streams`. Tables without a watermark do not count: their rows never expire in any step.
    fn expiry_roles(&self, streams: &[Stream], least: Micros) -> Vec<Role> {
        let mut timed = streams.iter().filter(|stream| self.table_with_watermark(stream.base).is_some());
        let lacks_times = timed.clone().any(|stream| stream.unshifted_time().is_none() || stream.lacks_times());
        match timed.try_fold(least, |longest, stream| Some(longest.max(self.longest_ttl(stream)?))) {
            Some(longest) if longest == least => vec![Role::Expiry],
            longest => {
                let longest = longest.map_or(Retention::Forever, Retention::For);
                vec![Role::ShiftedExpiry { longest, lacks_times }, Role::Expiry]
            }
        }
    }

    /// Passes the event time of an append-only source through the pending filters and projections of `stream`, which have dropped it.
    fn restore_event_time(&self, stream: &mut Stream) {
        let Step { action: Action::Source(source), emit: Emit::Append, schema, .. } = &self.steps[stream.base] else {
            return;
        };
        let is_plain = stream.stages.iter().all(|stage| stage.transform.never_repeats_rows());
        let Some(time) = source.time.as_ref().filter(|_| is_plain && stream.unshifted_time().is_none()) else { return };
        let (field, mut column) = (&schema.fields()[time.column], time.column);
        let is_filter = |stage: &&mut Stage| matches!(stage.transform, Transform::Filter(_));
        for stage in stream.stages.iter_mut().skip_while(is_filter) {
            if let Transform::Project(values) = &mut stage.transform {
                values.push(Expr::column(field.name(), column));
                column = values.len() - 1;
            }
            stage.schema = Arc::new(Schema::new([&stage.schema.fields()[..], slice::from_ref(field)].concat()));
            stream.rows = Arc::clone(&stage.schema);
        }
        stream.roles.resize(stream.rows.fields().len(), Role::Time);
    }

    /// The union of `streams` with its hidden times. `least` is the shortest time to live.
    fn union_with_expiry_columns(
        &mut self,
        mut streams: Vec<Stream>,
        schema: &Schema,
        least: Micros,
    ) -> Result<Stream> {
        streams.iter_mut().for_each(|stream| self.restore_event_time(stream));
        let roles = self.expiry_roles(&streams, least);
        let hidden = &EXPIRY_COLUMNS.map(|name| Arc::new(Field::new(name, event_time_type(), false)))[..roles.len()];
        for stream in &mut streams {
            assign_windows(self, stream)?;
            let shifted = Planner::ttl(stream).map(|ttl| (ttl.time, ttl.keep - least));
            let unshifted = stream.unshifted_time().map(|time| (time, 0));
            let mut builder = ProjectBuilder::of_all(stream);
            for (field, time) in hidden.iter().zip([shifted, unshifted]) {
                let column = builder.add(expiry_time(&stream.rows, time)?, Arc::clone(field), Role::None);
                stream.columns.push(Place::Row(column));
            }
            builder.apply(stream);
        }
        let width = schema.fields().len();
        let fields: Fields = schema.fields().iter().chain(hidden).cloned().collect();
        let without_ttl = streams
            .iter()
            .filter(|stream| self.inherited_retention(stream).is_none())
            .map(|stream| stream.base)
            .collect();
        let mut never_expiring = streams
            .iter()
            .filter(|stream| self.inherited_retention(stream).is_none() && !self.retracts_expired_rows(stream.base));
        let table_without_ttl = never_expiring.find_map(|stream| self.table_with_watermark(stream.base));
        let mut union = self.union(streams, Arc::new(Schema::new(fields)))?;
        self.mixed_unions.parts_without_ttl.insert(union.base, without_ttl);
        self.mixed_unions.partly_expiring.extend(table_without_ttl.map(|table| (union.base, table)));
        union.roles[width..][..roles.len()].copy_from_slice(&roles);
        union.columns.truncate(width);
        union.retention = Some(Retention::For(least));
        Ok(union)
    }

    /// The steps whose rows reach step `id` through a union, and have no time to live where those of its other parts have one.
    pub(in crate::planner) fn parts_without_ttl(&self, id: StepId) -> Vec<StepId> {
        let before = upstream(&self.steps, id, stateless_inputs);
        before.filter_map(|id| self.mixed_unions.parts_without_ttl.get(&id)).flatten().copied().collect()
    }

    /// The reason why the rows of step `id` have no time to live, if they come from a union in which one part has none.
    pub(in crate::planner) fn missing_ttl_in_union(&self, id: StepId) -> Option<String> {
        let mut before = upstream(&self.steps, id, |step| {
            if step.retracts_expired_rows() || step.row_ttl().is_some() { &[] } else { &step.inputs }
        });
        let (union, table) =
            before.find_map(|id| self.mixed_unions.partly_expiring.iter().find(|(union, _)| *union == id))?;
        self.steps.properties(*union).retention.grows_with?;
        Some(format!("table '{table}' in the UNION before it has no time to live. Give that table a 'state.ttl'"))
    }

    /// A warning for each step that has no time to live because it takes the longest of a union, and one part has none.
    pub(in crate::planner) fn steps_beyond_ttl_of_union(&self) -> Vec<String> {
        let warning = |step: &Step| {
            let reason =
                self.missing_ttl_in_union(input_kept_in_state(step).filter(|_| step.expiry.is_none())?.from)?;
            Some(format!("no row expires in step \"{}\": {reason}", step.name))
        };
        self.steps.iter().filter_map(warning).collect()
    }
}

impl Stream {
    /// The longest retention that any of its rows has.
    pub(in crate::planner) fn longest_retention(&self) -> Option<Retention> {
        match self.expiry_column().map(|column| self.roles[column]) {
            Some(Role::ShiftedExpiry { longest, .. }) => Some(longest),
            _ => self.retention,
        }
    }

    /// The event-time column of a part of a union. Without a time to live only deduplication reads it, which takes no changes.
    fn unshifted_time(&self) -> Option<usize> {
        let event_time = (0..self.roles.len()).find(|column| self.is_event_time(*column));
        self.expiry_columns().pop().or(event_time.filter(|_| self.emit != Emit::Updating))
    }

    fn lacks_times(&self) -> bool {
        self.roles.iter().any(|role| matches!(role, Role::ShiftedExpiry { lacks_times: true, .. }))
    }

    /// Keeps all rows if some lack their event time: whether their keys have expired would depend on the size of epochs.
    pub(in crate::planner) fn for_deduplication(self) -> Self {
        if self.lacks_times() { self.with_single_ttl() } else { self }
    }

    /// Gives all rows the longest retention, counted from their event time if they have one.
    pub(in crate::planner) fn with_single_ttl(mut self) -> Self {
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
