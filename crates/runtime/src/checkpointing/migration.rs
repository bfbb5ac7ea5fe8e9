//! Reads a state whose columns, key or operator version differ from those of the step that restores it.
//!
//! Each worker converts the stored tables while it reads them, and keeps the rows of its own key groups. That writes nothing to the
//! store, so replays can do it, and a crash only repeats it. The run's first checkpoint then has the whole state and hides the older
//! deltas, as it does after a spill. So the visible tables of a checkpoint always fit its descriptors.

use super::stored_state::StoredState;
use crate::dataflow::local::Local;
use crate::spill::scheme::{Access, access};
use highwater_core::batch::keys::KEY_GROUPS;
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::state::records::Combine;
use highwater_operator::join::forgetting_join::merged_entries::{merge_entries, newest_entries};
use highwater_operator::migration::TableMigration;
use highwater_plan::state::Migration;
use highwater_plan::{Action, JoinScope, Plan, Position, SortColumn, StepId, upstream};

/// Merging the entries of a join takes about this many times their stored size in memory.
const MERGE_MEMORY_FACTOR: u64 = 16;

/// Limit for the memory of one pass of such a merge.
const MERGE_BYTES_MAX: u64 = 256 << 20;

/// Calls `restore` with this worker's share of the `stored` state of step `id`, after the `migration`.
pub(super) fn read_migrated(
    local: &Local,
    id: StepId,
    stored: &StoredState,
    migration: &Migration,
    restore: &mut dyn FnMut(Delta) -> Result<()>,
) -> Result<()> {
    let step = &local.plan.steps[id];
    let tables = TableMigration::new(&local.plan, id, migration)?;
    let own = local.groups();
    // if the key has changed or was not recorded, any stored row may belong to this worker
    let groups =
        if tables.changes_key_groups() || migration.stored.key.is_empty() { 0..KEY_GROUPS } else { own.clone() };
    let combine = access(&local.plan, step).map_or(Combine::Append, Access::combine);
    let mut restore_own = |delta: Delta| -> Result<()> {
        let mut share = delta.iter().map(|table| table.share(&own)).collect::<Result<Delta>>()?;
        share.retain(|table| table.rows.num_rows() > 0);
        if share.is_empty() { Ok(()) } else { restore(share) }
    };
    let has_entries = matches!(&step.action, Action::Join(join) if join.scope == JoinScope::Remembered);
    let removes_columns = (0..migration.stored.columns.len()).any(|column| !migration.columns.contains(&Some(column)));
    if !(has_entries && removes_columns) {
        return stored.read(&groups, combine, &mut |delta| restore_own(tables.apply(delta)?));
    }
    // all deltas of a key are needed together, so they are read in passes over the key groups
    let passes = (stored.bytes() * MERGE_MEMORY_FACTOR).div_ceil(local.budget.epoch_bytes().min(MERGE_BYTES_MAX));
    let width = KEY_GROUPS.div_ceil(passes.max(1) as usize);
    for start in groups.clone().step_by(width) {
        let mut entries = Delta::new();
        stored.read(&(start..groups.end.min(start + width)), combine, &mut |delta| {
            entries.extend(delta);
            Ok(())
        })?;
        restore_own(tables.apply(newest_entries(&entries)?)?.into_iter().map(merge_entries).collect::<Result<_>>()?)?;
    }
    Ok(())
}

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
