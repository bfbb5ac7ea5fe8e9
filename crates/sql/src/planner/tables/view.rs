//! Materialized views: their rows are kept and served to clients.

use crate::planner::Planner;
use crate::planner::stream::{Bound, Role, Stream};
use highwater_connector::Table;
use highwater_core::error::Result;
use highwater_plan::shared_views::{OwnView, ViewColumn, ViewShape};
use highwater_plan::{Action, Emit, Input, Route, StepId, stateless_inputs, upstream};
use std::sync::Arc;

/// Advice for a view whose rows would grow without bound.
const BOUNDS: &str = "aggregate by key, without windows: SELECT key, count(*) AS n FROM … GROUP BY key; \
                      or add a temporal filter, outside any OR: WHERE ts > now() - INTERVAL '1' DAY";

/// The same for a view of the results of windows.
const WINDOW_BOUNDS: &str =
    "keep only recent windows: GROUP BY …, window_end HAVING window_end > now() - INTERVAL '1' DAY";

impl Planner<'_> {
    /// Adds the step that serves `stream` as `view`. After a restart it gets its rows again if collections rebuild them; other rows are
    /// kept for it by a CollectionInput step.
    pub(super) fn serve(&mut self, mut stream: Stream, view: &Table) -> Result<()> {
        self.own_views.insert(view.name.clone(), self.own_view(&stream));
        if !self.steps.properties(stream.base).recovery.is_fully_recomputed {
            stream.base = self.keep_rows_of_view(&stream, &format!("view '{}'", view.name))?;
        }
        let input = Input { from: stream.base, route: Route::Single };
        let name = format!("view {}", view.name);
        // Queries of the view find the spelling of nested fields in the metadata.
        let schema = Arc::new(stream.rows.as_ref().clone().with_metadata(view.schema.metadata().clone()));
        self.step(name, Action::View(view.name.clone()), vec![input], schema, Emit::Updating);
        Ok(())
    }

    /// Describes the view with the rows of `stream` for other pipelines.
    fn own_view(&self, stream: &Stream) -> OwnView {
        let fields = &stream.rows.fields()[..stream.columns.len()];
        let roles = &stream.roles[..fields.len()];
        let is_time = |role: &Role| matches!(role, Role::Time | Role::Window(_, Bound::Time));
        let is_end = |role: &Role| matches!(*role, Role::Window(id, Bound::End) if !self.windows[id].local);
        let time = roles.iter().position(is_time).or_else(|| roles.iter().position(is_end));
        let shape = ViewShape {
            columns: fields.iter().map(|field| ViewColumn::of(field)).collect(),
            is_append_only: stream.emit == Emit::Append,
            event_time: time.map(|column| fields[column].name().clone()),
        };
        OwnView { shape, watermark_lag: self.watermark_lag(stream.base) }
    }

    /// Adds the step that keeps the rows of a view. They are state, so Flink's time to live removes those that have not changed for so long.
    fn keep_rows_of_view(&mut self, stream: &Stream, what: &str) -> Result<StepId> {
        let all = Route::Key((0..stream.rows.fields().len()).collect());
        if self.forgets_after(stream).is_some() {
            return Ok(self.forgetting_input(stream, all));
        }
        if self.required_ttl(stream, what)?.is_none() {
            let has_windows = upstream(&self.steps, stream.base, stateless_inputs)
                .any(|id| matches!(&self.steps[id].action, Action::Aggregate(spec) if spec.windowed()));
            let (kept, bounds) =
                if has_windows { ("the results of all windows", WINDOW_BOUNDS) } else { ("all rows", BOUNDS) };
            let serves = std::mem::replace(&mut self.query.serves, true);
            let refused = self.refuse_unbounded_with(stream.base, what, kept, bounds);
            self.query.serves = serves;
            refused?;
        }
        self.collection_input(stream, all, what, None)
    }
}
