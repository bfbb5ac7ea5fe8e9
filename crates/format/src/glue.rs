//! The wire format of AWS Glue's schema registry. Records are translated from and into Confluent's, which the formats know.
//!
//! ```text
//! 3 │ 0, or 5 for zlib │ the UUID of the schema's version │ the value, compressed or not
//! ```
//! A value of Protobuf begins with a varint: the rank of its type among all types of the schema, in the order of their full names.

use crate::protobuf::places_by_name;
use crate::schemas::{Guid, Language, Registry, frame, glue_header, split_glue_header, split_schema_id};
use crate::{BadRecord, Decode, Encode};
use arrow::array::BinaryArray;
use flate2::read::ZlibDecoder;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::io::Read;

/// The most bytes that one value, and that all values of a batch, may have once they are decompressed.
const VALUE_BYTES_MAX: u64 = 64 << 20;
const BATCH_BYTES_MAX: usize = 1 << 30;

/// Stands for a record that cannot be translated. No format takes it.
const REFUSED: &[u8] = &[0xff];

/// `record` with its value decompressed. One that is in another format, or damaged, stays as it is.
pub fn decompressed(record: &[u8]) -> Cow<'_, [u8]> {
    let inflated = split_glue_header(record)
        .filter(|(_, is_compressed, _)| *is_compressed)
        .and_then(|(guid, _, value)| Some((guid, inflate(value).ok()?)));
    inflated.map_or(Cow::Borrowed(record), |(guid, value)| Cow::Owned([glue_header(guid), value].concat()))
}

fn inflate(value: &[u8]) -> Result<Vec<u8>, String> {
    let mut inflated = Vec::new();
    match ZlibDecoder::new(value).take(VALUE_BYTES_MAX + 1).read_to_end(&mut inflated) {
        Ok(bytes) if bytes as u64 <= VALUE_BYTES_MAX => Ok(inflated),
        Ok(_) => Err(format!("its value has more than {} MiB once it is decompressed", VALUE_BYTES_MAX >> 20)),
        Err(error) => Err(format!("its value cannot be decompressed: {error}")),
    }
}

/// A schema, as records in Confluent's format name it.
struct Known {
    id: u32,
    /// For Protobuf: the bytes that name each type, by its rank.
    places: Option<Vec<Vec<u8>>>,
}

impl Known {
    fn of(id: u32, registry: &Registry) -> Result<Self> {
        let schema = registry.schemas.schema(id)?.filter(|schema| schema.language == Language::Protobuf);
        let places = schema.map(|schema| places_by_name(&schema).map_err(|error| Error::data(error.to_string())));
        Ok(Known { id, places: places.transpose()? })
    }
}

/// Translates records into Confluent's format.
pub struct Translator {
    registry: Registry,
    /// Each schema, or the reason why it cannot be used. That is asked again with the next records.
    schemas: HashMap<Guid, Result<Known, String>>,
}

impl Translator {
    /// A translator for the records of `registry`.
    pub fn new(registry: Registry) -> Self {
        Translator { registry, schemas: HashMap::new() }
    }

    /// Fetches the schema of `record`, unless it is known.
    pub fn prepare(&mut self, record: &[u8]) -> Result<()> {
        let Some((guid, ..)) = split_glue_header(record).filter(|(guid, ..)| !self.schemas.contains_key(guid)) else {
            return Ok(());
        };
        let id = self.registry.schemas.id_of_guid(guid);
        let known = match id.and_then(|id| id.map(|id| Known::of(id, &self.registry)).transpose()) {
            Ok(known) => known.ok_or_else(|| format!("the registry has no schema {guid}")),
            Err(error) if error.kind() == ErrorKind::Data => Err(format!("schema {guid}: {error}")),
            Err(error) => return Err(error.within(format!("schema {guid}"))),
        };
        self.schemas.insert(guid, known);
        Ok(())
    }

    /// `record`, which was [prepared](Translator::prepare), with a schema id.
    pub fn translate(&self, record: &[u8]) -> Result<Vec<u8>, String> {
        let (guid, is_compressed, value) = split_glue_header(record)
            .ok_or("the record does not begin with the header of Glue's registry (the byte 3, and 17 more)")?;
        let known = self.schemas.get(&guid).ok_or_else(|| format!("schema {guid} is not known"))?;
        let Known { id, places } = known.as_ref().map_err(Clone::clone)?;
        let value = if is_compressed { Cow::Owned(inflate(value)?) } else { Cow::Borrowed(value) };
        let mut value = &*value;
        let place: &[u8] = match places {
            Some(places) => {
                let rank = decode_varint(&mut value).ok().and_then(|rank| usize::try_from(rank).ok());
                rank.and_then(|rank| places.get(rank)).ok_or("its schema has no message with the record's index")?
            }
            None => &[],
        };
        Ok([&frame(*id), place, value].concat())
    }
}

/// Lets a decoder of Confluent's format read this one.
pub(crate) struct GlueDecoder {
    inner: Box<dyn Decode>,
    translator: Translator,
}

impl GlueDecoder {
    pub(crate) fn new(inner: Box<dyn Decode>, registry: Registry) -> Self {
        GlueDecoder { inner, translator: Translator::new(registry) }
    }
}

impl Decode for GlueDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.translator.schemas.retain(|_, known| known.is_ok());
        // one record of each schema is enough for the decoder
        let mut shown = HashSet::new();
        let mut examples = Vec::new();
        for record in records.iter().flatten() {
            let Some((guid, ..)) = split_glue_header(record).filter(|(guid, ..)| !shown.contains(guid)) else {
                continue;
            };
            self.translator.prepare(record)?;
            if let Ok(example) = self.translator.translate(record) {
                examples.push(example);
                shown.insert(guid);
            }
        }
        self.inner.prepare(&BinaryArray::from_iter_values(examples))
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let mut refusals = HashMap::new();
        let mut bytes = 0;
        let mut translate = |index: usize, record: &[u8]| {
            let too_large = || Err("the decompressed values of its batch are too large".to_owned());
            let translated = if bytes > BATCH_BYTES_MAX { too_large() } else { self.translator.translate(record) };
            bytes += translated.as_ref().map_or(0, Vec::len);
            translated.unwrap_or_else(|reason| {
                refusals.insert(index, reason);
                REFUSED.to_vec()
            })
        };
        let translated: BinaryArray =
            records.iter().enumerate().map(|(index, record)| Some(translate(index, record?))).collect();
        self.inner.decode(&translated).map_err(|bad| {
            // the id means nothing outside this process
            let names =
                split_glue_header(records.value(bad.index)).zip(split_schema_id(translated.value(bad.index)).ok());
            let with_guid = names.map(|((guid, ..), (id, _))| bad.reason.replace(&id.to_string(), &guid.to_string()));
            BadRecord { index: bad.index, reason: refusals.remove(&bad.index).or(with_guid).unwrap_or(bad.reason) }
        })
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.inner.decode_leniently(&self.translator.translate(record).ok()?)
    }
}

/// Lets an encoder of Confluent's format write this one, without compression.
pub(crate) struct GlueEncoder {
    inner: Box<dyn Encode>,
    registry: Registry,
    /// The start of the last record in Confluent's format, and the bytes that take its place.
    prefixes: Option<(Vec<u8>, Vec<u8>)>,
}

impl GlueEncoder {
    pub(crate) fn new(inner: Box<dyn Encode>, registry: Registry) -> Self {
        GlueEncoder { inner, registry, prefixes: None }
    }

    fn prefixes_of(&self, record: &[u8]) -> Result<(Vec<u8>, Vec<u8>)> {
        let (id, value) = split_schema_id(record).map_err(Error::internal)?;
        let guid = self.registry.schemas.guid_of(id).ok_or_else(|| Error::internal("a schema has no UUID"))?;
        let mut own = glue_header(guid);
        let Some(places) = Known::of(id, &self.registry)?.places else { return Ok((frame(id).to_vec(), own)) };
        let rank = places.iter().position(|place| value.starts_with(place));
        let rank = rank.ok_or_else(|| Error::internal("the registered schema lacks the table's message"))?;
        encode_varint(rank as u64, &mut own);
        Ok(([&frame(id), places[rank].as_slice()].concat(), own))
    }

    fn translate(&mut self, record: &[u8]) -> Result<Vec<u8>> {
        let prefixes = self.prefixes.take().filter(|(theirs, _)| record.starts_with(theirs));
        let prefixes = prefixes.map_or_else(|| self.prefixes_of(record), Ok)?;
        let (theirs, own) = self.prefixes.insert(prefixes);
        Ok([own.as_slice(), &record[theirs.len()..]].concat())
    }
}

impl Encode for GlueEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        let records = self.inner.encode(rows)?;
        records.iter().map(|record| record.map(|record| self.translate(record)).transpose()).collect()
    }
}
