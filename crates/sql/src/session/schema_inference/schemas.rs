//! The columns of schemas in Avro and Arrow.

use crate::text::written::{loose_name, written_name};
use arrow::datatypes::{DataType, Schema, TimeUnit};
use highwater_core::error::{Error, Result};
use highwater_plan::type_name;
use serde_json::{Map, Value};

/// The columns of `schema`, a record schema in Avro's JSON.
pub fn avro_columns(schema: &str) -> Result<Vec<(String, String)>> {
    record_columns(schema, written_name)
}

/// As [`avro_columns`]. `write` writes the names of nested fields.
pub(super) fn record_columns(schema: &str, write: fn(&str) -> String) -> Result<Vec<(String, String)>> {
    let wrong = || Error::data("the schema of the messages is not an Avro record");
    let schema: Value = serde_json::from_str(schema).map_err(|_| wrong())?;
    let mut named = Map::new();
    let fields = changed(&schema).unwrap_or(&schema)["fields"].as_array().ok_or_else(wrong)?;
    let column = |field: &Value| {
        let name = field["name"].as_str()?;
        // a union of several types has no column type
        Some((name.to_owned(), avro_type(&field["type"], &mut named, write)?))
    };
    Ok(fields.iter().filter_map(column).collect())
}

/// The schema of the rows in a Debezium change event, if `schema` is that of one.
fn changed(schema: &Value) -> Option<&Value> {
    let fields = schema["fields"].as_array()?;
    let field = |name: &str| fields.iter().find(|field| field["name"] == name).map(|field| &field["type"]);
    field("op")?;
    let rows = ["before", "after"].into_iter().filter_map(field);
    rows.flat_map(|row| row.as_array().into_iter().flatten().chain([row])).find(|row| row["type"] == "record")
}

/// The column type for values of `schema`; none if there is none. Avro defines a named type once and then refers to it: `named` has those
/// seen so far.
fn avro_type(schema: &Value, named: &mut Map<String, Value>, write: fn(&str) -> String) -> Option<String> {
    let simple = |name: &str| {
        Some(match name {
            "boolean" => "BOOLEAN",
            "int" => "INT",
            "long" => "BIGINT",
            "float" => "FLOAT",
            "double" => "DOUBLE",
            "bytes" | "fixed" => "BYTES",
            "string" | "enum" => "STRING",
            _ => return None,
        })
    };
    match schema {
        Value::String(name) => match simple(name) {
            Some(known) => Some(known.to_owned()),
            None => named.get(name)?.as_str().map(str::to_owned),
        },
        Value::Array(union) => {
            let mut types = union.iter().filter(|kind| kind.as_str() != Some("null"));
            let only = types.next()?;
            types.next().is_none().then(|| avro_type(only, named, write))?
        }
        Value::Object(schema) => {
            let written = match (schema.get("logicalType").and_then(Value::as_str), schema["type"].as_str()) {
                (Some("date"), _) => "DATE".to_owned(),
                (Some("time-millis" | "time-micros"), _) => "TIME".to_owned(),
                (Some("timestamp-millis" | "local-timestamp-millis"), _) => "TIMESTAMP(3)".to_owned(),
                (Some("timestamp-micros" | "local-timestamp-micros"), _) => "TIMESTAMP(6)".to_owned(),
                (Some("decimal"), _) => {
                    let scale = schema.get("scale").and_then(Value::as_u64).unwrap_or_default();
                    format!("DECIMAL({}, {scale})", schema.get("precision")?)
                }
                (_, Some("array")) => format!("ARRAY<{}>", avro_type(&schema["items"], named, write)?),
                (_, Some("map")) => format!("MAP<STRING, {}>", avro_type(&schema["values"], named, write)?),
                (_, Some("record")) => {
                    let field = |field: &Value| {
                        let data_type = avro_type(&field["type"], named, write)?;
                        Some(format!("{} {data_type}", write(field["name"].as_str()?)))
                    };
                    let fields: Option<Vec<String>> = schema["fields"].as_array()?.iter().map(field).collect();
                    format!("ROW<{}>", fields?.join(", "))
                }
                (_, Some(name)) => simple(name)?.to_owned(),
                (_, None) => avro_type(&schema["type"], named, write)?,
            };
            if let Some(name) = schema.get("name").and_then(Value::as_str) {
                named.insert(name.to_owned(), written.clone().into());
            }
            Some(written)
        }
        _ => None,
    }
}

/// The columns of `schema`, except for those whose type no column can have.
pub(super) fn arrow_columns(schema: &Schema, write: fn(&str) -> String) -> Vec<(String, String)> {
    let column = |field: &arrow::datatypes::FieldRef| {
        let kept = if field.is_nullable() { "" } else { " NOT NULL" };
        Some((field.name().clone(), format!("{}{kept}", arrow_type(field.data_type(), write)?)))
    };
    schema.fields().iter().filter_map(column).collect()
}

/// The type of a column, as SQL must write it.
pub(crate) fn column_type(data_type: &DataType) -> String {
    arrow_type(data_type, loose_name).unwrap_or_else(|| type_name(data_type))
}

/// The column type for values of `data_type`; none if there is none.
fn arrow_type(data_type: &DataType, write: fn(&str) -> String) -> Option<String> {
    Some(match data_type {
        DataType::Null => "STRING".to_owned(),
        DataType::Float16 => "FLOAT".to_owned(),
        DataType::FixedSizeBinary(_) => "BYTES".to_owned(),
        DataType::Dictionary(_, values) => arrow_type(values, write)?,
        DataType::Timestamp(unit, zone) => {
            let name = if zone.is_some() { "TIMESTAMP_LTZ" } else { "TIMESTAMP" };
            // other rows may have milliseconds, and no column has more than microseconds
            let digits = if matches!(unit, TimeUnit::Second | TimeUnit::Millisecond) { 3 } else { 6 };
            format!("{name}({digits})")
        }
        DataType::List(element) | DataType::LargeList(element) | DataType::FixedSizeList(element, _) => {
            format!("ARRAY<{}>", arrow_type(element.data_type(), write)?)
        }
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(entry) if entry.len() == 2 => {
                format!(
                    "MAP<{}, {}>",
                    arrow_type(entry[0].data_type(), write)?,
                    arrow_type(entry[1].data_type(), write)?
                )
            }
            _ => return None,
        },
        DataType::Struct(fields) => {
            let field = |field: &arrow::datatypes::FieldRef| {
                Some(format!("{} {}", write(field.name()), arrow_type(field.data_type(), write)?))
            };
            format!("ROW<{}>", fields.iter().map(field).collect::<Option<Vec<_>>>()?.join(", "))
        }
        DataType::Decimal256(..) | DataType::Union(..) | DataType::Interval(_) | DataType::Duration(_) => return None,
        other => type_name(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_of_a_schema_in_avro() {
        let schema = r#"{"type": "record", "name": "order", "fields": [
            {"name": "id", "type": "long"},
            {"name": "note", "type": ["null", "string"]},
            {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
            {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}},
            {"name": "from", "type": {"type": "record", "name": "place", "fields": [{"name": "city", "type": "string"}]}},
            {"name": "to", "type": "place"},
            {"name": "either", "type": ["int", "string"]}
        ]}"#;
        let columns = avro_columns(schema).unwrap();
        let columns: Vec<String> = columns.into_iter().map(|(name, kind)| format!("{name} {kind}")).collect();
        let expected =
            "id BIGINT, note STRING, at TIMESTAMP(3), total DECIMAL(10, 2), from ROW<city STRING>, to ROW<city STRING>";
        assert_eq!(columns.join(", "), expected);
        assert!(avro_columns("\"string\"").is_err());
    }
}
