//! The parts of a `VARIANT`, and the form in which equal values have equal texts.

use super::path::{elements, member_of, members};
use super::{quoted, scalar};
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::Int64Type;
use datafusion_common::Result;
use highwater_core::batch::opaque::Opaque::{self, Variant};
use highwater_format::json_scan::DEPTH_MAX;
use highwater_format::variant::numbers::canonical_number;
use std::collections::BTreeMap;

pub(crate) const NO_JSON: &str = "it is no JSON";

/// Gives equal JSON values equal texts: keys are sorted, and numbers and escapes have one form.
pub fn canonical_texts(texts: &StringArray) -> StringArray {
    let canonical = |json: &str| normalized(json, true, canonical_number, 0).unwrap_or_else(|_| json.to_owned());
    texts.iter().map(|json| json.map(canonical)).collect()
}

/// Writes the valid JSON `value` with its keys in order. With `duplicates` the last of equal keys counts.
pub(crate) fn normalized(
    value: &str,
    duplicates: bool,
    number: fn(&str) -> Option<String>,
    depth: usize,
) -> Result<String, &'static str> {
    let inner = |value: &str| normalized(value, duplicates, number, depth + 1);
    match value.as_bytes().first() {
        _ if depth > DEPTH_MAX => Err("it is nested too deeply"),
        Some(b'{') => {
            let mut sorted = BTreeMap::new();
            for (key, value) in members(value).ok_or(NO_JSON)? {
                let member = format!("{}:{}", quoted(&key), inner(value)?);
                if sorted.insert(key, member).is_some() && !duplicates {
                    return Err("an object has a duplicate key; pass TRUE as the second argument to allow that");
                }
            }
            Ok(format!("{{{}}}", sorted.into_values().collect::<Vec<_>>().join(",")))
        }
        Some(b'[') => {
            let elements = elements(value).ok_or(NO_JSON)?.into_iter().map(inner);
            Ok(format!("[{}]", elements.collect::<Result<Vec<_>, _>>()?.join(",")))
        }
        Some(b'"') => Ok(quoted(&scalar(value).ok_or(NO_JSON)?)),
        Some(b'-' | b'0'..=b'9') => number(value).ok_or("a number is out of range for DOUBLE"),
        _ => Ok(value.to_owned()),
    }
}

/// `variant['key']`, or `variant[position]` from 1; NULL if there is no such part.
pub(crate) fn item(variants: &ArrayRef, keys: &ArrayRef) -> Result<ArrayRef> {
    let content = Opaque::content(variants)?;
    let values = content.as_string::<i32>().iter();
    let parts: StringArray = match keys.as_string_opt::<i32>() {
        Some(keys) => values.zip(keys).map(|(value, key)| member_of(value?, key?)).collect(),
        None => values.zip(keys.as_primitive::<Int64Type>()).map(|(value, at)| element(value?, at?)).collect(),
    };
    Ok(Variant.wrap(parts))
}

fn element(array: &str, position: i64) -> Option<&str> {
    elements(array)?.get(usize::try_from(position).ok()?.checked_sub(1)?).copied()
}
