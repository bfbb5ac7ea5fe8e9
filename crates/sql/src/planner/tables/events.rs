//! Carries the [event column](highwater_plan::events) of a table into a sink that writes an event for each change.

use crate::planner::Planner;
use crate::planner::stream::Stream;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::error::Result;
use highwater_plan::events::{EVENT, event_column, event_field};
use highwater_plan::expr::Expr;
use highwater_plan::{Action, Emit, StepId, Transform, is_volatile};
use std::sync::Arc;

impl Planner<'_> {
    /// Projects the materialized `stream` to `columns`, and adds the event column to the steps since its table. Returns false and changes
    /// nothing unless the stream is a projection of such a table, in which the sink's `key` is unique.
    pub(super) fn carry_events(&mut self, stream: &mut Stream, columns: &Fields, key: &[usize]) -> Result<bool> {
        let keeps_key = || {
            stream.emit != Emit::Updating || key.is_empty() || self.steps.properties(stream.base).keys.is_unique(key)
        };
        let first = stream.base;
        let Some(mut column) = self.projected_event_column(first).filter(|_| stream.exclusive && keeps_key()) else {
            return Ok(false);
        };
        self.project_to(stream, columns)?;
        let step = &mut self.steps[first];
        let Action::Transform(stages) = &mut step.action else { unreachable!("the step is a projection") };
        stages.append(&mut stream.stages);
        for stage in stages {
            let Transform::Project(values) = &mut stage.transform else { unreachable!("all stages are projections") };
            values.push(Expr::column(EVENT, column));
            column = values.len() - 1;
            stage.schema = with_event_column(&stage.schema);
        }
        step.schema = with_event_column(&stream.rows);
        Ok(true)
    }

    /// The event column in the input of step `id`, if that step only projects rows.
    fn projected_event_column(&self, id: StepId) -> Option<usize> {
        let step = &self.steps[id];
        let Action::Transform(stages) = &step.action else { return None };
        let projects =
            stages.iter().all(|stage| matches!(stage.transform, Transform::Project(_)) && !is_volatile(stage));
        event_column(&self.steps[step.inputs[0].from].schema).filter(|_| projects && !step.action.calls_external())
    }
}

pub(super) fn with_event_column(schema: &Schema) -> SchemaRef {
    let fields: Fields = schema.fields().iter().cloned().chain([Arc::new(event_field())]).collect();
    Arc::new(Schema::new(fields))
}
