//! Reads the state of a step whose watermark the start has [lowered](highwater_start::lowered_watermarks).
//!
//! Deltas keep the rows of closed windows until a fold removes them, and only the watermark tells that they are obsolete. Under a lower one
//! some would come back, depending on when the last fold was. So the state is first folded at its former watermark. As after a migration,
//! the run's first checkpoint has all of it, and hides the older deltas.

use super::migration::read_migrated;
use super::stored_state::StoredState;
use crate::context::local::Local;
use crate::operators::operator_of;
use highwater_core::error::{Error, Result};
use highwater_core::state::Delta;
use highwater_core::state::records::Combine;
use highwater_core::time::Watermark;
use highwater_plan::StepId;
use highwater_plan::state::{Access, Migration};

/// Calls `restore` with snapshots of this worker's share of the `stored` state of step `id`, at the watermark `former` and after the
/// `migration`, if there is one. Each snapshot has as many key groups as have about `bytes_max` stored bytes.
pub(super) fn read_folded(
    local: &Local,
    id: StepId,
    stored: &StoredState,
    migration: Option<&Migration>,
    former: Watermark,
    bytes_max: u64,
    restore: &mut dyn FnMut(Delta) -> Result<()>,
) -> Result<()> {
    let (plan, own) = (local.plan.as_ref(), local.groups());
    let combine = plan.declaration(id).spilling.map_or(Combine::Append, Access::combine);
    let bytes = stored.bytes() / local.context.workers as u64;
    let passes = bytes.div_ceil(bytes_max.max(1)).max(1);
    let width = own.len().div_ceil(passes as usize).max(1);

    for start in own.clone().step_by(width) {
        let groups = start..own.end.min(start + width);
        let made = operator_of(plan, id, local.worker, local.context.workers)?;
        let mut operator = made.ok_or_else(|| Error::internal("a stateful step has no operator"))?.operator;
        match migration {
            Some(migration) => {
                read_migrated(local, id, stored, migration, groups, &mut |delta| operator.restore(delta))?
            }
            None => stored.read(&groups, combine, &mut |delta| operator.restore(delta))?,
        }
        operator.restored(plan.steps[id].operator_mark(former))?;

        let mut snapshot = operator.snapshot()?;
        drop(operator);
        snapshot.retain(|table| table.rows.num_rows() > 0);
        snapshot.iter_mut().for_each(|table| stored.forget_unused_key(table));
        restore(snapshot)?;
    }
    Ok(())
}
