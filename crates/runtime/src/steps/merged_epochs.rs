//! Decides when a step that [emits at checkpoints](highwater_plan::Plan::emits_at_checkpoints) has to complete an epoch.
//!
//! Its operator is not told of the end of the other epochs, and so takes them for one long epoch. For the dataflow they end as usual.

use super::Site;
use crate::process::budget::{Budget, ROW_OVERHEAD};
use crate::state::operator_state::OperatorState;
use highwater_core::batch::bytes_of;
use highwater_core::batch::selected::Selected;
use highwater_core::time::Epoch;
use highwater_plan::Action;
use std::sync::Arc;

/// Limit for the footprint of the changes that a step holds back on one worker. They are all emitted at once.
const HELD_BYTES_MAX: u64 = 128 << 20;

/// The epochs that a step has merged so far.
pub(super) struct MergedEpochs {
    /// The footprint of their input.
    input_bytes: u64,
    /// True for an aggregate, whose changes are no larger than its state, however much input they come from.
    is_bounded_by_state: bool,
    first_epoch: Epoch,
    /// True until the first checkpoint of a run that writes sinks again. They delete the keys that they have not got by the end of their
    /// new snapshots, so no row may be held back.
    rewrites_sinks: bool,
    budget: Arc<Budget>,
}

impl MergedEpochs {
    /// None if the step at `site` completes every epoch, as all do in a replay.
    pub fn of(Site { id, local, .. }: &Site) -> Option<Self> {
        let rewrites_sinks = !local.backfill().corrected.is_empty() || !local.backfill().deferred.is_empty();
        (local.takes_checkpoints() && local.plan.emits_at_checkpoints(*id)).then(|| MergedEpochs {
            input_bytes: 0,
            is_bounded_by_state: matches!(local.plan.steps[*id].action, Action::Aggregate(_)),
            first_epoch: local.first_epoch(),
            rewrites_sinks,
            budget: Arc::clone(&local.budget),
        })
    }

    pub fn count_input(&mut self, rows: &Selected) {
        self.input_bytes += bytes_of([rows.whole_batch()]) as u64 + rows.num_rows() as u64 * ROW_OVERHEAD;
    }

    /// True if the complete `epoch` is merged with the next one. The last epoch of a run counts as a checkpoint.
    pub fn continues_after(&mut self, epoch: Epoch, is_checkpoint: bool, state: &mut OperatorState) -> bool {
        let is_live = epoch >= self.first_epoch;
        self.rewrites_sinks &= !(is_live && is_checkpoint);
        let continues = is_live && !is_checkpoint && !self.rewrites_sinks && self.has_room(state);
        if !continues {
            self.input_bytes = 0;
        }
        continues
    }

    fn has_room(&self, state: &mut OperatorState) -> bool {
        let limit = HELD_BYTES_MAX.min(self.budget.epoch_bytes() / 4);
        !self.budget.is_short()
            && state.stays_in_memory()
            && (self.input_bytes <= limit
                || (self.is_bounded_by_state && state.operator().state_bytes() as u64 <= limit))
    }
}
