//! JSON in Confluent's wire format: the id of a JSON Schema, then the text.
//!
//! Records are read by the table's columns, and are not validated against their schema. The schema of written records follows from the
//! columns, or is the newest one of the subject.

pub(crate) mod tags;
mod types;

pub(crate) use types::{columns_of, describes_changes};

use super::{JsonEncoder, Settings};
use crate::declared::{parts, with_names, with_parts};
use crate::messages::{decode_grouped, select};
use crate::records::RecordWriter;
use crate::schemas::{FRAME_BYTES, Language, RegisteredSchema, Registry, SchemaCache, frame, split_schema_id};
use crate::{BadRecord, Decode, Encode};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use highwater_core::batch::Batch;
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, Result};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use types::{Node, Nulls};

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
    columns: SchemaRef,
    /// The settings of `inner`, if it writes the columns as they are. Only then can it write with the subject's schema.
    settings: Option<Settings>,
    /// The schema's id, once the registry has given it.
    id: Option<u32>,
    /// The columns as the subject's schema has them, if that is used.
    adopted: Fields,
    records: RecordWriter,
}

impl FramedEncoder {
    /// Makes an encoder for the objects of `inner`, which have the fields `columns`.
    pub(crate) fn new(
        inner: Box<dyn Encode>,
        columns: &Schema,
        registry: Registry,
        settings: Option<Settings>,
    ) -> Self {
        let columns = with_names(columns);
        FramedEncoder {
            inner,
            registry,
            columns,
            settings,
            id: None,
            adopted: Fields::empty(),
            records: RecordWriter::default(),
        }
    }

    fn own_id(&self) -> Result<u32> {
        let mut schema = object_schema(self.columns.fields());
        schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
        schema["title"] = TITLE.into();
        let schema = RegisteredSchema::new(Language::Json, schema.to_string(), Vec::new());
        self.registry.id_of(TITLE, &schema)
    }

    /// Returns the id of the schema to write with, and switches to its names if it is not the table's own.
    fn choose_schema(&mut self) -> Result<u32> {
        let Some(settings) = &self.settings else { return self.own_id() };
        let own = || Ok((self.own_id()?, None));
        let adopt =
            |(id, schema): &(u32, Arc<RegisteredSchema>)| Ok((*id, Some(fit(&self.columns, schema, settings)?)));
        let (id, adopted) = self.registry.choose_writer(TITLE, own, adopt)?;
        if let Some((fields, encoder)) = adopted {
            (self.adopted, self.inner) = (fields, Box::new(encoder));
        }
        Ok(id)
    }
}

/// The `columns` as `schema` has them, and the encoder whose objects it allows.
fn fit(columns: &Schema, schema: &RegisteredSchema, settings: &Settings) -> Result<(Fields, JsonEncoder)> {
    if schema.language != Language::Json {
        return Err(Error::invalid("it is no JSON Schema").help("choose its 'format'"));
    }
    let mut nulls = Nulls::default();
    let row = Node::parse(schema)?.fit(&DataType::Struct(columns.fields().clone()), "", &mut nulls)?;
    let writes_nulls = match nulls {
        Nulls { omitted: Some(omitted), written: Some(written) } => {
            let error = format!("it requires null for \"{written}\", and does not allow it for \"{omitted}\"");
            return Err(Error::invalid(error).help("declare one of them NOT NULL"));
        }
        Nulls { omitted, written } => written.is_some() || (omitted.is_none() && settings.nulls),
    };
    let fields: Fields = parts(&row).into_iter().cloned().collect();
    let optional = Vec::from_iter(fields.iter().map(|field| nullable(field)));
    let settings = Settings { nulls: writes_nulls, iso_timestamps: true, ..settings.clone() };
    Ok((fields, JsonEncoder::new(&Arc::new(Schema::new(optional)), &settings)?))
}

fn nullable(field: &Field) -> Field {
    let data_type = match field.data_type() {
        DataType::Struct(fields) if !is_variant(field.data_type()) => {
            DataType::Struct(fields.iter().map(|own| nullable(own)).collect())
        }
        kind @ (DataType::List(_) | DataType::Map(..)) => {
            with_parts(kind, parts(kind).into_iter().map(|part| nullable(part).data_type().clone()).collect())
        }
        other => other.clone(),
    };
    Field::new(field.name(), data_type, true)
}

/// Refuses NULL in those of `columns`, and in the fields of their rows, whose `fields` need a value. `parent` has the enclosing rows.
fn check_required(columns: &[ArrayRef], fields: &Fields, parent: Option<&ArrayRef>) -> Result<()> {
    for (column, field) in columns.iter().zip(fields) {
        let is_missing = |row: usize| column.is_null(row) && parent.is_none_or(|parent| parent.is_valid(row));
        if !field.is_nullable() && column.null_count() > 0 && (0..column.len()).any(is_missing) {
            let error = Error::data(format!("format 'json': property \"{}\" is required, and is NULL", field.name()));
            return Err(error.help("use coalesce in the query"));
        }
        if let (Some(rows), DataType::Struct(inner)) = (column.as_struct_opt(), field.data_type()) {
            check_required(rows.columns(), inner, Some(column))?;
        }
    }
    Ok(())
}

impl Encode for FramedEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        let id = self.id.map_or_else(|| self.choose_schema(), Ok)?;
        self.id = Some(id);
        check_required(rows.columns(), &self.adopted, None)?;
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
            json!({ "type": "object", "additionalProperties": value_schema(parts(kind)[1]) })
        }
        _ => json!({ "type": "string" }),
    };
    if field.is_nullable() { json!({ "oneOf": [{ "type": "null" }, schema] }) } else { schema }
}
