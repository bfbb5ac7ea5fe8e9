//! The state of a step that runs in [two phases](highwater_operator::phases).
//!
//! While the first phase holds a part of the state, the rest can neither spill nor be stored as an index. Where it would, it asks for a
//! recall, and does so after that.

use super::{OperatorState, Place};
use arrow::datatypes::SchemaRef;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::phases::{Load, Restored, Shares, StoredPhases};
use std::cell::Cell;
use std::rc::Rc;

/// What the operators of a step on one worker know about the end of its first phase.
#[derive(Default)]
pub struct Recall {
    /// True once one of them needs a recall. The gate then announces it to all workers.
    pub is_wanted: Cell<bool>,
    /// The epoch in which the first phases of all workers have handed their state back.
    pub epoch: Cell<Option<Epoch>>,
}

impl OperatorState {
    /// The load of the restored state, if the step may have a first phase. An index that was opened has all rows, and none are replayed.
    pub fn take_load(&mut self) -> Option<Load> {
        self.load.take().filter(|_| self.index.as_ref().is_none_or(|index| index.restored.is_empty()))
    }

    /// True if the state may move to disk.
    pub fn can_spill(&self) -> bool {
        self.spillable.is_some()
    }

    /// Makes this the state of a second phase, which has `further_inputs` from the first.
    pub fn begin_phases(&mut self, further_inputs: impl IntoIterator<Item = SchemaRef>) -> Rc<Recall> {
        self.inputs.extend(further_inputs);
        let recall = Rc::clone(self.recall.insert(Rc::default()));
        recall.is_wanted.set(!matches!(self.place, Place::Memory(_)));
        recall
    }

    /// Replaces the restored operator, whose watermark is `mark`, by a second phase. Returns the shares of each worker's first phase.
    pub fn share_restored(&mut self, phases: &dyn StoredPhases, mark: Watermark) -> Result<Shares> {
        let empty = Place::Memory(self.new_operator()?);
        let Place::Memory(operator) = std::mem::replace(&mut self.place, empty) else {
            return Err(Error::internal("a state that is not in memory cannot be shared"));
        };
        let (second, shares) = phases.second_phase(Restored { operator, is_tracked: self.tracked, mark })?;
        self.place = Place::Memory(second);
        self.settle();
        Ok(shares)
    }

    /// Notes that the operator has all input of `epoch`, which may include the state of the first phase.
    pub fn note_complete(&mut self, epoch: Epoch) {
        self.recall.take_if(|recall| recall.epoch.get().is_some_and(|recalled| recalled <= epoch));
    }

    /// True if a first phase holds a part of the state. It is then recalled, because the caller needs all of it.
    pub(super) fn waits_for_recall(&self) -> bool {
        self.recall.as_ref().inspect(|recall| recall.is_wanted.set(true)).is_some()
    }
}
