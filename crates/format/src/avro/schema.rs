//! Parses an Avro schema into the types by which values are [read](crate::avro::columns) and [written](crate::avro::values).
//!
//! Types refer to each other by index, so a record may contain itself. A logical type that does not suit its underlying type
//! is ignored, as the specification demands.
//!
//! The libraries cannot do this work: `apache_avro` drops the `connect.name` of a primitive type, which is all that marks Debezium's times,
//! and the parser of `arrow_avro` is private.

use crate::declared::same_name;
use crate::schemas::encryption::tags_of;
use crate::time_types::{DECIMAL, Meaning};
use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};
use serde_json::Value;
use std::collections::HashMap;
use std::mem::discriminant;

/// The index of a type in its [`Types`].
pub(crate) type TypeId = usize;

/// An Avro type.
pub(crate) enum Type {
    Null,
    Boolean,
    /// `int`, or `long`.
    Integer {
        is_long: bool,
        meaning: Option<Meaning>,
        /// True if the meaning is a logical type, and not a name of Kafka Connect.
        is_logical: bool,
        /// True for `timestamp-millis` and the like, as opposed to `local-timestamp-millis`.
        is_instant: bool,
    },
    Float,
    Double,
    String {
        is_uuid: bool,
    },
    /// `bytes`, or with a size `fixed`.
    Bytes {
        size: Option<usize>,
    },
    /// A `decimal` in `bytes`, or with a size in a `fixed`.
    Decimal {
        precision: u32,
        scale: u32,
        size: Option<usize>,
        /// True if it is the logical type, and not only named a decimal by Kafka Connect. Then it is no column of bytes.
        is_logical: bool,
    },
    /// A `uuid` in a `fixed` of 16 bytes.
    FixedUuid,
    Duration,
    Enum {
        symbols: Vec<String>,
    },
    Array(TypeId),
    Map(TypeId),
    Record(Vec<RecordField>),
    Union(Vec<TypeId>),
}

impl Type {
    /// The Arrow type that is nearest to a type without nested ones.
    pub(crate) fn arrow_type(&self) -> DataType {
        use DataType as T;
        match *self {
            Type::Boolean => T::Boolean,
            Type::Integer { is_long, meaning, .. } => match (meaning, is_long) {
                (None, false) => T::Int32,
                (None, true) => T::Int64,
                (Some(Meaning::Date), _) => T::Date32,
                (Some(Meaning::Time(unit)), false) => T::Time32(unit),
                (Some(Meaning::Time(unit)), true) => T::Time64(unit),
                (Some(Meaning::Timestamp(unit)), _) => T::Timestamp(unit, None),
            },
            Type::Float => T::Float32,
            Type::Double => T::Float64,
            Type::String { .. } | Type::Enum { .. } => T::Utf8,
            Type::Decimal { precision: precision @ ..=38, scale, .. } => T::Decimal128(precision as u8, scale as i8),
            Type::Decimal { precision, scale: scale @ ..=76, .. } => {
                T::Decimal256(precision.min(76) as u8, scale as i8)
            }
            Type::Bytes { .. } | Type::Decimal { .. } | Type::FixedUuid => T::Binary,
            Type::Duration => T::Interval(IntervalUnit::MonthDayNano),
            Type::Null | Type::Array(_) | Type::Map(_) | Type::Record(_) | Type::Union(_) => T::Null,
        }
    }
}

/// A field of a record.
pub(crate) struct RecordField {
    pub name: String,
    pub aliases: Vec<String>,
    pub kind: TypeId,
    pub default: Option<Value>,
    /// The tags by which Confluent's rules find it.
    pub tags: Vec<String>,
}

/// The types of a schema.
#[derive(Default)]
pub(crate) struct Types {
    /// Each type, and its name for messages.
    types: Vec<(Type, String)>,
    /// Declared types by their full names.
    named: HashMap<String, TypeId>,
    /// The full name of each declared type.
    names: HashMap<TypeId, String>,
    /// A name that is declared twice. Avro forbids that, but values can be read all the same: the later type hides the earlier.
    pub declared_twice: Option<String>,
    root: TypeId,
}

impl Types {
    /// Parses the text of a schema.
    pub(crate) fn parse(schema: &str) -> Result<Types, String> {
        Types::of(&serde_json::from_str(schema).map_err(|error| format!("not JSON: {error}"))?)
    }

    pub(crate) fn of(schema: &Value) -> Result<Types, String> {
        let mut types = Types::default();
        types.root = types.add(schema, "")?;
        Ok(types)
    }

    /// The outermost type.
    pub(crate) fn root(&self) -> TypeId {
        self.root
    }

    /// The full name of the outermost type, if it is a record.
    pub(crate) fn record_name(&self) -> Option<&str> {
        self.names.get(&self.root).map(String::as_str).filter(|_| matches!(self.get(self.root), Type::Record(_)))
    }

    /// The name of a declared type, with its namespace.
    pub(crate) fn full_name(&self, id: TypeId) -> Option<&str> {
        self.names.get(&id).map(String::as_str)
    }

    /// The names and aliases of the fields of all records.
    pub(crate) fn field_names(&self) -> Vec<String> {
        let records =
            self.types.iter().filter_map(|(kind, _)| if let Type::Record(fields) = kind { Some(fields) } else { None });
        records.flatten().flat_map(|field| field.aliases.iter().chain([&field.name])).cloned().collect()
    }

    /// True if the outermost type is a record, or a union with one.
    pub(crate) fn has_records(&self) -> bool {
        self.branches(&self.root).iter().any(|id| matches!(self.get(*id), Type::Record(_)))
    }

    pub(crate) fn is_null(&self, id: TypeId) -> bool {
        matches!(self.get(id), Type::Null)
    }

    /// The branches of a union. Any other type is its only branch.
    fn branches<'a>(&'a self, id: &'a TypeId) -> &'a [TypeId] {
        if let Type::Union(branches) = self.get(*id) { branches } else { std::slice::from_ref(id) }
    }

    /// The name of a type without its namespace: `long`, `array`, `Order`.
    fn short_name(&self, id: TypeId) -> &str {
        let name = match self.names.get(&id) {
            Some(name) => name.rsplit('.').next(),
            None => self.display(id).split([' ', '<']).next(),
        };
        name.unwrap_or_default()
    }

    /// The name of branch `id` among the `branches` of its union: its short name, or its full name if another has that, too.
    pub(crate) fn branch_name(&self, branches: &[TypeId], id: TypeId) -> &str {
        let short = self.short_name(id);
        let is_shared = branches.iter().any(|other| *other != id && same_name(self.short_name(*other), short));
        self.names.get(&id).filter(|_| is_shared).map_or(short, String::as_str)
    }

    /// True if `name` is that of one of the `branches`, and not that of a field of one.
    pub(crate) fn names_branch(&self, branches: &[TypeId], name: &str) -> bool {
        let has_field = |id: &TypeId| matches!(self.get(*id), Type::Record(fields) if fields.iter().any(|field| same_name(&field.name, name)));
        branches.iter().any(|id| same_name(self.branch_name(branches, *id), name)) && !branches.iter().any(has_field)
    }

    /// The branch of the reader's type `id` that corresponds to the `writer`'s type `written`: the only one of its kind, or the one
    /// with its name.
    pub(crate) fn counterpart(&self, id: TypeId, writer: &Types, written: TypeId) -> Option<&Type> {
        let is_alike = |id: &&TypeId| discriminant(self.get(**id)) == discriminant(writer.get(written));
        let alike: Vec<&TypeId> = self.branches(&id).iter().filter(is_alike).collect();
        let found = alike.iter().find(|id| alike.len() == 1 || self.short_name(***id) == writer.short_name(written))?;
        Some(self.get(**found))
    }

    pub(crate) fn get(&self, id: TypeId) -> &Type {
        &self.types[id].0
    }

    /// The type as messages name it: `long (timestamp-millis)`, `array<string>`.
    pub(crate) fn display(&self, id: TypeId) -> &str {
        &self.types[id].1
    }

    fn push(&mut self, kind: Type, display: String) -> TypeId {
        self.types.push((kind, display));
        self.types.len() - 1
    }

    /// Adds `schema`, whose short names are in `namespace`.
    fn add(&mut self, schema: &Value, namespace: &str) -> Result<TypeId, String> {
        let name = match schema {
            Value::Array(branches) => return self.add_union(branches, namespace),
            Value::String(name) => name,
            _ => match &schema["type"] {
                Value::String(name) => name,
                Value::Null => return Err(format!("{schema} has no \"type\"")),
                inner => return self.add(inner, namespace),
            },
        };
        let (kind, display) = match name.as_str() {
            "record" | "error" | "enum" | "fixed" if schema.is_object() => {
                return self.declare(name, schema, namespace);
            }
            "array" if schema.is_object() => {
                let items = self.add(member(schema, "items")?, namespace)?;
                (Type::Array(items), format!("array<{}>", self.display(items)))
            }
            "map" if schema.is_object() => {
                let values = self.add(member(schema, "values")?, namespace)?;
                (Type::Map(values), format!("map<{}>", self.display(values)))
            }
            "null" => (Type::Null, name.clone()),
            "boolean" => (Type::Boolean, name.clone()),
            "float" => (Type::Float, name.clone()),
            "double" => (Type::Double, name.clone()),
            "int" | "long" => parse_integer(name, schema),
            "string" if schema["logicalType"] == "uuid" => (Type::String { is_uuid: true }, "string (uuid)".into()),
            "string" => (Type::String { is_uuid: false }, name.clone()),
            "bytes" => parse_bytes(name, schema, None),
            _ => {
                let found = self.named.get(&full_name(name, namespace)).or_else(|| self.named.get(name));
                return found.copied().ok_or_else(|| format!("type \"{name}\" is not declared"));
            }
        };
        Ok(self.push(kind, display))
    }

    fn add_union(&mut self, branches: &[Value], namespace: &str) -> Result<TypeId, String> {
        let branches = branches.iter().map(|branch| self.add(branch, namespace)).collect::<Result<Vec<_>, _>>()?;
        if branches.iter().any(|branch| matches!(self.get(*branch), Type::Union(_))) {
            return Err("a union has a union as a branch".into());
        }
        let names: Vec<&str> = branches.iter().map(|branch| self.display(*branch)).collect();
        let display = format!("[{}]", names.join(", "));
        Ok(self.push(Type::Union(branches), display))
    }

    /// Adds a type of this `kind` that has a name.
    fn declare(&mut self, kind: &str, schema: &Value, namespace: &str) -> Result<TypeId, String> {
        let name = full_name(text_member(schema, "name")?, schema["namespace"].as_str().unwrap_or(namespace));
        let display = format!("{kind} {name}");
        // a record's fields may refer to it
        let id = self.push(Type::Record(Vec::new()), display.clone());
        if self.named.insert(name.clone(), id).is_some() {
            self.declared_twice = Some(name.clone());
        }
        self.names.insert(id, name.clone());
        let list =
            |key| member(schema, key)?.as_array().ok_or_else(|| format!("the \"{key}\" of {display} are no list"));
        match kind {
            "fixed" => {
                let size = schema["size"].as_u64().and_then(|size| u32::try_from(size).ok());
                let size = size.ok_or_else(|| format!("{display} has no \"size\""))?;
                self.types[id] = parse_bytes(&format!("fixed({size})"), schema, Some(size as usize));
            }
            "enum" => {
                let symbols = list("symbols")?.iter().map(|symbol| symbol.as_str().map(str::to_owned));
                let symbols =
                    symbols.collect::<Option<_>>().ok_or_else(|| format!("a symbol of {display} is no string"))?;
                self.types[id].0 = Type::Enum { symbols };
            }
            _ => {
                let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
                let mut fields = Vec::new();
                for field in list("fields")? {
                    let name = text_member(field, "name")?.to_owned();
                    let kind = self.add(member(field, "type")?, namespace)?;
                    let aliases = field["aliases"].as_array().into_iter().flatten();
                    let aliases = aliases.filter_map(|alias| alias.as_str().map(str::to_owned)).collect();
                    let default = field.get("default").cloned();
                    fields.push(RecordField { name, aliases, kind, default, tags: tags_of(field) });
                }
                self.types[id].0 = Type::Record(fields);
            }
        }
        Ok(id)
    }
}

fn member<'a>(schema: &'a Value, key: &str) -> Result<&'a Value, String> {
    schema.get(key).ok_or_else(|| format!("{schema} has no \"{key}\""))
}

fn text_member<'a>(schema: &'a Value, key: &str) -> Result<&'a str, String> {
    member(schema, key)?.as_str().ok_or_else(|| format!("the \"{key}\" of {schema} is no string"))
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}

/// Parses `int` or `long`. Kafka Connect and Debezium give the unit of a time in `connect.name` alone.
fn parse_integer(name: &str, schema: &Value) -> (Type, String) {
    use TimeUnit::{Microsecond, Millisecond, Nanosecond};
    let of_logical_type = |label: &str| match label.strip_prefix("local-").unwrap_or(label) {
        "date" => Some(Meaning::Date),
        "time-millis" => Some(Meaning::Time(Millisecond)),
        "time-micros" => Some(Meaning::Time(Microsecond)),
        "timestamp-millis" => Some(Meaning::Timestamp(Millisecond)),
        "timestamp-micros" => Some(Meaning::Timestamp(Microsecond)),
        "timestamp-nanos" => Some(Meaning::Timestamp(Nanosecond)),
        _ => None,
    };
    let is_long = name == "long";
    let meaning_of = |key: &str, parse: fn(&str) -> Option<Meaning>| {
        let label = schema[key].as_str()?;
        let meaning = parse(label)?;
        let needs_long = !matches!(meaning, Meaning::Date | Meaning::Time(Millisecond));
        (is_long == needs_long).then(|| (meaning, format!("{name} ({label})")))
    };
    let logical = meaning_of("logicalType", of_logical_type);
    let is_logical = logical.is_some();
    let (meaning, display) = logical.or_else(|| meaning_of("connect.name", Meaning::of_connect_name)).unzip();
    let is_instant = is_logical && schema["logicalType"].as_str().is_some_and(|label| label.starts_with("timestamp-"));
    (Type::Integer { is_long, meaning, is_logical, is_instant }, display.unwrap_or_else(|| name.to_owned()))
}

/// Parses `bytes`, or a `fixed` of `size`.
fn parse_bytes(name: &str, schema: &Value, size: Option<usize>) -> (Type, String) {
    let number = |value: &Value| value.as_u64().and_then(|number| u32::try_from(number).ok());
    let precision = number(&schema["precision"]);
    let scale = schema.get("scale").map_or(Some(0), number);
    match (schema["logicalType"].as_str(), size, precision.zip(scale)) {
        (Some("decimal"), _, Some((precision, scale))) if precision > 0 && scale <= precision => (
            Type::Decimal { precision, scale, size, is_logical: true },
            format!("{name} (decimal({precision}, {scale}))"),
        ),
        (Some("uuid"), Some(16), _) => (Type::FixedUuid, format!("{name} (uuid)")),
        (Some("duration"), Some(12), _) => (Type::Duration, format!("{name} (duration)")),
        _ => match connect_decimal(schema).filter(|_| size.is_none()) {
            Some((precision, scale)) => (
                Type::Decimal { precision, scale, size, is_logical: false },
                format!("{name} ({DECIMAL}, scale {scale})"),
            ),
            None => (Type::Bytes { size }, name.to_owned()),
        },
    }
}

/// The precision and scale of a type that only its `connect.name` makes a decimal.
fn connect_decimal(schema: &Value) -> Option<(u32, u32)> {
    const DIGITS_MAX: u32 = 38;
    let parameter = |name: &str| schema["connect.parameters"][name].as_str()?.parse::<u32>().ok();
    let scale = parameter("scale").filter(|scale| schema["connect.name"] == DECIMAL && *scale <= DIGITS_MAX)?;
    Some((parameter("connect.decimal.precision").unwrap_or(DIGITS_MAX).clamp(scale.max(1), DIGITS_MAX), scale))
}
