//! Lowers `MATCH_RECOGNIZE` to its step.

use super::Planner;
use super::stream::{Role, Stream};
use crate::names::match_recognize::MatchRows;
use arrow::datatypes::Schema;
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Emit, Input, Reading};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds a step that matches a pattern in the rows of each partition.
    pub(super) fn matches(&mut self, node: &MatchRows, last: bool) -> Result<Stream> {
        let mut stream = self.lower(&node.input, last)?;
        if stream.emit == Emit::Updating {
            return Err(Error::invalid(format!(
                "MATCH_RECOGNIZE over {} is not supported: it takes append-only rows",
                self.changing(stream.base)
            ))
            .help("give the GROUP BY before it a window, or end the INSERT with EMIT FINAL if the input ends"));
        }
        let (spec, columns) = (&node.spec, node.input.schema().fields());
        self.project_to(&mut stream, columns)?;
        let time = columns[spec.time].name();
        if stream.roles[spec.time] != Role::Time {
            return Err(Error::invalid(format!(
                "MATCH_RECOGNIZE needs event time, and no watermark covers column '{time}'"
            ))
            .help("ORDER BY the column that WATERMARK FOR names, as the table or MATCH_ROWTIME() gives it"));
        }
        self.materialize(&mut stream)?;
        let mut name = format!("match {spec}");
        if !spec.keys.is_empty() {
            let keys: Vec<&str> = spec.keys.iter().map(|key| columns[*key].name().as_str()).collect();
            name.push_str(&format!(" by {}", keys.join(", ")));
        }
        let rows = Arc::new(Schema::clone(node.schema.as_arrow()));
        let input = Input { from: stream.base, route: spec.route() };
        let base = self.step(name, Action::Match(Arc::clone(spec)), vec![input], Arc::clone(&rows), Emit::Append);
        let mut matches = Stream::of_step(base, rows, Emit::Append);
        for (n, value) in spec.measures.values.iter().enumerate() {
            // the readings' columns come after those of the input
            let reading = value.as_column().and_then(|column| column.checked_sub(columns.len()));
            if reading.is_some_and(|reading| matches!(spec.measures.reads[reading], Reading::Rowtime)) {
                matches.roles[spec.keys.len() + n] = Role::Time;
            }
        }
        Ok(matches)
    }
}
