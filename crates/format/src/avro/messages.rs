//! `avro` in records: one Avro value in each record, either bare or in Confluent's wire format.
//!
//! Reading: the writer schema is the one that the message names, or else that of the table: `avro.schema`, or the one that follows from its
//! columns. With a registry, the reader schema gives aliases and defaults: `avro.schema`, or else a version of the subject. Fields become
//! columns as in [files](crate::avro), but one that neither schema gives a value is NULL. A message must end where its value does.
//!
//! Writing: by `avro.schema`, by the schema that follows from the columns, or by the newest one of the subject.

use crate::avro::columns::{RowDecoder, Schemas};
use crate::avro::derived::{derive, derive_without_defaults};
use crate::avro::names::with_references;
use crate::avro::schema::Types;
use crate::avro::values::RowEncoder;
use crate::column_mapping::{FROM_RECORDS, renamed, with_advice};
use crate::messages::decode_grouped;
use crate::schemas::{
    FRAME_BYTES, Language, RegisteredSchema, Registry, SchemaCache, frame, readers, unsupported_schema,
};
use crate::{BadRecord, Decode, Encode, first_bad, in_batches};
use arrow::array::{Array, BinaryArray};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use serde_json::Value;
use std::ops::Range;
use std::sync::Arc;

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The schema, if it does not follow from the columns.
    pub schema: Option<String>,
    /// Full name of the record, with its namespace, in a schema that follows from the columns.
    pub record: String,
    /// The schema registry, if messages name their schemas.
    pub registry: Option<Registry>,
    /// True if a schema that follows from the columns is the one that Flink derives.
    pub flink: bool,
    /// With `flink`: true if records without a registry may have the microseconds that the releases up to f470350 wrote.
    pub takes_micros: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { schema: None, record: "record".into(), registry: None, flink: false, takes_micros: false }
    }
}

/// The text of a registered Avro `schema`, with the types that it refers to declared in it.
///
/// # Errors
/// If one of the texts is not JSON.
pub fn self_contained(schema: &RegisteredSchema) -> Result<String> {
    let whole = with_references(&schema.text, &schema.references);
    whole.map(|whole| whole.to_string()).map_err(|reason| unsupported_schema("avro", reason))
}

/// False if `schema` describes another type than the one with the full name `record`. An empty name stands for any type.
pub(crate) fn reads_records_of(schema: &RegisteredSchema, record: &str) -> bool {
    let root: Value = serde_json::from_str(&schema.text).unwrap_or_default();
    let Some(name) = root.get("name").filter(|_| !record.is_empty()) else { return true };
    let mut names = root["aliases"].as_array().into_iter().flatten().chain([name]).filter_map(Value::as_str);
    names.any(|name| name.rsplit('.').next() == record.rsplit('.').next())
}

fn types_of(schema: &RegisteredSchema) -> Result<Types> {
    with_references(&schema.text, &schema.references).and_then(|whole| Types::of(&whole)).map_err(Error::data)
}

/// The version of the subject by which a table with `columns` reads the records of `writer`.
fn reader_in_subject(registry: &Registry, writer: &Types, columns: &SchemaRef) -> Result<Option<Arc<Types>>> {
    let record = writer.record_name().unwrap_or_default();
    readers::choose(registry, record, columns, |version| {
        let types = types_of(version).ok().filter(|_| reads_records_of(version, record))?;
        let names = types.field_names();
        Some((Arc::new(types), names))
    })
}

/// Decodes the `records` with the indexes `members`, each after its first `prefix` bytes.
fn decode_members(
    decoder: &RowDecoder,
    records: &BinaryArray,
    members: &[usize],
    prefix: usize,
) -> Result<Batch, BadRecord> {
    let decode = |range: Range<usize>| {
        let values = members[range.clone()].iter().map(|index| (&records.value(*index)[prefix..], 1));
        decoder.mapping.apply(&decoder.decode(values)?, range.len()).map_err(|bad| bad.reason)
    };
    decode(0..members.len()).map_err(|_| first_bad(0..members.len(), |range| decode(range).map(drop)))
}

/// Decodes Avro messages into rows.
pub struct AvroDecoder {
    registry: Option<Registry>,
    /// All columns of the table, and those that are read.
    table: SchemaRef,
    schema: SchemaRef,
    /// The table's `avro.schema`, if messages name their writer schemas.
    reader: Option<Arc<Types>>,
    readers: SchemaCache<RowDecoder>,
}

impl AvroDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let projected = Arc::new(schema.project(columns).map_err(highwater_core::batch::from_arrow)?);
        let mut readers = SchemaCache::default();
        let mut reader = None;
        if settings.registry.is_none() {
            let writer = Arc::new(parse(&own_schema(schema, settings)?)?);
            let schemas = Schemas { writer, reader: None, takes_micros: settings.takes_micros };
            let decoder = RowDecoder::new(&schemas, &projected, FROM_RECORDS);
            readers.set(0, decoder.map_err(|error| unsupported_schema("avro", with_advice(error)))?);
        } else if let Some(text) = &settings.schema {
            let parsed = parse(text).inspect_err(|error| {
                crate::warn_once(format!("{error}: its aliases and defaults are not used for reading"));
            });
            // it may use types of the registry, and the records can be read without it
            reader = parsed.ok().map(Arc::new);
        }
        Ok(AvroDecoder {
            registry: settings.registry.clone(),
            table: Arc::clone(schema),
            schema: projected,
            reader,
            readers,
        })
    }
}

impl Decode for AvroDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        self.readers.fetch(records, registry, Language::Avro, |_, found| {
            let writer = Arc::new(types_of(found)?);
            let decoder = |reader| {
                let schemas = Schemas { writer: Arc::clone(&writer), reader, takes_micros: false };
                RowDecoder::new(&schemas, &self.schema, FROM_RECORDS)
            };
            match &self.reader {
                Some(own) => decoder(Some(Arc::clone(own))),
                // nobody has chosen this reader, so a default that does not fit its column makes no record bad
                None => decoder(reader_in_subject(registry, &writer, &self.table)?).or_else(|_| decoder(None)),
            }
        })
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let (schema, framed) = (Arc::clone(&self.schema), self.registry.is_some());
        in_batches(&schema, records.len(), |range| {
            decode_grouped(records, range, &schema, framed, |id, members| match self.readers.get(id) {
                Ok(decoder) => decode_members(decoder, records, members, if framed { FRAME_BYTES } else { 0 }),
                Err(reason) => Err(BadRecord { index: 0, reason }),
            })
        })
    }
}

/// The schema by which a table with `columns` writes, and reads messages that name none.
fn own_schema(columns: &SchemaRef, settings: &Settings) -> Result<String> {
    settings.schema.clone().map_or_else(|| derive(columns, &settings.record, settings.flink), Ok)
}

fn parse(schema: &str) -> Result<Types> {
    Types::parse(schema).map_err(|reason| unsupported_schema("avro", format!("the schema is invalid: {reason}")))
}

/// Encodes rows as Avro messages.
pub struct AvroEncoder {
    schema: SchemaRef,
    record: String,
    /// The table's own schemas, the preferred one first. The derived schema of earlier releases is used if the registry has only that.
    own: Vec<Candidate>,
    /// The registry, until it has given the schema's id.
    registry: Option<Registry>,
    /// True if the table may write with its subject's schema.
    adopts: bool,
    values: Arc<RowEncoder>,
    /// The bytes before each value.
    prefix: Vec<u8>,
}

/// A schema with its encoder.
struct Candidate {
    schema: RegisteredSchema,
    values: Arc<RowEncoder>,
}

impl AvroEncoder {
    /// Makes an encoder for rows with the columns of `schema`, which carry their declarations. `named` has them under their declared names.
    pub fn new(schema: &SchemaRef, named: &SchemaRef, settings: &Settings) -> Result<Self> {
        let is_derived = settings.schema.is_none();
        let candidate = |text: String, types: &Types| -> Result<Candidate> {
            // a derived schema has a coarser unit only for a time with fewer digits, and Flink's TIME has none by default
            let values = Arc::new(RowEncoder::new(schema, types, is_derived.then_some(0))?);
            Ok(Candidate { schema: RegisteredSchema::new(Language::Avro, text, Vec::new()), values })
        };
        let text = own_schema(schema, settings)?;
        let types = parse(&text)?;
        if let Some(name) = types.declared_twice.as_ref().filter(|_| !is_derived) {
            return Err(unsupported_schema(
                "avro",
                format!("the schema is invalid: type \"{name}\" is declared twice"),
            ));
        }
        let record =
            types.record_name().ok_or_else(|| unsupported_schema("avro", "the schema is not a named Avro record"))?;
        let mut own = vec![candidate(text, &types)?];
        if is_derived && settings.registry.is_some() {
            let former = derive_without_defaults(named, &settings.record)?;
            if former != own[0].schema.text {
                let types = parse(&former)?;
                own.push(candidate(former, &types)?);
            }
        }
        Ok(AvroEncoder {
            schema: Arc::clone(schema),
            record: record.to_owned(),
            values: Arc::clone(&own[0].values),
            own,
            registry: settings.registry.clone(),
            adopts: is_derived,
            prefix: Vec::new(),
        })
    }

    /// The id and the encoder of the first of the table's own schemas that `registry` has or takes.
    fn find_own(&self, registry: &Registry) -> Result<(u32, Arc<RowEncoder>)> {
        let mut refusal = None;
        for Candidate { schema, values } in &self.own {
            match registry.id_of(&self.record, schema) {
                Err(error) if error.kind() == ErrorKind::Invalid => _ = refusal.get_or_insert(error),
                id => return Ok((id?, Arc::clone(values))),
            }
        }
        Err(refusal.expect("a table has a schema"))
    }

    fn choose_schema(&self, registry: &Registry) -> Result<(u32, Arc<RowEncoder>)> {
        if !self.adopts && !registry.schemas.is_pinned() {
            return self.find_own(registry);
        }
        registry.choose_writer(
            &self.record,
            || self.find_own(registry),
            |(id, schema)| Ok((*id, Arc::new(RowEncoder::new(&self.schema, &types_of(schema)?, None)?))),
        )
    }
}

impl Encode for AvroEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        if let Some(registry) = &self.registry {
            let (id, values) = self.choose_schema(registry)?;
            (self.prefix, self.values, self.registry) = (frame(id).to_vec(), values, None);
        }
        self.values.encode(&renamed(rows, &self.schema)?, &self.prefix)
    }
}
