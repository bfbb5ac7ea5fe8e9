//! Finds out whether a sink accepts rows without writing them, and names a row that it refuses.

use super::refuse_null;
use arrow::datatypes::SchemaRef;
use highwater_connector::schema_change::NarrowColumn;
use highwater_connector::{Context, Delivery, Stager};
use highwater_core::batch::Batch;
use highwater_core::batch::display::values_of;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_plan::expr::first_failure;
use highwater_plan::{Action, Plan, StepId};
use std::cell::RefCell;
use std::sync::Arc;

/// Number of columns that name a row without a key.
const NAMED_COLUMNS: usize = 3;

/// Number of characters after which a value in a row's name is cut.
const NAMED_CHARACTERS: usize = 100;

const SKIP_ADVICE: &str = "to continue without such rows, SET 'expression_errors' = 'bad_record' and give the source \
                           table 'on_error' = 'skip' or 'dead_letter(t)'";

/// The checks that a sink applies to its rows before it sends them.
pub(crate) struct RowCheck {
    table: SchemaRef,
    /// The columns that name a row in messages.
    key: Vec<usize>,
    /// A stager whose records are thrown away.
    stager: Option<RefCell<Box<dyn Stager>>>,
}

impl RowCheck {
    /// The checks of sink `id` that need no connection to its target.
    pub fn offline(plan: &Plan, id: StepId) -> Self {
        let step = &plan.steps[id];
        let columns = step.schema.fields().len();
        let key = match &step.action {
            Action::Sink(sink) if !sink.key.is_empty() => Some(sink.key.clone()),
            _ => plan.steps.properties(step.inputs[0].from).keys.first_unique().filter(|key| !key.is_empty()),
        };
        let key = key.unwrap_or_else(|| (0..columns.min(NAMED_COLUMNS)).collect());
        RowCheck { table: Arc::clone(&step.schema), key, stager: None }
    }

    /// All checks of sink `id`. This may ask the target for its limits.
    pub fn open(plan: &Plan, id: StepId, context: &Context) -> Result<Self> {
        let mut check = RowCheck::offline(plan, id);
        if let Action::Sink(sink) = &plan.steps[id].action
            && let Some(staging) = sink.sink.staging()
        {
            match staging.stager(0, 1, context) {
                Ok(stager) => check.stager = Some(RefCell::new(stager)),
                // an at-least-once sink may work with a target that cannot be written exactly once
                Err(error) if sink.delivery == Delivery::AtLeastOnce && error.kind() != ErrorKind::Unavailable => {}
                Err(error) => return Err(error.within_sink(&sink.table)),
            }
        }
        Ok(check)
    }

    /// Fails if the sink refuses one of `rows`. Errors for which no row is to blame are left to the sink itself.
    pub fn check(&self, rows: &Batch) -> Result<()> {
        refuse_null(rows, &self.table)?;
        match self.stager.as_ref().map(|stager| stager.borrow_mut().stage(rows.clone())) {
            Some(Err(error)) if error.kind() == ErrorKind::Data => Err(error),
            _ => Ok(()),
        }
    }

    /// Adds the key of the single `row` to its `error`: `row with name = 'ann'`.
    pub fn name_row(&self, row: &Batch, error: Error) -> Error {
        let values = row.project(&self.key).ok().and_then(|key| values_of(&key, 0, self.key.len()).ok());
        // databases name the row themselves
        let Some(values) = values.filter(|_| error.cause() != Some(Cause::NamedRow)) else { return error };
        let describe = |(column, value): (&usize, Option<String>)| {
            let name = self.table.field(*column).name();
            let Some(value) = value else { return format!("{name} = NULL") };
            match value.char_indices().nth(NAMED_CHARACTERS) {
                Some((end, _)) => format!("{name} = '{}…'", &value[..end]),
                None => format!("{name} = '{value}'"),
            }
        };
        error.within(format!("row with {}", self.key.iter().zip(values).map(describe).collect::<Vec<_>>().join(", ")))
    }
}

/// If sink `id` has failed with `error` because it refuses one of `rows`, adds the row's key and says how to skip it.
pub(crate) fn explain_refusal(error: Error, rows: &Batch, plan: &Plan, id: StepId, context: &Context) -> Error {
    if error.kind() != ErrorKind::Data {
        return error;
    }
    let Ok(check) = RowCheck::open(plan, id, context) else { return error };
    let Some((row, found)) = first_failure(rows, |rows| check.check(rows)) else { return error };
    // the sink may have stumbled over another row first, and the key must fit the message
    let error = check.name_row(&rows.slice(row, 1), if found.has_same_message(&error) { error } else { found });
    if plan.is_behind_dead_letters(id) || NarrowColumn::is_cause_of(&error) {
        return error;
    }
    let advice = error.advice().map_or(SKIP_ADVICE.to_owned(), |advice| format!("{advice}; or, {SKIP_ADVICE}"));
    error.help(advice)
}
