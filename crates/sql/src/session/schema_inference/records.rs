//! Infers columns from the values of JSON records.

use crate::text::written::written_name;
use chrono::{DateTime, NaiveDateTime};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// The column type that fits a JSON value. Deserialized directly, so that fields keep their order.
#[derive(Debug, Clone, PartialEq)]
enum Kind {
    /// Only null was seen.
    Null,
    Boolean,
    Whole,
    Number,
    Time,
    Text,
    List(Box<Kind>),
    Row(Vec<(String, Kind)>),
}

impl<'de> Deserialize<'de> for Kind {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(Kinds)
    }
}

struct Kinds;

impl<'de> Visitor<'de> for Kinds {
    type Value = Kind;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Kind, E> {
        Ok(Kind::Null)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Kind, E> {
        Ok(Kind::Boolean)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Kind, E> {
        Ok(Kind::Whole)
    }

    fn visit_u64<E>(self, value: u64) -> Result<Kind, E> {
        Ok(if i64::try_from(value).is_ok() { Kind::Whole } else { Kind::Number })
    }

    fn visit_f64<E>(self, _: f64) -> Result<Kind, E> {
        Ok(Kind::Number)
    }

    fn visit_str<E>(self, text: &str) -> Result<Kind, E> {
        Ok(if is_time(text) { Kind::Time } else { Kind::Text })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Kind, A::Error> {
        let mut all = Kind::Null;
        while let Some(value) = values.next_element()? {
            all = all.and(value);
        }
        Ok(Kind::List(Box::new(all)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Kind, A::Error> {
        let mut row = Vec::new();
        while let Some((name, kind)) = fields.next_entry::<String, Kind>()? {
            // not allowed as a column name
            if !name.is_empty() && !name.contains(|c: char| c == '"' || c.is_control()) {
                row.push((name, kind));
            }
        }
        Ok(Kind::Row(row))
    }
}

impl Kind {
    /// The narrowest type that holds values of both.
    fn and(self, other: Kind) -> Kind {
        match (self, other) {
            (Kind::Null, kind) | (kind, Kind::Null) => kind,
            (one, other) if one == other => one,
            (Kind::Whole, Kind::Number) | (Kind::Number, Kind::Whole) => Kind::Number,
            (Kind::List(one), Kind::List(other)) => Kind::List(Box::new(one.and(*other))),
            (Kind::Row(mut fields), Kind::Row(others)) => {
                for (name, kind) in others {
                    match fields.iter_mut().find(|(known, _)| *known == name) {
                        Some((_, known)) => *known = std::mem::replace(known, Kind::Null).and(kind),
                        None => fields.push((name, kind)),
                    }
                }
                Kind::Row(fields)
            }
            _ => Kind::Text,
        }
    }

    /// The type in SQL. `named` writes the names of fields.
    fn sql(&self, named: fn(&str) -> String) -> String {
        match self {
            Kind::Null | Kind::Text => "STRING".into(),
            Kind::Boolean => "BOOLEAN".into(),
            Kind::Whole => "BIGINT".into(),
            Kind::Number => "DOUBLE".into(),
            Kind::Time => "TIMESTAMP(3)".into(),
            Kind::List(element) => format!("ARRAY<{}>", element.sql(named)),
            // the fields are not known
            Kind::Row(fields) if fields.is_empty() => "STRING".into(),
            Kind::Row(fields) => {
                let fields = fields.iter().map(|(name, kind)| format!("{} {}", named(name), kind.sql(named)));
                format!("ROW<{}>", fields.collect::<Vec<_>>().join(", "))
            }
        }
    }
}

fn is_time(text: &str) -> bool {
    let plain = |format| NaiveDateTime::parse_from_str(text, format).is_ok();
    DateTime::parse_from_rfc3339(text).is_ok() || plain("%Y-%m-%d %H:%M:%S%.f") || plain("%Y-%m-%dT%H:%M:%S%.f")
}

/// Infers the columns of JSON records, with their SQL types, and the format: `json` or `debezium-json`. None if at most half of the records
/// are objects, which means plain text.
pub fn json_columns(records: &[Vec<u8>]) -> Option<(Vec<(String, String)>, &'static str)> {
    columns(records, written_name)
}

/// As [`json_columns`]. `named` writes the names of nested fields.
pub(super) fn columns(records: &[Vec<u8>], named: fn(&str) -> String) -> Option<(Vec<(String, String)>, &'static str)> {
    let objects = records.iter().filter_map(|record| serde_json::from_slice(record).ok());
    let rows: Vec<Kind> = objects.filter(|value| matches!(value, Kind::Row(_))).collect();
    // a few other records are bad records, which the run reports
    if rows.len() * 2 <= records.len() {
        return None;
    }
    let changes: Option<Vec<Kind>> = rows.iter().map(|row| changed(row).cloned()).collect();
    let (rows, format) = match changes {
        Some(changes) => (changes, "debezium-json"),
        None => (rows, "json"),
    };
    match rows.into_iter().fold(Kind::Null, Kind::and) {
        Kind::Row(fields) if !fields.is_empty() => {
            Some((fields.into_iter().map(|(name, kind)| (name, kind.sql(named))).collect(), format))
        }
        _ => None,
    }
}

/// The row in a Debezium change event, with or without the envelope of Kafka Connect.
fn changed(record: &Kind) -> Option<&Kind> {
    let change = field(record, "payload").unwrap_or(record);
    field(change, "op").filter(|op| **op == Kind::Text)?;
    ["after", "before"].into_iter().filter_map(|name| field(change, name)).find(|row| matches!(row, Kind::Row(_)))
}

/// A field of a row.
fn field<'a>(of: &'a Kind, name: &str) -> Option<&'a Kind> {
    let Kind::Row(fields) = of else { return None };
    fields.iter().find(|(known, _)| known == name).map(|(_, kind)| kind)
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
