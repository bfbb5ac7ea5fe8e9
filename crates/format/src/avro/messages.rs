//! `avro` in records: one Avro value in each record, either bare or in Confluent's wire format.
//!
//! Reading: the writer schema is the one that the message names, or else that of the table: `avro.schema`, or the one that follows from its
//! columns. Beside a registry, `avro.schema` is the reader schema, which gives aliases and defaults. Fields become columns as in
//! [files](crate::avro), but one that the writer schema does not have is NULL. A message must end where its value does.
//!
//! Writing: by `avro.schema`, or by the schema that follows from the columns.

use crate::avro::columns::{RowDecoder, Schemas};
use crate::avro::derived::{derive, derive_without_defaults};
use crate::avro::names::with_references;
use crate::avro::schema::Types;
use crate::avro::values::RowEncoder;
use crate::column_mapping::{FROM_RECORDS, renamed, with_advice};
use crate::messages::decode_grouped;
use crate::schemas::{FRAME_BYTES, Language, RegisteredSchema, Registry, SchemaCache, frame, unsupported_schema};
use crate::{BadRecord, Decode, Encode, first_bad, in_batches};
use arrow::array::{Array, BinaryArray};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::{ErrorKind, Result};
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
    schema: SchemaRef,
    /// The reader schema, if messages name their writer schemas and the table has one.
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
        Ok(AvroDecoder { registry: settings.registry.clone(), schema: projected, reader, readers })
    }
}

impl Decode for AvroDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        self.readers.fetch(records, registry, Language::Avro, |_, found| {
            let writer = Arc::new(Types::of(&with_references(&found.text, &found.references)?)?);
            let schemas = Schemas { writer, reader: self.reader.clone(), takes_micros: false };
            RowDecoder::new(&schemas, &self.schema, FROM_RECORDS).map_err(with_advice)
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
    /// The registry, until it has given the schema's id.
    registry: Option<Registry>,
    record: String,
    current: Version,
    /// The derived schema of earlier releases. It is used if the registry has it, and does not take the current one.
    former: Option<Version>,
    /// The bytes before each value.
    prefix: Vec<u8>,
}

/// A schema with its encoder.
struct Version {
    schema: RegisteredSchema,
    values: RowEncoder,
}

impl AvroEncoder {
    /// Makes an encoder for rows with the columns of `schema`, which carry their declarations. `named` has them under their declared names.
    pub fn new(schema: &SchemaRef, named: &SchemaRef, settings: &Settings) -> Result<Self> {
        let is_derived = settings.schema.is_none();
        let version = |text: String, types: &Types| -> Result<Version> {
            // a derived schema has a coarser unit only for a time with fewer digits, and Flink's TIME has none by default
            let values = RowEncoder::new(schema, types, is_derived.then_some(0))?;
            Ok(Version { schema: RegisteredSchema { language: Language::Avro, text, references: Vec::new() }, values })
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
        let mut former = None;
        if is_derived && settings.registry.is_some() {
            let former_text = derive_without_defaults(named, &settings.record)?;
            let types = parse(&former_text)?;
            former = (former_text != text).then(|| version(former_text, &types)).transpose()?;
        }
        Ok(AvroEncoder {
            schema: Arc::clone(schema),
            registry: settings.registry.clone(),
            record: record.to_owned(),
            current: version(text, &types)?,
            former,
            prefix: Vec::new(),
        })
    }

    /// Asks `registry` for the id of the schema, and chooses the former schema if only that has one.
    fn fetch_id(&mut self, registry: &Registry) -> Result<u32> {
        let refusal = match registry.id_of(&self.record, &self.current.schema) {
            Err(error) if error.kind() == ErrorKind::Invalid => error,
            other => return other,
        };
        let Some(former) = self.former.take() else { return Err(refusal) };
        let found = registry.id_of(&self.record, &former.schema);
        if found.is_ok() {
            self.current = former;
        } else {
            self.former = Some(former);
        }
        found.map_err(|error| if error.kind() == ErrorKind::Invalid { refusal } else { error })
    }
}

impl Encode for AvroEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        if let Some(registry) = self.registry.clone() {
            self.prefix = frame(self.fetch_id(&registry)?).to_vec();
            self.registry = None;
        }
        self.current.values.encode(&renamed(rows, &self.schema)?, &self.prefix)
    }
}
