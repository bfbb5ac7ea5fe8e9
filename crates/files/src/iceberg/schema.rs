//! Iceberg's schemas as its metadata has them, and their types in Arrow.

use crate::lake::columns::entry_fields;
use crate::lake::fields::{children, with_children};
use arrow::datatypes::{self as arrow_types, DataType, Fields, TimeUnit};
use highwater_core::batch::type_name;
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, Result};
use highwater_format::variant::binary::encoded_type;
use highwater_format::{UUID, with_variants_as};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct", rename_all = "kebab-case")]
pub(super) struct Schema {
    #[serde(default)]
    pub schema_id: i32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub identifier_field_ids: Vec<i32>,
    pub fields: Vec<Field>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Field {
    pub id: i32,
    pub name: String,
    pub required: bool,
    #[serde(rename = "type")]
    pub kind: Type,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
    /// The value in files that are older than the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial_default: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_default: Option<Value>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Type {
    /// By its name: `long`, `decimal(9, 2)`.
    Primitive(String),
    Nested(Box<Nested>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase", rename_all_fields = "kebab-case")]
pub(super) enum Nested {
    Struct { fields: Vec<Field> },
    List { element_id: i32, element: Type, element_required: bool },
    Map { key_id: i32, key: Type, value_id: i32, value: Type, value_required: bool },
}

impl Schema {
    /// The columns as they are [written](Field::to_written).
    pub fn written_fields(&self) -> Fields {
        self.fields.iter().map(Field::to_written).collect()
    }

    /// Makes `columns` the identifier fields, if their types allow it. These have to be required.
    pub fn set_key(&mut self, columns: &[usize]) {
        columns.iter().for_each(|column| self.fields[*column].required = true);
        let key = columns.iter().map(|column| &self.fields[*column]);
        let identifies = key.clone().all(|field| !matches!(field.kind.name(), "" | "float" | "double" | "variant"));
        self.identifier_field_ids = key.filter(|_| identifies).map(|field| field.id).collect();
    }

    /// The column or the nested field with `id`.
    pub fn find(&self, id: i32) -> Option<&Field> {
        self.field(id).or_else(|| self.fields.iter().find_map(|field| field.kind.find(id)))
    }

    pub fn field(&self, id: i32) -> Option<&Field> {
        self.fields.iter().find(|field| field.id == id)
    }
}

impl Field {
    pub fn new(id: i32, name: &str, kind: Type, required: bool) -> Field {
        Field { id, name: name.to_owned(), required, kind, doc: None, initial_default: None, write_default: None }
    }

    /// The fields for `declared` columns, with the ids that follow `last_id`, which is raised. As in Iceberg's own libraries, the fields
    /// of a struct are numbered before those inside them.
    pub fn from_arrow(declared: &Fields, last_id: &mut i32) -> Result<Vec<Field>> {
        let first_id = *last_id + 1;
        *last_id += declared.len() as i32;
        let field = |(id, field): (i32, &arrow_types::FieldRef)| {
            let kind = Type::from_arrow(field.data_type(), last_id);
            let kind = kind.map_err(|error| error.about(format!("column \"{}\"", field.name())))?;
            Ok(Field::new(id, field.name(), kind, !field.is_nullable()))
        };
        (first_id..).zip(declared).map(field).collect()
    }

    /// As [`Field::to_arrow`], but with the bytes that files have for `uuid` and `fixed`, and with NULL for an unsupported type.
    pub fn to_written(&self) -> arrow_types::Field {
        match self.to_arrow() {
            Ok(field) => with_fixed_lengths(&field, &self.kind),
            Err(_) => with_id(arrow_types::Field::new(&self.name, DataType::Null, !self.required), self.id),
        }
    }

    /// The field in Arrow, with its id at every depth.
    pub fn to_arrow(&self) -> Result<arrow_types::Field> {
        arrow_field(self.id, &self.name, &self.kind, self.required)
            .map_err(|error| error.about(format!("column \"{}\"", self.name)))
    }
}

pub(super) fn arrow_fields<'a>(fields: impl IntoIterator<Item = &'a Field>) -> Result<Fields> {
    fields.into_iter().map(Field::to_arrow).collect()
}

fn arrow_field(id: i32, name: &str, kind: &Type, required: bool) -> Result<arrow_types::Field> {
    Ok(with_id(arrow_types::Field::new(name, kind.to_arrow()?, !required), id))
}

fn with_id(field: arrow_types::Field, id: i32) -> arrow_types::Field {
    field.with_metadata([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())])
}

fn with_fixed_lengths(field: &arrow_types::Field, kind: &Type) -> arrow_types::Field {
    let Some(length) = kind.fixed_length() else {
        let pairs = children(field).into_iter().zip(kind.children());
        return with_children(field, pairs.map(|(child, kind)| with_fixed_lengths(&child, kind)).collect());
    };
    let mut fixed = field.clone().with_data_type(DataType::FixedSizeBinary(length as i32));
    fixed.metadata_mut().extend((kind.name() == "uuid").then(|| (UUID.to_owned(), String::new())));
    fixed
}

/// `columns` with the types that a table of this version has. Before version 3, a VARIANT is JSON text.
pub(super) fn storable(columns: &Fields, format_version: u8) -> Fields {
    if format_version >= 3 {
        return columns.clone();
    }
    with_variants_as(&arrow_types::Schema::new(columns.clone()), &DataType::Utf8).fields().clone()
}

impl Type {
    pub fn primitive(name: &str) -> Type {
        Type::Primitive(name.to_owned())
    }

    /// The name of a primitive type; empty for a nested one.
    pub fn name(&self) -> &str {
        match self {
            Type::Primitive(name) => name,
            Type::Nested(_) => "",
        }
    }

    /// The precision and the scale of a decimal.
    pub fn decimal(&self) -> Option<(u8, i8)> {
        let (precision, scale) = self.name().strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
        Some((precision.trim().parse().ok()?, scale.trim().parse().ok()?))
    }

    /// The number of bytes of a `fixed` or a `uuid`.
    pub fn fixed_length(&self) -> Option<usize> {
        let length = self.name().strip_prefix("fixed[").and_then(|rest| rest.strip_suffix(']')?.trim().parse().ok());
        length.or((self.name() == "uuid").then_some(16))
    }

    /// The fields of a struct.
    fn fields(&self) -> &[Field] {
        let Type::Nested(nested) = self else { return &[] };
        if let Nested::Struct { fields } = nested.as_ref() { fields } else { &[] }
    }

    fn children(&self) -> Vec<&Type> {
        let Type::Nested(nested) = self else { return Vec::new() };
        match nested.as_ref() {
            Nested::Struct { fields } => fields.iter().map(|field| &field.kind).collect(),
            Nested::List { element, .. } => vec![element],
            Nested::Map { key, value, .. } => vec![key, value],
        }
    }

    fn find(&self, id: i32) -> Option<&Field> {
        let own = self.fields().iter().find(|field| field.id == id);
        own.or_else(|| self.children().into_iter().find_map(|child| child.find(id)))
    }

    pub fn is_writable(&self) -> bool {
        self.to_arrow().is_ok()
    }

    pub fn has_nested_defaults(&self) -> bool {
        self.fields().iter().any(|field| field.initial_default.is_some())
            || self.children().into_iter().any(Type::has_nested_defaults)
    }

    pub fn to_arrow(&self) -> Result<DataType> {
        use DataType as T;
        let utc = || Some("+00:00".into());
        let nested = match self {
            Type::Nested(nested) => nested.as_ref(),
            Type::Primitive(name) => {
                return Ok(match name.as_str() {
                    "boolean" => T::Boolean,
                    "int" => T::Int32,
                    "long" => T::Int64,
                    "float" => T::Float32,
                    "double" => T::Float64,
                    "date" => T::Date32,
                    "time" => T::Time64(TimeUnit::Microsecond),
                    "timestamp" => T::Timestamp(TimeUnit::Microsecond, None),
                    "timestamptz" => T::Timestamp(TimeUnit::Microsecond, utc()),
                    "timestamp_ns" => T::Timestamp(TimeUnit::Nanosecond, None),
                    "timestamptz_ns" => T::Timestamp(TimeUnit::Nanosecond, utc()),
                    "variant" => encoded_type(),
                    "string" | "uuid" => T::Utf8,
                    _ if name == "binary" || self.fixed_length().is_some() => T::Binary,
                    _ => {
                        let unsupported = || {
                            Error::invalid(format!("Iceberg's type {name} is not supported"))
                                .help("leave the column out")
                        };
                        let (precision, scale) = self.decimal().ok_or_else(unsupported)?;
                        T::Decimal128(precision, scale)
                    }
                });
            }
        };
        Ok(match nested {
            Nested::Struct { fields } => T::Struct(arrow_fields(fields)?),
            Nested::List { element_id, element, element_required } => {
                T::List(Arc::new(arrow_field(*element_id, "element", element, *element_required)?))
            }
            Nested::Map { key_id, key, value_id, value, value_required } => {
                let pair = vec![
                    arrow_field(*key_id, "key", key, true)?,
                    arrow_field(*value_id, "value", value, *value_required)?,
                ];
                T::Map(Arc::new(arrow_types::Field::new_struct("key_value", pair, false)), false)
            }
        })
    }

    pub fn from_arrow(data_type: &DataType, last_id: &mut i32) -> Result<Type> {
        use DataType as T;
        let mut next_id = || {
            *last_id += 1;
            *last_id
        };
        let nested = |nested| Ok(Type::Nested(Box::new(nested)));
        Ok(Type::primitive(match data_type {
            T::Boolean => "boolean",
            T::Int8 | T::Int16 | T::Int32 | T::UInt8 | T::UInt16 => "int",
            T::Int64 | T::UInt32 => "long",
            T::UInt64 => "decimal(20, 0)",
            T::Float32 => "float",
            T::Float64 => "double",
            T::Utf8 => "string",
            T::Binary => "binary",
            T::Date32 => "date",
            T::Time64(_) => "time",
            T::Timestamp(_, None) => "timestamp",
            T::Timestamp(_, Some(_)) => "timestamptz",
            T::Decimal128(precision, scale) => return Ok(Type::Primitive(format!("decimal({precision}, {scale})"))),
            _ if is_variant(data_type) => "variant",
            T::Struct(fields) => return nested(Nested::Struct { fields: Field::from_arrow(fields, last_id)? }),
            T::List(item) => {
                let element_id = next_id();
                return nested(Nested::List {
                    element_id,
                    element: Type::from_arrow(item.data_type(), last_id)?,
                    element_required: false,
                });
            }
            T::Map(entries, _) => {
                let (key_id, value_id) = (next_id(), next_id());
                let [key, value] = entry_fields(entries).map(|field| Type::from_arrow(field.data_type(), last_id));
                return nested(Nested::Map { key_id, key: key?, value_id, value: value?, value_required: false });
            }
            other => {
                return Err(Error::invalid(format!("Iceberg has no type for {}", type_name(other)))
                    .help("CAST it to STRING or a number"));
            }
        }))
    }
}
