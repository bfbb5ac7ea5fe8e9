//! The operator versions with which old planning rules run their steps.

use crate::expr::OverCall;
use crate::{Action, Old, Plan, StepId, copies, upstream};
use std::collections::{BTreeMap, BTreeSet};

/// The steps of `plan` that store an older version than the newest of their operator, each with that version.
pub(crate) fn older_versions(plan: &Plan) -> BTreeMap<StepId, u32> {
    let inexact = inputs_of_inexact_calls(plan);
    let has_first_version = |id: &StepId| {
        let step = &plan.steps[*id];
        match &step.action {
            Action::CollectionInput(_) => inexact.contains(id) && step.rules.has(Old::InexactFrames),
            // rows that expire from their frames cannot be replaced by totals
            Action::OverTime(over) => over.keeps_totals(false) && step.row_ttl().is_some(),
            Action::Join(_) => step.rules.has(Old::UntimedDeletions) && plan.path_to_newest_rows(step).is_some(),
            Action::Upsert { key, .. } => copies::source_of(plan, *id).is_some_and(|source| {
                key.iter().any(|column| step.schema.field(*column).data_type().is_floating())
                    && key.iter().all(|column| source.columns[*column].as_normalized().is_none())
            }),
            _ => false,
        }
    };
    (0..plan.steps.len()).filter(has_first_version).map(|id| (id, 1)).collect()
}

/// The steps from whose rows [inexact](OverCall::is_inexact) window functions are computed again after a restore.
fn inputs_of_inexact_calls(plan: &Plan) -> BTreeSet<StepId> {
    let is_inexact = |id: &StepId| {
        let action = &plan.steps[*id].action;
        action.over_collections() && action.window_functions().iter().any(OverCall::is_inexact)
    };
    let before = |id: StepId| upstream(&plan.steps, id, |step| if step.has_state() { &[] } else { &step.inputs });
    (0..plan.steps.len()).filter(is_inexact).flat_map(before).collect()
}
