//! Builds the dead letters of a source's bad records, with the key, headers and timestamp if the dead letter table declares them.

use arrow::array::{Array, ArrayRef, new_null_array};
use arrow::compute::concat;
use arrow::datatypes::FieldRef;
use highwater_connector::bad::{self, Refused};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_plan::{Action, Plan, Step, StepId};
use std::sync::Arc;

/// The dead letters of `refused`, which are bad records of step `source` and not empty. `metadata_of` returns the
/// [metadata](bad::RECORD_METADATA) of the n-th of them.
pub(crate) fn dead_letters(
    plan: &Plan,
    source: StepId,
    table: &str,
    refused: &[Refused],
    metadata_of: impl Fn(usize) -> Option<Batch>,
) -> Result<Batch> {
    let letters = bad::dead_letters(table, refused)?;
    let takes_metadata = |step: &&Step| {
        matches!(step.action, Action::DeadLetters)
            && step.inputs[0].from == source
            && step.schema.fields().len() > letters.num_columns()
    };
    let Some(step) = plan.steps.iter().find(takes_metadata) else { return Ok(letters) };

    let metadata: Vec<Option<Batch>> = (0..refused.len()).map(metadata_of).collect();
    let mut columns = letters.columns().to_vec();
    for field in &step.schema.fields()[letters.num_columns()..] {
        columns.push(column_of(&metadata, field)?);
    }
    batch_of(Arc::clone(&step.schema), columns, refused.len())
}

/// The value of `field` in each of the single rows of `metadata`, or NULL.
fn column_of(metadata: &[Option<Batch>], field: &FieldRef) -> Result<ArrayRef> {
    let null = new_null_array(field.data_type(), 1);
    let values = metadata.iter().map(|row| row.as_ref().and_then(|row| row.column_by_name(field.name())));
    let values: Vec<&dyn Array> = values.map(|value| value.unwrap_or(&null).as_ref()).collect();
    concat(&values).map_err(from_arrow)
}
