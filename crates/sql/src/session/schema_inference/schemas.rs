//! The columns of schemas in Avro and Arrow.

use crate::text::written::{loose_name, written_name};
use arrow::datatypes::{DataType, FieldRef, Fields, IntervalUnit, Schema, TimeUnit};
use highwater_core::error::Result;
use highwater_format::avro_inference::columns_of;
use highwater_format::column_mapping::warn_not_inferred;
use highwater_format::inference::is_avro_change;
use highwater_plan::type_name;

/// The columns of `schema`, a record schema in Avro's JSON.
pub fn avro_columns(schema: &str) -> Result<Vec<(String, String)>> {
    record_columns(schema, is_avro_change(schema), written_name)
}

/// As [`avro_columns`]. `write` writes the names of nested fields.
pub(crate) fn record_columns(
    schema: &str,
    is_change: bool,
    write: fn(&str) -> String,
) -> Result<Vec<(String, String)>> {
    let fields = columns_of(schema, is_change)?;
    Ok(arrow_columns(&Schema::new(changed(&fields).unwrap_or(&fields).clone()), write))
}

/// The columns of the rows in a Debezium change event, if `fields` are those of one.
fn changed(fields: &Fields) -> Option<&Fields> {
    fields.find("op")?;
    ["before", "after"].into_iter().find_map(|side| match fields.find(side)?.1.data_type() {
        DataType::Struct(row) => Some(row),
        _ => None,
    })
}

/// The columns of `schema`. Those whose type no column can have are left out, with a warning.
pub(crate) fn arrow_columns(schema: &Schema, write: fn(&str) -> String) -> Vec<(String, String)> {
    let column = |field: &FieldRef| {
        let Some(data_type) = arrow_type(field.data_type(), write) else {
            warn_not_inferred(field.name(), &type_name(field.data_type()));
            return None;
        };
        let kept = if field.is_nullable() { "" } else { " NOT NULL" };
        Some((field.name().clone(), format!("{data_type}{kept}")))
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
        // no DECIMAL has more than 38 digits
        DataType::Null | DataType::Decimal256(..) => "STRING".to_owned(),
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
            let field =
                |field: &FieldRef| Some(format!("{} {}", write(field.name()), arrow_type(field.data_type(), write)?));
            format!("ROW<{}>", fields.iter().map(field).collect::<Option<Vec<_>>>()?.join(", "))
        }
        DataType::Interval(IntervalUnit::MonthDayNano) => type_name(data_type),
        DataType::Union(..) | DataType::Interval(_) | DataType::Duration(_) => return None,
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
        let expected = "id BIGINT, note STRING, at TIMESTAMP(3), total DECIMAL(10, 2), from ROW<city STRING>, \
            to ROW<city STRING>, either STRING";
        assert_eq!(columns.join(", "), expected);
        assert!(avro_columns("\"string\"").is_err());
    }
}
