//! Checks that a program's own operator will get its state back after a restart. Each is made at the first moment at which it can be.

use arrow::datatypes::SchemaRef;
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::Watermark;
use highwater_plan::operator::{CustomOperator, Output, if_implemented};
use highwater_plan::{Action, Plan, Route, Step, StepId};
use std::ops::Range;

/// Rejects custom operators that do not support checkpoints. Called before a checkpointed run starts.
pub fn check_plan(plan: &Plan) -> Result<()> {
    for step in &plan.steps {
        if let Action::Custom(custom) = &step.action {
            let input = &plan.steps[step.inputs[0].from].schema;
            check_operator(custom.as_ref(), input).map_err(|error| error.within(format!("step \"{}\"", step.name)))?;
        }
    }
    Ok(())
}

fn check_operator(custom: &dyn CustomOperator, input: &SchemaRef) -> Result<()> {
    if !custom.restores() {
        return Err(Error::invalid(format!("operator \"{}\" does not support checkpoints", custom.name()))
            .help("implement `delta` and `restore` and return true from `restores`"));
    }
    // the calls of a first checkpoint without rows
    let mut operator = custom.operator(input)?;
    operator.track();
    operator.on_epoch(0, Watermark::NONE, &mut Output::default())?;
    if if_implemented(|| operator.delta()).is_none() && if_implemented(|| operator.restore(Delta::new())).is_some() {
        return Err(lacks(custom, "restore", "delta"));
    }
    Ok(())
}

/// Checks that a new operator of step `id` can restore `delta`, the first with rows. An operator without state may implement `delta` alone,
/// so this cannot be checked sooner.
pub fn check_first_delta(plan: &Plan, id: StepId, delta: &Delta) -> Result<()> {
    let step = &plan.steps[id];
    let Action::Custom(custom) = &step.action else { return Ok(()) };
    let mut operator = custom.operator(&plan.steps[step.inputs[0].from].schema)?;
    let tables = delta.iter().filter(|table| table.rows.num_rows() > 0).cloned().collect();
    let Err(error) = operator.restore(tables) else { return Ok(()) };
    if if_implemented(|| operator.restore(Delta::new())).is_none() {
        return Err(lacks(custom.as_ref(), "delta", "restore"));
    }
    Err(error.within("restore of its first delta"))
}

fn lacks(custom: &dyn CustomOperator, implemented: &str, missing: &str) -> Error {
    let name = custom.name();
    Error::invalid(format!(
        "operator \"{name}\" implements `{implemented}` but not `{missing}`, so a restart would lose its state"
    ))
    .help(format!("implement `Operator::{missing}`"))
}

/// True if `step` is a program's own operator with PARTITION BY.
pub fn is_partitioned_custom(step: &Step) -> bool {
    matches!((&step.action, step.inputs.first().map(|input| &input.route)), (Action::Custom(_), Some(Route::Key(_))))
}

/// Refuses to divide `table` of a [partitioned](is_partitioned_custom) `step` among workers if its key columns are not those of the step: rows would
/// go to the wrong worker, or to none. The table was written by the owner of the key groups `written`.
pub fn check_divisible(step: &Step, table: &Table, written: &Range<usize>) -> Result<()> {
    let Route::Key(keys) = &step.inputs[0].route else { return Ok(()) };
    if table.keys.len() == keys.len() && table.share(written)?.rows.num_rows() == table.rows.num_rows() {
        return Ok(());
    }
    let error = format!(
        "its state cannot be divided among other workers: the key columns of table \"{}\" are not those of PARTITION BY",
        table.name
    );
    Err(Error::invalid(error)
        .help("run it on as many workers as before; `Table::new` must name the columns of PARTITION BY, in their order")
        .within(format!("step \"{}\"", step.name)))
}
