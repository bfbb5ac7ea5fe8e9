//! SQL/JSON: functions that read and make JSON texts.
//!
//! Options such as `RETURNING INT` or `DEFAULT 0 ON EMPTY` are no arguments of a function. `json_syntax` rewrites calls that have them to
//! hidden functions, which take every option as an argument.

mod build;
pub mod casts;
pub mod constructors;
mod containment;
pub mod edits;
mod gather;
mod members;
pub mod operators;
pub mod parts;
pub mod variant;

pub(crate) use gather::all_aggregates;

use crate::json_text::path::{self, Found, Path};
use crate::json_text::{canonical, is_valid, scalar};
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array, ListBuilder, StringArray, StringBuilder};
use arrow::compute::{cast, interleave};
use arrow::datatypes::{DataType, Field};
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque::Variant;
use highwater_format::variant::text::parse_texts;
use members::Members;
use std::borrow::Cow;
use std::sync::Arc;

const IS_NULL: &str = "the value is null";

/// The JSON functions that can be called by name.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let length: fn(&[DataType]) -> _ = |arguments| Ok((documents("json_length", arguments, 1..=2)?, DataType::Int32));
    let kind: fn(&[DataType]) -> _ = |arguments| Ok((documents("json_type", arguments, 1..=2)?, DataType::Utf8));
    let extracted: fn(&[DataType]) -> _ =
        |arguments| Ok((documents("json_extract", arguments, 2..=2)?, Variant.data_type()));
    let functions = [
        Rowwise::new(
            "json_value",
            |arguments| Ok((documents("json_value", arguments, 2..=2)?, DataType::Utf8)),
            json_value,
        )
        .partial()
        .documented(
            "JSON_VALUE(json, path [RETURNING type] [{NULL | ERROR | DEFAULT value} ON EMPTY] [{NULL | ERROR | DEFAULT value} ON ERROR])",
            "Returns the string, number or boolean at a path of a JSON text.",
            "JSON_VALUE('{\"a\": {\"b\": 7}}', '$.a.b' RETURNING INT) -- 7",
        ),
        Rowwise::new(
            "json_query",
            |arguments| Ok((documents("json_query", arguments, 2..=2)?, DataType::Utf8)),
            json_query,
        )
        .partial()
        .documented(
            "JSON_QUERY(json, path [RETURNING {STRING | ARRAY<STRING>}] [{WITHOUT | WITH [CONDITIONAL | UNCONDITIONAL]} [ARRAY] WRAPPER] \
             [{NULL | EMPTY ARRAY | EMPTY OBJECT | ERROR} ON EMPTY] [{NULL | EMPTY ARRAY | EMPTY OBJECT | ERROR} ON ERROR])",
            "Returns the object or array at a path of a JSON text.",
            "JSON_QUERY('{\"a\": {\"b\": 7}}', '$.a') -- {\"b\":7}",
        ),
        Rowwise::new(
            "json_exists",
            |arguments| Ok((documents("json_exists", arguments, 2..=2)?, DataType::Boolean)),
            json_exists,
        )
        .partial()
        .documented(
            "JSON_EXISTS(json, path [{TRUE | FALSE | UNKNOWN | ERROR} ON ERROR])",
            "Returns true if a JSON text has a value at a path.",
            "JSON_EXISTS('{\"a\": 1}', '$.a') -- TRUE",
        ),
        Rowwise::new("json_extract", extracted, |columns, _| json_extract(columns)).partial().documented(
            "json_extract(json, path)",
            "Returns the value at a path as a VARIANT, or an array of the values if the path can have several.",
            "json_extract('{\"a\": [7, 8]}', '$.a[0]') -- 7",
        ),
        Rowwise::new("json_length", length, |columns, _| json_length(columns)).partial().documented(
            "JSON_LENGTH(json [, path])",
            "Returns the number of elements of a JSON array or of members of an object, and 1 for other values.",
            "JSON_LENGTH('[7, 8]') -- 2",
        ),
        Rowwise::new("json_type", kind, |columns, _| json_type(columns)).partial().documented(
            "JSON_TYPE(json [, path])",
            "Returns the kind of a JSON value: object, array, string, number, boolean or null.",
            "JSON_TYPE('[7, 8]') -- array",
        ),
        Rowwise::new("json_quote", |arguments| Ok((documents("json_quote", arguments, 1..=1)?, DataType::Utf8)), |columns, _| {
            let texts = columns[0].as_string::<i32>().iter();
            Ok(Arc::new(texts.map(|text| text.map(escaped)).collect::<StringArray>()))
        })
        .documented("JSON_QUOTE(string)", "Returns a text as a JSON string, in quotes.", "JSON_QUOTE('a\"b') -- \"a\\\"b\""),
        Rowwise::new(
            "json_unquote",
            |arguments| Ok((documents("json_unquote", arguments, 1..=1)?, DataType::Utf8)),
            |columns, _| {
                let texts = columns[0].as_string::<i32>().iter();
                Ok(Arc::new(texts.map(|text| text.map(unquoted)).collect::<StringArray>()))
            },
        )
        .documented(
            "JSON_UNQUOTE(string)",
            "Returns the text of a JSON string; any other text is returned as it is.",
            "JSON_UNQUOTE('\"a\\\"b\"') -- a\"b",
        ),
    ];
    functions.into_iter().chain(build::all()).chain(variant::all()).map(Rowwise::planned).collect()
}

/// The hidden function `name`, to which calls with options are rewritten.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    let function = match name {
        "json_value" => Rowwise::new("json_value", value_types, json_value).partial(),
        "json_query" => Rowwise::new("json_query", query_types, json_query).partial(),
        "json_exists" => Rowwise::new(
            "json_exists",
            |arguments| Ok((documents("json_exists", arguments, 3..=3)?, DataType::Boolean)),
            json_exists,
        )
        .partial(),
        "is_json" => Rowwise::new(
            "is_json",
            |arguments| Ok((documents("is_json", arguments, 2..=2)?, DataType::Boolean)),
            |columns, _| Ok(Arc::new(is_json(&with_json_text(columns)?))),
        ),
        _ => return build::hidden(name).map(Rowwise::planned),
    };
    Some(function.planned())
}

/// Types of JSON texts, paths and options. Numbers and booleans are JSON, too. A nested document keeps its type, for [`with_json_text`].
fn documents(name: &str, arguments: &[DataType], count: std::ops::RangeInclusive<usize>) -> Result<Vec<DataType>> {
    let plain = |t: &DataType| t.is_null() || t.is_string() || t.is_numeric() || *t == DataType::Boolean;
    let nested = arguments.first().filter(|document| document.is_nested() && !name.ends_with("quote"));
    let others = &arguments[usize::from(nested.is_some())..];
    if !count.contains(&arguments.len()) || !others.iter().all(plain) {
        return type_mismatch(name, arguments);
    }
    Ok(nested.cloned().into_iter().chain(others.iter().map(|_| DataType::Utf8)).collect())
}

/// `columns` with the JSON of the first one, if that is a ROW, a MAP or an ARRAY.
fn with_json_text(columns: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
    let mut columns = columns.to_vec();
    if columns[0].data_type().is_nested() {
        columns[0] = Arc::new(constructors::documents(&columns[0])?);
    }
    Ok(columns)
}

/// Document, path, a NULL of the type to return, the values on empty and on error, and whether these two raise errors instead.
fn value_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let [document, path, given, _, _, _, _] = arguments else { return type_mismatch("json_value", arguments) };
    let given = if given.is_null() || given.is_string() { DataType::Utf8 } else { given.clone() };
    if given.is_nested() {
        return exec_err!("JSON_VALUE cannot return {given}: use JSON_QUERY for arrays and objects");
    }
    let mut types = documents("json_value", &[document.clone(), path.clone()], 2..=2)?;
    types.extend([&given, &given, &given, &DataType::Boolean, &DataType::Boolean].map(Clone::clone));
    Ok((types, given))
}

/// Document, path, a NULL of the type to return, the wrapper, and what to return on empty and on error.
fn query_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let [document, path, given, wrapper, empty, error] = arguments else {
        return type_mismatch("json_query", arguments);
    };
    let texts = [document, path, wrapper, empty, error].map(Clone::clone);
    let mut types = documents("json_query", &texts, 5..=5)?;
    let given = match given {
        DataType::List(item) if item.data_type().is_string() => {
            DataType::List(Arc::new(Field::new_list_field(DataType::Utf8, true)))
        }
        given if given.is_null() || given.is_string() => DataType::Utf8,
        given => return exec_err!("JSON_QUERY returns STRING or ARRAY<STRING>, not {given}"),
    };
    types.insert(2, given.clone());
    Ok((types, given))
}

/// The reason why a function has no result for a document.
#[derive(Clone, Copy)]
enum Miss {
    Empty,
    Error(&'static str),
}

/// The result of a path expression for the document of one row.
struct Row<'a> {
    lax: bool,
    found: Result<Found<'a>, &'static str>,
}

impl<'a> Row<'a> {
    fn scalar(self) -> Result<Cow<'a, str>, Miss> {
        match &self.found {
            Ok(Found::One(value)) => {
                let value: &'a str = value;
                scalar(value).ok_or_else(|| self.miss("the value is no string, number or boolean"))
            }
            Ok(Found::Length(length)) => Ok(Cow::Owned(length.to_string())),
            Ok(Found::Many(_)) => Err(self.miss("the path can have several values")),
            Err(reason) => Err(self.miss(reason)),
        }
    }

    /// In lax mode, a value that is missing or of another kind counts as empty.
    fn miss(&self, reason: &'static str) -> Miss {
        if self.lax { Miss::Empty } else { Miss::Error(reason) }
    }
}

/// Compiles a path. One that is not understood is an error whatever ON ERROR says: it may well be valid elsewhere.
fn compile_path(text: &str) -> Result<Path> {
    const FORMS: &str = "a path has members ($.a, $['a b']), elements ([0], [last], [1:3], [*]) and filters ([?(@.a > 1)]), or ends with .length()";
    Path::new(text).ok_or_else(|| exec_datafusion_err!("the JSON path '{text}' is not supported: {FORMS}"))
}

/// Checks the constant path of a call.
pub(crate) fn check_path(text: &str) -> Result<()> {
    compile_path(text).map(drop)
}

/// Follows the path of each row, in the second column, in the document in the first one. None where one of them is NULL.
fn rows(columns: &[ArrayRef]) -> Result<Vec<Option<Row<'_>>>> {
    let (documents, paths) = (columns[0].as_string::<i32>(), columns[1].as_string::<i32>());
    // kept from row to row, as paths are usually constants
    let mut known: Option<(&str, Path, Option<u32>)> = None;
    let (members, mut rows) = (Members::of(&columns[0]), Vec::with_capacity(documents.len()));
    for (row, (document, text)) in documents.iter().zip(paths).enumerate() {
        let (Some(document), Some(text)) = (document, text) else {
            rows.push(None);
            continue;
        };
        let (_, path, number) = match &known {
            Some(known) if known.0 == text => known,
            _ => {
                let path = compile_path(text)?;
                let number = path.first_member().and_then(|name| members.number(name));
                known.insert((text, path, number))
            }
        };
        let found = match path.first_member().is_some() && members.is_object(row) {
            true => path.find_in_member(number.and_then(|number| members.member(row, document, number))),
            false => path.find(document),
        };
        let found = found.and_then(|found| match found {
            Found::One("null") => Err(IS_NULL),
            found => Ok(found),
        });
        rows.push(Some(Row { lax: path.lax, found }));
    }
    Ok(rows)
}

/// The error of a function whose options specify `ERROR`.
fn raised<T>(function: &str, columns: &[ArrayRef], row: usize, miss: Miss) -> Result<T> {
    const EXCERPT_CHARS_MAX: usize = 200;
    let reason = match miss {
        Miss::Empty => "there is no value, and ERROR ON EMPTY is given",
        Miss::Error(reason) => reason,
    };
    let mut document: String = columns[0].as_string::<i32>().value(row).chars().take(EXCERPT_CHARS_MAX + 1).collect();
    if let Some((end, _)) = document.char_indices().nth(EXCERPT_CHARS_MAX) {
        document.truncate(end);
        document.push('…');
    }
    exec_err!("{function}: {reason}: '{}' in {document}", columns[1].as_string::<i32>().value(row))
}

fn json_value(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let columns = &with_json_text(columns)?[..];
    let read: Vec<_> = rows(columns)?.into_iter().map(|row| row.map(Row::scalar)).collect();
    let texts: StringArray = read.iter().map(|read| read.as_ref()?.as_ref().ok()).collect();
    let values = cast(&texts, given)?;
    let [_, _, _, on_empty, on_error, empty_raises, error_raises] = columns else { return Ok(values) };
    if values.logical_null_count() == 0 {
        return Ok(values);
    }
    let mut chosen = Vec::with_capacity(read.len());
    for (row, read) in read.iter().enumerate() {
        let miss = match read {
            Some(Ok(_)) if values.is_null(row) => Miss::Error("the value does not fit the type after RETURNING"),
            Some(Err(miss)) => *miss,
            _ => {
                chosen.push((0, row));
                continue;
            }
        };
        let (source, raises) = match miss {
            Miss::Empty => (1, empty_raises),
            Miss::Error(_) => (2, error_raises),
        };
        if raises.as_boolean().value(row) {
            return raised("JSON_VALUE", columns, row, miss);
        }
        chosen.push((source, row));
    }
    Ok(interleave(&[&values, on_empty, on_error], &chosen)?)
}

fn json_query(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let columns = &with_json_text(columns)?[..];
    let option = |column: usize, row: usize| match columns.get(column) {
        Some(options) => options.as_string::<i32>().value(row),
        None => "",
    };
    let mut texts = Vec::with_capacity(columns[0].len());
    for (number, row) in rows(columns)?.into_iter().enumerate() {
        let Some(row) = row else {
            texts.push(None);
            continue;
        };
        let list = matches!(given, DataType::List(_));
        let miss = match wrapped(&row, option(3, number)) {
            Ok(text) if list && !text.starts_with('[') => Miss::Error("the value is no array"),
            Ok(text) => {
                texts.push(Some(text));
                continue;
            }
            Err(miss) => miss,
        };
        let action = option(if matches!(miss, Miss::Empty) { 4 } else { 5 }, number);
        texts.push(match action {
            "error" => return raised("JSON_QUERY", columns, number, miss),
            "empty array" => Some("[]".to_owned()),
            "empty object" if list => {
                return exec_err!("JSON_QUERY: EMPTY OBJECT is no ARRAY<STRING>: use EMPTY ARRAY");
            }
            "empty object" => Some("{}".to_owned()),
            _ => None,
        });
    }
    if *given == DataType::Utf8 {
        return Ok(Arc::new(StringArray::from(texts)));
    }
    let mut lists = ListBuilder::new(StringBuilder::new());
    for text in texts {
        let elements = text.as_deref().map(|text| path::elements(text).unwrap_or_default());
        lists.append_option(elements.map(|elements| {
            elements.into_iter().map(|element| match element {
                "null" => None,
                element => Some(scalar(element).unwrap_or(Cow::Borrowed(element)).into_owned()),
            })
        }));
    }
    Ok(Arc::new(lists.finish()))
}

/// The object or array that `row` has found, or the one that `wrapper` makes of it.
fn wrapped(row: &Row<'_>, wrapper: &str) -> Result<String, Miss> {
    let found = match &row.found {
        Ok(Found::One(value)) => Cow::Borrowed(*value),
        Ok(Found::Many(values)) => Cow::Owned(format!("[{}]", values.join(","))),
        Ok(Found::Length(length)) => Cow::Owned(length.to_string()),
        Err(reason) => return Err(row.miss(reason)),
    };
    let wraps = match wrapper {
        "unconditional" => true,
        "conditional" => !found.starts_with('['),
        _ => false,
    };
    if !wraps && !found.starts_with(['[', '{']) {
        return Err(row.miss("the value is no array or object"));
    }
    let text = canonical(&found).ok_or_else(|| row.miss("the value is nested too deeply"))?;
    Ok(if wraps { format!("[{text}]") } else { text })
}

fn json_extract(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let columns = &with_json_text(columns)?[..];
    let value = |row: Option<Row>| match row?.found {
        Ok(Found::One(value)) => Some(value.to_owned()),
        Ok(Found::Many(values)) => Some(format!("[{}]", values.join(","))),
        Ok(Found::Length(length)) => Some(length.to_string()),
        Err(reason) => (reason == IS_NULL).then(|| "null".to_owned()),
    };
    Ok(parse_texts(&rows(columns)?.into_iter().map(value).collect()))
}

fn json_exists(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let columns = &with_json_text(columns)?[..];
    let mut exists = Vec::with_capacity(columns[0].len());
    for (number, row) in rows(columns)?.into_iter().enumerate() {
        let miss = row.map(|row| row.found.as_ref().map(drop).map_err(|reason| row.miss(reason)));
        exists.push(match miss {
            None => None,
            Some(Ok(())) => Some(true),
            Some(Err(Miss::Empty)) => Some(false),
            Some(Err(miss)) => match columns.get(2).map(|options| options.as_string::<i32>().value(number)) {
                Some("true") => Some(true),
                Some("unknown") => None,
                Some("error") => return raised("JSON_EXISTS", columns, number, miss),
                _ => Some(false),
            },
        });
    }
    Ok(Arc::new(BooleanArray::from(exists)))
}

/// `IS JSON`, with the kind of value in the second column. NULL is no JSON.
fn is_json(columns: &[ArrayRef]) -> BooleanArray {
    let fits = |text: &str, kind: &str| {
        let first = text.trim_start().as_bytes().first();
        let kind_fits = match kind {
            "object" => first == Some(&b'{'),
            "array" => first == Some(&b'['),
            "scalar" => !matches!(first, Some(b'{' | b'[')),
            _ => true,
        };
        kind_fits && is_valid(text)
    };
    let rows = columns[0].as_string::<i32>().iter().zip(columns[1].as_string::<i32>());
    rows.map(|(text, kind)| Some(text.is_some_and(|text| fits(text, kind.unwrap_or_default())))).collect()
}

/// Calls `of` with the value that each row's document has at its path, or with the whole document if there are no paths. A path that can
/// have several values must have one.
fn values<T>(columns: &[ArrayRef], of: impl Fn(&str) -> Option<T>) -> Result<Vec<Option<T>>> {
    let columns = &with_json_text(columns)?[..];
    let documents = columns[0].as_string::<i32>();
    let mut known: Option<(&str, Path)> = None;
    let value = |row: usize| {
        let document = documents.is_valid(row).then(|| documents.value(row))?;
        let text = match columns.get(1) {
            Some(paths) => paths.is_valid(row).then(|| paths.as_string::<i32>().value(row))?,
            None => "$",
        };
        if known.as_ref().is_none_or(|(last, _)| *last != text) {
            match compile_path(text) {
                Ok(path) => known = Some((text, path)),
                Err(error) => return Some(Err(error)),
            }
        }
        match known.as_ref()?.1.find(document).ok()? {
            Found::One(value) => of(value),
            Found::Many(values) => <[&str; 1]>::try_from(values).ok().and_then(|[value]| of(value)),
            Found::Length(length) => of(&length.to_string()),
        }
        .map(Ok)
    };
    (0..documents.len()).map(value).map(Option::transpose).collect()
}

fn json_length(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let length = |value: &str| {
        i32::try_from(match value.as_bytes().first()? {
            b'{' => path::members(value)?.len(),
            b'[' => path::elements(value)?.len(),
            _ => 1,
        })
        .ok()
    };
    Ok(Arc::new(Int32Array::from(values(columns, length)?)))
}

fn json_type(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let kind = |value: &str| {
        Some(match value.as_bytes().first()? {
            b'{' => "object",
            b'[' => "array",
            b'"' => "string",
            b't' | b'f' => "boolean",
            b'n' => "null",
            _ => "number",
        })
    };
    Ok(Arc::new(StringArray::from(values(columns, kind)?)))
}

/// `text` as a JSON string in ASCII, with `/` escaped as in Flink.
fn escaped(text: &str) -> String {
    let mut string = String::with_capacity(text.len() + 2);
    string.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '/' => string.extend(['\\', character]),
            '\u{8}' => string.push_str("\\b"),
            '\u{c}' => string.push_str("\\f"),
            '\n' => string.push_str("\\n"),
            '\r' => string.push_str("\\r"),
            '\t' => string.push_str("\\t"),
            ' '..='\u{7f}' => string.push(character),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    string.push_str(&format!("\\u{unit:04x}"));
                }
            }
        }
    }
    string.push('"');
    string
}

/// The text of the JSON string `text`, or `text` itself if it is none.
fn unquoted(text: &str) -> Cow<'_, str> {
    match text.starts_with('"') && text.ends_with('"') {
        true => serde_json::from_str::<String>(text).map_or(Cow::Borrowed(text), Cow::Owned),
        false => Cow::Borrowed(text),
    }
}
