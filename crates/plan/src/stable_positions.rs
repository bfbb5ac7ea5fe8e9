//! Positions that survive updates, for `ON CONFLICT DO NOTHING`: an update must not give the key of a written row to a later one.
//!
//! A row is new to the table that it is written to only if it gets another key there, or has not reached it before. So the values that
//! decide this are traced back to the step that keeps the newest rows.

use crate::expr::Expr;
use crate::{Action, Position, Reduction, Stage, Step, StepId, Transform};
use arrow::datatypes::Schema;
use highwater_core::error::Result;
use std::collections::BTreeMap;

/// A column that an [`Action::Upsert`] fills with the position at which a row was inserted, or at which one of some values last changed.
#[derive(Debug, Clone)]
pub struct StablePosition {
    /// The column. It is NULL in the input.
    pub column: usize,
    /// Those values.
    pub determinants: Vec<Expr>,
}

/// For each step from which positions can come to `id`, the values of its rows that determine whether they reach step `id`, and with which `key`.
pub fn determinants_of_key(steps: &[Step], id: StepId, key: &[usize]) -> Result<BTreeMap<StepId, Vec<Expr>>> {
    let mut found = BTreeMap::from([(id, columns(&steps[id].schema, key))]);
    for (id, step) in steps[..=id].iter().enumerate().rev() {
        let Some(values) = found.get(&id).cloned() else { continue };
        for (port, input) in step.inputs.iter().enumerate().filter(|(_, input)| may_have_positions(&steps[input.from]))
        {
            let known = found.entry(input.from).or_default();
            for value in of_input(step, port, &steps[input.from].schema, &values)? {
                // `min(position)` has a filter for NULL
                let is_position = |column: usize| Position::is_column(steps[input.from].schema.field(column).name());
                if !columns_read(&value).into_iter().any(is_position)
                    && known.iter().all(|other| other.inner() != value.inner())
                {
                    known.push(value);
                }
            }
        }
    }
    Ok(found)
}

/// False if `step` has no column with the type of positions, or is a sum of changes. Aggregates rename such a column.
fn may_have_positions(step: &Step) -> bool {
    let position = Position::field();
    !matches!(step.action, Action::Aggregate(_))
        && step.schema.fields().iter().any(|field| field.data_type() == position.data_type())
}

/// The determinants in input `port` of `step`, whose own are `values`.
fn of_input(step: &Step, port: usize, input: &Schema, values: &[Expr]) -> Result<Vec<Expr>> {
    let copy = |column: usize| Some(Expr::column(input.fields().get(column)?.name(), column));
    let (keys, mut traced, condition) = match &step.action {
        Action::Transform(stages) => return stages.iter().try_rfold(values.to_vec(), before_stage),
        Action::OfTouchedKeys if port == 1 => return Ok(Vec::new()),
        Action::Reduce(spec) if matches!(spec.reduction, Reduction::Aggregate(_)) => {
            return Ok(columns(input, &spec.keys));
        }
        Action::Reduce(spec) => (spec.keys.as_slice(), trace(values, copy)?, &None),
        Action::Join(join) => {
            let (side, before) = (&join.sides[port], port * join.sides[0].output.len());
            let traced = trace(values, |column| copy(*side.output.get(column.checked_sub(before)?)?))?;
            (side.keys.as_slice(), traced, &join.condition)
        }
        Action::Lookup(lookup) => {
            (lookup.keys.as_slice(), trace(values, |column| copy(*lookup.output[0].get(column)?))?, &lookup.condition)
        }
        Action::KeptResults(call) if values.iter().flat_map(columns_read).any(|column| copy(column).is_none()) => {
            (call.arguments.as_slice(), trace(values, copy)?, &None)
        }
        _ => return trace(values, copy),
    };
    traced.extend(columns(input, keys));
    if let Some(condition) = condition {
        let of_side = |read: usize| {
            Some(condition.reads[read]).filter(|(side, _)| *side == port).and_then(|(_, column)| copy(column))
        };
        traced.extend(trace(&repeatable(&condition.expr), of_side)?);
    }
    Ok(traced)
}

fn before_stage(values: Vec<Expr>, stage: &Stage) -> Result<Vec<Expr>> {
    let width = stage.schema.fields().len();
    // these stages compute the columns from `first` on, and perhaps `origin` itself, from the column `origin`
    let (origin, first) = match &stage.transform {
        Transform::Filter(keep) => return Ok([values, repeatable(keep)].concat()),
        Transform::Project(columns) => return trace(&values, |column| columns.get(column).cloned()),
        Transform::Unnest { column, numbered } => (*column, width - usize::from(*numbered)),
        Transform::AssignWindows { time, .. } => (*time, width - 3),
    };
    let copy = |column: usize| {
        (column < first && column != origin).then(|| Expr::column(stage.schema.field(column).name(), column))
    };
    Ok([trace(&values, copy)?, columns(&stage.schema, &[origin])].concat())
}

/// `values` over an input, where `origin` has the value of each column that comes from it. A value that reads other columns, or computed
/// ones, is replaced by those that it reads: nesting could make it exponentially large.
fn trace(values: &[Expr], origin: impl Fn(usize) -> Option<Expr>) -> Result<Vec<Expr>> {
    let mut traced = Vec::new();
    for value in values {
        let read = columns_read(value);
        let origins: BTreeMap<usize, Expr> =
            read.iter().filter_map(|column| Some((*column, origin(*column)?))).collect();
        if read.iter().all(|column| origins.get(column).and_then(Expr::as_column).is_some()) {
            traced.push(value.replace_columns(|column, _| origins[&column].clone())?);
        } else {
            traced.extend(origins.values().flat_map(repeatable));
        }
    }
    Ok(traced)
}

/// `value` if it may be evaluated once more, else the columns that it reads.
fn repeatable(value: &Expr) -> Vec<Expr> {
    if value.is_volatile() || value.calls_external() {
        return columns_read(value).into_iter().map(|column| Expr::column("argument", column)).collect();
    }
    vec![value.clone()]
}

fn columns_read(value: &Expr) -> Vec<usize> {
    let mut read = Vec::new();
    value.collect_columns(&mut read);
    read
}

fn columns(schema: &Schema, columns: &[usize]) -> Vec<Expr> {
    columns.iter().map(|column| Expr::column(schema.field(*column).name(), *column)).collect()
}
