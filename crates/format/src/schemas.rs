//! Schemas of messages, and the prefix with which a message names its schema.
//!
//! In Confluent's wire format a message is a zero byte, the id of its schema as a big-endian `u32`, and the encoded value. A registry has
//! the schemas by id. It is queried before records are decoded, so that decoding itself never waits. A byte 1 and a [`Guid`] may stand in
//! place of the zero byte and the id.

pub mod encryption;
pub(crate) mod guids;
pub(crate) mod readers;

use crate::column_mapping::with_advice;
use crate::conversion::scalar::format_uuid;
use arrow::array::BinaryArray;
use encryption::EncryptionRule;
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

/// The first byte of a prefix with an id, and of one with a GUID.
pub(crate) const MAGIC: u8 = 0;
const GUID_MAGIC: u8 = 1;

/// Length of the prefix, in bytes.
pub const FRAME_BYTES: usize = 5;

/// The language of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Language {
    /// Avro's JSON.
    Avro,
    /// A `.proto` file.
    Protobuf,
    /// JSON Schema.
    Json,
    /// Anything else.
    Other,
}

/// A schema in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredSchema {
    /// The language of the text.
    pub language: Language,
    /// The text.
    pub text: String,
    /// The texts that it refers to, directly or indirectly, with the names that it uses for them.
    pub references: Vec<(String, String)>,
    /// The rules by which producers encrypt its records.
    pub encryption: Vec<EncryptionRule>,
}

impl RegisteredSchema {
    /// A schema without rules.
    pub fn new(language: Language, text: String, references: Vec<(String, String)>) -> Self {
        RegisteredSchema { language, text, references, encryption: Vec::new() }
    }
}

/// A version of a subject, and its id.
pub type Version = (u32, Arc<RegisteredSchema>);

/// The name of a schema in all contexts and registries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Guid(pub u128);

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_uuid(self.0))
    }
}

/// A schema registry: schemas by id.
pub trait SchemaRegistry: Send + Sync {
    /// Returns the schema with this id; None if the registry has none. May block until the registry answers.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if the registry does not answer.
    fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>>;
    /// As [`SchemaRegistry::schema`], in the context that has `subject`: each context of a registry counts its own ids.
    fn schema_of_subject(&self, id: u32, _subject: &str) -> Result<Option<Arc<RegisteredSchema>>> {
        self.schema(id)
    }
    /// Returns an id by which this object finds the schema with `guid`; None if the registry has none. Errors as in
    /// [`SchemaRegistry::schema`].
    fn id_of_guid(&self, _guid: Guid) -> Result<Option<u32>> {
        Ok(None)
    }
    /// Returns the id of `schema` under `subject`. May register it, and block until the registry answers.
    ///
    /// # Errors
    /// If the schema is not registered and may not be, or is incompatible with earlier ones of the subject.
    fn id_of(&self, subject: &str, schema: &RegisteredSchema) -> Result<u32>;
    /// Returns the version of `subject` that has `age` newer ones, with its id; None if there is no such version. It is the same in each
    /// call. Errors as in [`SchemaRegistry::schema`].
    fn version(&self, _subject: &str, _age: usize) -> Result<Option<Version>> {
        Ok(None)
    }
    /// True if the table names the only [version](SchemaRegistry::version) that it reads and writes with.
    fn is_pinned(&self) -> bool {
        false
    }
    /// True if messages have the wire format of AWS Glue, which names each schema by a GUID.
    fn is_glue(&self) -> bool {
        false
    }
    /// The GUID for which this object has given out `id`.
    fn guid_of(&self, _id: u32) -> Option<Guid> {
        None
    }
    /// True if [`SchemaRegistry::id_of`] registers a missing schema.
    fn registers(&self) -> bool {
        false
    }
    /// The registry in words.
    fn describe(&self) -> String {
        "the schema registry".to_owned()
    }
    /// Fails unless the registry answers, and accepts this client. Changes nothing.
    fn check_login(&self) -> Result<()> {
        Ok(())
    }
}

/// The strategy for naming a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectNameStrategy {
    /// By the topic and the part of its records: `orders-value`.
    TopicName,
    /// By the record type: `com.example.Order`.
    RecordName,
    /// By topic and record type: `orders-com.example.Order`.
    TopicRecordName,
}

/// The registry for the messages of one table, and how its subjects are named.
#[derive(Clone)]
pub struct Registry {
    /// The registry.
    pub schemas: Arc<dyn SchemaRegistry>,
    /// The strategy for naming subjects.
    pub naming: SubjectNameStrategy,
    /// The subject, if the table sets it.
    pub subject: Option<String>,
    /// The topic, and the part of its records that has the messages: `key` or `value`.
    pub topic: (String, &'static str),
}

impl Registry {
    /// The subject of messages of type `record`.
    pub fn subject_of(&self, record: &str) -> String {
        let (topic, part) = &self.topic;
        match (&self.subject, self.naming) {
            (Some(subject), _) => subject.clone(),
            // as Amazon's serializers name it
            (None, SubjectNameStrategy::TopicName) if *part == "value" && self.schemas.is_glue() => topic.clone(),
            (None, SubjectNameStrategy::TopicName) => format!("{topic}-{part}"),
            (None, SubjectNameStrategy::RecordName) => record.to_owned(),
            (None, SubjectNameStrategy::TopicRecordName) => format!("{topic}-{record}"),
        }
    }

    /// Returns the schema with this id in the context of the table's subject. See [`SchemaRegistry::schema`].
    pub fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        // other strategies need the name of the record, which is in the schema
        if self.subject.is_some() || (self.naming == SubjectNameStrategy::TopicName && !self.topic.0.is_empty()) {
            return self.schemas.schema_of_subject(id, &self.subject_of(""));
        }
        self.schemas.schema(id)
    }

    /// The subject that has the schemas of messages of type `record`, if there is one. Producers may follow another strategy than the table.
    pub(crate) fn find_subject(&self, record: &str) -> Result<Option<String>> {
        use SubjectNameStrategy::*;
        for naming in [self.naming, TopicRecordName, RecordName] {
            let lacks_part =
                (naming != RecordName && self.topic.0.is_empty()) || (naming != TopicName && record.is_empty());
            if lacks_part && self.subject.is_none() && !self.schemas.is_pinned() {
                continue;
            }
            let subject = Registry { naming, ..self.clone() }.subject_of(record);
            if self.schemas.version(&subject, 0)?.is_some() {
                return Ok(Some(subject));
            }
        }
        Ok(None)
    }

    /// The newest schema for messages of type `record`, which is empty if it is not known.
    pub fn newest(&self, record: &str) -> Result<Option<Version>> {
        self.find_subject(record)?.map_or(Ok(None), |subject| self.schemas.version(&subject, 0))
    }

    /// Chooses how messages of type `record` are written: with the table's `own` schema if the registry has or takes that, and else
    /// with the newest one of the subject, which `adopt` fits the table's columns to.
    pub(crate) fn choose_writer<T>(
        &self,
        record: &str,
        own: impl FnOnce() -> Result<T>,
        adopt: impl FnOnce(&Version) -> Result<T>,
    ) -> Result<T> {
        let refusal = match (!self.schemas.is_pinned()).then(own) {
            Some(Err(error)) if error.kind() == ErrorKind::Invalid => error,
            Some(result) => return result,
            None => Error::invalid("the registry has no schema with the table's 'schema.registry.id'").external(),
        };
        let subject = self.subject_of(record);
        let Some(version) = self.schemas.version(&subject, 0)? else { return Err(refusal) };
        EncryptionRule::refuse_writing(
            &version.1.encryption,
            &format!("schema {} of subject \"{subject}\"", version.0),
        )?;
        adopt(&version).map_err(|misfit| {
            let error = Error::invalid(format!("{refusal}, and its columns do not fit schema {}: {misfit}", version.0));
            let remedies =
                [misfit.advice().or(Some("declare the columns as that schema has its fields")), refusal.advice()];
            error.external().help(Vec::from_iter(remedies.into_iter().flatten()).join("; or "))
        })
    }

    /// Returns the id of `schema`, with which messages of type `record` are written.
    pub fn id_of(&self, record: &str, schema: &RegisteredSchema) -> Result<u32> {
        let subject = self.subject_of(record);
        self.schemas.id_of(&subject, schema).map_err(|error| error.within(format!("subject \"{subject}\"")))
    }
}

impl PartialEq for Registry {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.schemas, &other.schemas)
            && (self.naming, &self.subject, &self.topic) == (other.naming, &other.subject, &other.topic)
    }
}

impl Eq for Registry {}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("naming", &self.naming).field("subject", &self.subject).finish_non_exhaustive()
    }
}

/// Splits a message in Confluent's wire format into the id of its schema and the rest.
pub fn split_schema_id(message: &[u8]) -> Result<(u32, &[u8]), String> {
    match message.split_first_chunk::<FRAME_BYTES>() {
        Some(([MAGIC, id @ ..], rest)) => Ok((u32::from_be_bytes(*id), rest)),
        Some(_) => Err("the record does not begin with a schema id (a zero byte and 4 bytes)".into()),
        None => Err(format!("{} bytes are too few for a schema id", message.len())),
    }
}

/// Splits a message into the GUID of its schema and the rest; None if it does not begin with one.
pub fn split_guid(message: &[u8]) -> Option<(Guid, &[u8])> {
    let (guid, rest) = message.strip_prefix(&[GUID_MAGIC])?.split_first_chunk()?;
    Some((Guid(u128::from_be_bytes(*guid)), rest))
}

/// The JSON in `message`, which may begin with the id or the GUID of its schema.
pub fn without_schema_id(message: &[u8]) -> &[u8] {
    match message {
        [MAGIC, _, _, _, _, rest @ ..] => rest,
        _ if let Some((_, false, value)) = split_glue_header(message) => value,
        _ => split_guid(message).map_or(message, |(_, rest)| rest),
    }
}

/// The first byte of a message in Glue's wire format, and the two that may follow it.
const GLUE_MAGIC: u8 = 3;
const GLUE_PLAIN: u8 = 0;
const GLUE_ZLIB: u8 = 5;

/// The schema of `message`, whether it is compressed, and its value. None if it is not in Glue's wire format.
pub(crate) fn split_glue_header(message: &[u8]) -> Option<(Guid, bool, &[u8])> {
    let [GLUE_MAGIC, compression @ (GLUE_PLAIN | GLUE_ZLIB), rest @ ..] = message else { return None };
    let (guid, value) = rest.split_first_chunk()?;
    Some((Guid(u128::from_be_bytes(*guid)), *compression == GLUE_ZLIB, value))
}

/// The prefix of an uncompressed message in Glue's wire format.
pub(crate) fn glue_header(guid: Guid) -> Vec<u8> {
    [&[GLUE_MAGIC, GLUE_PLAIN][..], &guid.0.to_be_bytes()].concat()
}

/// The prefix of a message with this schema id.
pub fn frame(id: u32) -> [u8; FRAME_BYTES] {
    let [a, b, c, d] = id.to_be_bytes();
    [MAGIC, a, b, c, d]
}

/// Objects made from schemas, such as decoders, by schema id.
pub(crate) struct SchemaCache<T> {
    /// The object for each schema, or the reason why the schema cannot be used, which is permanent.
    made: HashMap<u32, Result<T, String>>,
    /// The reason why a schema could not be fetched. It is requested again with the next records, because it may be registered by then.
    missing: HashMap<u32, String>,
}

impl<T> Default for SchemaCache<T> {
    fn default() -> Self {
        SchemaCache { made: HashMap::new(), missing: HashMap::new() }
    }
}

impl<T> SchemaCache<T> {
    /// Fetches the schemas of `records` that are not known yet from `registry`, and calls `make` for each. They must be in `language`.
    pub(crate) fn fetch(
        &mut self,
        records: &BinaryArray,
        registry: &Registry,
        language: Language,
        make: impl Fn(u32, &RegisteredSchema) -> Result<T>,
    ) -> Result<()> {
        self.missing.clear();
        let mut last = None;
        for record in records.iter().flatten() {
            let Ok((id, _)) = split_schema_id(record) else { continue };
            if last == Some(id) || self.made.contains_key(&id) || self.missing.contains_key(&id) {
                last = Some(id);
                continue;
            }
            let found = match registry.schema(id) {
                Ok(Some(found)) => found,
                Ok(None) => {
                    self.missing.insert(id, format!("the registry has no schema {id}"));
                    continue;
                }
                Err(error) if error.kind() == ErrorKind::Data => {
                    self.missing.insert(id, format!("schema {id}: {error}"));
                    continue;
                }
                Err(error) => return Err(error.within(format!("schema {id}"))),
            };
            let made = match (found.language == language).then(|| make(id, &found)) {
                Some(Err(error)) if error.kind() == ErrorKind::Unavailable => return Err(error),
                Some(made) => made.map_err(|error| format!("schema {id}: {}", with_advice(error))),
                None => Err(format!("schema {id} is not in {language:?}")),
            };
            self.made.insert(id, made);
        }
        Ok(())
    }

    /// The object for schema `id`, or the reason why there is none.
    pub(crate) fn get(&mut self, id: u32) -> Result<&mut T, String> {
        match self.made.get_mut(&id) {
            Some(Ok(made)) => Ok(made),
            Some(Err(reason)) => Err(reason.clone()),
            None => Err(self.missing.get(&id).cloned().unwrap_or_else(|| format!("schema {id} is not known"))),
        }
    }

    /// Sets the object for schema `id` without asking a registry. Messages without an id use 0.
    pub(crate) fn set(&mut self, id: u32, made: T) {
        self.made.insert(id, Ok(made));
    }
}

/// The error for columns or a schema that the format cannot read or write.
pub(crate) fn unsupported_schema(format: &str, reason: impl fmt::Display) -> Error {
    Error::invalid(format!("format '{format}': {reason}"))
}
