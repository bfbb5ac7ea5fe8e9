//! Spilled state as manifests record it: sorted runs of SSTables in the place of deltas.
//!
//! The state of a step in some key groups is its runs, followed by its deltas from epoch [`SpilledState::since`] on.

use crate::object::{ObjectRef, SectionInfo, SectionKind};
use crate::sstable::{SsTable, SsTableRef};
use crate::store::{Store, chunks_within};
use highwater_core::error::Result;
use highwater_core::state::records::TokenRange;
use highwater_core::time::{Epoch, Micros};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// Limit for the SSTables that a worker writes at a time, which are in memory. A larger one is written alone.
const UPLOAD_BYTES_MAX: u64 = 4 << 20;

/// The spilled state of a step in some key groups. `S` is an SSTable: an open one, or a reference.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpilledState<S = SsTableRef> {
    /// Name of the step's state.
    pub step: String,
    /// The key groups.
    pub groups: Range<usize>,
    /// Deltas and bases of earlier epochs do not count for this step and these groups.
    pub since: Epoch,
    /// The next watermark at which all keys are due, such as the end of the first open window.
    pub due: Option<Micros>,
    /// The operator's tables; empty if the state is in memory, and was stored whole after a spill or a migration.
    pub tables: Vec<SpilledTable<S>>,
}

/// The runs of one of an operator's tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpilledTable<S = SsTableRef> {
    /// Name of the table.
    pub name: String,
    /// Columns of its rows, as an Arrow IPC schema in Base64. The records are the rows in Arrow's row format.
    pub schema: String,
    /// The key columns.
    pub keys: Vec<usize>,
    /// The runs, oldest first.
    pub runs: Vec<Vec<Fragment<S>>>,
}

/// The part of an SSTable that belongs to a run. The rest was merged into another run, or is another worker's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fragment<S = Arc<SsTable>> {
    /// The SSTable.
    pub sstable: S,
    /// The range of live tokens.
    pub range: TokenRange,
}

impl Fragment {
    /// All of `sstable`.
    pub fn whole(sstable: Arc<SsTable>) -> Self {
        Fragment { range: sstable.layout().range, sstable }
    }
}

impl<S> SpilledTable<S> {
    /// A table whose records are not rows, so that it has no columns.
    pub fn opaque(name: &str, runs: Vec<Vec<Fragment<S>>>) -> Self {
        SpilledTable { name: name.to_owned(), schema: String::new(), keys: Vec::new(), runs }
    }
}

impl SpilledState<Arc<SsTable>> {
    /// Writes the SSTables that no checkpoint has yet. `next_object` gives each its path, epoch and generation.
    pub fn store(self, store: &Store, next_object: &mut dyn FnMut() -> ObjectRef) -> Result<SpilledState> {
        let SpilledState { step, groups, since, due, .. } = self;
        let mut new: Vec<(&SsTable, ObjectRef)> = Vec::new();
        for table in &self.tables {
            for Fragment { sstable, .. } in table.runs.iter().flatten().filter(|fragment| !fragment.sstable.is_stored())
            {
                let section = SectionInfo {
                    step: step.clone(),
                    kind: SectionKind::State,
                    table: table.name.clone(),
                    rows: sstable.layout().records,
                    bytes: sstable.bytes(),
                    until: None,
                };
                let object = ObjectRef { groups: (groups.start, groups.end), sections: vec![section], ..next_object() };
                new.push((sstable.as_ref(), object));
            }
        }
        for chunk in chunks_within(&new, UPLOAD_BYTES_MAX, |(sstable, _)| sstable.bytes()) {
            store.concurrently(chunk, |(sstable, object)| sstable.store(store, || object.clone()))?;
        }
        let mut tables = Vec::new();
        for SpilledTable { name, schema, keys, runs } in self.tables {
            let stored = |Fragment { sstable, range }: Fragment| {
                Ok(Fragment { sstable: sstable.store(store, ObjectRef::default)?, range })
            };
            let runs = runs.into_iter().map(|run| run.into_iter().map(stored).collect()).collect::<Result<_>>()?;
            tables.push(SpilledTable { name, schema, keys, runs });
        }
        Ok(SpilledState { step, groups, since, due, tables })
    }
}

impl SpilledState {
    /// The objects of all runs.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.tables.iter().flat_map(|table| &table.runs).flatten().map(|fragment| &fragment.sstable.object)
    }

    /// As [`SpilledState::objects`], to change their paths.
    pub(crate) fn objects_mut(&mut self) -> impl Iterator<Item = &mut ObjectRef> {
        self.tables.iter_mut().flat_map(|table| &mut table.runs).flatten().map(|fragment| &mut fragment.sstable.object)
    }

    /// True if this is state of `step` in one of `groups`.
    pub fn overlaps(&self, step: &str, groups: &Range<usize>) -> bool {
        self.step == step && self.groups.start < groups.end && groups.start < self.groups.end
    }

    /// True if this state shadows the rows of `step` that `object` has in the same key groups.
    pub fn hides(&self, object: &ObjectRef, step: &str) -> bool {
        object.epoch < self.since && self.overlaps(step, &(object.groups.0..object.groups.1))
    }

    /// Inserts this state into `states`, replacing their runs for the same step and key groups.
    ///
    /// Groups may overlap in part only after the number of workers has changed. Then all workers that have restored runs report theirs in
    /// the same checkpoint.
    pub fn replace_in(self, states: &mut Vec<SpilledState>) {
        states.iter_mut().filter(|old| old.overlaps(&self.step, &self.groups)).for_each(|old| old.tables.clear());
        match states.iter_mut().find(|old| old.step == self.step && old.groups == self.groups) {
            Some(old) => *old = SpilledState { since: old.since.max(self.since), ..self },
            None => states.push(self),
        }
    }

    /// True if this state has no runs, and shadows nothing in `objects`.
    pub fn is_obsolete(&self, objects: &[ObjectRef]) -> bool {
        let is_hidden = |object: &ObjectRef| object.sections.iter().any(|section| self.hides(object, &section.step));
        self.tables.is_empty() && !objects.iter().any(is_hidden)
    }
}
