//! Materialized views: their rows are kept in memory and served to clients.

use super::Planner;
use super::stream::Stream;
use highwater_connector::Table;
use highwater_core::error::{ErrorKind, Result};
use highwater_plan::{Action, Emit, Input, Route, is_fully_recomputed};

/// Advice for a view whose rows would grow without bound.
const BOUNDS: &str = "aggregate by key: SELECT key, count(*) AS n FROM … GROUP BY key; or SET 'state_ttl' to how \
                      long rows are kept, and select the event-time column in the view; or allow it: SET \
                      'unbounded_state' = 'true'";

impl Planner<'_> {
    /// Adds the step that serves `stream` as `view`. After a restart it gets its rows again if collections rebuild them; other rows are
    /// kept for it by a CollectionInput step.
    pub(super) fn serve(&mut self, mut stream: Stream, view: &Table) -> Result<()> {
        if !is_fully_recomputed(&self.steps, stream.base) {
            let all = Route::Key((0..stream.rows.fields().len()).collect());
            let kept = self.collection_input(&stream, all, &format!("view '{}'", view.name), None);
            stream.base = kept.map_err(|error| match error.kind() {
                ErrorKind::Invalid => error.help(BOUNDS),
                _ => error,
            })?;
            stream.emit = self.steps[stream.base].emit;
        }
        let input = Input { from: stream.base, route: Route::Single };
        let name = format!("view {}", view.name);
        self.step(name, Action::View(view.name.clone()), vec![input], stream.rows, Emit::Updating);
        Ok(())
    }
}
