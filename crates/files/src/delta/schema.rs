//! The `protocol` and `metaData` actions of a table, and the edits of its schema.
//!
//! Renaming or dropping a column enables column mapping, without which old files would be read under the wrong names.

use crate::lake::columns::entry_fields;
use crate::lake::evolution::{SchemaEditor, cannot_remove};
use crate::lake::fields::{PHYSICAL_NAME, children, with_children};
use crate::lake::parse_flag;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Metadata, Schema, SchemaRef};
use delta_kernel::Snapshot;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::schema::StructType;
use highwater_core::batch::variant::is_variant;
use highwater_core::batch::{from_arrow, type_name};
use highwater_core::error::{Error, Result};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) const CHANGE_DATA_FEED: &str = "delta.enableChangeDataFeed";
const TYPE_WIDENING: &str = "delta.enableTypeWidening";
const MAPPING_MODE: &str = "delta.columnMapping.mode";
const MAX_COLUMN_ID: &str = "delta.columnMapping.maxColumnId";
const COLUMN_ID: &str = "delta.columnMapping.id";

/// The features of tables that list none, each with the writer version that implies it.
const LEGACY_FEATURES: [(&str, i64); 7] = [
    ("appendOnly", 2),
    ("invariants", 2),
    ("checkConstraints", 3),
    ("changeDataFeed", 4),
    ("generatedColumns", 4),
    ("columnMapping", 5),
    ("identityColumns", 6),
];

/// See the module.
#[derive(Clone, PartialEq)]
pub(super) struct TableDefinition {
    protocol: Value,
    metadata: Value,
    schema: Value,
    pub partition_columns: Vec<String>,
    /// True if an edit may require that all data files are written again.
    pub may_rewrite: bool,
    /// True after such an edit.
    pub needs_rewrite: bool,
}

impl TableDefinition {
    fn new(protocol: Value, metadata: Value) -> Result<Self> {
        Ok(TableDefinition {
            schema: serde_json::from_str(metadata["schemaString"].as_str().unwrap_or_default()).map_err(damaged)?,
            partition_columns: serde_json::from_value(metadata["partitionColumns"].clone()).map_err(damaged)?,
            protocol,
            metadata,
            may_rewrite: false,
            needs_rewrite: false,
        })
    }

    pub fn of(snapshot: &Snapshot) -> Result<Self> {
        let table = snapshot.table_configuration();
        TableDefinition::new(json!(table.protocol()), json!(table.metadata()))
    }

    /// A new table, whose schema has no column mapping yet.
    pub fn created(protocol: Value, metadata: Value) -> Result<Self> {
        let mut table = TableDefinition::new(protocol, metadata)?;
        table.map_new_fields(true);
        for (property, feature) in [(CHANGE_DATA_FEED, "changeDataFeed"), (TYPE_WIDENING, "typeWidening")] {
            if table.is_enabled(property) {
                table.require(feature);
            }
        }
        Ok(table)
    }

    pub fn actions(&self) -> [Value; 2] {
        let mut metadata = self.metadata.clone();
        metadata["schemaString"] = json!(self.schema.to_string());
        metadata["partitionColumns"] = json!(self.partition_columns);
        [json!({"protocol": self.protocol}), json!({"metaData": metadata})]
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.metadata["configuration"][name].as_str()
    }

    pub fn is_enabled(&self, property: &str) -> bool {
        self.property(property).and_then(parse_flag) == Some(true)
    }

    pub fn set_property(&mut self, name: &str, value: &str) {
        self.metadata["configuration"][name] = json!(value);
    }

    /// The partition columns in the form of a declared partitioning.
    pub fn partitioning(&self) -> String {
        self.partition_columns.join(", ").to_lowercase()
    }

    pub fn has_feature(&self, name: &str) -> bool {
        self.protocol["writerFeatures"].as_array().is_some_and(|features| features.contains(&json!(name)))
    }

    /// True if the column with this `name` has a default value.
    pub fn has_default(&self, name: &str) -> bool {
        let mut columns = self.schema["fields"].as_array().into_iter().flatten();
        columns.any(|column| column["name"] == name && !column["metadata"]["CURRENT_DEFAULT"].is_null())
    }

    pub fn has_column_mapping(&self) -> bool {
        self.property(MAPPING_MODE).is_some_and(|mode| !mode.eq_ignore_ascii_case("none"))
    }

    /// True if a type can be widened without rewriting files. The feature is enabled only on request, because delta-rs cannot read it.
    pub fn has_type_widening(&self) -> bool {
        self.has_feature("typeWidening") && self.is_enabled(TYPE_WIDENING)
    }

    /// Adds a feature to the protocol.
    fn require(&mut self, feature: &str) {
        let protocol = &self.protocol;
        let listed = |key: &str| protocol[key].as_array().cloned();
        let version = protocol["minWriterVersion"].as_i64().unwrap_or(1);
        let implied = LEGACY_FEATURES.iter().filter(|(_, since)| version >= *since).map(|(name, _)| json!(name));
        let mut writers = listed("writerFeatures").unwrap_or_else(|| implied.collect());
        let mapping = writers.iter().filter(|name| **name == "columnMapping").cloned();
        let mut readers = listed("readerFeatures").unwrap_or_else(|| mapping.collect());
        if writers.contains(&json!(feature)) {
            return;
        }
        writers.push(json!(feature));
        readers.extend((feature != "changeDataFeed").then(|| json!(feature)));
        self.protocol = if readers.is_empty() {
            json!({"minReaderVersion": 1, "minWriterVersion": 7, "writerFeatures": writers})
        } else {
            json!({"minReaderVersion": 3, "readerFeatures": readers, "minWriterVersion": 7, "writerFeatures": writers})
        };
    }

    fn enable_column_mapping(&mut self) {
        if !self.has_column_mapping() {
            self.set_property(MAPPING_MODE, "name");
            self.map_new_fields(true);
        }
    }

    /// Gives an id and a physical name to each field without them, if the table has column mapping.
    fn map_new_fields(&mut self, keeps_names: bool) {
        if !self.has_column_mapping() {
            return;
        }
        let mut last_id: i64 = self.property(MAX_COLUMN_ID).and_then(|text| text.parse().ok()).unwrap_or(0);
        for_each_field(&mut self.schema, &mut |field| {
            if field["metadata"][COLUMN_ID].is_null() {
                last_id += 1;
                let name =
                    if keeps_names { field["name"].clone() } else { json!(format!("col-{}", uuid::Uuid::new_v4())) };
                field["metadata"][COLUMN_ID] = json!(last_id);
                field["metadata"][PHYSICAL_NAME] = name;
            }
        });
        self.set_property(MAX_COLUMN_ID, &last_id.to_string());
        self.require("columnMapping");
    }

    /// The JSON pointer to the type at `path`.
    fn pointer_to(&self, path: &[usize]) -> String {
        path.iter().fold(String::new(), |pointer, index| {
            match self.schema.pointer(&pointer).and_then(|kind| kind["type"].as_str()) {
                Some("array") => pointer + "/elementType",
                Some("map") => pointer + "/valueType",
                _ => format!("{pointer}/fields/{index}/type"),
            }
        })
    }

    fn at(&mut self, pointer: &str) -> &mut Value {
        self.schema.pointer_mut(pointer).expect("paths are made from the schema")
    }

    fn fields_at(&mut self, parent: &[usize]) -> &mut Vec<Value> {
        self.at(&self.pointer_to(parent))["fields"].as_array_mut().expect("a struct has fields")
    }
}

impl SchemaEditor for TableDefinition {
    fn fields(&self) -> Result<Fields> {
        let mut schema = self.schema.clone();
        if !self.has_column_mapping() {
            // A schema that was copied from another table may have physical names, which do not count.
            for_each_field(&mut schema, &mut |field| field["metadata"] = json!({}));
        }
        let schema: StructType = serde_json::from_str(&schema.to_string()).map_err(damaged)?;
        Ok(Schema::try_from_kernel(&schema).map_err(from_arrow)?.fields)
    }

    fn can_widen(&self, _from: &DataType, _to: &DataType) -> bool {
        self.may_rewrite || self.has_type_widening()
    }

    fn widen(&mut self, path: &[usize], to: &DataType) -> Result<()> {
        let pointer = self.pointer_to(path);
        let to = delta_type(to)?;
        let from = std::mem::replace(self.at(&pointer), to.clone());
        if !self.has_type_widening() {
            self.needs_rewrite = true;
            return Ok(());
        }
        // The nearest field of a struct records the change.
        let (field, inside) = pointer.rsplit_once("/type").expect("a path begins with a column");
        let mut change = json!({"fromType": from, "toType": to});
        if let Some(inside) = inside.strip_prefix('/') {
            change["fieldPath"] = json!(inside.replace("Type", "").replace('/', "."));
        }
        let changes = &mut self.at(field)["metadata"]["delta.typeChanges"];
        *changes = changes.as_array().into_iter().flatten().cloned().chain([change]).collect();
        Ok(())
    }

    fn convert(&mut self, path: &[usize], to: &DataType) -> Result<()> {
        if !self.may_rewrite {
            return Err(Error::invalid("a column needs another type, and the table's files cannot be written again")
                .help("write the copy to a new table"));
        }
        *self.at(&self.pointer_to(path)) = delta_type(to)?;
        self.needs_rewrite = true;
        Ok(())
    }

    fn insert(&mut self, parent: &[usize], index: usize, field: &Field) -> Result<()> {
        let field = struct_field(&field.clone().with_nullable(true))?;
        let text = field.to_string();
        for (kind, feature) in [("timestamp_ntz", "timestampNtz"), ("variant", "variantType")] {
            if ["type", "Type"].iter().any(|key| text.contains(&format!("{key}\":\"{kind}\""))) {
                self.require(feature);
            }
        }
        self.fields_at(parent).insert(index, field);
        self.map_new_fields(false);
        Ok(())
    }

    fn remove(&mut self, column: usize) -> Result<()> {
        self.enable_column_mapping();
        let field = self.fields_at(&[]).remove(column);
        self.partition_columns
            .iter()
            .find(|name| field["name"] == **name)
            .map_or(Ok(()), |name| Err(cannot_remove(name)))
    }

    fn rename(&mut self, column: usize, name: &str) {
        self.enable_column_mapping();
        let former = std::mem::replace(&mut self.schema["fields"][column]["name"], json!(name));
        self.partition_columns.iter_mut().filter(|own| former == **own).for_each(|own| *own = name.to_owned());
    }

    fn allow_null(&mut self, column: usize) {
        self.schema["fields"][column]["nullable"] = json!(true);
    }
}

/// Visits the fields of all structs in the type `kind`.
fn for_each_field(kind: &mut Value, on_field: &mut dyn FnMut(&mut Value)) {
    for field in kind.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten() {
        on_field(field);
        for_each_field(&mut field["type"], on_field);
    }
    for key in ["elementType", "keyType", "valueType"] {
        if let Some(inner) = kind.get_mut(key) {
            for_each_field(inner, on_field);
        }
    }
}

/// The columns `fields` with the names and the ids that they have in data files.
pub(super) fn physical_schema(fields: &[FieldRef]) -> SchemaRef {
    fn physical(field: &FieldRef) -> Field {
        let id = field.metadata().get(COLUMN_ID).map(|id| (PARQUET_FIELD_ID_META_KEY.to_owned(), id.clone()));
        with_children(field, children(field).iter().map(physical).collect())
            .with_name(field.metadata().get(PHYSICAL_NAME).unwrap_or(field.name()))
            .with_metadata(Metadata::from_iter(id))
    }
    Arc::new(Schema::new(fields.iter().map(physical).collect::<Fields>()))
}

fn damaged(error: serde_json::Error) -> Error {
    Error::invalid(format!("the table's schema is invalid: {error}"))
}

pub(super) fn struct_type(fields: &Fields) -> Result<Value> {
    Ok(json!({"type": "struct", "fields": fields.iter().map(|field| struct_field(field)).collect::<Result<Vec<_>>>()?}))
}

fn struct_field(field: &Field) -> Result<Value> {
    let kind = delta_type(field.data_type()).map_err(|error| error.about(format!("column \"{}\"", field.name())))?;
    Ok(json!({"name": field.name(), "type": kind, "nullable": field.is_nullable(), "metadata": {}}))
}

fn delta_type(data_type: &DataType) -> Result<Value> {
    use DataType as T;
    Ok(match data_type {
        T::Boolean => json!("boolean"),
        T::Int8 => json!("byte"),
        T::Int16 | T::UInt8 => json!("short"),
        T::Int32 | T::UInt16 => json!("integer"),
        T::Int64 | T::UInt32 => json!("long"),
        T::UInt64 => json!("decimal(20,0)"),
        T::Float32 => json!("float"),
        T::Float64 => json!("double"),
        T::Decimal128(precision, scale) => json!(format!("decimal({precision},{scale})")),
        T::Utf8 => json!("string"),
        T::Binary => json!("binary"),
        T::Date32 => json!("date"),
        T::Timestamp(_, Some(_)) => json!("timestamp"),
        T::Timestamp(_, None) => json!("timestamp_ntz"),
        _ if is_variant(data_type) => json!("variant"),
        T::Struct(fields) => struct_type(fields)?,
        T::List(item) => json!({"type": "array", "elementType": delta_type(item.data_type())?, "containsNull": true}),
        T::Map(entries, _) => {
            let [key, value] = entry_fields(entries).map(|field| delta_type(field.data_type()));
            json!({"type": "map", "keyType": key?, "valueType": value?, "valueContainsNull": true})
        }
        other => {
            return Err(Error::invalid(format!("Delta has no type for {}", type_name(other)))
                .help("CAST it to STRING or a number"));
        }
    })
}
