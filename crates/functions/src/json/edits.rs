//! PostgreSQL's operators and functions that change JSON. The parts that they leave alone keep their text and their order.

use super::constructors::documents;
use super::operators::{is_string, path_at, path_types, types};
use super::parts::{Members, without_duplicates};
use crate::arguments::{texts, try_by_row};
use crate::json_text::path::{elements, members};
use crate::json_text::quoted;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::{DataType, Int64Type};
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque::Variant;
use std::sync::Arc;

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let set =
        |columns: &[ArrayRef], _: &DataType| edit_paths(columns, |flag| Edit::Set { creates: flag.unwrap_or(true) });
    let insert =
        |columns: &[ArrayRef], _: &DataType| edit_paths(columns, |flag| Edit::Insert { is_after: flag == Some(true) });
    let strip = |columns: &[ArrayRef], _: &DataType| edit_documents(columns, &|document, _| Ok(strip_nulls(document)));
    let functions = [
        Rowwise::new("jsonb_set", |given| edit_types("jsonb_set", given), set).documented(
            "jsonb_set(json, path, new_json [, create_if_missing])",
            "Replaces or adds the value at a path.",
            "jsonb_set('{\"a\": 1}', '{b}', '2') -- {\"a\":1,\"b\":2}",
        ),
        Rowwise::new("jsonb_insert", |given| edit_types("jsonb_insert", given), insert).documented(
            "jsonb_insert(json, path, new_json [, insert_after])",
            "Inserts an element into an array, or a new key into an object.",
            "jsonb_insert('[1, 3]', '{1}', '2') -- [1,2,3]",
        ),
        Rowwise::new("json_strip_nulls", |given| types("json_strip_nulls", given, None, Variant.data_type()), strip)
            .documented(
                "json_strip_nulls(json)",
                "Removes the keys whose value is null, at every depth.",
                "json_strip_nulls('{\"a\": 1, \"b\": null}') -- {\"a\":1}",
            ),
    ];
    functions.map(Rowwise::planned).into()
}

/// The function for the operator `symbol`: one of `-`, `#-` and `||`.
pub fn operator(symbol: &str) -> Option<Arc<ScalarUDF>> {
    let function = match symbol {
        "-" => Rowwise::new("json_delete", deletion_types, delete),
        "#-" => Rowwise::new(
            "json_delete_path",
            |given| path_types(given, Variant.data_type()),
            |columns, _| edit_paths(columns, |_| Edit::Delete),
        ),
        "||" => Rowwise::new("json_concat", |given| Ok((given.to_vec(), Variant.data_type())), concatenate),
        _ => return None,
    };
    Some(function.planned())
}

fn deletion_types(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let keys = match &given[1] {
        DataType::List(_) => DataType::new_list(DataType::Utf8, true),
        index if index.is_integer() => DataType::Int64,
        _ => DataType::Utf8,
    };
    types("json_delete", given, Some(keys), Variant.data_type())
}

fn edit_types(name: &str, given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let ([_, _, new] | [_, _, new, DataType::Boolean | DataType::Null]) = given else {
        return type_mismatch(name, given);
    };
    let (mut types, result) = path_types(&given[..2], Variant.data_type()).or_else(|_| type_mismatch(name, given))?;
    types.push(new.clone());
    types.resize(given.len(), DataType::Boolean);
    Ok((types, result))
}

/// Calls `edit` with each document of the first column, and with its row.
fn edit_documents(columns: &[ArrayRef], edit: &dyn Fn(&str, usize) -> Result<String>) -> Result<ArrayRef> {
    let documents = documents(&columns[0])?;
    Ok(Variant.wrap(StringArray::from(try_by_row(columns, &mut |row| edit(documents.value(row), row))?)))
}

fn write_object(members: &Members) -> String {
    let members: Vec<String> = members.iter().map(|(key, value)| format!("{}:{value}", quoted(key))).collect();
    format!("{{{}}}", members.join(","))
}

fn write_array(elements: &[&str]) -> String {
    format!("[{}]", elements.join(","))
}

fn refuse_scalar(document: &str) -> Result<()> {
    if document.starts_with(['{', '[']) {
        return Ok(());
    }
    exec_err!("the JSON value {document:.100} has no keys or elements to change: to calculate with it, cast it first")
}

/// Merges two objects. Other values are joined as arrays.
fn concatenate(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let others = documents(&columns[1])?;
    edit_documents(columns, &|left, row| {
        let sides = [left, others.value(row)];
        Ok(match sides.map(members) {
            [Some(left), Some(right)] => write_object(&without_duplicates([left, right].concat())),
            _ => write_array(&sides.map(|side| elements(side).unwrap_or_else(|| vec![side])).concat()),
        })
    })
}

/// Removes keys from an object, and strings or a position from an array.
fn delete(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    edit_documents(columns, &|document, row| {
        refuse_scalar(document)?;
        let keys: Vec<String> = match columns[1].data_type() {
            DataType::Int64 if document.starts_with('{') => {
                return exec_err!("a JSON object has no positions: remove a key from it");
            }
            DataType::Int64 => {
                let index = columns[1].as_primitive::<Int64Type>().value(row);
                return Edit::Delete.apply(document, &[index.to_string()], "");
            }
            DataType::Utf8 => vec![texts(columns, 1).value(row).to_owned()],
            _ => path_at(&columns[1], row)?.into_iter().flatten().collect(),
        };
        if let Some(mut members) = members(document) {
            members.retain(|(own, _)| keys.iter().all(|key| key != own));
            return Ok(write_object(&members));
        }
        let mut elements = elements(document).unwrap_or_default();
        elements.retain(|element| !keys.iter().any(|key| is_string(element, key)));
        Ok(write_array(&elements))
    })
}

/// The columns are the document, the path, and perhaps the new value and the flag that `edit_of` gets.
fn edit_paths(columns: &[ArrayRef], edit_of: fn(Option<bool>) -> Edit) -> Result<ArrayRef> {
    let new = columns.get(2).map(documents).transpose()?;
    edit_documents(columns, &|document, row| {
        refuse_scalar(document)?;
        let path: Option<Vec<String>> = path_at(&columns[1], row)?.into_iter().collect();
        let path = path.ok_or_else(|| exec_datafusion_err!("a step of a JSON path is NULL"))?;
        let edit = edit_of(columns.get(3).map(|flags| flags.as_boolean().value(row)));
        // PostgreSQL does not look at the path then
        if document == "[]" && !edit.adds() {
            return Ok(document.to_owned());
        }
        edit.apply(document, &path, new.as_ref().map_or("", |new| new.value(row)))
    })
}

/// A change at the end of a path. Nothing changes if an earlier step is missing.
#[derive(Clone, Copy)]
enum Edit {
    Set { creates: bool },
    Insert { is_after: bool },
    Delete,
}

impl Edit {
    /// True if the value is added where the last step is missing.
    fn adds(self) -> bool {
        matches!(self, Edit::Set { creates: true } | Edit::Insert { .. })
    }

    fn apply(self, value: &str, path: &[String], new: &str) -> Result<String> {
        match path {
            [key, rest @ ..] if let Some(members) = members(value) => self.in_object(members, key, rest, new),
            [index, rest @ ..] if let Some(elements) = elements(value) => self.in_array(&elements, index, rest, new),
            _ => Ok(value.to_owned()),
        }
    }

    fn in_object(self, members: Members, key: &str, rest: &[String], new: &str) -> Result<String> {
        let inner: String;
        let mut members = without_duplicates(members);
        match (members.iter().position(|(own, _)| own == key), self) {
            (Some(place), _) if !rest.is_empty() => {
                inner = self.apply(members[place].1, rest, new)?;
                members[place].1 = &inner;
            }
            (Some(place), Edit::Set { .. }) => members[place].1 = new,
            (Some(place), Edit::Delete) => _ = members.remove(place),
            (Some(_), Edit::Insert { .. }) => {
                return exec_err!("jsonb_insert: the key '{key}' exists: jsonb_set replaces it");
            }
            (None, _) if rest.is_empty() && self.adds() => members.push((key.into(), new)),
            (None, _) => {}
        }
        Ok(write_object(&members))
    }

    fn in_array(self, elements: &[&str], index: &str, rest: &[String], new: &str) -> Result<String> {
        let inner: String;
        let mut elements = elements.to_vec();
        let index: i64 = index
            .parse()
            .map_err(|_| exec_datafusion_err!("the step '{index}' of a path is not a position in an array"))?;
        let place = usize::try_from(if index < 0 { index + elements.len() as i64 } else { index }).ok();
        match (place.filter(|place| *place < elements.len()), self) {
            (Some(place), _) if !rest.is_empty() => {
                inner = self.apply(elements[place], rest, new)?;
                elements[place] = &inner;
            }
            (Some(place), Edit::Set { .. }) => elements[place] = new,
            (Some(place), Edit::Delete) => _ = elements.remove(place),
            (Some(place), Edit::Insert { is_after }) => elements.insert(place + usize::from(is_after), new),
            (None, _) if rest.is_empty() && self.adds() => {
                elements.insert(if index < 0 { 0 } else { elements.len() }, new)
            }
            (None, _) => {}
        }
        Ok(write_array(&elements))
    }
}

fn strip_nulls(value: &str) -> String {
    if let Some(members) = members(value) {
        let kept = without_duplicates(members).into_iter().filter(|(_, value)| *value != "null");
        let kept: Vec<String> = kept.map(|(key, value)| format!("{}:{}", quoted(&key), strip_nulls(value))).collect();
        return format!("{{{}}}", kept.join(","));
    }
    match elements(value) {
        Some(elements) => format!("[{}]", elements.into_iter().map(strip_nulls).collect::<Vec<_>>().join(",")),
        None => value.to_owned(),
    }
}
