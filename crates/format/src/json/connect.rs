//! The logical types of Kafka Connect and Debezium, such as a number that is a time in microseconds.
//!
//! Connect's converters write a schema in one of three notations: their own in an envelope, Avro's, or JSON Schema. [`Node`] reads them all.

use crate::declared::find_name;
use crate::json::columns::{ColumnReader, Encoding, QuotedJson};
use crate::time_types::{DECIMAL, Meaning, connect_time_name};
use arrow::datatypes::{DataType, Field};
use serde_json::Value;
use std::sync::Arc;

const JSON: &str = "io.debezium.data.Json";
const VARIABLE_SCALE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";

/// A type in a schema.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a>(&'a Value);

impl<'a> Node<'a> {
    /// The type `schema`; of a union with null, its other branch.
    pub(crate) fn new(schema: &'a Value) -> Self {
        Node(branches(schema).find(|branch| !is_null(branch)).unwrap_or(schema))
    }

    /// The type of the rows, if this is the type of a change.
    pub(crate) fn row(self) -> Option<Node<'a>> {
        // `after` may only name the type that `before` declares
        let sides = || ["before", "after"].into_iter().filter_map(|side| self.field(side));
        sides().find(|row| row.0["fields"].is_array() || row.0["properties"].is_object()).or_else(|| sides().next())
    }

    /// The name of the logical type, or of the type that this one refers to.
    pub(crate) fn name(self) -> &'a str {
        let names = [self.0, &self.0["connect.name"], &self.0["title"], &self.0["name"]];
        names.into_iter().find_map(Value::as_str).unwrap_or_default()
    }

    /// The fields of this record, each with its name, its declaration and its type. Only in Avro are the last two different.
    fn fields(self) -> impl Iterator<Item = (&'a str, &'a Value, &'a Value)> + Clone {
        let listed = self.0["fields"].as_array().into_iter().flatten().filter_map(|field| match field.get("field") {
            Some(name) => Some((name.as_str()?, field, field)),
            None => Some((field["name"].as_str()?, field, &field["type"])),
        });
        let properties = self.0["properties"].as_object().into_iter().flatten();
        listed.chain(properties.map(|(name, schema)| (name.as_str(), schema, schema)))
    }

    /// The type of field `name` of this record.
    pub(crate) fn field(self, name: &str) -> Option<Node<'a>> {
        let index = find_name(self.fields().map(|(name, ..)| name), name)?;
        self.fields().nth(index).map(|(.., schema)| Node::new(schema))
    }

    /// The fields that are NULL if the database has logged only the key: the optional ones without a default.
    pub(crate) fn optional_fields(self) -> impl Iterator<Item = &'a str> {
        self.fields().filter_map(|(name, declaration, schema)| {
            let is_optional = declaration["optional"] == true || branches(schema).any(is_null);
            let has_default = !declaration["default"].is_null() || !Node::new(schema).0["default"].is_null();
            (is_optional && !has_default).then_some(name)
        })
    }

    /// The fields that an envelope's schema says are never NULL.
    pub(crate) fn required_fields(self) -> impl Iterator<Item = &'a str> {
        self.fields().filter(|(_, declaration, _)| declaration["optional"] == false).map(|(name, ..)| name)
    }

    /// The type of the nested part `name` of a column of type `column`. The key of a MAP has none.
    fn part(self, column: &DataType, place: usize, name: &str) -> Option<Node<'a>> {
        match column {
            DataType::List(_) => self.0.get("items").map(Node::new),
            DataType::Map(..) if place == 0 => None,
            DataType::Map(..) => self.0.get("values").or(self.0.get("additionalProperties")).map(Node::new),
            _ => self.field(name),
        }
    }

    /// Sets the encodings in `reader` to those of this type, at every depth.
    pub(crate) fn configure(self, reader: &mut ColumnReader) {
        let column = reader.field.data_type().clone();
        if column == DataType::Binary && (self.0["type"] == "bytes" || self.0["connect.type"] == "bytes") {
            // Connect writes base64, as Flink does
            *reader = reader.clone().with_flink(true);
        }
        let parameters = self.0.get("parameters").unwrap_or(&self.0["connect.parameters"]);
        let scale = parameters["scale"].as_str().and_then(|scale| scale.parse().ok());
        if self.name() == JSON {
            reader.quoted_json = QuotedJson::Always;
        }
        reader.stored = Meaning::of_connect_name(self.name());
        reader.encoding = match reader.stored {
            Some(Meaning::Time(unit) | Meaning::Timestamp(unit)) => Encoding::Unit(unit),
            _ if self.name().ends_with(VARIABLE_SCALE_DECIMAL) => Encoding::VariableScale,
            _ => scale.filter(|_| self.name() == DECIMAL).map_or(reader.encoding, Encoding::Unscaled),
        };
        for (place, part) in reader.fields_mut().iter_mut().enumerate() {
            if let Some(node) = self.part(&column, place, &part.name) {
                node.configure(part);
            }
        }
    }

    /// The type as which Avro has the values of the field `column` of this row, if only their logical type makes them fit the column.
    pub(crate) fn stored_type(self, column: &Field) -> Option<DataType> {
        self.field(column.name())?.stored_type_for(column.data_type())
    }

    fn stored_type_for(self, column: &DataType) -> Option<DataType> {
        let takes_decimals = column.is_numeric() || *column == DataType::Utf8;
        match (column, connect_time_name(self.name())) {
            // Avro's own logical types need no help
            _ if self.0.get("logicalType").is_some() => None,
            (DataType::List(item), _) => {
                let stored = self.part(column, 0, "")?.stored_type_for(item.data_type())?;
                Some(DataType::List(Arc::new(Field::new(item.name(), stored, true))))
            }
            (_, Some(_)) if column.is_temporal() && self.0["type"] == "string" => Some(DataType::Utf8),
            (_, Some(name)) if column.is_temporal() => {
                (name == "Date" || name.contains("Time")).then_some(DataType::Int64)
            }
            _ if takes_decimals && self.name() == DECIMAL => Some(DataType::Binary),
            _ if takes_decimals && self.name().ends_with(VARIABLE_SCALE_DECIMAL) => {
                let parts = [("scale", DataType::Int32), ("value", DataType::Binary)];
                Some(DataType::Struct(parts.into_iter().map(|(name, kind)| Field::new(name, kind, true)).collect()))
            }
            _ => None,
        }
    }
}

/// The branches of `schema`, if it is a union.
fn branches(schema: &Value) -> impl Iterator<Item = &Value> {
    schema.as_array().or(schema["oneOf"].as_array()).into_iter().flatten()
}

fn is_null(schema: &Value) -> bool {
    *schema == "null" || schema["type"] == "null"
}
