//! Steps of custom operators.

use crate::names::from::custom::CustomCall;
use crate::planner::Planner;
use crate::planner::stream::Stream;
use datafusion_common::Column;
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Emit, Input, Route};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds the step of a custom operator. Its input has exactly the columns of the schema that the operator was planned with.
    pub(in crate::planner) fn custom(&mut self, call: &CustomCall, emit_final: bool) -> Result<Stream> {
        let mut stream = self.lower(&call.input, emit_final)?;
        let name = call.operator.name().to_owned();
        if stream.emit == Emit::Updating {
            return Err(Error::unsupported(format!(
                "{name} over {} is not supported: an operator takes append-only rows",
                self.changing(stream.base)
            ))
            .help("give the GROUP BY before it a window, or end the INSERT with EMIT FINAL if the input ends"));
        }
        let schema = call.input.schema();
        self.project_to(&mut stream, schema.fields())?;
        self.materialize(&mut stream)?;
        let place = |column: &Column| {
            schema.maybe_index_of_column(column).ok_or_else(|| Error::internal(format!("no column {column}")))
        };
        let key = call.key.iter().map(place).collect::<Result<Vec<_>>>()?;
        let rows = call.operator.schema(&stream.rows)?;
        let route = Route::by_key(key);
        let called = match call.key.is_empty() {
            true => name,
            false => format!("{name} by {}", call.key.iter().map(Column::name).collect::<Vec<_>>().join(", ")),
        };
        let input = Input { from: stream.base, route };
        let action = Action::Custom(Arc::clone(&call.operator));
        let base = self.step(called, action, vec![input], Arc::clone(&rows), Emit::Append);
        Ok(Stream::of_step(base, rows, Emit::Append))
    }
}
