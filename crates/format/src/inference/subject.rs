//! The columns that a schema registry gives a topic: those of the newest version of its subject, whoever has written last.

use super::connect::is_avro_change;
use super::growth::{Growth, merged};
use crate::avro::messages::{reads_records_of, self_contained};
use crate::avro::scalars::wrap_in_record;
use crate::avro::schema::Types;
use crate::field_identity::as_read;
use crate::glue::Translator;
use crate::schemas::{Language, RegisteredSchema, Registry, frame, split_guid, split_schema_id};
use crate::{avro, json, protobuf};
use arrow::datatypes::{DataType, Field, Fields};
use highwater_core::error::{Error, ErrorKind, Result};
use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const VARIABLE_SCALE_DECIMAL: &str = "VariableScaleDecimal";

/// The column of a key that has no fields.
pub const KEY_COLUMN: &str = "_key";

/// The columns of a record with this `schema`. `body` is the record after its schema id.
///
/// # Errors
/// If the schema is in an unknown language, or describes no record.
pub fn registered_columns(schema: &RegisteredSchema, body: &[u8]) -> Result<Fields> {
    written_type(schema, body).map(|(_, columns)| columns)
}

/// The name and the columns of the type of a record with this `schema`.
fn written_type(schema: &RegisteredSchema, body: &[u8]) -> Result<(String, Fields)> {
    match schema.language {
        Language::Avro => {
            let text = self_contained(schema)?;
            let name = Types::parse(&text).ok().and_then(|types| types.record_name().map(str::to_owned));
            let is_change = is_avro_change(&text);
            let columns = avro::inference::columns_of(&text, is_change, true)?;
            let columns = if is_change && text.contains(VARIABLE_SCALE_DECIMAL) {
                with_variable_decimals(&columns)
            } else {
                columns
            };
            Ok((name.unwrap_or_default(), columns))
        }
        Language::Protobuf => protobuf::inference::written_message(schema, body),
        Language::Json => Ok((String::new(), json::schema::columns_of(schema)?)),
        Language::Other => Err(Error::invalid("the schema is not in Avro, Protobuf or JSON Schema")),
    }
}

/// `columns` with a DECIMAL for each record in which Debezium sends a number without a fixed scale, as in `debezium-json`.
fn with_variable_decimals(columns: &Fields) -> Fields {
    let record =
        [("scale", DataType::Int32), ("value", DataType::Binary)].map(|(name, kind)| Field::new(name, kind, true));
    let record = DataType::Struct(record.into_iter().collect());
    let retyped = |column: &Field| match *column.data_type() == record {
        true => column.clone().with_data_type(DataType::Decimal128(38, 18)),
        false => column.clone(),
    };
    columns.iter().map(|column| retyped(column)).collect()
}

/// The columns that `schema` has for records of the type `record`, or for its first type if that is empty.
fn columns_for(schema: &RegisteredSchema, record: &str) -> Result<Option<Fields>> {
    match schema.language {
        Language::Protobuf => protobuf::inference::named_message(schema, record),
        Language::Avro if !reads_records_of(schema, record) => Ok(None),
        _ => registered_columns(schema, &[]).map(Some),
    }
}

/// What the registry says about the records of a topic.
#[derive(Debug, Default)]
pub struct Subject {
    /// The id of the reader schema, unless several types of records have different ones, or the registry has no subject for them.
    pub id: Option<u32>,
    /// The language of the schemas.
    pub language: Option<Language>,
    /// True if the records are Debezium's change events. The fields are then those of their rows.
    pub is_of_changes: bool,
    /// The fields of the reader schemas. There are none if the registry knows neither the subject nor a record's schema.
    pub columns: Fields,
    /// The fields of the records' own schemas, under the names that they are read by.
    pub written: Vec<Fields>,
}

impl Subject {
    /// Asks `registry` about its topic, which has these `records`. Damaged ones are ignored.
    ///
    /// # Errors
    /// If the registry does not answer, or the subject's schema describes no record.
    pub fn find(registry: &Registry, records: &[impl AsRef<[u8]>]) -> Result<Subject> {
        let mut subject = Subject::default();
        let mut types = subject.written_types(registry, &with_ids(registry, records)?)?;
        if types.is_empty() {
            types.insert(String::new(), Vec::new());
        }
        let mut ids = BTreeSet::new();
        for (record, versions) in &types {
            let newest = registry.newest(record)?;
            if let Some((_, schema)) = newest.as_ref().filter(|_| subject.language.is_none()) {
                subject.note(schema);
            }
            let columns = newest
                .as_ref()
                .map(|(_, schema)| columns_for(&as_record(schema, registry), record))
                .transpose()?
                .flatten();
            ids.insert(newest.filter(|_| columns.is_some()).map(|(id, _)| id));
            let Some(reader) = columns.as_ref().or(versions.last()) else { continue };
            subject.written.extend(versions.iter().map(|written| as_read(written, reader)));
            subject.columns = merged(&subject.columns, reader, Growth::BySchema);
        }
        subject.id = ids.pop_first().flatten().filter(|_| ids.is_empty());
        Ok(subject)
    }

    fn note(&mut self, schema: &RegisteredSchema) {
        self.language = Some(schema.language);
        self.is_of_changes = match schema.language {
            Language::Avro => self_contained(schema).is_ok_and(|text| is_avro_change(&text)),
            Language::Json => json::schema::describes_changes(schema),
            Language::Protobuf | Language::Other => false,
        };
    }

    /// The versions of each type among `records`, in the order of their ids.
    fn written_types(&mut self, registry: &Registry, records: &[Cow<[u8]>]) -> Result<BTreeMap<String, Vec<Fields>>> {
        let mut schemas = BTreeMap::new();
        let mut bodies = BTreeMap::new();
        for (id, body) in records.iter().filter_map(|record| split_schema_id(record).ok()) {
            if let Entry::Vacant(entry) = schemas.entry(id) {
                entry.insert(unless_damaged(registry.schema(id))?).iter().for_each(|schema| self.note(schema));
            }
            let Some(schema) = &schemas[&id] else { continue };
            let index = if schema.language == Language::Protobuf { protobuf::message_index(body) } else { &[] };
            bodies.entry((id, index)).or_insert_with(|| (Arc::clone(schema), body));
        }
        let mut types: BTreeMap<String, Vec<Fields>> = BTreeMap::new();
        for (record, columns) in
            bodies.values().filter_map(|(schema, body)| written_type(&as_record(schema, registry), body).ok())
        {
            types.entry(record).or_default().push(columns);
        }
        Ok(types)
    }
}

/// `schema`, or a record of it if it is that of a key in Avro which has no fields.
fn as_record(schema: &RegisteredSchema, registry: &Registry) -> RegisteredSchema {
    let is_avro_key = schema.language == Language::Avro && registry.topic.1 == "key";
    let wrapped = is_avro_key.then(|| wrap_in_record(&schema.text, KEY_COLUMN)).flatten();
    RegisteredSchema { text: wrapped.unwrap_or_else(|| schema.text.clone()), ..schema.clone() }
}

/// `records` with ids in place of GUIDs.
fn with_ids<'a>(registry: &Registry, records: &'a [impl AsRef<[u8]>]) -> Result<Vec<Cow<'a, [u8]>>> {
    let mut translator = Translator::new(registry.clone());
    let mut translated = Vec::new();
    for record in records.iter().map(AsRef::as_ref) {
        if registry.schemas.is_glue() {
            translator.prepare(record)?;
            translated.extend(translator.translate(record).ok().map(Cow::Owned));
        } else if let Some((guid, body)) = split_guid(record) {
            let id = unless_damaged(registry.schemas.id_of_guid(guid))?;
            translated.extend(id.map(|id| Cow::Owned([&frame(id), body].concat())));
        } else {
            translated.push(Cow::Borrowed(record));
        }
    }
    Ok(translated)
}

fn unless_damaged<T>(found: Result<Option<T>>) -> Result<Option<T>> {
    match found {
        Err(error) if error.kind() == ErrorKind::Data => Ok(None),
        found => found,
    }
}
