//! Schemas of changes. In the one that Kafka Connect's envelope has, a field's `name` says what its numbers or bytes stand for.

use super::kind::{DECIMAL_DIGITS_MAX, Kind};
use crate::time_types::Meaning;
use arrow::datatypes::TimeUnit;
use serde_json::Value;

/// The kind of the rows in changes with `schema`; None if it has no fields of theirs.
pub(super) fn row_kind(schema: &str) -> Option<Kind> {
    let schema: Value = serde_json::from_str(schema).ok()?;
    let is_row = |field: &&Value| field["field"] == "after" || field["field"] == "before";
    let row = kind_of(schema["fields"].as_array()?.iter().find(is_row)?)?;
    matches!(&row, Kind::Row(fields) if !fields.is_empty()).then_some(row)
}

/// True if the Avro schema `schema` is that of changes as Debezium writes them.
pub fn is_avro_change(schema: &str) -> bool {
    let schema: Value = serde_json::from_str(schema).unwrap_or_default();
    let field = |name: &str| schema["fields"].as_array()?.iter().find(|field| field["name"] == name);
    let sides = ["before", "after"].into_iter().filter_map(field).map(|side| &side["type"]);
    let mut branches = sides.flat_map(|side| side.as_array().into_iter().flatten().chain([side]));
    field("op").is_some() && branches.any(|branch| branch["type"] == "record")
}

fn kind_of(schema: &Value) -> Option<Kind> {
    let name = schema["name"].as_str().unwrap_or_default();
    if let Some(meaning) = Meaning::of_connect_name(name) {
        return Some(time_kind(meaning));
    }
    let prefixes = ["io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."];
    let logical = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or_default();
    Some(match (logical, schema["type"].as_str()?) {
        ("ZonedTimestamp", _) => Kind::Instant(6),
        ("IsoTimestamp", _) => Kind::Timestamp(6),
        ("Decimal", _) => decimal_kind(&schema["parameters"]).unwrap_or(Kind::VariableDecimal),
        ("VariableScaleDecimal", _) => Kind::VariableDecimal,
        (_, "boolean") => Kind::Boolean,
        (_, "int8" | "int16" | "int32" | "int64") => Kind::Integer,
        (_, "float" | "double" | "float32" | "float64") => Kind::Double,
        (_, "bytes") => Kind::Bytes,
        (_, "array") => Kind::List(Box::new(kind_of(&schema["items"])?)),
        // a map with other keys is an array of pairs
        (_, "map") if schema["keys"]["type"] == "string" => Kind::Map(Box::new(kind_of(&schema["values"])?)),
        (_, "struct") => {
            let field = |field: &Value| Some((field["field"].as_str()?.to_owned(), kind_of(field)?));
            Kind::Row(schema["fields"].as_array()?.iter().map(field).collect::<Option<_>>()?)
        }
        _ => Kind::Text,
    })
}

fn time_kind(meaning: Meaning) -> Kind {
    let precision = |unit| match unit {
        TimeUnit::Second => 0,
        TimeUnit::Millisecond => 3,
        TimeUnit::Microsecond => 6,
        TimeUnit::Nanosecond => 9,
    };
    match meaning {
        Meaning::Date => Kind::Date,
        Meaning::Time(unit) => Kind::Time(precision(unit)),
        Meaning::Timestamp(unit) => Kind::Timestamp(precision(unit)),
    }
}

/// The kind of decimals with these `parameters`; None if no DECIMAL has their scale.
fn decimal_kind(parameters: &Value) -> Option<Kind> {
    let parameter = |name: &str| parameters[name].as_str()?.parse::<u8>().ok();
    let scale = parameter("scale").filter(|scale| *scale <= DECIMAL_DIGITS_MAX)?;
    let precision = parameter("connect.decimal.precision").filter(|precision| *precision > 0);
    Some(Kind::Decimal(precision.unwrap_or(DECIMAL_DIGITS_MAX).clamp(scale, DECIMAL_DIGITS_MAX) - scale, scale))
}
