//! Messages that name their schema by its GUID: a byte 1 and 16 bytes, in place of a zero byte and the id.
//!
//! The registry gives each GUID an id, and the decoder gets the messages with that prefix.

use crate::schemas::{Guid, Registry, frame, split_guid};
use crate::{BadRecord, Decode};
use arrow::array::BinaryArray;
use highwater_core::batch::Batch;
use highwater_core::error::{ErrorKind, Result};
use std::borrow::Cow;
use std::collections::HashMap;

/// Lets a decoder of messages with schema ids read those with GUIDs, too.
pub(crate) struct GuidDecoder {
    inner: Box<dyn Decode>,
    registry: Registry,
    /// For each GUID of the records that were prepared last: its id, or why it has none.
    ids: HashMap<Guid, Result<u32, String>>,
}

impl GuidDecoder {
    pub(crate) fn new(inner: Box<dyn Decode>, registry: Registry) -> Self {
        GuidDecoder { inner, registry, ids: HashMap::new() }
    }

    /// `record` with the id of its schema. A GUID without one stays, and the decoder refuses it.
    fn with_id<'a>(&self, record: &'a [u8]) -> Cow<'a, [u8]> {
        match split_guid(record).map(|(guid, rest)| (self.ids.get(&guid), rest)) {
            Some((Some(Ok(id)), rest)) => Cow::Owned([&frame(*id), rest].concat()),
            _ => Cow::Borrowed(record),
        }
    }

    fn with_ids(&self, records: &BinaryArray) -> BinaryArray {
        if self.ids.is_empty() {
            return records.clone();
        }
        records.iter().map(|record| record.map(|record| self.with_id(record))).collect()
    }
}

impl Decode for GuidDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.ids.clear();
        for (guid, _) in records.iter().flatten().filter_map(split_guid) {
            if self.ids.contains_key(&guid) {
                continue;
            }
            let id = match self.registry.schemas.id_of_guid(guid) {
                Ok(id) => id.ok_or_else(|| format!("the registry has no schema {guid}")),
                Err(error) if error.kind() == ErrorKind::Data => Err(format!("schema {guid}: {error}")),
                Err(error) => return Err(error.within(format!("schema {guid}"))),
            };
            self.ids.insert(guid, id);
        }
        self.inner.prepare(&self.with_ids(records))
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        self.inner.decode(&self.with_ids(records)).map_err(|bad| {
            let Some((guid, _)) = split_guid(records.value(bad.index)) else { return bad };
            match self.ids.get(&guid) {
                // the id means nothing outside this process
                Some(Ok(id)) => BadRecord { reason: bad.reason.replace(&id.to_string(), &guid.to_string()), ..bad },
                Some(Err(reason)) => BadRecord { reason: reason.clone(), ..bad },
                None => bad,
            }
        })
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.inner.decode_leniently(&self.with_id(record))
    }
}
