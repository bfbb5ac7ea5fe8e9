//! Confluent's rules for client-side encryption, which only producers and consumers can apply. Highwater has no keys.
//!
//! A sink would write plain values where readers expect ciphertext, so it refuses a schema with such a rule. A source would take the
//! ciphertext for the value, so it refuses to read an encrypted field. The other fields of a record can be read.

use super::{Language, MAGIC, RegisteredSchema, Registry};
use crate::avro::messages::self_contained;
use crate::avro::schema::{Type, TypeId, Types};
use crate::declared::same_name;
use crate::{BadRecord, Decode, json, protobuf};
use arrow::array::BinaryArray;
use arrow::datatypes::{DataType, Fields};
use highwater_core::batch::Batch;
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, ErrorKind, Result};
use serde_json::Value;
use std::collections::HashSet;

/// The rule types that encrypt tagged fields, and whole records.
const ENCRYPT_FIELDS: &str = "ENCRYPT";
const ENCRYPT_PAYLOAD: &str = "ENCRYPT_PAYLOAD";

/// The attribute of a field in Avro and JSON Schema that has its tags.
const TAGS: &str = "confluent:tags";

/// A rule by which producers encrypt the records of a schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionRule {
    name: String,
    is_of_payload: bool,
    /// The tags of the encrypted fields. A rule without tags applies to all fields.
    tags: Vec<String>,
    /// The paths of the fields that have one of these tags in the schema's metadata, such as `User.ssn` or `**.ssn`.
    paths: Vec<String>,
}

impl EncryptionRule {
    /// The enabled rules of a `schema` as Confluent's registry returns it.
    pub fn all_of(schema: &Value) -> Vec<EncryptionRule> {
        let lists = schema["ruleSet"].as_object().into_iter().flat_map(|lists| lists.values());
        let rules = lists.filter_map(Value::as_array).flatten().filter(|rule| rule["disabled"] != true);
        let read = |rule: &Value| {
            let kind = rule["type"].as_str().filter(|kind| [ENCRYPT_FIELDS, ENCRYPT_PAYLOAD].contains(kind))?;
            let tags = texts(&rule["tags"]);
            let tagged = schema["metadata"]["tags"].as_object().into_iter().flatten();
            let tagged = tagged.filter(|(_, own)| texts(own).iter().any(|tag| tags.contains(tag)));
            Some(EncryptionRule {
                name: rule["name"].as_str().unwrap_or(kind).to_owned(),
                is_of_payload: kind == ENCRYPT_PAYLOAD,
                paths: tagged.map(|(path, _)| path.clone()).collect(),
                tags,
            })
        };
        rules.filter_map(read).collect()
    }

    /// Fails if there are `rules`. They are those of the `schema` that a sink would write with, which is given in words.
    pub fn refuse_writing(rules: &[EncryptionRule], schema: &str) -> Result<()> {
        let Some(EncryptionRule { name, .. }) = rules.first() else { return Ok(()) };
        let error = format!("{schema} has the encryption rule \"{name}\", and Highwater would write plain values");
        Err(Error::invalid(error).external().help(
            "write to a topic whose subject has no such rule, and let a client of Confluent encrypt the records; \
             or name a version without the rule in 'schema.registry.id'",
        ))
    }

    /// Only the last part of a path is compared, so fields of the same name in other records count as encrypted, too.
    fn encrypts<R>(&self, field: &TaggedField<R>) -> bool {
        let is_named = |path: &String| {
            let last = path.rsplit('.').next().unwrap_or_default();
            last.contains(['*', '?']) || last == field.names[0]
        };
        self.tags.is_empty() || field.tags.iter().any(|tag| self.tags.contains(tag)) || self.paths.iter().any(is_named)
    }
}

/// A field of a record, in any schema language. `R` identifies a record type there.
pub(crate) struct TaggedField<R> {
    /// Its name, and then its aliases.
    pub names: Vec<String>,
    pub tags: Vec<String>,
    /// The record types among its values.
    pub records: Vec<R>,
}

/// The tags of `field`, which is a part of an Avro schema or a JSON Schema.
pub(crate) fn tags_of(field: &Value) -> Vec<String> {
    texts(&field[TAGS])
}

fn texts(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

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
