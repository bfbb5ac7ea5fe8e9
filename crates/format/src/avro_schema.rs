//! Parses an Avro schema into the types by which values are [written](crate::avro_values).
//!
//! Types refer to each other by index, so a record may contain itself. A logical type that does not suit its underlying type
//! is ignored, as the specification demands.

use arrow::datatypes::TimeUnit;
use serde_json::Value;
use std::collections::HashMap;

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

/// The time that an integer stands for.
#[derive(Clone, Copy)]
pub(crate) enum Meaning {
    Date,
    Time(TimeUnit),
    Timestamp(TimeUnit),
}

/// A field of a record.
pub(crate) struct RecordField {
    pub name: String,
    pub kind: TypeId,
    pub default: Option<Value>,
}

/// The types of a schema.
#[derive(Default)]
pub(crate) struct Types {
    /// Each type, and its name for messages.
    types: Vec<(Type, String)>,
    /// Declared types by their full names.
    named: HashMap<String, TypeId>,
}

impl Types {
    /// Parses `schema`. Returns its types and the outermost one.
    pub(crate) fn parse(schema: &str) -> Result<(Types, TypeId), String> {
        let schema: Value = serde_json::from_str(schema).map_err(|error| error.to_string())?;
        let mut types = Types::default();
        let root = types.add(&schema, "")?;
        Ok((types, root))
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
            return Err(format!("type \"{name}\" is declared twice"));
        }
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
                    fields.push(RecordField { name, kind, default: field.get("default").cloned() });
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
    let meaning_of = |key: &str| {
        let label = schema[key].as_str()?;
        let short = ["io.debezium.time.", "org.apache.kafka.connect.data.", "local-"]
            .iter()
            .find_map(|prefix| label.strip_prefix(prefix));
        let meaning = match (name, short.unwrap_or(label)) {
            ("int", "date" | "Date") => Meaning::Date,
            ("int", "time-millis" | "Time") => Meaning::Time(Millisecond),
            ("long", "time-micros" | "MicroTime") => Meaning::Time(Microsecond),
            ("long", "NanoTime") => Meaning::Time(Nanosecond),
            ("long", "timestamp-millis" | "Timestamp") => Meaning::Timestamp(Millisecond),
            ("long", "timestamp-micros" | "MicroTimestamp") => Meaning::Timestamp(Microsecond),
            ("long", "timestamp-nanos" | "NanoTimestamp") => Meaning::Timestamp(Nanosecond),
            _ => return None,
        };
        Some((meaning, format!("{name} ({label})")))
    };
    let (meaning, display) = meaning_of("logicalType").or_else(|| meaning_of("connect.name")).unzip();
    (Type::Integer { is_long: name == "long", meaning }, display.unwrap_or_else(|| name.to_owned()))
}

/// Parses `bytes`, or a `fixed` of `size`.
fn parse_bytes(name: &str, schema: &Value, size: Option<usize>) -> (Type, String) {
    let number = |value: &Value| value.as_u64().and_then(|number| u32::try_from(number).ok());
    let precision = number(&schema["precision"]);
    let scale = schema.get("scale").map_or(Some(0), number);
    match (schema["logicalType"].as_str(), size, precision.zip(scale)) {
        (Some("decimal"), _, Some((precision, scale))) if precision > 0 && scale <= precision => {
            (Type::Decimal { precision, scale, size }, format!("{name} (decimal({precision}, {scale}))"))
        }
        (Some("uuid"), Some(16), _) => (Type::FixedUuid, format!("{name} (uuid)")),
        (Some("duration"), Some(12), _) => (Type::Duration, format!("{name} (duration)")),
        _ => (Type::Bytes { size }, name.to_owned()),
    }
}
