//! Avro values that are not records, such as the key `"string"`: each is the value of a table's only column.
//!
//! A record of one field has the same bytes as that field. So the format gets such a record as the schema, and the registry the original.

use crate::avro::messages::Settings;
use crate::declared::DeclaredField;
use crate::schemas::{Guid, Language, RegisteredSchema, SchemaRegistry, Version};
use arrow::datatypes::Schema;
use highwater_core::error::{Error, Result};
use serde_json::{Value, json};
use std::sync::Arc;

/// `settings` for a table with `columns`. If there is only one, schemas that are not records become records of it.
pub(crate) fn with_scalars(settings: &Settings, columns: &Schema) -> Result<Settings> {
    let mut settings = settings.clone();
    let [column] = columns.fields().as_ref() else { return Ok(settings) };
    let column = DeclaredField::of(column).name;
    let mut given = None;
    if let Some(schema) = &mut settings.schema
        && let Some(record) = wrap_in_record(schema, &column)
    {
        check_framing(schema, settings.registry.is_some()).map_err(Error::invalid)?;
        given = Some(std::mem::replace(schema, record));
    }
    if let Some(registry) = &mut settings.registry {
        registry.schemas = Arc::new(ScalarRegistry { inner: Arc::clone(&registry.schemas), column, given });
    }
    Ok(settings)
}

/// The schema of a record whose only field `column` has the type `schema`; None if `schema` is a record or may be one.
pub(crate) fn wrap_in_record(schema: &str, column: &str) -> Option<String> {
    let schema: Value = serde_json::from_str(schema).ok().filter(is_scalar)?;
    Some(
        json!({ "type": "record", "name": "ScalarRecord", "fields": [{ "name": column, "type": schema }] }).to_string(),
    )
}

fn is_scalar(schema: &Value) -> bool {
    const TYPES: [&str; 12] =
        ["null", "boolean", "int", "long", "float", "double", "bytes", "string", "enum", "fixed", "array", "map"];
    match schema {
        Value::String(name) => TYPES.contains(&name.as_str()),
        Value::Array(branches) => branches.iter().all(is_scalar),
        Value::Object(_) => is_scalar(&schema["type"]),
        _ => false,
    }
}

/// Refuses the schema `bytes` in Confluent's wire format, which has such a value without its length, unlike a field.
fn check_framing(schema: &str, is_framed: bool) -> Result<(), &'static str> {
    let schema: Value = serde_json::from_str(schema).unwrap_or_default();
    if is_framed && (schema == "bytes" || schema["type"] == "bytes") {
        return Err("the Avro schema \"bytes\" is not supported with a registry: use format 'raw'");
    }
    Ok(())
}

/// A registry whose schemas are all records.
struct ScalarRegistry {
    inner: Arc<dyn SchemaRegistry>,
    column: String,
    /// The table's `avro.schema`, if that is not a record.
    given: Option<String>,
}

impl ScalarRegistry {
    fn wrap(&self, found: Option<Arc<RegisteredSchema>>) -> Result<Option<Arc<RegisteredSchema>>> {
        let Some(schema) = found.as_ref().filter(|schema| schema.language == Language::Avro) else { return Ok(found) };
        let Some(text) = wrap_in_record(&schema.text, &self.column) else { return Ok(found) };
        check_framing(&schema.text, true).map_err(Error::data)?;
        Ok(Some(Arc::new(RegisteredSchema { text, ..RegisteredSchema::clone(schema) })))
    }
}

impl SchemaRegistry for ScalarRegistry {
    fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        self.wrap(self.inner.schema(id)?)
    }

    fn schema_of_subject(&self, id: u32, subject: &str) -> Result<Option<Arc<RegisteredSchema>>> {
        self.wrap(self.inner.schema_of_subject(id, subject)?)
    }

    fn id_of_guid(&self, guid: Guid) -> Result<Option<u32>> {
        self.inner.id_of_guid(guid)
    }

    fn version(&self, subject: &str, age: usize) -> Result<Option<Version>> {
        let Some((id, schema)) = self.inner.version(subject, age)? else { return Ok(None) };
        Ok(self.wrap(Some(schema)).ok().flatten().map(|schema| (id, schema)))
    }

    fn is_pinned(&self) -> bool {
        self.inner.is_pinned()
    }

    fn is_glue(&self) -> bool {
        self.inner.is_glue()
    }

    fn id_of(&self, subject: &str, schema: &RegisteredSchema) -> Result<u32> {
        let text = self.given.as_ref().unwrap_or(&schema.text).clone();
        self.inner.id_of(subject, &RegisteredSchema { text, ..schema.clone() })
    }
}
