//! Tells the state that can be computed again exactly from the state that records history.
//!
//! A sum over a table with a key follows from the table's current rows, which are in state. A sum over a topic, a window or a temporal
//! join does not: it is the only record of rows or versions that have passed.

use super::roles::{back_to_state, holds_rows};
use super::supply::has_results_in_state;
use highwater_plan::copies::{keeps_only_keys, source_of};
use highwater_plan::{Action, Grouping, JoinScope, Plan, PresentEpochs, Step, StepId, is_volatile};

/// True if the rows of step `id` follow from the states upstream of it or, for a database table, from a snapshot.
pub(super) fn is_derived(plan: &Plan, id: StepId) -> bool {
    let step = &plan.steps[id];
    if let Some(table) = source_of(plan, id) {
        // Such a table feeds an idle sink, and has no rows.
        let is_placeholder =
            plan.is_of_mirror(&table.table) && !plan.is_of_topic_mirror(&table.table) && table.source.log().is_none();
        let has_snapshots = table.source.log().is_some() && !table.source.skips_earlier_rows();
        return is_placeholder || (has_snapshots && !depends_on_history(step));
    }
    let gives_all_rows = |before: StepId| {
        let step = &plan.steps[before];
        match &step.action {
            Action::Source(_) => false,
            _ if holds_rows(step) => has_results_in_state(step) && !expires(step) && !keeps_only_keys(plan, before),
            _ => !depends_on_history(step),
        }
    };
    !depends_on_history(step) && back_to_state(plan, id).all(gives_all_rows)
}

/// True if the results of `step` depend on more than the current rows of its inputs: on their order, their earlier versions, the watermark,
/// the clock or another system.
pub(super) fn depends_on_history(step: &Step) -> bool {
    expires(step)
        || match &step.action {
            Action::Source(source) => source.in_sequence || !source.has_only_values(),
            Action::Transform(stages) => stages.iter().any(is_volatile),
            Action::PreAggregate(spec) | Action::Aggregate(spec) => {
                !matches!(spec.grouping, Grouping::Updating | Grouping::Final)
            }
            Action::Join(join) => join.scope != JoinScope::Always,
            Action::CollectionInput(spec) => spec.presence != PresentEpochs::Before,
            Action::Upsert { every, .. } => *every,
            Action::Top(_)
            | Action::TemporalFilter(_)
            | Action::Sort(_)
            | Action::Reduce(_)
            | Action::Round
            | Action::Recurse { .. }
            | Action::Consolidate
            | Action::NetChanges(_)
            | Action::Union
            | Action::Sink(_)
            | Action::View(_) => false,
            _ => true,
        }
}

fn expires(step: &Step) -> bool {
    step.expiry.is_some() || step.retracts_expired_rows()
}
