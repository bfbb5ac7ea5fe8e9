//! Writes the columns that a format has inferred from records in SQL.

use super::Columns;
use crate::text::written::written_name;
use highwater_format::Format;
use highwater_format::inference::{Inferred, Kind, changed_row};

/// Infers the columns of JSON records, with their SQL types, and the format: `json` or `debezium-json`. None if at most half of the records
/// are objects, which means plain text.
pub fn json_columns(records: &[Vec<u8>]) -> Option<(Vec<(String, String)>, &'static str)> {
    let changes = records.iter().filter_map(|record| changed_row(record)).count();
    let format = if changes * 2 > records.len() { "debezium-json" } else { "json" };
    let inferred = Inferred::from_records(records, &Format::named(format).ok()?).ok()?;
    inferred.log_warnings("the topic");
    (!inferred.columns.is_empty()).then(|| (columns(&inferred, written_name), format))
}

/// The columns of `inferred`. `write` writes the names of nested fields.
pub(crate) fn columns(inferred: &Inferred, write: fn(&str) -> String) -> Columns {
    inferred.columns.iter().map(|(name, kind)| (name.clone(), sql_type(kind, write))).collect()
}

fn sql_type(kind: &Kind, write: fn(&str) -> String) -> String {
    match kind {
        Kind::Null | Kind::Text | Kind::Mixed | Kind::HugeInteger => "STRING".into(),
        Kind::Boolean => "BOOLEAN".into(),
        Kind::Integer | Kind::LongInteger => "BIGINT".into(),
        Kind::WideInteger => "DECIMAL(38, 0)".into(),
        Kind::Double | Kind::RoundedDouble => "DOUBLE".into(),
        Kind::Decimal(whole, scale) => format!("DECIMAL({}, {scale})", whole + scale),
        Kind::VariableDecimal => "DECIMAL(38, 18)".into(),
        Kind::Date => "DATE".into(),
        Kind::Time(precision) => format!("TIME({precision})"),
        Kind::Timestamp(precision) => format!("TIMESTAMP({precision})"),
        Kind::Bytes => "BYTES".into(),
        Kind::List(element) => format!("ARRAY<{}>", sql_type(element, write)),
        Kind::Map(value) => format!("MAP<STRING, {}>", sql_type(value, write)),
        // the fields are not known
        Kind::Row(fields) if fields.is_empty() => "STRING".into(),
        Kind::Row(fields) => {
            let fields = fields.iter().map(|(name, kind)| format!("{} {}", write(name), sql_type(kind, write)));
            format!("ROW<{}>", fields.collect::<Vec<_>>().join(", "))
        }
    }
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
        check(&[r#"{"at": "2026-01-01T12:00:00Z"}"#, r#"{"at": "2026-01-01 12:00:00.5"}"#], "json: at TIMESTAMP(3)");
        check(&[r#"{"at": "2026-01-01T12:00:00Z"}"#, r#"{"at": "soon"}"#], "json: at STRING");
        check(
            &[r#"{"items": [{"sku": "a"}, {"sku": "b", "Price": 2}], "tags": [], "more": {}}"#],
            "json: items ARRAY<ROW<sku STRING, \"Price\" BIGINT>>, tags ARRAY<STRING>, more STRING",
        );
        check(&[r#"{"before": null, "after": {"id": 1}, "op": "c"}"#], "debezium-json: id BIGINT");
        check(&[r#"{"payload": {"before": {"id": 1}, "after": null, "op": "d"}}"#], "debezium-json: id BIGINT");
        check(&[r#"{"n": 1}"#, r#"{"n": "#, r#"{"n": 2}"#], "json: n BIGINT");
        check(&[r#"{"": 1, "a\"b": 2, "a b": 3}"#], "json: a b BIGINT");
        check(&["to be"], "text");
        check(&["17", "{}"], "text");
        check(&[], "text");
    }
}
