//! Reads the tables of one state as a checkpoint has them, without the operator that wrote them.

use super::joined_deltas::split_deltas;
use crate::spill::stored_runs::{OpenTables, read_runs};
use bytes::Bytes;
use highwater_checkpoint::decide::{parts_of, without_groups};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::object::{self, ObjectRef};
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::store::{Store, chunks_within};
use highwater_core::error::Result;
use highwater_core::state::records::{Combine, TokenRange};
use highwater_core::state::{Delta, Table};
use std::ops::Range;

/// Bounds for the size of the objects that a worker fetches together.
const FETCH_BYTES_MIN: u64 = 4 << 20;
const FETCH_BYTES_MAX: u64 = 128 << 20;

/// An object, and the key groups to read from it.
pub(super) type Part<'a> = (&'a ObjectRef, Vec<Range<usize>>);

/// One state of a checkpoint.
pub(crate) struct StoredState<'a> {
    store: &'a Store,
    manifest: &'a Manifest,
    name: &'a str,
    /// True if all of it is on worker 0, whatever keys its tables have.
    is_single: bool,
}

impl<'a> StoredState<'a> {
    /// The state that is called `name` in `manifest`.
    pub(crate) fn new(store: &'a Store, manifest: &'a Manifest, name: &'a str) -> Self {
        StoredState { store, manifest, name, is_single: false }
    }

    /// Sets whether its step runs on worker 0 alone.
    pub(super) fn on_single_worker(self, is_single: bool) -> Self {
        StoredState { is_single, ..self }
    }

    /// Removes the key of `table`, if the state is not partitioned by it.
    pub(super) fn forget_unused_key(&self, table: &mut Table) {
        if self.is_single {
            table.keys.clear();
        }
    }

    /// The size of its tables in the store, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let sections = self.manifest.state_objects().flat_map(|object| &object.sections);
        sections.filter(|section| section.step == self.name).map(|section| section.bytes).sum()
    }

    /// The size of its sorted runs, in bytes.
    pub(crate) fn spilled_bytes(&self) -> u64 {
        let spilled = self.manifest.spilled.iter().filter(|spilled| spilled.step == self.name);
        spilled.flat_map(SpilledState::objects).map(|object| object.bytes).sum()
    }

    /// Calls `consume` with the tables of the key `groups`, in the order of a restore: first the spilled runs, a few keys at a time, and
    /// then each delta. `combine` says how the operator's runs add up.
    pub(crate) fn read(
        &self,
        groups: &Range<usize>,
        combine: Combine,
        consume: &mut dyn FnMut(Delta) -> Result<()>,
    ) -> Result<()> {
        self.read_next(groups, combine, &mut OpenTables::new(), consume)
    }

    /// As [`StoredState::read`], with the SSTables that the read of the preceding key groups has left `open`.
    pub(crate) fn read_next(
        &self,
        groups: &Range<usize>,
        combine: Combine,
        open: &mut OpenTables,
        consume: &mut dyn FnMut(Delta) -> Result<()>,
    ) -> Result<()> {
        for spilled in self.manifest.spilled.iter().filter(|spilled| spilled.overlaps(self.name, groups)) {
            read_runs(self.store, spilled, TokenRange::of_groups(groups), combine, open, consume)?;
        }
        let mut parts = parts_of(&self.manifest.state, groups);
        parts.retain_mut(|(object, groups)| {
            *groups = visible_groups(object, groups, self.name, &self.manifest.spilled);
            !groups.is_empty() && object.has_state(&|state| state == self.name)
        });
        fetch_in_order(self.store, &parts, FETCH_BYTES_MIN, &mut |(object, visible), bytes| {
            split_deltas(self.decode_object(object, bytes, visible)?)?.into_iter().try_for_each(&mut *consume)
        })
    }

    fn decode_object(&self, object: &ObjectRef, bytes: Bytes, visible: &[Range<usize>]) -> Result<Delta> {
        let mut tables = Delta::new();
        for (_, mut table) in object::decode_states(self.store, object, &bytes, &|state| state == self.name)? {
            self.forget_unused_key(&mut table);
            for groups in visible {
                tables.push(table.share(groups)?);
            }
        }
        tables.retain(|table| table.rows.num_rows() > 0);
        Ok(tables)
    }
}

/// Calls `consume` with each of `parts` and the bytes of its object. Objects are fetched concurrently, as many as fit into `memory` bytes.
pub(super) fn fetch_in_order(
    store: &Store,
    parts: &[Part],
    memory: u64,
    consume: &mut dyn FnMut(&Part, Bytes) -> Result<()>,
) -> Result<()> {
    for chunk in chunks_within(parts, memory.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX), |(object, _)| object.bytes) {
        let fetched = store.concurrently(chunk, |(object, _)| object::bytes_of(store, object))?;
        chunk.iter().zip(fetched).try_for_each(|(part, bytes)| consume(part, bytes))?;
    }
    Ok(())
}

/// The key groups of `parts` in which no `spilled` state hides the rows that `object` has of `state`.
pub(super) fn visible_groups(
    object: &ObjectRef,
    parts: &[Range<usize>],
    state: &str,
    spilled: &[SpilledState],
) -> Vec<Range<usize>> {
    let shadowing = spilled.iter().filter(|spilled| spilled.hides(object, state));
    shadowing.fold(parts.to_vec(), |parts, spilled| without_groups(parts, &spilled.groups))
}
