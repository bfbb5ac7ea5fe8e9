//! PostgreSQL's functions that make JSON, and its casts to `json` and `jsonb`.
//!
//! Each result is a VARIANT with PostgreSQL's text. That of `json` keeps the order of keys and its white space; that of `jsonb` is normalized.

use crate::arguments::try_by_row;
use crate::json_text::path::{elements, members};
use crate::json_text::{is_valid, quoted, scalar};
use crate::postgres::texts::{session_zone, text_of};
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, ListArray, StringArray};
use arrow::datatypes::{DataType, Fields};
use datafusion_common::{Result, exec_datafusion_err, exec_err, plan_err};
use datafusion_expr::{Expr, ScalarUDF, lit};
use highwater_core::batch::opaque::Opaque::Variant;
use highwater_core::batch::variant::{self, is_variant};
use highwater_format::json_scan::DEPTH_MAX;
use highwater_pgtext::Zone;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let one = |given: &[DataType]| if given.len() == 1 { any_types(given) } else { type_mismatch("to_json", given) };
    let pairs = |given: &[DataType]| {
        if given.len().is_multiple_of(2) {
            any_types(given)
        } else {
            plan_err!("json_build_object takes a value after each key")
        }
    };
    let functions = [
        Rowwise::new("to_json", one, |columns, _| Ok(Variant.wrap(json_texts(&columns[0])?))).documented(
            "to_json(value)",
            "Returns a value as a VARIANT.",
            "JSON_STRING(to_json(ARRAY[1, 2])) -- [1,2]",
        ),
        Rowwise::new("json_build_object", pairs, build_object).documented(
            "json_build_object(key, value, …)",
            "Returns an object of keys and values as a VARIANT.",
            "JSON_STRING(json_build_object('a', 1)) -- {\"a\":1}",
        ),
        Rowwise::new("json_build_array", any_types, build_array).documented(
            "json_build_array(value, …)",
            "Returns an array of values as a VARIANT.",
            "JSON_STRING(json_build_array(1, 'x')) -- [1,\"x\"]",
        ),
    ];
    functions.map(Rowwise::planned).into()
}

/// `json_of_group(list)`, which makes `json_agg` of `array_agg`, and `jsonb(value)`.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    match name {
        "json_of_group" => {
            let values = |columns: &[ArrayRef], _: &DataType| Ok(Variant.wrap(join_lists(&columns[0], ", ")?));
            Some(Rowwise::new("json_of_group", any_types, values).planned())
        }
        "jsonb" => Some(cast_to_jsonb()),
        _ => None,
    }
}

/// True for the functions that write each argument by its own type.
pub fn is_constructor(function: &ScalarUDF) -> bool {
    matches!(function.name(), "to_json" | "json_build_object" | "json_build_array" | "json_of_group")
        && function.inner().is::<Rowwise>()
}

/// Gives the instants in `value`, which is an instant or a list of them, the text that they have in JSON in `zone`.
pub fn localize_instants(value: Expr, zone: Zone) -> Expr {
    let types = |given: &[DataType]| {
        Ok((
            given.to_vec(),
            if given[0].is_nested() { DataType::new_list(DataType::Utf8, true) } else { DataType::Utf8 },
        ))
    };
    let values = |columns: &[ArrayRef], result: &DataType| -> Result<ArrayRef> {
        let zone = session_zone(columns)?;
        let DataType::List(element) = result else { return Ok(Arc::new(iso_times(&columns[0], zone)?)) };
        let (_, offsets, times, nulls) = columns[0].as_list::<i32>().clone().into_parts();
        Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, Arc::new(iso_times(&times, zone)?), nulls)?))
    };
    Rowwise::new("iso_time", types, values).planned().call(vec![value, lit(zone.to_string())])
}

/// The cast of a text or a nested value to `json`.
pub fn cast_to_json() -> Arc<ScalarUDF> {
    Rowwise::new("json", any_types, |columns, _| Ok(Variant.wrap(documents(&columns[0])?))).planned()
}

/// The cast of a text or a nested value to `jsonb`.
pub fn cast_to_jsonb() -> Arc<ScalarUDF> {
    Rowwise::new("jsonb", any_types, |columns, _| Ok(Variant.wrap(normalized_documents(&columns[0])?))).planned()
}

/// The valid JSON of texts or nested values.
pub(super) fn documents(values: &ArrayRef) -> Result<StringArray> {
    if !values.data_type().is_string() {
        return json_texts(values);
    }
    let texts = text_of(values, Zone::UTC)?;
    if let Some(text) = texts.iter().flatten().find(|text| !is_valid(text)) {
        return exec_err!("'{text:.100}' is not JSON: to_json(value) makes a JSON string of a text");
    }
    Ok(texts.iter().map(|text| text.map(str::trim)).collect())
}

/// As [`documents`], in the form of `jsonb`.
pub(super) fn normalized_documents(values: &ArrayRef) -> Result<StringArray> {
    let normalized = |text: &str| {
        normalize(text.trim(), 0)
            .ok_or_else(|| exec_datafusion_err!("'{text:.100}' has more than {DEPTH_MAX} levels, or an invalid escape"))
    };
    documents(values)?.iter().map(|text| text.map(normalized).transpose()).collect()
}

/// Sorts keys by length and then by bytes, and keeps the last of equal ones.
fn normalize(value: &str, depth: usize) -> Option<String> {
    Some(match value.as_bytes().first()? {
        _ if depth > DEPTH_MAX => return None,
        b'{' => {
            let mut sorted = BTreeMap::new();
            for (key, value) in members(value)? {
                let member = format!("{}: {}", quoted(&key), normalize(value, depth + 1)?);
                sorted.insert((key.len(), key), member);
            }
            format!("{{{}}}", sorted.into_values().collect::<Vec<_>>().join(", "))
        }
        b'[' => {
            let elements = elements(value)?.into_iter().map(|element| normalize(element, depth + 1));
            format!("[{}]", elements.collect::<Option<Vec<_>>>()?.join(", "))
        }
        b'"' => quoted(&scalar(value)?),
        _ => value.to_owned(),
    })
}

fn any_types(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    Ok((given.to_vec(), Variant.data_type()))
}

/// The JSON of each value; NULL stays NULL.
fn json_texts(values: &ArrayRef) -> Result<StringArray> {
    let given = values.data_type();
    let texts = match given {
        _ if is_variant(given) => return Ok(variant::json_texts(values)),
        DataType::List(_) => return join_lists(values, ","),
        DataType::Struct(fields) if has_instants(given) => return join_fields(values, fields),
        DataType::Timestamp(..) => iso_times(values, Zone::UTC)?,
        _ => text_of(values, Zone::UTC)?,
    };
    let json = |text: &str| match given {
        DataType::Boolean => (text == "t").to_string(),
        // NaN and infinity become strings
        _ if given.is_nested() || given.is_numeric() && is_valid(text) => text.to_owned(),
        _ => quoted(text),
    };
    Ok(texts.iter().map(|text| text.map(json)).collect())
}

/// Timestamps in ISO 8601: with a `T`, and with minutes in each offset.
fn iso_times(times: &ArrayRef, zone: Zone) -> Result<StringArray> {
    let iso = |text: &str| {
        let lacks_minutes = matches!(text.as_bytes(), [.., b'+' | b'-', _, _]);
        text.replacen(' ', "T", 1) + if lacks_minutes { ":00" } else { "" }
    };
    Ok(text_of(times, zone)?.iter().map(|text| text.map(iso)).collect())
}

fn has_instants(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(element) => has_instants(element.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_instants(field.data_type())),
        other => matches!(other, DataType::Timestamp(_, Some(_))),
    }
}

fn join_fields(rows: &ArrayRef, fields: &Fields) -> Result<StringArray> {
    let values = rows.as_struct().columns().iter().map(json_texts).collect::<Result<Vec<_>>>()?;
    let objects = try_by_row(std::slice::from_ref(rows), &mut |row| {
        let members = fields.iter().zip(&values).map(|(field, json)| {
            format!("{}:{}", quoted(field.name()), if json.is_valid(row) { json.value(row) } else { "null" })
        });
        Ok(format!("{{{}}}", Vec::from_iter(members).join(",")))
    })?;
    Ok(objects.into())
}

fn join_lists(lists: &ArrayRef, separator: &str) -> Result<StringArray> {
    let arrays = try_by_row(std::slice::from_ref(lists), &mut |row| {
        let elements = json_texts(&lists.as_list::<i32>().value(row))?;
        Ok(format!("[{}]", elements.iter().map(|json| json.unwrap_or("null")).collect::<Vec<_>>().join(separator)))
    })?;
    Ok(arrays.into())
}

fn build_array(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    build(columns, |values| Ok(format!("[{}]", values.join(", "))))
}

fn build_object(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    build(columns, |values| {
        let members = values.as_chunks::<2>().0.iter().map(|member| match scalar(member[0]) {
            Some(key) => Ok(format!("{} : {}", quoted(&key), member[1])),
            None => exec_err!("json_build_object: a key must not be NULL or a nested value"),
        });
        Ok(format!("{{{}}}", members.collect::<Result<Vec<_>>>()?.join(", ")))
    })
}

/// Calls `join` with the JSON of the arguments in each row.
fn build(columns: &[ArrayRef], join: fn(&[&str]) -> Result<String>) -> Result<ArrayRef> {
    let values = columns.iter().map(json_texts).collect::<Result<Vec<_>>>()?;
    let texts = (0..columns.first().map_or(1, |column| column.len())).map(|row| {
        let row: Vec<&str> =
            values.iter().map(|json| if json.is_valid(row) { json.value(row) } else { "null" }).collect();
        join(&row).map(Some)
    });
    Ok(Variant.wrap(texts.collect::<Result<StringArray>>()?))
}
