//! Fuzz targets for messages with schemas, and for the schemas that a registry gives for them.

use crate::{Target, join, no_checksums, parts, rows};
use arrow::array::BinaryArray;
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::error::Result;
use highwater_format::bad_records::{Decoding, OnBad, decode_with_policy};
use highwater_format::schemas::{
    FRAME_BYTES, Guid, Language, RegisteredSchema, Registry, SchemaRegistry, SubjectNameStrategy, split_schema_id,
};
use highwater_format::{Format, avro_messages, json, protobuf};
use std::sync::{Arc, Mutex};

/// Avro messages. The first part is the schema that all of them name, the others are messages.
pub const AVRO: Target =
    Target { name: "avro_messages", seeds: || messages(avro), reseal: no_checksums, run: |bytes| decode(avro, bytes) };

/// Messages of Protocol Buffers, in the same parts.
pub const PROTOBUF: Target =
    Target { name: "protobuf", seeds: || messages(proto), reseal: no_checksums, run: |bytes| decode(proto, bytes) };

/// The same with the header of Glue's registry, in which a message is named by its rank.
pub const GLUE: Target =
    Target { name: "glue", seeds: || messages(in_glue), reseal: no_checksums, run: |bytes| decode(in_glue, bytes) };

/// A registry with one schema.
struct SingleSchemaRegistry(Mutex<Option<Arc<RegisteredSchema>>>);

/// Lets such a registry pass for Glue's.
struct AsGlue(Arc<dyn SchemaRegistry>);

impl SchemaRegistry for AsGlue {
    fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        self.0.schema(id)
    }

    fn id_of(&self, subject: &str, schema: &RegisteredSchema) -> Result<u32> {
        self.0.id_of(subject, schema)
    }

    fn is_glue(&self) -> bool {
        true
    }

    fn id_of_guid(&self, _: Guid) -> Result<Option<u32>> {
        Ok(Some(1))
    }

    fn guid_of(&self, _: u32) -> Option<Guid> {
        Some(Guid(1))
    }
}

impl SchemaRegistry for SingleSchemaRegistry {
    fn schema(&self, _: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        Ok(self.0.lock().ok().and_then(|schema| schema.clone()))
    }

    fn id_of(&self, _: &str, schema: &RegisteredSchema) -> Result<u32> {
        if let Ok(mut own) = self.0.lock() {
            own.get_or_insert_with(|| Arc::new(schema.clone()));
        }
        Ok(1)
    }
}

fn avro(registry: Option<Registry>) -> (Format, Language) {
    (Format::Avro(avro_messages::Settings { registry, ..avro_messages::Settings::default() }), Language::Avro)
}

fn proto(registry: Option<Registry>) -> (Format, Language) {
    (Format::Protobuf(protobuf::Settings { message: None, registry }), Language::Protobuf)
}

fn in_glue(registry: Option<Registry>) -> (Format, Language) {
    proto(registry.map(|registry| Registry { schemas: Arc::new(AsGlue(registry.schemas)), ..registry }))
}

/// A row with all columns, as JSON.
const TEXT: &str = "{\"word\":\"ab\",\"n\":1,\"small\":2,\"ratio\":0.5,\"ts\":\"2026-01-02 03:04:05\",\"yes\":true,\"bytes\":\"00ff\",\"tags\":[\"x\"]}";

type Kind = fn(Option<Registry>) -> (Format, Language);

/// The columns of messages.
fn schema() -> SchemaRef {
    let all = rows::schema(true);
    // columns that both formats support
    let columns = [0, 1, 2, 3, 5, 6, 7, 9].map(|column| {
        let field = all.field(column).clone();
        let list = field.data_type().is_nested();
        field.with_nullable(!list && column != 1)
    });
    Arc::new(Schema::new(columns.to_vec()))
}

fn with_registry(kind: Kind, text: Option<&str>) -> (Format, Arc<SingleSchemaRegistry>) {
    let (_, language) = kind(None);
    let known = text.map(|text| Arc::new(RegisteredSchema::new(language, text.to_owned(), Vec::new())));
    let one = Arc::new(SingleSchemaRegistry(Mutex::new(known)));
    let schemas: Arc<dyn SchemaRegistry> = Arc::clone(&one) as Arc<dyn SchemaRegistry>;
    let registry =
        Registry { schemas, naming: SubjectNameStrategy::RecordName, subject: None, topic: ("t".into(), "value") };
    (kind(Some(registry)).0, one)
}

fn messages(kind: Kind) -> Vec<Vec<u8>> {
    let (format, one) = with_registry(kind, None);
    // made from JSON, with lists without NULL, which both formats support
    let texts = ["{\"n\":7,\"tags\":[]}", TEXT, "{\"n\":-1,\"word\":\"\",\"tags\":[\"a\",\"\"]}", TEXT];
    let texts = BinaryArray::from_iter_values(texts.map(str::as_bytes));
    let all: Vec<usize> = (0..schema().fields().len()).collect();
    let json = Format::Json(json::Settings::default()).decoder(&schema(), &all);
    let given =
        json.map(|mut json| json.decode(&texts)).expect("JSON has all types").expect("it is JSON of these columns");
    let records = format
        .encoder(&schema())
        .and_then(|mut encoder| encoder.encode(&given))
        .expect("both formats have these types");
    let text = one.schema(1).ok().flatten().map(|schema| schema.text.clone()).unwrap_or_default();
    let all = [text.into_bytes()].into_iter().chain(records.iter().flatten().map(<[u8]>::to_vec));
    vec![join(all)]
}

fn decode(kind: Kind, bytes: &[u8]) -> bool {
    let parts = parts(bytes);
    let Some((text, messages)) = parts.split_first() else { return false };
    let mut taken = read(&with_registry(kind, Some(&String::from_utf8_lossy(text))).0, messages);
    // the same messages without their header, decoded by the table's schema
    let bare: Vec<&[u8]> =
        messages.iter().filter_map(|message| split_schema_id(message).ok()).map(|(_, rest)| rest).collect();
    debug_assert!(bare.iter().zip(messages).all(|(bare, _)| bare.len() + FRAME_BYTES <= bytes.len()));
    taken |= read(&kind(None).0, &bare);
    taken
}

fn read(format: &Format, messages: &[&[u8]]) -> bool {
    let schema = schema();
    let records = BinaryArray::from_iter(messages.iter().map(|message| Some(*message)).chain([None]));
    let records = records.slice(0, messages.len());
    let mut taken = true;
    let all: Vec<usize> = (0..schema.fields().len()).collect();
    for columns in [&all[..], &all[..1], &[]] {
        let Ok(mut decoder) = format.decoder(&schema, columns) else { return false };
        if decoder.prepare(&records).is_err() {
            return false;
        }
        taken &= decoder.decode(&records).is_ok();
        let _ = decode_with_policy(Decoding { decoder: decoder.as_mut(), records: &records }, OnBad::LeaveOut);
    }
    taken
}
