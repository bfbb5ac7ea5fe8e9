//! Plain copies: tables whose rows pass only projections, into sinks that write and delete by key. No step of them needs an old row.

use crate::{Action, Plan, SourceStep, Stage, StepId, Transform};
use arrow::datatypes::Schema;
use highwater_connector::Changes;
use highwater_core::error::{Error, Result};

/// True if step `id`, which keeps the newest rows, passes on deletions of rows from before its source began. A copy of the table has such
/// rows.
pub fn forwards_deletions(plan: &Plan, id: StepId) -> bool {
    source_of(plan, id).is_some_and(|step| step.source.skips_earlier_rows()) && is_plain_copy(plan, id)
}

/// True if step `id` keeps the keys of the newest rows, and not their values.
pub fn keeps_only_keys(plan: &Plan, id: StepId) -> bool {
    source_of(plan, id).is_some_and(|step| step.source.keeps_only_keys())
}

/// Refuses a table that keeps only keys and is not a plain copy.
pub fn check(plan: &Plan) -> Result<()> {
    let needs_rows = |id: &StepId| keeps_only_keys(plan, *id) && !is_plain_copy(plan, *id);
    let Some(step) = (0..plan.steps.len()).find(needs_rows).and_then(|id| source_of(plan, id)) else { return Ok(()) };
    Err(Error::invalid(format!("table \"{}\" has 'scan.keep' = 'keys', but a query or a sink needs its old rows", step.table)).help(
        "leave the option out; or only copy the table, without WHERE and without NOT NULL outside the key, into sinks that delete by its PRIMARY KEY",
    ))
}

/// The source whose newest rows step `id` keeps.
fn source_of(plan: &Plan, id: StepId) -> Option<&SourceStep> {
    let Action::Upsert { .. } = plan.steps[id].action else { return None };
    let Action::Source(source) = &plan.steps[plan.steps[id].inputs[0].from].action else { return None };
    Some(source)
}

fn is_plain_copy(plan: &Plan, id: StepId) -> bool {
    let step = &plan.steps[id];
    matches!(&step.action, Action::Upsert { key, .. } if needs_only(&step.schema, key) && is_only_copied(plan, id, key))
}

/// True if all columns but those of `key` may be NULL.
fn needs_only(schema: &Schema, key: &[usize]) -> bool {
    schema.fields().iter().enumerate().all(|(column, field)| field.is_nullable() || key.contains(&column))
}

/// True if the rows of step `id` pass only projections, into sinks that delete by columns of `key`.
fn is_only_copied(plan: &Plan, id: StepId, key: &[usize]) -> bool {
    let project = |key: Vec<usize>, stage: &Stage| {
        let Transform::Project(values) = &stage.transform else { return None };
        let is_key = |column: &usize| values[*column].as_column().is_some_and(|input| key.contains(&input));
        Some((0..values.len()).filter(is_key).collect())
    };
    let mut readers =
        plan.steps.iter().enumerate().filter(|(_, step)| step.inputs.iter().any(|input| input.from == id));
    readers.all(|(reader, step)| match &step.action {
        Action::Transform(stages) => {
            stages.iter().try_fold(key.to_vec(), project).is_some_and(|key| is_only_copied(plan, reader, &key))
        }
        Action::NetChanges(spec) => {
            spec.key.iter().all(|column| key.contains(column)) && is_only_copied(plan, reader, key)
        }
        Action::Sink(sink) => {
            let is_netted = matches!(plan.steps[id].action, Action::NetChanges(_));
            sink.sink.changes() == Changes::Keyed && is_netted && needs_only(&step.schema, key)
        }
        _ => false,
    })
}
