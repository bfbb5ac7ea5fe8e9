//! Fails a source that reads a field which a rule of its schema encrypts, because it would take the ciphertext for the value.

use crate::avro::messages::self_contained;
use crate::avro::schema::{Type, TypeId, Types};
use crate::declared::same_name;
use crate::schemas::encryption::{EncryptionRule, TaggedField};
use crate::schemas::{Language, MAGIC, RegisteredSchema, Registry};
use crate::{BadRecord, Decode, json, protobuf};
use arrow::array::BinaryArray;
use arrow::datatypes::{DataType, Fields};
use highwater_core::batch::Batch;
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::HashSet;

/// Looks for the fields that a rule encrypts.
struct Search<'a, R> {
    rule: &'a EncryptionRule,
    fields_of: &'a dyn Fn(&R) -> Vec<TaggedField<R>>,
}

impl<R: Clone + PartialEq> Search<'_, R> {
    /// The name of an encrypted field of `records` that one of the `columns` reads.
    fn in_columns(&self, records: &[R], columns: &Fields) -> Option<String> {
        let fields = Vec::from_iter(records.iter().flat_map(self.fields_of));
        columns.iter().find_map(|column| {
            let is_read = |field: &&TaggedField<R>| field.names.iter().any(|name| same_name(name, column.name()));
            let row = row_in(column.data_type());
            if !fields.iter().any(|field| is_read(&field)) {
                // A ROW that is named after no field may stand for a branch of a union.
                return self.in_columns(records, row?);
            }
            fields.iter().filter(is_read).find_map(|field| match row {
                _ if self.rule.encrypts(field) => Some(field.names[0].clone()),
                Some(row) => self.in_columns(&field.records, row),
                None => self.anywhere_in(&field.records),
            })
        })
    }

    /// The name of an encrypted field at any depth of `records`, for a column that takes them whole.
    fn anywhere_in(&self, records: &[R]) -> Option<String> {
        let mut found = records.to_vec();
        let mut next = 0;
        while let Some(record) = found.get(next) {
            for field in (self.fields_of)(record) {
                if self.rule.encrypts(&field) {
                    return Some(field.names[0].clone());
                }
                let new = Vec::from_iter(field.records.into_iter().filter(|inner| !found.contains(inner)));
                found.extend(new);
            }
            next += 1;
        }
        None
    }
}

/// The fields of a ROW, or of the rows in an ARRAY.
fn row_in(data_type: &DataType) -> Option<&Fields> {
    match data_type {
        DataType::Struct(fields) if !is_variant(data_type) => Some(fields),
        DataType::List(item) => row_in(item.data_type()),
        _ => None,
    }
}

fn avro_records(types: &Types, id: TypeId) -> Vec<TypeId> {
    match types.get(id) {
        Type::Record(_) => vec![id],
        Type::Array(inner) | Type::Map(inner) => avro_records(types, *inner),
        Type::Union(branches) => branches.iter().flat_map(|branch| avro_records(types, *branch)).collect(),
        _ => Vec::new(),
    }
}

fn avro_fields(types: &Types, record: TypeId) -> Vec<TaggedField<TypeId>> {
    let Type::Record(fields) = types.get(record) else { return Vec::new() };
    let tagged = fields.iter().map(|field| TaggedField {
        names: [&field.name].into_iter().chain(&field.aliases).cloned().collect(),
        tags: field.tags.clone(),
        records: avro_records(types, field.kind),
    });
    tagged.collect()
}

/// The name of a field that `rule` encrypts and one of the `columns` reads, in a record with this `schema` and `body`.
///
/// A schema that cannot be parsed has none, because its records are bad anyway.
fn encrypted_field(rule: &EncryptionRule, schema: &RegisteredSchema, body: &[u8], columns: &Fields) -> Option<String> {
    match schema.language {
        Language::Avro => {
            let types = Types::parse(&self_contained(schema).ok()?).ok()?;
            let search = Search { rule, fields_of: &|record: &TypeId| avro_fields(&types, *record) };
            search.in_columns(&avro_records(&types, types.root()), columns)
        }
        Language::Protobuf => {
            let message = protobuf::inference::written_descriptor(schema, body).ok()?;
            Search { rule, fields_of: &protobuf::inference::tagged_fields }.in_columns(&[message], columns)
        }
        Language::Json => {
            let documents = json::schema::tags::Documents::parse(schema)?;
            let search = Search { rule, fields_of: &|object| documents.tagged_fields(object) };
            search.in_columns(&documents.root_objects(), columns)
        }
        Language::Other => None,
    }
}

/// Fails when it meets a record of which the table reads an encrypted field.
pub(crate) struct EncryptionCheck {
    inner: Box<dyn Decode>,
    registry: Registry,
    /// The fields that are read.
    columns: Fields,
    /// The ids of the schemas without a rule.
    plain: HashSet<u32>,
    /// The ids of other schemas, each with the index of a Protobuf message, of which no encrypted field is read.
    readable: HashSet<(u32, Vec<u8>)>,
}

impl EncryptionCheck {
    pub(crate) fn new(inner: Box<dyn Decode>, registry: Registry, columns: Fields) -> Self {
        EncryptionCheck { inner, registry, columns, plain: HashSet::new(), readable: HashSet::new() }
    }

    fn check(&mut self, id: u32, schema: &RegisteredSchema, body: &[u8]) -> Result<()> {
        let index = if schema.language == Language::Protobuf { protobuf::message_index(body) } else { &[] };
        let key = (id, index.to_vec());
        if self.readable.contains(&key) {
            return Ok(());
        }
        for rule in &schema.encryption {
            let refusal = |what: &str| {
                Error::invalid(format!("rule \"{}\" encrypts {what}, and Highwater cannot decrypt", rule.name))
                    .external()
            };
            if rule.is_of_payload {
                return Err(refusal("the whole record").help("let a client of Confluent decrypt it into another topic"));
            }
            if let Some(field) = encrypted_field(rule, schema, body, &self.columns) {
                return Err(refusal(&format!("field \"{field}\""))
                    .help("leave that field out of the table's columns, or select only other columns"));
            }
        }
        self.readable.insert(key);
        Ok(())
    }
}

impl Decode for EncryptionCheck {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.inner.prepare(records)?;
        // The records of a schema that cannot be fetched are bad, and it may be there for the next ones.
        let mut missing = HashSet::new();
        let mut last = None;
        for record in records.iter().flatten() {
            let [MAGIC, a, b, c, d, body @ ..] = record else { continue };
            let id = u32::from_be_bytes([*a, *b, *c, *d]);
            if last == Some(id) || self.plain.contains(&id) || missing.contains(&id) {
                last = Some(id);
                continue;
            }
            let place = |error: Error| error.within(format!("schema {id}"));
            match self.registry.schema(id) {
                Ok(Some(schema)) if schema.encryption.is_empty() => _ = self.plain.insert(id),
                Ok(Some(schema)) => {
                    self.check(id, &schema, body).map_err(place)?;
                    // In Protobuf the next record may be another message of the schema.
                    last = Some(id).filter(|_| schema.language != Language::Protobuf);
                }
                Err(error) if error.kind() != ErrorKind::Data => return Err(place(error)),
                _ => _ = missing.insert(id),
            }
        }
        Ok(())
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        self.inner.decode(records)
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.inner.decode_leniently(record)
    }
}
