//! JSON in Confluent's wire format: the id of a JSON Schema, then the text.
//!
//! Records are read by the table's columns, and are not validated against their schema. The schema of written records follows from the
//! columns.

use crate::declared::with_names;
use crate::messages::{decode_grouped, select};
use crate::records::RecordWriter;
use crate::schemas::{FRAME_BYTES, Language, RegisteredSchema, Registry, SchemaCache, frame, split_schema_id};
use crate::{BadRecord, Decode, Encode};
use arrow::array::{Array, BinaryArray};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use highwater_core::batch::Batch;
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, Result};
use serde_json::{Map, Value, json};

/// The title of a written schema, which some strategies name the subject after.
const TITLE: &str = "record";

/// Decodes JSON objects that follow a schema id.
pub(crate) struct FramedDecoder {
    inner: Box<dyn Decode>,
    registry: Registry,
    schema: SchemaRef,
    known: SchemaCache<()>,
}

impl FramedDecoder {
    /// Makes a decoder that leaves the text to `inner`.
    pub(crate) fn new(mut inner: Box<dyn Decode>, registry: Registry) -> Result<Self> {
        let schema = inner.decode(&BinaryArray::new_null(0)).map_err(|bad| Error::internal(bad.reason))?.schema();
        Ok(FramedDecoder { inner, registry, schema, known: SchemaCache::default() })
    }
}

impl Decode for FramedDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.known.fetch(records, &self.registry, Language::Json, |_, _| Ok(()))
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        decode_grouped(records, 0..records.len(), &self.schema, true, |id, members| {
            self.known.get(id).map_err(|reason| BadRecord { index: 0, reason })?;
            self.inner.decode(&select(records, members, FRAME_BYTES))
        })
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.inner.decode_leniently(split_schema_id(record).ok()?.1)
    }
}

/// Writes the id of a schema before the JSON of another encoder.
pub(crate) struct FramedEncoder {
    inner: Box<dyn Encode>,
    registry: Registry,
    schema: RegisteredSchema,
    /// The schema's id, once the registry has given it.
    id: Option<u32>,
    records: RecordWriter,
}

impl FramedEncoder {
    /// Makes an encoder for the objects of `inner`, which have the fields `columns`.
    pub(crate) fn new(inner: Box<dyn Encode>, columns: &Schema, registry: Registry) -> Self {
        let mut schema = object_schema(with_names(columns).fields());
        schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
        schema["title"] = TITLE.into();
        let schema = RegisteredSchema { language: Language::Json, text: schema.to_string(), references: Vec::new() };
        FramedEncoder { inner, registry, schema, id: None, records: RecordWriter::default() }
    }
}

impl Encode for FramedEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        let id = self.id.map_or_else(|| self.registry.id_of(TITLE, &self.schema), Ok)?;
        self.id = Some(id);
        let objects = self.inner.encode(rows)?;
        let frame = frame(id);
        self.records.write(rows.num_rows(), |row, record| {
            record.extend_from_slice(&frame);
            record.extend_from_slice(objects.value(row));
            Ok(())
        })
    }
}

/// The schema allows no other fields: only then is one with a further column backward compatible.
fn object_schema(fields: &Fields) -> Value {
    let properties: Map<_, _> = fields.iter().map(|field| (field.name().clone(), value_schema(field))).collect();
    let required: Vec<_> = fields.iter().filter(|field| !field.is_nullable()).map(|field| field.name()).collect();
    json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false })
}

fn value_schema(field: &Field) -> Value {
    let schema = match field.data_type() {
        DataType::Null => return json!({ "type": "null" }),
        kind if is_variant(kind) => return json!({}),
        DataType::Boolean => json!({ "type": "boolean" }),
        kind if kind.is_integer() => json!({ "type": "integer" }),
        kind if kind.is_floating() => {
            json!({ "oneOf": [{ "type": "number" }, { "type": "string", "enum": ["NaN", "Infinity", "-Infinity"] }] })
        }
        kind if kind.is_numeric() => json!({ "type": "number" }),
        DataType::List(item) => json!({ "type": "array", "items": value_schema(item) }),
        DataType::Struct(fields) => object_schema(fields),
        kind @ DataType::Map(..) => {
            json!({ "type": "object", "additionalProperties": value_schema(crate::declared::parts(kind)[1]) })
        }
        _ => json!({ "type": "string" }),
    };
    if field.is_nullable() { json!({ "oneOf": [{ "type": "null" }, schema] }) } else { schema }
}
