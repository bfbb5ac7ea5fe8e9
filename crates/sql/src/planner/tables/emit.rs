//! Emission of results: checks EMIT clauses and buffers rows until the end of the input.

use crate::planner::stream::Stream;
use crate::planner::{Planner, Query};
use highwater_core::error::{Cause, Error, Result};
use highwater_plan::{Action, Emit, Input, Route, StepId};
use std::sync::Arc;

impl Planner<'_> {
    /// Refuses a query whose EMIT clause does not fit its plan.
    pub(in crate::planner) fn check_emit(&self, query: &Query, stream: &Stream) -> Result<()> {
        let updating = stream.emit == Emit::Updating;
        let name = |id: StepId| &self.steps[id].name;
        let waiting = self.waits_for_windows(stream.base);
        match waiting {
            _ if query.emit_on_close && updating => {
                let origin = self.steps.properties(stream.base).changelog.origin;
                let error = format!(
                    "EMIT ON WINDOW CLOSE needs append-only results, but step \"{}\" updates its results",
                    name(origin)
                );
                Err(Error::invalid(error).help(if self.steps[origin].action.window_functions().is_empty() {
                    "GROUP BY window_start, window_end over TUMBLE or another window function, or end the INSERT with EMIT FINAL"
                } else {
                    "ORDER BY event time in OVER, which after windows is window_time, and read no later rows: write lag in place of lead"
                }))
            }
            None if query.emit_on_close && !self.is_behind(stream.base, Action::sorts_by_event_time) => {
                Err(Error::invalid("EMIT ON WINDOW CLOSE needs windows, and nothing here waits for one to close")
                    .help("GROUP BY window_start, window_end over TUMBLE or another window function, or leave it out"))
            }
            Some(step) if query.emit_changes && !updating => {
                let step = name(step);
                let error = format!(
                    "EMIT CHANGES needs results that change, but those of step \"{step}\" wait for the watermark and are final"
                );
                Err(Error::invalid(error)
                    .help("leave EMIT CHANGES out: it applies to aggregates, rankings and joins in windows"))
            }
            _ => Ok(()),
        }
    }

    /// True if `test` holds for step `id` or one before it.
    pub(in crate::planner) fn is_behind(&self, id: StepId, test: fn(&Action) -> bool) -> bool {
        test(&self.steps[id].action) || self.steps[id].inputs.iter().any(|input| self.is_behind(input.from, test))
    }

    /// Turns a changelog into the rows that remain at the end of the input.
    pub(in crate::planner) fn emit_at_end(&mut self, stream: &mut Stream) -> Result<()> {
        match stream.emit {
            Emit::Updating => self.hold_until_end(stream),
            Emit::Append | Emit::Final => Ok(()),
        }
    }

    /// Holds all rows until the input ends.
    pub(in crate::planner) fn hold_until_end(&mut self, stream: &mut Stream) -> Result<()> {
        self.materialize(stream)?;
        let all: Vec<usize> = (0..stream.rows.fields().len()).collect();
        let input = Input { from: stream.base, route: Route::Key(all) };
        let columns = std::mem::take(&mut stream.columns);
        let base = self.step(
            "what stands at the end".into(),
            Action::EmitAtEnd,
            vec![input],
            Arc::clone(&stream.rows),
            Emit::Final,
        );
        let mut held = Stream { columns, ..Stream::of_step(base, Arc::clone(&stream.rows), Emit::Final) };
        held.keep_positions(stream);
        *stream = held;
        Ok(())
    }

    /// Refuses EMIT FINAL over an unbounded input.
    pub(in crate::planner) fn check_bounded(&self, stream: &Stream) -> Result<()> {
        match self.unbounded_table(stream) {
            None => Ok(()),
            Some(table) => {
                let error = format!("EMIT FINAL waits for the end of the input, but table '{table}' is unbounded");
                Err(Error::invalid(error).with_cause(Cause::UnboundedInput).help(
                    "give the table a bounded end, count in windows, or leave EMIT FINAL out and write to a table with a PRIMARY KEY",
                ))
            }
        }
    }

    /// An unbounded table upstream of `stream`.
    pub(in crate::planner) fn unbounded_table(&self, stream: &Stream) -> Option<&str> {
        match &self.steps[self.steps.properties(stream.base).sources.unbounded?].action {
            Action::Source(source) => Some(&source.table),
            _ => None,
        }
    }
}
