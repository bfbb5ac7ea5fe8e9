//! Normalizes the values that two servers may spell differently.

use arrow::datatypes::DataType;
use highwater_format::json_scan::{Scanner, unquoted};
use highwater_format::variant::text::plain_text;
use serde_json::Value;
use std::collections::BTreeMap;

/// JSON that is nested more deeply is compared as text.
const DEPTH_MAX: usize = 100;

/// The freedom that servers have in the text of a column.
#[derive(Debug, PartialEq)]
pub enum Spelling {
    Exact,
    Float32,
    Float64,
    /// Zeros may follow the last digit of a fraction.
    Decimal,
    /// A time in an array, perhaps with a `T` and the zone UTC.
    Time,
    /// Blanks, the order of members and the form of numbers are free.
    Json,
    /// A JSON array of such elements.
    Array(Box<Spelling>),
}

impl Spelling {
    /// For a column that is read as `data_type`, and has these types on the two servers.
    pub fn of(data_type: &DataType, source: &str, copy: &str) -> Spelling {
        match data_type {
            // a single-precision column is selected as a double, because MySQL would print only six digits
            DataType::Float32 | DataType::Float64 => Spelling::Float64,
            DataType::List(item) => Spelling::Array(Box::new(match item.data_type() {
                DataType::Float32 => Spelling::Float32,
                time if time.is_temporal() => Spelling::Time,
                other => Spelling::of(other, "", ""),
            })),
            DataType::Decimal128(..) => Spelling::Decimal,
            _ if matches!(copy, "numeric" | "decimal") => Spelling::Decimal,
            _ if data_type.is_nested() || source == "json" || (copy.starts_with("json") && copy != source) => {
                Spelling::Json
            }
            _ => Spelling::Exact,
        }
    }

    /// The one spelling of `text`. A text that cannot be parsed stays as it is.
    pub fn normalize(&self, text: String) -> String {
        let normalized = match self {
            Spelling::Exact => None,
            // adding zero removes the sign of a zero, which MySQL does not keep everywhere
            Spelling::Float32 => text.parse::<f32>().ok().map(|number| format!("{:?}", number + 0.0)),
            Spelling::Float64 => text.parse::<f64>().ok().map(|number| format!("{:?}", number + 0.0)),
            Spelling::Decimal => Some(normalize_number(&text)),
            Spelling::Time => {
                Some(trim_fraction(text.trim_end_matches('Z').trim_end_matches("+00:00")).replace('T', " "))
            }
            Spelling::Json => normalize_json(text.trim(), 0),
            Spelling::Array(element) => element.normalize_elements(&text),
        };
        normalized.unwrap_or(text)
    }

    fn normalize_elements(&self, array: &str) -> Option<String> {
        let normalize = |element| plain_text(element).map(|text| self.normalize(text.into_owned()));
        Some(Value::from_iter(elements_of(array)?.into_iter().map(normalize)).to_string())
    }
}

fn elements_of(array: &str) -> Option<Vec<&str>> {
    let mut elements = Vec::new();
    Scanner::new(array).array(|element| elements.push(element)).ok()?;
    Some(elements)
}

fn trim_fraction(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// Keeps all digits of a number without an exponent.
fn normalize_number(text: &str) -> String {
    match text.parse::<f64>() {
        Ok(number) if text.contains(['e', 'E']) => number.to_string(),
        _ => trim_fraction(text).to_owned(),
    }
}

fn normalize_json(text: &str, depth: usize) -> Option<String> {
    let inner = |part| normalize_json(part, depth + 1);
    Some(match text.as_bytes().first().filter(|_| depth < DEPTH_MAX)? {
        b'{' => {
            let mut members = BTreeMap::new();
            Scanner::new(text).object(|name, value| unquoted(name).map(|name| members.extend([(name, value)]))).ok()?;
            let members =
                members.into_iter().map(|(name, value)| Some(format!("{}:{}", Value::from(name), inner(value)?)));
            format!("{{{}}}", members.collect::<Option<Vec<_>>>()?.join(","))
        }
        b'[' => format!("[{}]", elements_of(text)?.into_iter().map(inner).collect::<Option<Vec<_>>>()?.join(",")),
        b'"' => serde_json::from_str::<Value>(text).ok()?.to_string(),
        _ => normalize_number(text),
    })
}
