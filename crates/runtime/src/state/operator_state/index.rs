//! The state of a join or a ranking over collections as a [stored index](crate::state::indexes).

use super::{OperatorState, Place};
use crate::spill::recording;
use crate::spill::recording::RecordedOperator;
use crate::state::indexes::StoredIndex;
use highwater_checkpoint::spilled::{SpilledState, SpilledTable};
use highwater_checkpoint::sstable::SsTable;
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::state::Delta;
use std::sync::Arc;

/// An index of up to this size is recorded even if the budget for state is smaller.
const SMALL_BYTES: u64 = 16 << 20;

impl OperatorState {
    /// Makes the state this `index`, and opens the parts of it that this worker owns.
    pub fn open_index(&mut self, index: StoredIndex, store: &Store) -> Result<()> {
        let groups = self.local.groups();
        let own = index.restored.iter().filter(|stored| stored.overlaps(&index.name, &groups));
        let (recordings, runs): (Vec<_>, Vec<_>) = own.partition(|stored| stored.tables[0].name == recording::TABLE);
        if !runs.is_empty() {
            self.open_on_disk(store, &runs)?;
        }
        for stored in recordings {
            let mut recorded =
                RecordedOperator::open(self.new_operator()?, store, &stored.tables[0], &self.local.budget)?;
            if stored.groups == groups {
                self.place = Place::Recorded(Box::new(recorded));
                continue;
            }
            let snapshot = recorded.inner.snapshot()?;
            drop(recorded);
            let mut share = snapshot.into_iter().map(|table| table.share(&groups)).collect::<Result<Delta>>()?;
            share.retain(|table| table.rows.num_rows() > 0);
            self.restore(share)?;
        }
        self.index = Some(index);
        Ok(())
    }

    /// True if checkpoints may have the state as an index.
    pub fn is_index(&self) -> bool {
        self.index.is_some()
    }

    /// The tables that a checkpoint stores of the index; none if it is to be rebuilt.
    fn index_tables(&mut self) -> Result<Vec<SpilledTable<Arc<SsTable>>>> {
        // a snapshot takes as much memory again, which is not there if state that cannot spill has outgrown the budget
        let is_wanted = self.index.as_ref().is_some_and(|index| index.has_group_spilled(&self.local))
            && self.operator().state_bytes() as u64 <= self.local.budget.state.limit().max(SMALL_BYTES)
            && !self.waits_for_recall();
        match &mut self.place {
            Place::Disk(disk) => {
                let (_, tables) = disk.operator.runs();
                // an index without rows must not look like one that is missing
                Ok(if tables.is_empty() { vec![SpilledTable::opaque(recording::TABLE, Vec::new())] } else { tables })
            }
            Place::Recorded(recorded) if is_wanted && !recorded.is_outgrown() => Ok(vec![recorded.table()?]),
            Place::Memory(_) if !is_wanted => Ok(Vec::new()),
            Place::Recorded(_) if !is_wanted => {
                let empty = Place::Memory(self.new_operator()?);
                if let Place::Recorded(recorded) = std::mem::replace(&mut self.place, empty) {
                    self.place = Place::Memory(recorded.inner);
                }
                Ok(Vec::new())
            }
            Place::Memory(_) | Place::Recorded(_) => {
                let snapshot = self.operator().snapshot()?;
                // no operator can be used after a snapshot, so it is freed before its successor is filled
                self.place = Place::Memory(self.new_operator()?);
                let mut recorded = RecordedOperator::begin(self.new_operator()?, snapshot, &self.local.budget)?;
                let table = recorded.table()?;
                self.place = Place::Recorded(Box::new(recorded));
                Ok(vec![table])
            }
        }
    }

    /// The index for a checkpoint.
    pub(super) fn checkpoint_index(&mut self) -> Result<Option<SpilledState<Arc<SsTable>>>> {
        let tables = self.index_tables()?;
        Ok(self.index.as_mut().and_then(|index| index.entry(self.local.groups(), tables)))
    }

    /// Tells the input of a collection that all indexes behind it are opened, so that it replays nothing. Returns false if it still has to
    /// restore its deltas.
    pub fn skip_replay(&mut self, store: &Store) -> Result<bool> {
        self.skips_replay = true;
        if !self.is_log() {
            return Ok(false);
        }
        // without its deltas a log cannot tell when they have become too large, so it adds no more
        if !matches!(self.place, Place::Disk(_)) {
            self.open_on_disk(store, &[])?;
        }
        if let Place::Disk(disk) = &mut self.place {
            disk.since = Some(0);
        }
        Ok(true)
    }
}
