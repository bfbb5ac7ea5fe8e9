//! PostgreSQL's operators and functions that read JSON. A document is a VARIANT, a ROW, a MAP, an ARRAY, or a text with JSON in it.

use super::constructors::{documents, normalized_documents};
use super::containment::{FEW_SEARCHES, contains};
use crate::arguments::{by_row, texts, try_by_row};
use crate::json_text::path::{elements, member_of, members};
use crate::json_text::scalar;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int32Array, StringArray};
use arrow::datatypes::DataType::{self, Boolean, Int32, Int64, Utf8};
use arrow::datatypes::Int64Type;
use datafusion_common::{Result, exec_datafusion_err};
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque::Variant;
use highwater_format::variant::text::plain_text;
use highwater_pgtext::arrays::parse_array;
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let functions = [
        Rowwise::new("json_typeof", |given| types("json_typeof", given, None, Utf8), type_names).documented(
            "json_typeof(json)",
            "Returns the kind of a VARIANT or of a JSON text: object, array, string, number, boolean or null.",
            "json_typeof(to_json(7)) -- number",
        ),
        Rowwise::new("json_array_length", |given| types("json_array_length", given, None, Int32), lengths).documented(
            "json_array_length(json)",
            "Returns the number of elements of an array in a VARIANT or in a JSON text.",
            "json_array_length('[7, 8]') -- 2",
        ),
    ];
    functions.map(Rowwise::planned).into()
}

/// The function for the operator `symbol`: one of `->`, `->>`, `#>`, `#>>`, `@>`, `?`, `?|` and `?&`.
pub fn operator(symbol: &str) -> Option<Arc<ScalarUDF>> {
    let function = match symbol {
        "->" => Rowwise::new("json_get", |given| key_types(given, Variant.data_type()), by_key),
        "->>" => Rowwise::new("json_get_text", |given| key_types(given, Utf8), by_key),
        "#>" => Rowwise::new("json_get_path", |given| path_types(given, Variant.data_type()), by_path),
        "#>>" => Rowwise::new("json_get_path_text", |given| path_types(given, Utf8), by_path),
        "@>" => Rowwise::new(
            "json_contains",
            |given| types("json_contains", given, given.get(1).cloned(), Boolean),
            containments,
        ),
        "?" => Rowwise::new("json_has_key", |given| types("json_has_key", given, Some(Utf8), Boolean), has_keys),
        "?|" => Rowwise::new(
            "json_has_any_key",
            |given| path_types(given, Boolean),
            |columns, _| has_listed_keys(columns, false),
        ),
        "?&" => Rowwise::new(
            "json_has_all_keys",
            |given| path_types(given, Boolean),
            |columns, _| has_listed_keys(columns, true),
        ),
        _ => return None,
    };
    Some(function.partial().planned())
}

/// The types of a function of a document, and perhaps of a `second` argument.
pub(super) fn types(
    name: &str,
    given: &[DataType],
    second: Option<DataType>,
    result: DataType,
) -> Result<(Vec<DataType>, DataType)> {
    let document = given.first().filter(|document| document.is_nested() || document.is_string() || document.is_null());
    match document {
        Some(document) if given.len() == 1 + usize::from(second.is_some()) => {
            Ok(([document.clone()].into_iter().chain(second).collect(), result))
        }
        _ => type_mismatch(name, given),
    }
}

fn key_types(given: &[DataType], result: DataType) -> Result<(Vec<DataType>, DataType)> {
    types("json_get", given, Some(if given[1].is_integer() { Int64 } else { Utf8 }), result)
}

pub(super) fn path_types(given: &[DataType], result: DataType) -> Result<(Vec<DataType>, DataType)> {
    types(
        "json_get_path",
        given,
        Some(if given[1].is_nested() { DataType::new_list(Utf8, true) } else { Utf8 }),
        result,
    )
}

fn by_key(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let found = by_row(columns, |row| match columns[1].as_primitive_opt::<Int64Type>() {
        Some(indexes) => element(documents.value(row), indexes.value(row)),
        None => member_of(documents.value(row), texts(columns, 1).value(row)),
    });
    Ok(column_of(found.collect(), result))
}

fn by_path(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let found = try_by_row(columns, &mut |row| {
        Ok(path_at(&columns[1], row)?.into_iter().try_fold(documents.value(row), |value, step| {
            if value.starts_with('[') { element(value, step?.parse().ok()?) } else { member_of(value, &step?) }
        }))
    })?;
    Ok(column_of(found.into_iter().map(Option::flatten).collect(), result))
}

/// The steps of a path, which is an array or the text of one.
pub(super) fn path_at(paths: &ArrayRef, row: usize) -> Result<Vec<Option<String>>> {
    if let Some(lists) = paths.as_list_opt::<i32>() {
        return Ok(lists.value(row).as_string::<i32>().iter().map(|step| step.map(str::to_owned)).collect());
    }
    let text = paths.as_string::<i32>().value(row);
    parse_array(text.trim())
        .ok_or_else(|| exec_datafusion_err!("'{text:.100}' is not a path: write one such as '{{items,0}}'"))
}

/// JSON values as VARIANT, or as texts. In a text a string has no quotes, and `null` is NULL.
pub(super) fn column_of(values: Vec<Option<&str>>, result: &DataType) -> ArrayRef {
    if *result != Utf8 {
        return Variant.wrap(StringArray::from(values));
    }
    Arc::new(values.into_iter().map(|value| plain_text(value?)).collect::<StringArray>())
}

/// An element of `array`, counted from 0, or from the end if `index` is negative.
fn element(array: &str, index: i64) -> Option<&str> {
    let elements = elements(array)?;
    let index = if index < 0 { index + elements.len() as i64 } else { index };
    elements.get(usize::try_from(index).ok()?).copied()
}

fn containments(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let wholes = normalized_documents(&columns[0])?;
    let parts = normalized_documents(&columns[1])?;
    let results = by_row(columns, |row| {
        let (whole, part) = (wholes.value(row), parts.value(row));
        // only the outermost array contains its scalars as such
        Some(contains(whole, part) || !part.starts_with(['{', '[']) && contains(whole, &format!("[{part}]")))
    });
    Ok(Arc::new(results.collect::<BooleanArray>()))
}

/// True for an object with this key, for an array with this string, and for this string.
fn has_key(document: &str, key: &str) -> bool {
    let is_key = |value: &str| is_string(value, key);
    member_of(document, key).is_some() || is_key(document) || elements(document).into_iter().flatten().any(is_key)
}

/// All keys that [`has_key`] is true for.
fn keys_of(document: &str) -> HashSet<Cow<'_, str>> {
    let names = members(document).into_iter().flatten().map(|(name, _)| name);
    let values = elements(document).unwrap_or_else(|| vec![document]);
    names.chain(values.into_iter().filter(|value| value.starts_with('"')).filter_map(scalar)).collect()
}

/// True if `value` is the JSON string of `text`.
pub(super) fn is_string(value: &str, text: &str) -> bool {
    value.starts_with('"') && scalar(value).is_some_and(|own| own == text)
}

fn has_keys(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let results = by_row(columns, |row| Some(has_key(documents.value(row), texts(columns, 1).value(row))));
    Ok(Arc::new(results.collect::<BooleanArray>()))
}

fn has_listed_keys(columns: &[ArrayRef], needs_all: bool) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let results = try_by_row(columns, &mut |row| {
        let document = documents.value(row);
        let keys = path_at(&columns[1], row)?;
        let present = (keys.len() > FEW_SEARCHES).then(|| keys_of(document));
        let is_there = |key: String| match &present {
            Some(present) => present.contains(key.as_str()),
            None => has_key(document, &key),
        };
        let mut keys = keys.into_iter().flatten();
        Ok(if needs_all { keys.all(is_there) } else { keys.any(is_there) })
    })?;
    Ok(Arc::new(BooleanArray::from(results)))
}

fn type_names(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let name = |document: &str| match document.as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    };
    Ok(Arc::new(documents(&columns[0])?.iter().map(|document| document.map(name)).collect::<StringArray>()))
}

fn lengths(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let lengths = try_by_row(columns, &mut |row| {
        let document = documents.value(row);
        let elements =
            elements(document).ok_or_else(|| exec_datafusion_err!("'{document:.100}' is not a JSON array"))?;
        Ok(elements.len() as i32)
    })?;
    Ok(Arc::new(Int32Array::from(lengths)))
}
