//! Derives the ranges of values that each step's readers need, so that a source can skip other rows.
//!
//! Ranges come from filters and from the keys of joins with a bounded table. They are carried upstream through these steps, projections
//! and unions. Any other step needs all its input.

pub use highwater_format::ranges::{ValueRange, integers_of};

use crate::{Action, JoinScope, JoinStep, Plan, Stage, StepId, Transform};
use arrow::datatypes::SchemaRef;
use highwater_format::ranges::ValueSet;
use std::collections::BTreeMap;

/// For the inputs of joins that have ended, by step and input: the range of each key column.
pub type KeyRanges = BTreeMap<(StepId, usize), Vec<ValueRange>>;

impl Plan {
    /// The needed range of each column of each step. A row that is outside of one of its step's ranges affects no result. Without `keys`,
    /// joins need all their input, so that no state depends on the ranges.
    pub fn needed_ranges(&self, keys: Option<&KeyRanges>) -> Vec<Vec<ValueSet>> {
        let mut needed: Vec<Vec<ValueSet>> =
            self.steps.iter().map(|step| vec![ValueSet::default(); step.schema.fields().len()]).collect();
        for (id, step) in self.steps.iter().enumerate().rev() {
            for (port, input) in step.inputs.iter().enumerate() {
                let schema = &self.steps[input.from].schema;
                let ranges = match &step.action {
                    Action::Transform(stages) => before_stages(stages, schema, &needed[id]),
                    Action::Join(spec) if keys.is_some() && matches!(spec.scope, JoinScope::WithTable { .. }) => {
                        let partners = keys.and_then(|keys| keys.get(&(id, 1 - port))).map_or(&[][..], Vec::as_slice);
                        before_join(spec, port, schema, partners, &needed[id])
                    }
                    Action::Union => needed[id].clone(),
                    _ => unrestricted(schema),
                };
                needed[input.from].iter_mut().zip(ranges).for_each(|(all, own)| *all = all.union(&own));
            }
        }
        needed
    }
}

fn unrestricted(schema: &SchemaRef) -> Vec<ValueSet> {
    vec![ValueSet::all(); schema.fields().len()]
}

/// The ranges for the columns of `schema` that meet all `limits`.
fn restricted(schema: &SchemaRef, limits: impl Iterator<Item = (usize, ValueSet)>) -> Vec<ValueSet> {
    let mut ranges = unrestricted(schema);
    for (column, limit) in limits {
        // an expression may read the weight, which is not in the schema
        if let Some(range) = ranges.get_mut(column) {
            *range = range.intersect(&limit);
        }
    }
    ranges
}

/// The needed ranges of the `input` of `stages`, whose output is needed in the ranges `after`.
fn before_stages(stages: &[Stage], input: &SchemaRef, after: &[ValueSet]) -> Vec<ValueSet> {
    let mut ranges = after.to_vec();
    for (index, stage) in stages.iter().enumerate().rev() {
        let schema = stages[..index].last().map_or(input, |before| &before.schema);
        ranges = match &stage.transform {
            Transform::Filter(keep) => {
                restricted(schema, ranges.into_iter().enumerate().chain(keep.allowed_ranges(schema)))
            }
            Transform::Project(values) => restricted(
                schema,
                values.iter().zip(ranges).filter_map(|(value, range)| Some((value.as_column()?, range))),
            ),
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => unrestricted(schema),
        };
    }
    ranges
}

/// The needed ranges of input `port` of a join. `partners` are the ranges of the other input's keys, or empty if they are not known.
fn before_join(
    spec: &JoinStep,
    port: usize,
    schema: &SchemaRef,
    partners: &[ValueRange],
    after: &[ValueSet],
) -> Vec<ValueSet> {
    let side = &spec.sides[port];
    let by_keys =
        side.keys.iter().zip(partners.iter().copied().map(ValueSet::from)).filter(|_| !spec.kind.gives_unmatched(port));
    let first_output = if port == 0 { 0 } else { spec.sides[0].output.len() };
    // without one of these rows, an outer join would emit its partner with NULLs
    let by_output =
        side.output.iter().zip(after[first_output..].iter().cloned()).filter(|_| !spec.kind.gives_unmatched(1 - port));
    restricted(schema, by_keys.chain(by_output).map(|(column, range)| (*column, range)))
}
