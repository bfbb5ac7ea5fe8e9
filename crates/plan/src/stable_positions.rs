//! Positions that survive updates, for `ON CONFLICT DO NOTHING`: an update must not give the key of a written row to a later one.
//!
//! A row is new to the table that it is written to only if it gets another key there, or has not reached it before. So the values that
//! decide this are traced back to the step that keeps the newest rows.

mod ties;

pub use ties::origin_of_ties;

use crate::expr::Expr;
use crate::{Action, Emit, JoinKind, JoinStep, Plan, Position, Stage, Step, StepId, Transform, upstream};
use arrow::datatypes::Schema;
use highwater_core::error::Result;
use std::collections::BTreeMap;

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
pub enum Determinants {
    /// Expressions over that output.
    Traced(Vec<Expr>),
    /// They cannot be pushed down through this later step, so an update could give a key to another row.
    LostAt(StepId),
}

/// Limit for the column references in a determinant: nested projections could make it exponentially large.
const REFERENCES_MAX: usize = 256;

/// The determinants of the `key` of step `id` in each step from which its positions can come.
pub fn determinants_of_key(steps: &[Step], id: StepId, key: &[usize]) -> Result<BTreeMap<StepId, Determinants>> {
    let mut found = BTreeMap::from([(id, Determinants::Traced(columns(&steps[id].schema, key)))]);
    for (id, step) in steps[..=id].iter().enumerate().rev() {
        let Some(own) = found.get(&id).cloned() else { continue };
        for (port, input) in step.inputs.iter().enumerate().filter(|(_, input)| may_have_positions(&steps[input.from]))
        {
            let traced = match own.clone() {
                Determinants::Traced(values) => {
                    let mut tracer = Tracer { values, is_lost: false };
                    tracer.through_step(steps, step, port)?;
                    if tracer.is_lost { Determinants::LostAt(id) } else { Determinants::Traced(tracer.values) }
                }
                lost @ Determinants::LostAt(_) => lost,
            };
            // a row has one position for all paths
            found.entry(input.from).and_modify(|known| *known = Determinants::LostAt(input.from)).or_insert(traced);
        }
    }
    Ok(found)
}

/// False if `step` has no column with the type of positions, or is a sum of changes. Aggregates rename such a column.
fn may_have_positions(step: &Step) -> bool {
    !matches!(step.action, Action::Aggregate(_)) && has_position_type(step)
}

fn has_position_type(step: &Step) -> bool {
    step.schema.fields().iter().any(|field| Position::is_type(field.data_type()))
}

/// The steps through which the positions of step `id` may have come.
fn with_positions(steps: &[Step], id: StepId) -> impl Iterator<Item = &Step> {
    let before = upstream(steps, id, |step| if may_have_positions(step) { &step.inputs } else { &[] });
    before.map(|id| &steps[id]).filter(|step| may_have_positions(step))
}

/// True if the append-only rows of step `id` have the positions of rows that could change until they were emitted.
pub fn has_positions_of_changes(steps: &[Step], id: StepId) -> bool {
    with_positions(steps, id).any(|step| matches!(step.action, Action::EmitAtEnd | Action::EmitOnClose(_)))
}

impl Plan {
    /// The table for which the state of step `id` has stable positions. Retractions with others would miss its rows.
    pub(crate) fn sink_of_stable_positions(&self, id: StepId) -> Option<&str> {
        if matches!(self.steps[id].action, Action::Upsert { .. }) || !may_have_positions(&self.steps[id]) {
            return None;
        }
        let before = |id: StepId| upstream(&self.steps, id, |step| &step.inputs);
        let (_, sink) = self.sinks().find(|(sink_id, sink)| {
            let field = Position::stable_field(&sink.table);
            let has_column = |from: StepId| self.steps[from].schema.column_with_name(field.name()).is_some();
            before(id).any(has_column) && before(*sink_id).any(|from| from == id)
        })?;
        Some(&sink.table)
    }
}

/// Rewrites determinants from the output of a step to its input.
struct Tracer {
    values: Vec<Expr>,
    /// True once a value is no function of the input row.
    is_lost: bool,
}

impl Tracer {
    /// Traces the values to input `port` of `step`.
    fn through_step(&mut self, steps: &[Step], step: &Step, port: usize) -> Result<()> {
        let input = &steps[step.inputs[port].from].schema;
        let copy = |column: usize| Some(Expr::column(input.fields().get(column)?.name(), column));
        match &step.action {
            Action::Transform(stages) => stages.iter().rev().try_for_each(|stage| self.through_stage(stage))?,
            // a row may be missing while its update waits for the watermark
            Action::Join(_) if step.joins_changes_with_versions() => self.is_lost = true,
            Action::Join(join) => {
                let other_changes = steps[step.inputs[1 - port].from].emit == Emit::Updating;
                self.through_join(join, port, input, other_changes)?;
            }
            Action::KeptResults(kept) => self.substitute(|column| copy(column).or_else(|| Some(kept.call.clone())))?,
            // a newer time may bring an expired row back
            Action::CollectionInput(spec) if spec.ttl.is_some() => self.is_lost = true,
            Action::CollectionInput(_)
            | Action::EmitAtEnd
            | Action::Union
            | Action::Consolidate
            | Action::MatchRetractions(_)
            | Action::ProcessingTime => {
                self.substitute(copy)?;
            }
            _ => self.is_lost = true,
        }
        Ok(())
    }

    fn through_stage(&mut self, stage: &Stage) -> Result<()> {
        match &stage.transform {
            Transform::Filter(keep) => {
                self.add(keep, |column| Some(Expr::column(stage.schema.field(column).name(), column)))?
            }
            Transform::Project(columns) => self.substitute(|column| columns.get(column).cloned())?,
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => self.is_lost = true,
        }
        Ok(())
    }

    /// Traces the values to side `port` of `join`, which has the columns of `input`.
    fn through_join(&mut self, join: &JoinStep, port: usize, input: &Schema, other_changes: bool) -> Result<()> {
        let of_side = |side: usize, column: usize| {
            join.sides[side].output.get(column.checked_sub(side * join.sides[0].output.len())?).copied()
        };
        // these values of a pair stay as long as the pair does
        let is_fixed = |column: usize| {
            of_side(1 - port, column)
                .is_some_and(|column| !other_changes || join.sides[1 - port].keys.contains(&column))
        };
        let of_partner = self.values.extract_if(.., |value| {
            let read = columns_read_by(value);
            !read.is_empty() && read.into_iter().all(is_fixed)
        });
        let depends_on_partner = of_partner.count() > 0;
        self.substitute(|column| of_side(port, column).map(|column| Expr::column(input.field(column).name(), column)))?;
        // the preserved side of an outer or mark join is emitted with or without a match
        if depends_on_partner || !(join.kind.pads(port) || (join.kind == JoinKind::Mark && port == 0)) {
            self.add_join(join, port, input)?;
        }
        Ok(())
    }

    fn add_join(&mut self, join: &JoinStep, port: usize, input: &Schema) -> Result<()> {
        self.values.extend(columns(input, &join.sides[port].keys));
        let Some(condition) = &join.condition else { return Ok(()) };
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
        let read = columns_read_by(value);
        let origins: BTreeMap<usize, Expr> =
            read.iter().filter_map(|column| Some((*column, origin(*column)?))).collect();
        let mut inputs = Vec::new();
        read.iter().filter_map(|column| origins.get(column)).for_each(|origin| origin.collect_columns(&mut inputs));
        let is_repeatable = origins.values().chain([value]).all(|part| !part.is_volatile() && !part.calls_external());
        if is_repeatable && inputs.len() <= REFERENCES_MAX && read.iter().all(|column| origins.contains_key(column)) {
            self.values.push(value.replace_columns(|column, _| origins[&column].clone())?);
        } else {
            self.is_lost = true;
        }
        Ok(())
    }
}

fn columns(schema: &Schema, columns: &[usize]) -> Vec<Expr> {
    columns.iter().map(|column| Expr::column(schema.field(*column).name(), *column)).collect()
}

fn columns_read_by(value: &Expr) -> Vec<usize> {
    let mut read = Vec::new();
    value.collect_columns(&mut read);
    read
}
