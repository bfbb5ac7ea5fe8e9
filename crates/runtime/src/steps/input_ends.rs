//! Tells a join with a bounded table when one of its inputs has ended, and tells the sources which keys that input had.

use super::Site;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_plan::operator::MultiInputOperator;
use highwater_plan::ranges::ValueRange;
use highwater_plan::{Action, JoinScope, JoinStep};
use std::sync::Arc;

/// The progress of a join's inputs on one worker.
pub(super) struct InputEnds {
    spec: Arc<JoinStep>,
    /// The input that is the table.
    table: usize,
    /// False if a later run may continue the stream with this run's state.
    is_only_run: bool,
    has_ended: [bool; 2],
    /// For each input, the range of each key column so far. None once an input has ended, or if no source can use them.
    keys: Option<[Vec<ValueRange>; 2]>,
}

impl InputEnds {
    /// None for other steps.
    pub fn of(Site { id, local, .. }: &Site) -> Option<Self> {
        let Action::Join(spec) = &local.plan.steps[*id].action else { return None };
        let JoinScope::WithTable { table } = spec.scope else { return None };
        let is_only_run = local.mode.restores_from().is_none();
        let keys = is_only_run.then(|| spec.sides.each_ref().map(|side| vec![ValueRange::NONE; side.keys.len()]));
        Some(InputEnds { spec: Arc::clone(spec), table, is_only_run, has_ended: [false; 2], keys })
    }

    /// Notes the keys of `rows`, which are from input `port`.
    pub fn observe(&mut self, port: usize, rows: &Batch) {
        let Some(keys) = &mut self.keys else { return };
        for (range, key) in keys[port].iter_mut().zip(&self.spec.sides[port].keys) {
            *range = range.cover(ValueRange::of(rows.column(*key)));
        }
    }

    /// Announces the inputs that have ended since the last call. An input `is_drained` if `operator` has all its rows of this run. A stop
    /// drains it, too, so the table has ended only if its sources say that it `is_complete`.
    pub fn announce(
        &mut self,
        is_drained: [bool; 2],
        is_complete: bool,
        operator: &mut dyn MultiInputOperator,
        site: &Site,
    ) -> Result<()> {
        for (port, is_final) in [(1 - self.table, self.is_only_run), (self.table, is_complete)] {
            if is_final && is_drained[port] && !self.has_ended[port] {
                self.has_ended[port] = true;
                if let Some(keys) = self.keys.take() {
                    site.local.file_scans.add_keys((site.id, port), keys[port].clone(), site.local.context.workers);
                }
                operator.on_input_end(port)?;
            }
        }
        Ok(())
    }
}
