//! Plain copies: tables whose rows pass only projections, into sinks that write and delete by key. No step of them needs an old row.

use crate::expr::Expr;
use crate::{Action, Plan, SinkStep, SourceStep, Stage, Step, StepId, Transform};
use arrow::datatypes::Schema;
use highwater_connector::Changes;
use highwater_core::error::{Error, Result};
use std::collections::BTreeMap;

/// The way by which a copy gets the deletions of keys from before its change stream began. The copied table has no rows to retract for
/// them, so they bypass the query.
pub struct UnknownDeletions {
    /// The step that keeps the newest rows of the change stream.
    pub table: StepId,
    /// The columns of the copy's key, each with its value over the key columns of `table`.
    pub key: Vec<(usize, Expr)>,
    /// The columns of the copy that cannot be NULL.
    pub required: Vec<usize>,
}

impl UnknownDeletions {
    /// Those that step `id` reads beside its input: it nets the changes of a plain copy for its sink.
    pub fn of(plan: &Plan, id: StepId) -> Option<Self> {
        let step = &plan.steps[id];
        let Action::NetChanges(spec) = &step.action else { return None };
        let takes_them = |reader: &Step| match &reader.action {
            Action::Sink(SinkStep { sink, .. }) => sink.changes() == Changes::Keyed && sink.deletes_by_key_alone(),
            _ => false,
        };
        if !readers(plan, id).all(|(_, reader)| takes_them(reader))
            || !plan.steps.properties(id).keys.is_unique(&spec.key)
        {
            return None;
        }
        let key = spec.key.iter().map(|column| Expr::column(step.schema.field(*column).name(), *column));
        let (table, values) = over_table_key(plan, step.inputs[0].from, key.collect())?;
        let is_required = |column: &usize| {
            let mut steps = readers(plan, id).map(|(_, sink)| sink).chain([step]);
            steps.any(|step| !step.schema.field(*column).is_nullable())
        };
        source_of(plan, table)?.source.skips_earlier_rows().then(|| UnknownDeletions {
            table,
            key: spec.key.iter().copied().zip(values).collect(),
            required: (0..step.schema.fields().len()).filter(is_required).collect(),
        })
    }
}

/// True if a copy reads the [`UnknownDeletions`] of step `id`.
pub fn forwards_deletions(plan: &Plan, id: StepId) -> bool {
    let mut of_copies = (id..plan.steps.len()).filter_map(|copy| UnknownDeletions::of(plan, copy));
    source_of(plan, id).is_some_and(|table| table.source.skips_earlier_rows())
        && of_copies.any(|deletions| deletions.table == id)
}

/// The table that step `id` projects, and `values` over its key columns. None if they read other columns, or rows pass other steps.
fn over_table_key(plan: &Plan, id: StepId, values: Vec<Expr>) -> Option<(StepId, Vec<Expr>)> {
    let step = &plan.steps[id];
    match &step.action {
        Action::Upsert { key, .. } => {
            let mut read = Vec::new();
            values.iter().for_each(|value| value.collect_columns(&mut read));
            let places: BTreeMap<usize, usize> = key.iter().copied().zip(0..).collect();
            let in_key = |value: &Expr| value.replace_columns(|column, name| Expr::column(name, places[&column])).ok();
            if !read.iter().all(|column| places.contains_key(column)) {
                return None;
            }
            Some((id, values.iter().map(in_key).collect::<Option<_>>()?))
        }
        Action::Transform(stages) => {
            let before = |values: Vec<Expr>, stage: &Stage| {
                let Transform::Project(columns) = &stage.transform else { return None };
                values.iter().map(|value| value.replace_columns(|column, _| columns[column].clone()).ok()).collect()
            };
            over_table_key(plan, step.inputs[0].from, stages.iter().try_rfold(values, before)?)
        }
        _ => None,
    }
}

pub(crate) fn readers(plan: &Plan, id: StepId) -> impl Iterator<Item = (StepId, &Step)> {
    plan.steps.iter().enumerate().skip(id + 1).filter(move |(_, step)| step.inputs.iter().any(|input| input.from == id))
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
pub fn source_of(plan: &Plan, id: StepId) -> Option<&SourceStep> {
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
    readers(plan, id).all(|(reader, step)| match &step.action {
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
