//! Confluent's rules for client-side encryption, which only producers and consumers can apply. Highwater has no keys.
//!
//! A sink would write plain values where readers expect ciphertext, so it refuses a schema with such a rule. A source would take the
//! ciphertext for the value, so it refuses to read an encrypted field. The other fields of a record can be read.

use highwater_core::error::{Error, Result};
use serde_json::Value;

/// The rule types that encrypt tagged fields, and whole records.
const ENCRYPT_FIELDS: &str = "ENCRYPT";
const ENCRYPT_PAYLOAD: &str = "ENCRYPT_PAYLOAD";

/// The attribute of a field in Avro and JSON Schema that has its tags.
const TAGS: &str = "confluent:tags";

/// A rule by which producers encrypt the records of a schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionRule {
    pub(crate) name: String,
    pub(crate) is_of_payload: bool,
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
    pub(crate) fn encrypts<R>(&self, field: &TaggedField<R>) -> bool {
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
