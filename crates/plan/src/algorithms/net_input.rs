//! Finds the consolidations that have nothing to do, because an earlier operator emits net changes.

use crate::{Action, Plan, Route, Stage, StepId, TopStep, Transform, is_volatile};
use arrow::datatypes::SchemaRef;

impl Plan {
    /// True if step `id`, an [`Action::Consolidate`], follows a join or a ranking, and the projection between the two keeps all columns
    /// that tell its changes apart. Changes for a single writer, such as a terminal, are still consolidated, because that sorts them.
    pub fn has_net_input(&self, id: StepId) -> bool {
        let input = &self.steps[id].inputs[0];
        let Action::Transform(stages) = &self.steps[input.from].action else { return false };
        let producer = self.steps[input.from].inputs[0].from;
        input.route != Route::Single
            && stages.iter().all(|stage| stage.transform.never_repeats_rows() && !is_volatile(stage))
            && self.is_net_in(producer, &preserved_columns(stages, &self.steps[producer].schema))
    }

    /// True if the output of step `id` stays consolidated when it is projected to `columns`: no two changes of an epoch cancel out.
    fn is_net_in(&self, id: StepId, columns: &[usize]) -> bool {
        let step = &self.steps[id];
        let has_all = |top: Option<&TopStep>| {
            // the only row of a key always has the same number
            let constants = usize::from(top.is_some_and(|top| top.numbered && top.limit == 1));
            (0..step.schema.fields().len() - constants).all(|column| columns.contains(&column))
        };
        match &step.action {
            _ if step.forgets() => false,
            Action::Top(top) => has_all(Some(top)),
            Action::Reduce(spec) => has_all(spec.as_top().as_ref()),
            _ => self.join_chain(id).is_some_and(|chain| chain.is_net_in(columns)),
        }
    }
}

/// The columns of `input` whose distinct values stay distinct in the output of `stages`, which only filter and project.
fn preserved_columns(stages: &[Stage], input: &SchemaRef) -> Vec<usize> {
    let mut schema = input;
    let mut origins: Vec<Option<usize>> = (0..input.fields().len()).map(Some).collect();
    for stage in stages {
        if let Transform::Project(values) = &stage.transform {
            origins = values.iter().map(|value| *origins.get(value.as_distinct(schema)?)?).collect();
        }
        schema = &stage.schema;
    }
    origins.into_iter().flatten().collect()
}
