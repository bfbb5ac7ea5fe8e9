//! `avro` in records: one Avro value in each record, either bare or in Confluent's wire format.
//!
//! Reading: the writer schema is the one that the message names, or else that of the table: `avro.schema`, or the one that follows from its
//! columns. Fields become columns as in [files](crate::avro): by name, with values cast where nothing is lost. A field that the writer
//! schema does not have is NULL. A message must end where its value does.
//!
//! Writing: by `avro.schema`, to which values are converted, or by the schema that follows from the columns.

use crate::avro::{check_types, names_a_type, reason, strip_uuid_types};
use crate::avro_names::with_references;
use crate::avro_values::RowEncoder;
use crate::column_mapping::{ColumnMapping, Missing, renamed};
use crate::messages::decode_grouped;
use crate::objects::{Failure, guarded};
use crate::schemas::{FRAME_BYTES, Language, RegisteredSchema, Registry, SchemaCache, frame, unsupported_schema};
use crate::{BadRecord, Decode, Encode, in_batches};
use arrow::array::{Array, ArrayRef, BinaryArray};
use arrow::datatypes::{Schema, SchemaRef};
use arrow_avro::reader::{Decoder, ReaderBuilder};
use arrow_avro::schema::{
    AVRO_NAME_METADATA_KEY, AVRO_NAMESPACE_METADATA_KEY, AvroSchema, Fingerprint, FingerprintAlgorithm,
    FingerprintStrategy, SCHEMA_METADATA_KEY, SchemaStore,
};
use arrow_avro::writer::format::{AvroBinaryFormat, AvroSoeFormat};
use arrow_avro::writer::{Encoder, WriterBuilder};
use highwater_core::batch::{BATCH_ROWS, Batch};
use highwater_core::error::{Error, Result};
use serde_json::Value;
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
}

impl Default for Settings {
    fn default() -> Self {
        Settings { schema: None, record: "record".into(), registry: None }
    }
}

/// Decodes messages of one schema.
struct Reader {
    id: u32,
    written: Value,
    projected: Option<Value>,
    decoder: Decoder,
    fit: ColumnMapping,
    /// True if it decodes all fields, from which `fit` picks its own.
    all: bool,
}

impl Reader {
    /// Makes a reader of messages with the writer schema `schema`, as rows of `table`. The schema may use types that `references` declare.
    fn new(id: u32, schema: &str, references: &[(String, String)], table: &SchemaRef) -> Result<Self, String> {
        let mut written = with_references(schema, references)?;
        if written["type"] != "record" {
            return Err("the schema is not an Avro record".into());
        }
        strip_uuid_types(&mut written);
        let with_advice = |error: Error| match error.advice() {
            Some(advice) => format!("{error} ({advice})"),
            None => error.to_string(),
        };
        let whole = decoder(id, &written, None).map_err(with_advice)?;
        let fit = ColumnMapping::new(whole.schema().fields(), table, Missing::Null).map_err(with_advice)?;
        // a record without fields would have no bytes to decode, and a field may use a type by name that a field left out declares
        let all = fit.reads().is_empty() || names_a_type(&written["fields"]);
        let projected = (!all).then(|| {
            let fields: Vec<Value> = fit.reads().iter().map(|&index| written["fields"][index].clone()).collect();
            let mut projected = written.clone();
            projected["fields"] = fields.into();
            projected
        });
        let decoder = match &projected {
            Some(projected) => decoder(id, &written, Some(projected)).map_err(with_advice)?,
            None => whole,
        };
        Ok(Reader { id, written, projected, decoder, fit, all })
    }

    /// Decodes the columns of the `records` with the indexes `members`. `framed` is true if they are in Confluent's wire format.
    fn read(&mut self, records: &BinaryArray, members: &[usize], framed: bool) -> Result<Vec<ArrayRef>, BadRecord> {
        let mut bare = frame(self.id).to_vec();
        let mut at = 0;
        let made = guarded(|| -> Result<Batch, Failure> {
            let failure = |text: String| Failure(Error::data(text));
            for (row, &index) in members.iter().enumerate() {
                at = row;
                let message = match framed {
                    true => records.value(index),
                    false => {
                        bare.truncate(FRAME_BYTES);
                        bare.extend_from_slice(records.value(index));
                        &bare
                    }
                };
                let before = self.decoder.capacity();
                let consumed = self.decoder.decode(message).map_err(|error| failure(reason(&error)))?;
                match before - self.decoder.capacity() {
                    0 => return Err(failure("it is cut off".into())),
                    1 if consumed == message.len() => {}
                    _ => return Err(failure("there are trailing bytes after the value".into())),
                }
            }
            let rows = self.decoder.flush().map_err(|error| failure(reason(&error)))?;
            rows.ok_or_else(|| Failure(Error::internal("messages were decoded into nothing")))
        });
        match made {
            Ok(rows) if self.all => Ok(self.fit.reads().iter().map(|&index| Arc::clone(rows.column(index))).collect()),
            Ok(rows) => Ok(rows.columns().to_vec()),
            Err(error) => {
                // after an error the decoder's buffered rows cannot be trusted
                let fresh = decoder(self.id, &self.written, self.projected.as_ref());
                self.decoder = fresh.expect("it was made of the same schemas before");
                Err(BadRecord { index: at, reason: error.to_string() })
            }
        }
    }

    /// Decodes the `records` with the indexes `members` into rows. See [`Reader::read`].
    fn rows(&mut self, records: &BinaryArray, members: &[usize], framed: bool) -> Result<Batch, BadRecord> {
        // a value that cannot be converted may come before the record that could not be decoded
        let (mut end, mut found) = (members.len(), None);
        while end > 0 {
            let read = self.read(records, &members[..end], framed);
            let bad = match read.and_then(|columns| self.fit.apply(&columns, end)) {
                Ok(rows) => return found.map_or(Ok(rows), Err),
                Err(bad) => bad,
            };
            end = bad.index.min(end - 1);
            found = Some(BadRecord { index: end, ..bad });
        }
        Err(found.unwrap_or_else(|| BadRecord { index: 0, reason: "there is nothing to read".into() }))
    }
}

/// Makes a decoder of messages with the writer schema `written` and the schema id `id`. It returns the fields of `projected`, or all.
fn decoder(id: u32, written: &Value, projected: Option<&Value>) -> Result<Decoder> {
    guarded(|| {
        let mut store = SchemaStore::new_with_type(FingerprintAlgorithm::Id);
        store.set(Fingerprint::Id(id), AvroSchema::new(written.to_string()))?;
        let builder = ReaderBuilder::new().with_batch_size(BATCH_ROWS).with_writer_schema_store(store);
        let mut builder = builder.with_active_fingerprint(Fingerprint::Id(id));
        if let Some(projected) = projected {
            builder = builder.with_reader_schema(AvroSchema::new(projected.to_string()));
        }
        builder.build_decoder()
    })
}

/// Decodes Avro messages into rows.
pub struct AvroDecoder {
    registry: Option<Registry>,
    schema: SchemaRef,
    readers: SchemaCache<Reader>,
}

impl AvroDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let projected = Arc::new(schema.project(columns).map_err(highwater_core::batch::from_arrow)?);
        let mut readers = SchemaCache::default();
        if settings.registry.is_none() {
            let (_, written) = written(schema, settings)?;
            let reader =
                Reader::new(0, &written, &[], &projected).map_err(|reason| unsupported_schema("avro", reason))?;
            readers.set(0, reader);
        }
        Ok(AvroDecoder { registry: settings.registry.clone(), schema: projected, readers })
    }
}

impl Decode for AvroDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        let schema = &self.schema;
        let reader = |id, found: &RegisteredSchema| Reader::new(id, &found.text, &found.references, schema);
        self.readers.fetch(records, registry, Language::Avro, reader)
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let (schema, framed) = (Arc::clone(&self.schema), self.registry.is_some());
        in_batches(&schema, records.len(), |range| {
            decode_grouped(records, range, &schema, framed, |id, members| match self.readers.get(id) {
                Ok(reader) => reader.rows(records, members, framed),
                Err(reason) => Err(BadRecord { index: 0, reason }),
            })
        })
    }
}

/// The full name of the record, and the schema, with which rows with the columns of `schema` are written.
fn written(schema: &SchemaRef, settings: &Settings) -> Result<(String, String)> {
    let text = match &settings.schema {
        Some(text) => text.clone(),
        None => {
            check_types(schema)?;
            let (namespace, name) = settings.record.rsplit_once('.').unwrap_or(("", &settings.record));
            let mut metadata = std::collections::HashMap::new();
            metadata.insert(AVRO_NAME_METADATA_KEY.to_owned(), name.to_owned());
            if !namespace.is_empty() {
                metadata.insert(AVRO_NAMESPACE_METADATA_KEY.to_owned(), namespace.to_owned());
            }
            let named = Schema::new_with_metadata(schema.fields().clone(), metadata);
            let schema =
                AvroSchema::try_from(&named).map_err(|error| unsupported_schema("avro", crate::reason(&error)))?;
            schema.json_string
        }
    };
    let parsed: Value = serde_json::from_str(&text)
        .map_err(|error| unsupported_schema("avro", format!("the schema is no JSON: {error}")))?;
    let name = parsed["name"].as_str().unwrap_or_default();
    if parsed["type"] != "record" || name.is_empty() {
        return Err(unsupported_schema("avro", "the schema is not a named Avro record"));
    }
    let full = match parsed["namespace"].as_str().filter(|space| !space.is_empty() && !name.contains('.')) {
        Some(namespace) => format!("{namespace}.{name}"),
        None => name.to_owned(),
    };
    Ok((full, text))
}

/// Encodes rows as Avro messages.
pub struct AvroEncoder {
    schema: SchemaRef,
    registry: Option<Registry>,
    record: String,
    text: String,
    /// The schema's id, once the registry has given it.
    id: Option<u32>,
    values: ValueEncoder,
}

/// Encodes the values of messages.
enum ValueEncoder {
    /// By the schema that follows from the columns. The library also writes the schema's id.
    Derived(Box<Encoder>),
    /// By `avro.schema`.
    Given(RowEncoder),
}

impl AvroEncoder {
    /// Makes an encoder for rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef, settings: &Settings) -> Result<Self> {
        let (record, text) = written(schema, settings)?;
        let values = match &settings.schema {
            Some(text) => ValueEncoder::Given(RowEncoder::new(schema, text)?),
            None => ValueEncoder::Derived(derived_encoder(schema, &text, None)?),
        };
        Ok(AvroEncoder {
            schema: Arc::clone(schema),
            registry: settings.registry.clone(),
            record,
            text,
            id: None,
            values,
        })
    }
}

/// Makes the library's encoder for columns `schema` and the Avro schema `text` that follows from them.
fn derived_encoder(schema: &Schema, text: &str, id: Option<u32>) -> Result<Box<Encoder>> {
    let metadata = [(SCHEMA_METADATA_KEY.to_owned(), text.to_owned())].into();
    let builder = WriterBuilder::new(Schema::new_with_metadata(schema.fields().clone(), metadata));
    let made = match id {
        Some(id) => builder.with_fingerprint_strategy(FingerprintStrategy::Id(id)).build_encoder::<AvroSoeFormat>(),
        None => builder.build_encoder::<AvroBinaryFormat>(),
    };
    made.map(Box::new).map_err(|error| unsupported_schema("avro", reason(&error)))
}

impl Encode for AvroEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        if let (None, Some(registry)) = (self.id, &self.registry) {
            let schema = RegisteredSchema { language: Language::Avro, text: self.text.clone(), references: Vec::new() };
            let id = registry.id_of(&self.record, &schema)?;
            if let ValueEncoder::Derived(encoder) = &mut self.values {
                *encoder = derived_encoder(&self.schema, &self.text, Some(id))?;
            }
            self.id = Some(id);
        }
        let rows = renamed(rows, &self.schema)?;
        match &mut self.values {
            ValueEncoder::Given(encoder) => encoder.encode(&rows, self.id.map(frame).as_slice().as_flattened()),
            ValueEncoder::Derived(encoder) => {
                encoder.encode(&rows).map_err(|error| Error::data(format!("format 'avro': {}", reason(&error))))?;
                let rows = encoder.flush();
                crate::records::array(rows.bytes().to_vec(), &rows.offsets()[1..])
            }
        }
    }
}
