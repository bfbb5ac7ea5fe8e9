//! The Avro schema that follows from a table's columns.

use crate::avro::{check_types, has_flink_millis};
use crate::declared::{DeclaredField, with_names};
use crate::schemas::unsupported_schema;
use arrow::datatypes::Schema;
use arrow_avro::schema::{AVRO_NAME_METADATA_KEY, AVRO_NAMESPACE_METADATA_KEY, AvroSchema};
use highwater_core::error::Result;
use serde_json::{Value, json};
use std::collections::HashMap;

/// The schema of `columns`, as the record with the full name `record`. Nullable fields have the default null, so that a registry accepts
/// further ones. With `flink`, times have Flink's units and nested records its names.
pub(crate) fn derive(columns: &Schema, record: &str, flink: bool) -> Result<String> {
    let text = derive_without_defaults(&with_names(columns), record)?;
    let mut schema: Value = serde_json::from_str(&text).map_err(|error| unsupported_schema("avro", error))?;
    let name = schema["name"].as_str().unwrap_or_default().to_owned();
    let parts: Vec<DeclaredField> = columns.fields().iter().map(|field| DeclaredField::of(field)).collect();
    Refinement { root: &name, flink }.refine_fields(&mut schema, &parts, &name);
    Ok(schema.to_string())
}

/// The schema that the releases up to f470350 registered for `columns`, which have their declared names.
pub(crate) fn derive_without_defaults(columns: &Schema, record: &str) -> Result<String> {
    check_types(columns)?;
    let (namespace, name) = record.rsplit_once('.').unwrap_or(("", record));
    let mut metadata = HashMap::from([(AVRO_NAME_METADATA_KEY.to_owned(), name.to_owned())]);
    if !namespace.is_empty() {
        metadata.insert(AVRO_NAMESPACE_METADATA_KEY.to_owned(), namespace.to_owned());
    }
    let schema = AvroSchema::try_from(&Schema::new_with_metadata(columns.fields().clone(), metadata));
    Ok(schema.map_err(|error| unsupported_schema("avro", crate::reason(&error)))?.json_string)
}

struct Refinement<'a> {
    /// The name of the outermost record.
    root: &'a str,
    flink: bool,
}

impl Refinement<'_> {
    /// `path` is the name that Flink gives the `record`.
    fn refine_fields(&self, record: &mut Value, declared: &[DeclaredField], path: &str) {
        for (field, declared) in record["fields"].as_array_mut().into_iter().flatten().zip(declared) {
            // the library copies a field's metadata into the schema
            *field = json!({ "name": field["name"], "type": field["type"] });
            if field["type"][0] == "null" {
                field["default"] = Value::Null;
            }
            self.refine_type(&mut field["type"], declared, &format!("{path}_{}", declared.name));
        }
    }

    fn refine_type(&self, kind: &mut Value, declared: &DeclaredField, path: &str) {
        if let Value::Array(branches) = kind {
            return branches.iter_mut().for_each(|branch| self.refine_type(branch, declared, path));
        }
        let is_millis = |is_timestamp| self.flink && has_flink_millis(declared, is_timestamp);
        match (kind["logicalType"].as_str().or(kind["type"].as_str()), &declared.parts[..]) {
            (Some("record"), parts) => {
                if self.flink || kind["name"] == self.root {
                    kind["name"] = path.into();
                }
                self.refine_fields(kind, parts, path);
            }
            (Some("array"), [items]) => self.refine_type(&mut kind["items"], items, path),
            (Some("map"), [_, values]) => self.refine_type(&mut kind["values"], values, path),
            (Some("timestamp-micros" | "local-timestamp-micros"), _) if is_millis(true) => {
                *kind = json!({ "type": "long", "logicalType": "timestamp-millis" });
            }
            (Some("time-micros"), _) if is_millis(false) => {
                *kind = json!({ "type": "int", "logicalType": "time-millis" })
            }
            _ => {}
        }
    }
}
