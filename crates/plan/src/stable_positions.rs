//! Positions that survive updates, for `ON CONFLICT DO NOTHING`: an update must not give the key of a written row to a later one.
//!
//! A row is new to the table that it is written to only if it gets another key there, or has not reached it before. So the values that
//! decide this are traced back to the step that keeps the newest rows.

use crate::expr::Expr;
use crate::{Action, JoinCondition, Plan, Position, Stage, Step, StepId, Transform, upstream};
use arrow::datatypes::Schema;
use highwater_core::error::Result;
use std::collections::{BTreeMap, BTreeSet};

/// A column that an [`Action::Upsert`] fills with the position at which a row was inserted, or at which one of its `determinants` last changed.
#[derive(Debug, Clone)]
pub struct StablePosition {
    /// Index of the hidden column that holds the position. The source emits NULL there.
    pub column: usize,
    /// The sink's key expressions, and the filter predicates and join keys before the sink, rewritten over the source's columns.
    pub determinants: Vec<Expr>,
}

/// The [determinants](StablePosition::determinants) of a sink, rewritten over the output of an upstream step.
#[derive(Clone)]
pub struct Determinants {
    /// None if they cannot be pushed down to this step: then every update resets the position.
    pub values: Option<Vec<Expr>>,
    /// A later step through which they are not traced exactly, so that an update may move a key to another row.
    pub inexact_at: Option<StepId>,
}

/// Limit for the column references in a determinant: nested projections could make it exponentially large.
const REFERENCES_MAX: usize = 256;

/// The determinants of the `key` of step `id` in each step from which its positions can come.
pub fn determinants_of_key(steps: &[Step], id: StepId, key: &[usize]) -> Result<BTreeMap<StepId, Determinants>> {
    let of_key = Determinants { values: Some(columns(&steps[id].schema, key)), inexact_at: None };
    let mut found = BTreeMap::from([(id, of_key)]);
    for (id, step) in steps[..=id].iter().enumerate().rev() {
        let Some(own) = found.get(&id).cloned() else { continue };
        for (port, input) in step.inputs.iter().enumerate().filter(|(_, input)| may_have_positions(&steps[input.from]))
        {
            let mut tracer = Tracer { values: own.values.clone().unwrap_or_default(), is_exact: true };
            let is_traced = own.values.is_some() && tracer.through_step(step, port, &steps[input.from].schema)?;
            let inexact_at = own.inexact_at.or((!is_traced || !tracer.is_exact).then_some(id));
            let traced = Determinants { values: is_traced.then_some(tracer.values), inexact_at };
            // a row has one position for all paths
            let on_two_paths = Determinants { values: None, inexact_at: Some(input.from) };
            found.entry(input.from).and_modify(|known| *known = on_two_paths).or_insert(traced);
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

impl Plan {
    /// The part of the identity of step `id` that names the stable positions in its state. Retractions with others would miss its rows.
    pub(crate) fn stable_position_identity(&self, id: StepId) -> Option<String> {
        if matches!(self.steps[id].action, Action::Upsert { .. }) || !may_have_positions(&self.steps[id]) {
            return None;
        }
        let before = |id: StepId| upstream(&self.steps, id, |step| &step.inputs);
        let (_, sink) = self.sinks().find(|(sink_id, sink)| {
            let field = Position::stable_field(&sink.table);
            let has_column = |from: StepId| self.steps[from].schema.column_with_name(field.name()).is_some();
            before(id).any(has_column) && before(*sink_id).any(|from| from == id)
        })?;
        Some(format!("  with positions for {:?}\n", sink.table))
    }
}

/// Rewrites determinants from the output of a step to its input.
struct Tracer {
    values: Vec<Expr>,
    /// False once a value has been replaced by the columns that it reads.
    is_exact: bool,
}

impl Tracer {
    /// Traces the values to input `port` of `step`. False if its results depend on other rows of that input.
    fn through_step(&mut self, step: &Step, port: usize, input: &Schema) -> Result<bool> {
        let copy = |column: usize| Some(Expr::column(input.fields().get(column)?.name(), column));
        match &step.action {
            Action::Transform(stages) => stages.iter().rev().try_for_each(|stage| self.through_stage(stage))?,
            Action::Join(join) => {
                let (side, before) = (&join.sides[port], port * join.sides[0].output.len());
                self.substitute(|column| copy(*side.output.get(column.checked_sub(before)?)?))?;
                // the preserved side of an outer join is emitted with or without a match
                if !(self.is_exact && join.kind.gives_pairs() && join.kind.gives_unmatched(port)) {
                    self.add_join(&side.keys, join.condition.as_ref(), port, input)?;
                }
            }
            Action::Lookup(lookup) => {
                self.substitute(|column| copy(*lookup.output[0].get(column)?))?;
                self.add_join(&lookup.keys, lookup.condition.as_ref(), port, input)?;
            }
            Action::KeptResults(kept) => self.substitute(|column| copy(column).or_else(|| Some(kept.call.clone())))?,
            // a newer time may bring an expired row back
            Action::CollectionInput(spec) if let Some(ttl) = spec.ttl => {
                self.values.extend(copy(ttl.time));
                self.is_exact = false;
            }
            Action::CollectionInput(_)
            | Action::Union
            | Action::Consolidate
            | Action::MatchRetractions(_)
            | Action::ProcessingTime => {
                self.substitute(copy)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn through_stage(&mut self, stage: &Stage) -> Result<()> {
        let width = stage.schema.fields().len();
        let copy = |column: usize| Some(Expr::column(stage.schema.field(column).name(), column));
        // the other stages compute the columns from `first` on, and perhaps `origin` itself, from the column `origin`
        let (origin, first) = match &stage.transform {
            Transform::Filter(keep) => return self.add(keep, copy),
            Transform::Project(columns) => return self.substitute(|column| columns.get(column).cloned()),
            Transform::Unnest { column, numbered } => (*column, width - usize::from(*numbered)),
            Transform::AssignWindows { time, .. } => (*time, width - 3),
        };
        self.substitute(|column| copy(column).filter(|_| column < first && column != origin))?;
        self.values.extend(copy(origin));
        self.is_exact = false;
        Ok(())
    }

    fn add_join(
        &mut self,
        keys: &[usize],
        condition: Option<&JoinCondition>,
        port: usize,
        input: &Schema,
    ) -> Result<()> {
        self.values.extend(columns(input, keys));
        let Some(condition) = condition else { return Ok(()) };
        self.add(&condition.expr, |read| {
            let (side, column) = condition.reads[read];
            (side == port).then(|| Expr::column(input.field(column).name(), column))
        })
    }

    fn substitute(&mut self, origin: impl Fn(usize) -> Option<Expr>) -> Result<()> {
        std::mem::take(&mut self.values).iter().try_for_each(|value| self.add(value, &origin))
    }

    /// Adds `value`. `origin` has the expression over the input for each of its columns that comes from there.
    fn add(&mut self, value: &Expr, origin: impl Fn(usize) -> Option<Expr>) -> Result<()> {
        let mut read = Vec::new();
        value.collect_columns(&mut read);
        let origins: BTreeMap<usize, Expr> =
            read.iter().filter_map(|column| Some((*column, origin(*column)?))).collect();
        let mut inputs = Vec::new();
        read.iter().filter_map(|column| origins.get(column)).for_each(|origin| origin.collect_columns(&mut inputs));
        let is_repeatable = origins.values().chain([value]).all(|part| !part.is_volatile() && !part.calls_external());
        if is_repeatable && inputs.len() <= REFERENCES_MAX && read.iter().all(|column| origins.contains_key(column)) {
            self.values.push(value.replace_columns(|column, _| origins[&column].clone())?);
        } else {
            self.values.extend(BTreeSet::from_iter(inputs).into_iter().map(|column| Expr::column("input", column)));
            self.is_exact = false;
        }
        Ok(())
    }
}

fn columns(schema: &Schema, columns: &[usize]) -> Vec<Expr> {
    columns.iter().map(|column| Expr::column(schema.field(*column).name(), *column)).collect()
}
