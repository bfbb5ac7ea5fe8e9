//! Tells whether a step would get the same values if its sources were read a second time.
//!
//! Positions and processing times differ between two readings. A source has such columns as soon as one of its readers needs them, so the
//! answer depends on the columns that reach the step.

use crate::{Action, Aggregation, Plan, Position, Stage, StepId, Transform};
use std::collections::{BTreeMap, BTreeSet};

impl Plan {
    /// True if the results of step `id` may depend on the position of a row, or on the time at which it was read or changed.
    pub fn depends_on_arrival(&self, id: StepId) -> bool {
        let all_columns = |id: StepId| Vec::from_iter(0..self.steps[id].schema.fields().len());
        let mut needed = BTreeMap::from([(id, BTreeSet::from_iter(all_columns(id)))]);
        // a step comes after its inputs, so all its readers have been visited before it
        while let Some((current, columns)) = needed.pop_last() {
            let step = &self.steps[current];
            let read = match &step.action {
                Action::Source(source) if columns.is_subset(&BTreeSet::from_iter(source.value_columns())) => continue,
                Action::Source(_) => return true,
                Action::Transform(stages) => read_by_stages(stages, Vec::from_iter(columns)),
                Action::Union => Some(Vec::from_iter(columns)),
                Action::PreAggregate(spec) if current + 1 == id => Some(read_by_aggregation(spec)),
                _ => None,
            };
            for input in step.inputs.iter().filter(|input| input.from < current) {
                let all = all_columns(input.from);
                // the weight follows the columns
                let read = read.as_ref().unwrap_or(&all).iter().filter(|column| **column < all.len());
                needed.entry(input.from).or_default().extend(read);
            }
        }
        false
    }
}

/// The input columns that decide which rows `stages` emit, and their `columns`. None stands for all.
fn read_by_stages(stages: &[Stage], mut columns: Vec<usize>) -> Option<Vec<usize>> {
    let mut reads_all = false;
    for stage in stages.iter().rev() {
        match &stage.transform {
            Transform::Filter(condition) => condition.collect_columns(&mut columns),
            Transform::Project(values) => {
                let outputs = std::mem::take(&mut columns);
                let needed = values.iter().enumerate().filter(|(n, _)| reads_all || outputs.contains(n));
                needed.for_each(|(_, value)| value.collect_columns(&mut columns));
                reads_all = false;
            }
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => reads_all = true,
        }
    }
    (!reads_all).then_some(columns)
}

/// The input columns of the keys and calls of `spec`. The hidden call that gives each group a position is no result, and does not count.
fn read_by_aggregation(spec: &Aggregation) -> Vec<usize> {
    let mut columns = Vec::new();
    spec.keys.iter().for_each(|(key, _)| key.collect_columns(&mut columns));
    for mut call in spec.calls.iter().cloned() {
        let mut read = Vec::new();
        call.expressions_mut().for_each(|expr| expr.collect_columns(&mut read));
        let is_position =
            |column: usize| spec.input.fields().get(column).is_some_and(|field| Position::is_column(field.name()));
        if !matches!(read[..], [column] if is_position(column)) {
            columns.extend(read);
        }
    }
    columns
}
