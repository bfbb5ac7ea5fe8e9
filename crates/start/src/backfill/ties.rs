//! Finds the migrations of state that change how a ranking orders tied rows.

use highwater_plan::state::Migration;
use highwater_plan::{Action, Plan, Position, SortColumn, StepId, upstream};

/// True if the results that follow from the state of step `id` after its `migration` may differ from those that were emitted before.
/// Rankings and reductions order tied rows by all their other columns, so removing or moving a column can change their choice.
pub(crate) fn may_break_ties_differently(plan: &Plan, id: StepId, migration: &Migration) -> bool {
    if migration.columns.iter().copied().eq((0..migration.stored.columns.len()).map(Some)) {
        return false;
    }
    let reorders_ties = |ranking: StepId, keys: &[usize], order: &[SortColumn]| {
        let input = plan.steps[ranking].inputs[0].from;
        let sorted: Vec<usize> = keys.iter().copied().chain(order.iter().map(|sort| sort.column)).collect();
        let reads_stored_columns = ranking == id || input == id;
        can_have_ties(plan, input, &sorted) && !(reads_stored_columns && keeps_tie_order(migration, &sorted))
    };
    let is_computed_from_state = |reader: StepId| {
        upstream(&plan.steps, reader, |step| if step.has_state() { &[] } else { &step.inputs }).any(|from| from == id)
    };
    match &plan.steps[id].action {
        Action::Top(spec) => reorders_ties(id, &spec.keys, &spec.order),
        Action::OverWithinTtl(spec) => reorders_ties(id, &spec.reduce.keys, spec.reduce.order()),
        Action::CollectionInput(_) => (id..plan.steps.len()).any(|reader| match &plan.steps[reader].action {
            Action::Reduce(spec) => is_computed_from_state(reader) && reorders_ties(reader, &spec.keys, spec.order()),
            _ => false,
        }),
        _ => false,
    }
}

/// True if two different rows of step `id` can be equal in the `sorted` columns.
fn can_have_ties(plan: &Plan, id: StepId, sorted: &[usize]) -> bool {
    let fields = plan.steps[id].schema.fields();
    (0..fields.len()).any(|column| !sorted.contains(&column))
        && !sorted.iter().any(|column| Position::is_column(fields[*column].name()))
        && !plan.steps.properties(id).keys.is_unique(sorted)
}

/// True if the columns that break ties in the `sorted` ones are a prefix of those that did before the `migration`.
fn keeps_tie_order(migration: &Migration, sorted: &[usize]) -> bool {
    let breaks_ties =
        |origin: &Option<usize>| sorted.iter().all(|column| migration.columns.get(*column) != Some(origin));
    let mut stored = (0..migration.stored.columns.len()).map(Some).filter(breaks_ties);
    migration.columns.iter().copied().filter(breaks_ties).all(|origin| stored.next() == Some(origin))
}
