//! PostgreSQL's functions that take a JSON object or array apart. They return an ARRAY or a MAP, which is a table in FROM.

use super::constructors::documents;
use super::operators::{column_of, types};
use crate::json_text::path::{elements, members};
use crate::rowwise::Rowwise;
use arrow::array::{ArrayRef, ListArray, MapArray, StringArray, StructArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::DataType::{self, Utf8};
use arrow::datatypes::Field;
use datafusion_common::{Result, exec_datafusion_err, internal_err};
use datafusion_expr::ScalarUDF;
use highwater_core::batch::variant::variant_type;
use highwater_format::declared::parts;
use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

/// The keys and values of an object.
pub(super) type Members<'a> = Vec<(Cow<'a, str>, &'a str)>;

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let keys =
        Rowwise::new("json_object_keys", |given| types("json_object_keys", given, None, list_of(Utf8)), list_members)
            .documented(
                "json_object_keys(json)",
                "Returns the keys of a JSON object: as rows in a select list or in FROM, and as an ARRAY elsewhere.",
                "json_object_keys('{\"a\": 1, \"b\": 2}')[2] -- b",
            );
    let each = Rowwise::new("json_each", |given| types("json_each", given, None, map_of(variant_type())), list_members)
        .documented(
            "json_each(json)",
            "Returns a JSON object as a MAP of VARIANT.",
            "cardinality(json_each('{\"a\": 1}')) -- 1",
        );
    let each_text =
        Rowwise::new("json_each_text", |given| types("json_each_text", given, None, map_of(Utf8)), list_members)
            .documented(
                "json_each_text(json)",
                "Returns a JSON object as a MAP of texts.",
                "json_each_text('{\"a\": \"x\"}')['a'] -- x",
            );
    let texts = Rowwise::new(
        "json_array_elements_text",
        |given| types("json_array_elements_text", given, None, list_of(Utf8)),
        list_elements,
    )
    .documented(
        "json_array_elements_text(json)",
        "The same as json_array_elements, with each element as a text.",
        "json_array_elements_text('[1, \"x\"]')[2] -- x",
    );
    vec![
        with_alias(keys, "jsonb_object_keys"),
        with_alias(each, "jsonb_each"),
        with_alias(each_text, "jsonb_each_text"),
        with_alias(texts, "jsonb_array_elements_text"),
        array_elements(),
    ]
}

/// `json_array_elements`, which UNNEST calls for a VARIANT.
pub fn array_elements() -> Arc<ScalarUDF> {
    let types = |given: &[DataType]| types("json_array_elements", given, None, list_of(variant_type()));
    let function = Rowwise::new("json_array_elements", types, list_elements).documented(
        "json_array_elements(json)",
        "Returns the elements of a JSON array: as rows in a select list or in FROM, and as an ARRAY elsewhere.",
        "json_array_elements('[7, 8]')[2] -- 8",
    );
    with_alias(function, "jsonb_array_elements")
}

fn with_alias(function: Rowwise, alias: &'static str) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(function.partial()).with_aliases([alias]))
}

fn map_of(value: DataType) -> DataType {
    let sides = vec![Field::new("key", Utf8, false), Field::new("value", value, true)];
    DataType::Map(Arc::new(Field::new_struct("entries", sides, false)), false)
}

fn list_of(element: DataType) -> DataType {
    DataType::new_list(element, true)
}

/// `members` with each key once: in its first place, with its last value.
pub(super) fn without_duplicates(members: Members) -> Members {
    let mut places = HashMap::new();
    let mut distinct = Vec::with_capacity(members.len());
    for member in members {
        let place = *places.entry(member.0.clone()).or_insert(distinct.len());
        if place == distinct.len() { distinct.push(member) } else { distinct[place] = member }
    }
    distinct
}

/// The parts of all `documents`, which must be of this `kind`. The JSON value `null` counts as NULL.
fn split<'a, T>(
    documents: &'a StringArray,
    kind: &str,
    parts_of: fn(&'a str) -> Option<Vec<T>>,
) -> Result<(Vec<T>, OffsetBuffer<i32>, NullBuffer)> {
    let documents = || documents.iter().map(|document| document.filter(|json| *json != "null"));
    let mut all = Vec::new();
    let mut lengths = Vec::new();
    for document in documents() {
        let before = all.len();
        if let Some(json) = document {
            let wrong = || exec_datafusion_err!("'{json:.100}' is not a JSON {kind}: check json_typeof(…) first");
            all.extend(parts_of(json).ok_or_else(wrong)?);
        }
        lengths.push(all.len() - before);
    }
    Ok((all, OffsetBuffer::from_lengths(lengths), documents().map(|document| document.is_some()).collect()))
}

fn list_elements(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let (values, offsets, nulls) = split(&documents, "array", elements)?;
    let element = parts(result)[0];
    let values = column_of(values.into_iter().map(Some).collect(), element.data_type());
    Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, values, Some(nulls))?))
}

/// The keys of objects if the `result` is an ARRAY, and their members if it is a MAP.
fn list_members(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    let (members, offsets, nulls) = split(&documents, "object", |object| members(object).map(without_duplicates))?;
    let keys: ArrayRef = Arc::new(StringArray::from_iter_values(members.iter().map(|(key, _)| key)));
    match result {
        DataType::List(element) => Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, keys, Some(nulls))?)),
        DataType::Map(entry, _) if let DataType::Struct(sides) = entry.data_type() => {
            let values = column_of(members.iter().map(|(_, value)| Some(*value)).collect(), sides[1].data_type());
            let entries = StructArray::try_new(sides.clone(), vec![keys, values], None)?;
            Ok(Arc::new(MapArray::try_new(Arc::clone(entry), offsets, entries, Some(nulls), false)?))
        }
        _ => internal_err!("members as {result}"),
    }
}
