//! Reads a state whose columns, key or operator version differ from those of the step that restores it.
//!
//! Each worker converts the stored tables while it reads them, and keeps the rows of its own key groups. That writes nothing to the
//! store, so replays can do it, and a crash only repeats it. The run's first checkpoint then has the whole state and hides the older
//! deltas, as it does after a spill. So the visible tables of a checkpoint always fit its descriptors.

use super::stored_state::StoredState;
use crate::context::local::Local;
use highwater_core::batch::keys::KEY_GROUPS;
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::state::records::Combine;
use highwater_operator::join::forgetting_join::merged_entries::{merge_entries, newest_entries};
use highwater_operator::migration::TableMigration;
use highwater_plan::state::{Access, Migration};
use highwater_plan::{Action, JoinScope, StepId};
use std::ops::Range;

/// Merging the entries of a join takes about this many times their stored size in memory.
const MERGE_MEMORY_FACTOR: u64 = 16;

/// Limit for the memory of one pass of such a merge.
const MERGE_BYTES_MAX: u64 = 256 << 20;

/// Calls `restore` with the key groups `own` of the `stored` state of step `id`, after the `migration`.
pub(super) fn read_migrated(
    local: &Local,
    id: StepId,
    stored: &StoredState,
    migration: &Migration,
    own: Range<usize>,
    restore: &mut dyn FnMut(Delta) -> Result<()>,
) -> Result<()> {
    let step = &local.plan.steps[id];
    let tables = TableMigration::new(&local.plan, id, migration)?;
    // if the key has changed or was not recorded, any stored row may belong to this worker
    let groups =
        if tables.changes_key_groups() || migration.stored.key.is_empty() { 0..KEY_GROUPS } else { own.clone() };
    let combine = local.plan.declaration(id).spilling.map_or(Combine::Append, Access::combine);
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
