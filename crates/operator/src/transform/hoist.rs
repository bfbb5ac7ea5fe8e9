//! Computes what does not depend on an element once for its parent row, before UNNEST repeats that row.
//!
//! `doc.id` beside the elements of `doc.items` would otherwise copy all of `doc` for each element, which is quadratic in their number.

use arrow::datatypes::{Field, FieldRef, Schema};
use highwater_core::error::Result;
use highwater_plan::expr::Expr;
use highwater_plan::{Stage, Transform};
use std::sync::Arc;

/// Stages with the output of `stages` for rows of `input`, or None if there is nothing to compute earlier. They may fail for a row that `stages` would drop.
pub fn hoisted(stages: &[Stage], input: &Schema) -> Option<Vec<Stage>> {
    let (mut stages, mut changed) = (stages.to_vec(), false);
    // from the end, so that the projection before one UNNEST is the end of the stages after the UNNEST before it
    for first in (0..stages.len()).rev() {
        let Transform::Unnest { column, numbered } = stages[first].transform else { continue };
        let filters = stages[first + 1..].iter().take_while(|stage| matches!(stage.transform, Transform::Filter(_)));
        let last = first + 1 + filters.count();
        if let Some(Stage { transform: Transform::Project(_), .. }) = stages.get(last)
            && let parent = stages[..first].last().map_or(input, |before| &before.schema)
            && let Some(replacement) = hoist(&stages[first..=last], parent, column, numbered).ok()?
        {
            stages.splice(first..=last, replacement);
            changed = true;
        }
    }
    changed.then_some(stages)
}

/// Rewrites an UNNEST of column `list`, the filters after it, and a projection.
fn hoist(stages: &[Stage], parent: &Schema, list: usize, numbered: bool) -> Result<Option<Vec<Stage>>> {
    let unnested = &stages[0].schema;
    let number = numbered.then(|| unnested.fields().len() - 1);
    let is_of_parent = |part: &Expr| {
        let mut columns = Vec::new();
        part.collect_columns(&mut columns);
        !columns.is_empty()
            && columns.iter().all(|column| *column != list && Some(*column) != number)
            && !part.is_volatile()
    };
    let mut computed = vec![Expr::column("list", list)];
    for value in stages.iter().flat_map(Stage::expressions) {
        value.replace_parts(|part| {
            is_of_parent(part).then(|| part.clone()).inspect(|part| computed.push(part.clone()))
        })?;
    }
    if computed.iter().all(|value| value.as_column().is_some()) {
        return Ok(None);
    }

    let mut fields: Vec<FieldRef> = vec![Arc::clone(&unnested.fields()[list])];
    for value in &computed[1..] {
        fields.push(Arc::new(Field::new("of_parent", value.data_type(unnested)?, true)));
    }
    let schema =
        Arc::new(Schema::new([&fields, &unnested.fields()[number.unwrap_or(unnested.fields().len())..]].concat()));
    let (count, mut places) = (computed.len(), 1..);
    let mut moved = |value: &Expr| {
        value.replace_parts(|part| {
            let place = match part.as_column() {
                _ if is_of_parent(part) => places.next()?,
                Some(column) if column == list => 0,
                Some(_) => count,
                None => return None,
            };
            Some(Expr::column(schema.field(place).name(), place))
        })
    };
    fields[0] = Arc::clone(&parent.fields()[list]);
    let mut rewritten = vec![
        Stage { transform: Transform::Project(computed), schema: Arc::new(Schema::new(fields)) },
        Stage { transform: Transform::Unnest { column: 0, numbered }, schema: Arc::clone(&schema) },
    ];
    for stage in &stages[1..] {
        rewritten.push(match &stage.transform {
            Transform::Filter(keep) => {
                Stage { transform: Transform::Filter(moved(keep)?), schema: Arc::clone(&schema) }
            }
            _ => {
                let values = stage.expressions().iter().map(&mut moved).collect::<Result<_>>()?;
                Stage { transform: Transform::Project(values), schema: Arc::clone(&stage.schema) }
            }
        });
    }
    Ok(Some(rewritten))
}
