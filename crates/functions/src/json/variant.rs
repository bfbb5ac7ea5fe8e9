//! `PARSE_JSON`, subscripts of a `VARIANT`, and the form in which equal values have equal texts.

use super::path::{elements, member_of, members};
use super::text::{is_valid, quoted, scalar};
use crate::arguments::{by_row, coerce_arguments};
use crate::cast::flink_text::java_text;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::{DataType, Int64Type};
use datafusion_common::{Result, exec_datafusion_err};
use datafusion_expr::Expr;
use highwater_core::batch::opaque::Opaque::{self, Variant};
use highwater_format::json::DEPTH_MAX;
use highwater_format::variant::numbers::canonical_number;
use std::collections::BTreeMap;

/// The name of the function that [`subscript`] calls.
pub const SUBSCRIPT: &str = "json_subscript";

const NO_JSON: &str = "it is no JSON";

pub(super) fn all() -> [Rowwise; 2] {
    [
        Rowwise::new(
            "parse_json",
            |given| types("parse_json", given),
            |columns, _| Ok(Variant.wrap(parsed(columns).map(Option::transpose).collect::<Result<StringArray>>()?)),
        )
        .documented(
            "PARSE_JSON(json [, allow_duplicate_keys])",
            "Returns a JSON text as a VARIANT.",
            "JSON_STRING(PARSE_JSON('[1, 2.50]')) -- [1,2.5]",
        ),
        Rowwise::new(
            "try_parse_json",
            |given| types("try_parse_json", given),
            |columns, _| Ok(Variant.wrap(parsed(columns).map(|value| value?.ok()).collect::<StringArray>())),
        )
        .partial()
        .documented(
            "TRY_PARSE_JSON(json [, allow_duplicate_keys])",
            "Returns a JSON text as a VARIANT, and NULL for any other text.",
            "TRY_PARSE_JSON('[1,') -- NULL",
        ),
    ]
}

fn types(function: &str, given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    coerce_arguments(function, given, &[DataType::Utf8, DataType::Boolean], 1, Variant.data_type())
}

fn parsed(columns: &[ArrayRef]) -> impl Iterator<Item = Option<Result<String>>> {
    let (texts, duplicates) = (columns[0].as_string::<i32>(), columns.get(1).map(AsArray::as_boolean));
    by_row(columns, move |row| {
        let (text, duplicates) = (texts.value(row), duplicates.is_some_and(|allowed| allowed.value(row)));
        let value = if is_valid(text) { normalized(text.trim(), duplicates, flink_number, 0) } else { Err(NO_JSON) };
        Some(value.map_err(|reason| {
            exec_datafusion_err!("PARSE_JSON of '{text:.100}': {reason}; TRY_PARSE_JSON gives NULL for such texts")
        }))
    })
}

/// Gives equal JSON values equal texts: keys are sorted, and numbers and escapes have one form.
pub fn canonical_texts(texts: &StringArray) -> StringArray {
    let canonical = |json: &str| normalized(json, true, canonical_number, 0).unwrap_or_else(|_| json.to_owned());
    texts.iter().map(|json| json.map(canonical)).collect()
}

/// Writes the valid JSON `value` with its keys in order. With `duplicates` the last of equal keys counts.
fn normalized(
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

/// As in Flink, a number with an exponent is a DOUBLE. Others are exact, and lose zeros at the end of their fraction.
fn flink_number(text: &str) -> Option<String> {
    if text.contains(['e', 'E']) {
        return text.parse::<f64>().ok().filter(|number| number.is_finite()).map(java_text);
    }
    let exact = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    Some(if exact == "-0" { "0" } else { exact }.to_owned())
}

/// The call for `variant[key]`, where the key is a string or a position from 1.
pub fn subscript(variant: Expr, key: Expr) -> Expr {
    let types = |given: &[DataType]| match &given[1] {
        key if key.is_string() => Ok((vec![given[0].clone(), DataType::Utf8], Variant.data_type())),
        key if key.is_integer() || key.is_null() => Ok((vec![given[0].clone(), DataType::Int64], Variant.data_type())),
        _ => type_mismatch(SUBSCRIPT, given),
    };
    Rowwise::new(SUBSCRIPT, types, |columns, _| item(&columns[0], &columns[1]))
        .partial()
        .planned()
        .call(vec![variant, key])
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
