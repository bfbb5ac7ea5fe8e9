//! The names and SQL types of inferred columns, for `highwater init`.

use super::declaration::written_type;
use crate::session::schema_inference::fields;
use crate::text::create_table::{ColumnKind, typed};
use arrow::datatypes::Fields;
use highwater_core::error::Result;
use highwater_format::inference::{Inferred, Mode, Usage, changed_row, is_avro_change};
use highwater_format::{Format, avro_inference};

/// Infers the columns of JSON records, with their SQL types, and the format: `json` or `debezium-json`. None if at most half of the records
/// are objects, which means plain text.
pub fn json_columns(records: &[Vec<u8>]) -> Option<(Vec<(String, String)>, &'static str)> {
    let changes = records.iter().filter_map(|record| changed_row(record)).count();
    let format = if changes * 2 > records.len() { "debezium-json" } else { "json" };
    let inferred =
        Inferred::from_records(records, &Format::named(format).ok()?, Mode::Lossless(&Usage::default())).ok()?;
    inferred.log_warnings("the topic");
    let fields = fields::of_kinds(&inferred.columns, true);
    let columns = schema_columns(&fields.iter().map(fields::with_untyped_as_text).collect()).ok()?;
    (!columns.is_empty()).then_some((columns, format))
}

/// The columns of `schema`, a record schema in Avro's JSON.
pub fn avro_columns(schema: &str) -> Result<Vec<(String, String)>> {
    schema_columns(&avro_inference::columns_of(schema, is_avro_change(schema), true)?)
}

/// The columns for the fields of a `schema`.
pub fn schema_columns(schema: &Fields) -> Result<Vec<(String, String)>> {
    let mut columns = Vec::new();
    for column in typed::columns_of(&fields::supported(schema), true)? {
        let ColumnKind::Physical { data_type, .. } = &column.kind else { continue };
        columns.push((column.name.value, written_type(data_type, &column.declared)));
    }
    Ok(columns)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(records: &[&str], expected: &str) {
        let records: Vec<Vec<u8>> = records.iter().map(|record| record.as_bytes().to_vec()).collect();
        let found = match json_columns(&records) {
            Some((columns, format)) => {
                let columns = columns.iter().map(|(name, kind)| format!("{name} {kind}"));
                format!("{format}: {}", columns.collect::<Vec<_>>().join(", "))
            }
            None => "text".to_owned(),
        };
        assert_eq!(found, expected, "{records:?}");
    }

    #[test]
    fn columns_are_merged_across_records() {
        check(
            &[r#"{"user": "ann", "n": 1}"#, r#"{"user": null, "n": 1.5, "ok": true}"#],
            "json: user STRING, n DOUBLE, ok BOOLEAN",
        );
        check(
            &[r#"{"at": "2026-01-01T12:00:00Z"}"#, r#"{"at": "2026-01-01 12:00:00.5+01:00"}"#],
            "json: at TIMESTAMP_LTZ(3)",
        );
        check(&[r#"{"at": "2026-01-01T12:00:00Z"}"#, r#"{"at": "soon"}"#], "json: at STRING");
        check(
            &[r#"{"items": [{"sku": "a"}, {"sku": "b", "Price": 2}], "tags": [], "more": {}}"#],
            "json: items ARRAY<ROW<sku STRING, Price BIGINT>>, tags ARRAY<STRING>, more VARIANT",
        );
        check(&[r#"{"before": null, "after": {"id": 1}, "op": "c"}"#], "debezium-json: id BIGINT");
        check(&[r#"{"payload": {"before": {"id": 1}, "after": null, "op": "d"}}"#], "debezium-json: id BIGINT");
        check(&[r#"{"n": 1}"#, r#"{"n": "#, r#"{"n": 2}"#], "json: n BIGINT");
        check(&[r#"{"a\"b": 2, "a b": 3}"#], "json: a\"b BIGINT, a b BIGINT");
        check(&["to be"], "text");
        check(&["17", "{}"], "text");
        check(&[], "text");
    }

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
        let expected = "id BIGINT, note STRING, at TIMESTAMP_LTZ(3), total DECIMAL(10, 2), from ROW<city STRING>, \
            to ROW<city STRING>, either STRING";
        assert_eq!(columns.join(", "), expected);
        assert!(avro_columns("\"string\"").is_err());
    }
}
