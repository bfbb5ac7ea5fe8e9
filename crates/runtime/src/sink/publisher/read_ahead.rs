//! Reads the objects with staged records several at a time. One after the other, they would cost a request's latency each.

use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use std::collections::{HashMap, HashSet};

/// Limits for the objects that are fetched together. A larger object is fetched alone.
const OBJECTS_MAX: usize = 64;
const BYTES_MAX: u64 = 8 << 20;

/// The objects that were fetched before they were asked for, by their paths.
#[derive(Default)]
pub struct ReadAhead(HashMap<String, Vec<Section>>);

impl ReadAhead {
    /// The records in `object`. If it has to be fetched, so are the first of the `upcoming` objects.
    pub fn read<'a>(
        &mut self,
        store: &Store,
        object: &'a ObjectRef,
        upcoming: impl Iterator<Item = &'a ObjectRef>,
    ) -> Result<Vec<Section>> {
        if let Some(sections) = self.0.remove(&object.path) {
            return Ok(sections);
        }
        let mut paths = HashSet::from([&object.path]);
        let mut bytes = object.bytes;
        let fitting = upcoming.filter(|next| paths.insert(&next.path)).take(OBJECTS_MAX - 1).take_while(|next| {
            bytes += next.bytes;
            bytes <= BYTES_MAX
        });
        let objects = Vec::from_iter([object].into_iter().chain(fitting));

        let fetched = store.concurrently(&objects, |object| object::read_outputs(store, object))?;
        self.0 = objects.iter().map(|object| object.path.clone()).zip(fetched).collect();
        Ok(self.0.remove(&object.path).unwrap_or_default())
    }
}
