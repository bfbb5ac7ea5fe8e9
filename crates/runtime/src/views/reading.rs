//! Gives the sources of a query their rows: all of a view, or by its indexes only those that a WHERE can let pass.

use super::ViewInfo;
use super::layer::{Keys, Layer};
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use highwater_connector::memory::MemorySource;
use highwater_core::batch::changes::{consolidated, present_rows};
use highwater_core::batch::{Batch, from_arrow, with_weight};
use highwater_core::error::Result;
use highwater_plan::expr::{AllowedValues, Expr};
use highwater_plan::{Action, Plan, SourceStep, StepId, Transform};
use std::sync::Arc;

/// Largest number of keys that the lists of several columns are combined to.
const COMBINATIONS_MAX: usize = 100_000;

/// Lets source `id` of `plan` read `view`, which is the sum of `layers`. Returns the number of rows that it gets.
pub fn read_view(plan: &mut Plan, id: StepId, view: &ViewInfo, layers: &[Layer]) -> Result<usize> {
    let Action::Source(step) = &plan.steps[id].action else { return Ok(0) };
    let schema = step.source.schema();
    let columns = schema.fields().iter().map(|field| view.schema.index_of(field.name()).map_err(from_arrow));
    let columns: Vec<usize> = columns.collect::<Result<_>>()?;
    let allowed = allowed_values(plan, id, step).into_iter().map(|(column, values)| (columns[column], values));
    let changes: Vec<Batch> = match keys_of(allowed.collect())? {
        Some(keys) => layers.iter().map(|layer| layer.look_up(&keys)).collect::<Result<_>>()?,
        None => layers.iter().map(|layer| layer.rows.clone()).collect(),
    };
    let rows = match changes.as_slice() {
        [one] => present_rows(one)?,
        several => present_rows(&consolidated(several, &with_weight(&view.schema))?)?,
    };
    let source = Arc::new(MemorySource::new(schema, vec![rows.project(&columns).map_err(from_arrow)?], 1));
    plan.steps[id].action = Action::Source(SourceStep { source, ..step.clone() });
    Ok(rows.num_rows())
}

/// The values that the filters behind source `id` allow in the columns of its connector. None if another step reads it, too.
fn allowed_values(plan: &Plan, id: StepId, source: &SourceStep) -> AllowedValues {
    let mut readers = plan.steps.iter().filter(|step| step.inputs.iter().any(|input| input.from == id));
    let (Some(Action::Transform(stages)), None) = (readers.next().map(|step| &step.action), readers.next()) else {
        return AllowedValues::new();
    };
    let mut origins: Vec<Option<usize>> = source.columns.iter().map(Expr::as_column).collect();
    let origin = |origins: &[Option<usize>], column: usize| origins.get(column).copied().flatten();
    let (mut schema, mut allowed) = (&plan.steps[id].schema, AllowedValues::new());
    for stage in stages {
        match &stage.transform {
            Transform::Filter(keep) => {
                let found = keep.allowed_values(schema).into_iter();
                allowed.extend(found.filter_map(|(column, values)| Some((origin(&origins, column)?, values))));
            }
            Transform::Project(values) => {
                origins = values.iter().map(|value| origin(&origins, value.as_column()?)).collect();
            }
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => break,
        }
        schema = &stage.schema;
    }
    allowed
}

/// All combinations of the `allowed` values. A column that would make too many is left to the filter.
fn keys_of(allowed: AllowedValues) -> Result<Option<Keys>> {
    let (mut columns, mut values, mut count) = (Vec::new(), Vec::<ArrayRef>::new(), 1);
    for (column, list) in allowed {
        let combined = count * list.len();
        if count > 1 && combined > COMBINATIONS_MAX {
            continue;
        }
        let pick = |array: &ArrayRef, row: &dyn Fn(usize) -> usize| {
            take(array, &UInt32Array::from_iter_values((0..combined).map(|n| row(n) as u32)), None).map_err(from_arrow)
        };
        values = values.iter().map(|earlier| pick(earlier, &|n| n % count)).collect::<Result<_>>()?;
        values.push(pick(&list, &|n| n / count)?);
        columns.push(column);
        count = combined;
    }
    (!columns.is_empty()).then(|| Keys::new(columns, &values, count)).transpose()
}
