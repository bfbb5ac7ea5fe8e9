//! Captured tables: what a pipeline would write is a materialized view of the table's name instead.

use highwater_connector::{Changes, Context, Shard, Sink};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_plan::{Action, ChangeMode, Emit, Input, Plan, Route, Step, StepId};
use std::sync::Arc;

/// Captures the table that step `id` writes. The step stays, and still checks the rows.
pub fn capture(plan: &mut Plan, id: StepId) {
    let Step { action: Action::Sink(sink), inputs, .. } = &mut plan.steps[id] else { return };
    let (table, key, mut from) = (sink.table.clone(), sink.replaces_by_key().then(|| sink.key.clone()), inputs[0].from);
    sink.sink = Arc::new(Discard(Changes::All));
    if let Action::NetChanges(changes) = &mut plan.steps[from].action {
        // a view needs the retraction of a row that is replaced
        changes.mode = ChangeMode::Changes;
    }
    if let Some(key) = key.filter(|_| plan.steps[from].emit != Emit::Updating) {
        // a union that is updating gives its rows their weights
        from = append(plan, format!("changes of {table}"), Action::Union, Input { from, route: Route::Forward });
        let input = Input { from, route: Route::Key(key.clone()) };
        from = append(
            plan,
            format!("rows of {table}"),
            Action::Upsert { key, every: false, stable_positions: Vec::new() },
            input,
        );
    }
    append(plan, format!("view {table}"), Action::View(table), Input { from, route: Route::Single });
}

/// Adds an updating step with the columns of its `input`.
fn append(plan: &mut Plan, name: String, action: Action, input: Input) -> StepId {
    let schema = Arc::clone(&plan.steps[input.from].schema);
    plan.steps.push(Step::new(name, action, vec![input], schema, Emit::Updating));
    plan.steps.len() - 1
}

/// A sink that takes these changes, and keeps nothing.
pub struct Discard(pub Changes);

impl Sink for Discard {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(Discard(self.0)))
    }

    fn changes(&self) -> Changes {
        self.0
    }
}

impl Shard for Discard {
    fn write(&mut self, _: Batch) -> Result<()> {
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}
