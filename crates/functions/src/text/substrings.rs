//! Flink's functions that search texts, and take, replace or join substrings. Positions count characters from 1.

use crate::Rowwise;
use crate::arguments::{by_row, coerce_arguments, numbers, texts};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array, StringArray, new_null_array};
use arrow::compute::interleave;
use arrow::compute::kernels::concat_elements::concat_elements_utf8_many;
use arrow::datatypes::DataType::{self, Binary, Boolean, Int32, Int64, Utf8};
use arrow::datatypes::Int64Type;
use datafusion_common::Result;
use datafusion_expr::ScalarUDF;
use std::borrow::Cow;
use std::sync::Arc;

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new(
            "locate",
            |a| coerce_arguments("locate", a, &[Utf8, Utf8, Int64], 1, Int32),
            |columns, _| {
                let (wanted, texts, from) = (texts(columns, 0), texts(columns, 1), numbers(columns, 2));
                let places = |row| Some(locate(wanted.value(row), texts.value(row), from.map_or(1, |from| from[row])));
                Ok(Arc::new(by_row(columns, places).collect::<Int32Array>()))
            },
        )
        .documented(
            "locate(wanted, text [, from])",
            "The position of the first occurrence of a text in another, at or after a position; 0 if there is none.",
            "locate('l', 'hello', 4) = 4",
        )
        .planned(),
        Rowwise::new("elt", elt_types, |columns, _| elt(columns))
            .partial()
            .documented(
                "elt(number, value, …)",
                "The value with this number, from 1; NULL if there is none.",
                "elt(2, 'a', 'b') = 'b'",
            )
            .planned(),
        Rowwise::new(
            "startswith",
            |a| pair("startswith", a),
            |columns, _| Ok(compared(columns, |text, start| text.starts_with(start))),
        )
        .documented(
            "startswith(text, start)",
            "True if a text, or a value of bytes, starts with another.",
            "startswith('hello', 'he') = TRUE",
        )
        .planned(),
        Rowwise::new(
            "endswith",
            |a| pair("endswith", a),
            |columns, _| Ok(compared(columns, |text, end| text.ends_with(end))),
        )
        .documented(
            "endswith(text, end)",
            "True if a text, or a value of bytes, ends with another.",
            "endswith('hello', 'lo') = TRUE",
        )
        .planned(),
    ]
}

/// Functions that read odd positions and lengths, or NULL, in another way than DataFusion's.
pub(crate) fn of_flink() -> Vec<Arc<ScalarUDF>> {
    let substring = |function: Rowwise, name: &str| {
        let call = format!("{name}(text, start [, length])");
        let example = format!("{name}('hello', -3, 2) = 'll'");
        let description = "The part of a text from a position on, which counts from the end if it is negative.";
        function.partial().documented(&call, description, &example).planned()
    };
    vec![
        substring(
            Rowwise::new("substr", |a| coerce_arguments("substr", a, &[Utf8, Int64, Int64], 1, Utf8), substr),
            "substr",
        ),
        substring(
            Rowwise::new("substring", |a| coerce_arguments("substring", a, &[Utf8, Int64, Int64], 1, Utf8), substr),
            "substring",
        ),
        Rowwise::new(
            "left",
            |a| coerce_arguments("left", a, &[Utf8, Int64], 0, Utf8),
            |columns, _| {
                let (texts, lengths) = (texts(columns, 0), numbers(columns, 1).unwrap_or_default());
                let left = |row| Some(characters(texts.value(row), 0, length(lengths[row])));
                Ok(Arc::new(by_row(columns, left).collect::<StringArray>()))
            },
        )
        .documented(
            "left(text, length)",
            "The first characters of a text; none if the length is negative.",
            "left('hello', 2) = 'he'",
        )
        .planned(),
        Rowwise::new(
            "right",
            |a| coerce_arguments("right", a, &[Utf8, Int64], 0, Utf8),
            |columns, _| {
                let (texts, lengths) = (texts(columns, 0), numbers(columns, 1).unwrap_or_default());
                let right = |row| {
                    let (text, length): (&str, usize) = (texts.value(row), length(lengths[row]));
                    Some(characters(text, text.chars().count().saturating_sub(length), length))
                };
                Ok(Arc::new(by_row(columns, right).collect::<StringArray>()))
            },
        )
        .documented(
            "right(text, length)",
            "The last characters of a text; none if the length is negative.",
            "right('hello', 2) = 'lo'",
        )
        .planned(),
        Rowwise::new(
            "lpad",
            |a| coerce_arguments("lpad", a, &[Utf8, Int64, Utf8], 0, Utf8),
            |columns, _| Ok(padded(columns, |text, padding| padding + text)),
        )
        .partial()
        .documented(
            "lpad(text, length, filling)",
            "The text cut to a length in characters, or filled up to it at its start.",
            "lpad('hi', 4, '?') = '??hi'",
        )
        .planned(),
        Rowwise::new(
            "rpad",
            |a| coerce_arguments("rpad", a, &[Utf8, Int64, Utf8], 0, Utf8),
            |columns, _| Ok(padded(columns, |text, padding| text.to_owned() + &padding)),
        )
        .partial()
        .documented(
            "rpad(text, length, filling)",
            "The text cut to a length in characters, or filled up to it at its end.",
            "rpad('hi', 4, '?') = 'hi??'",
        )
        .planned(),
        Rowwise::new(
            "overlay",
            |a| coerce_arguments("overlay", a, &[Utf8, Utf8, Int64, Int64], 1, Utf8),
            |columns, _| {
                let (texts, others) = (texts(columns, 0), texts(columns, 1));
                let (starts, lengths) = (numbers(columns, 2).unwrap_or_default(), numbers(columns, 3));
                let replaced =
                    |row| Some(overlay(texts.value(row), others.value(row), starts[row], lengths.map(|l| l[row])));
                Ok(Arc::new(by_row(columns, replaced).collect::<StringArray>()))
            },
        )
        .documented(
            "overlay(text, other, start [, length])",
            "The text with another in place of its characters from a position on.",
            "overlay('xxxxxtest', 'xxxx', 6, 2) = 'xxxxxxxxxst'",
        )
        .planned(),
        Rowwise::new(
            "concat",
            |a| Ok((vec![Utf8; a.len()], Utf8)),
            |columns, _| {
                if columns.is_empty() {
                    return Ok(Arc::new(StringArray::from(vec![""])));
                }
                let parts: Vec<&StringArray> = columns.iter().map(AsArray::as_string).collect();
                Ok(Arc::new(concat_elements_utf8_many(&parts)?))
            },
        )
        .documented(
            "concat(text, …)",
            "The texts one after the other; NULL if one of them is NULL.",
            "concat('a', 'b', 'c') = 'abc'",
        )
        .planned(),
    ]
}

/// A length or position that fits into memory; 0 if it is negative.
fn length(number: i64) -> usize {
    usize::try_from(number).unwrap_or_default()
}

/// At most `length` characters of `text`, after the first `before`.
fn characters(text: &str, before: usize, length: usize) -> &str {
    let at = |text: &str, count: usize| match text.as_bytes().get(..count) {
        None => text.len(),
        Some(start) if start.is_ascii() => count,
        Some(_) => text.char_indices().nth(count).map_or(text.len(), |(at, _)| at),
    };
    let rest = &text[at(text, before)..];
    &rest[..at(rest, length)]
}

fn locate(wanted: &str, text: &str, from: i64) -> i32 {
    if wanted.is_empty() {
        return 1;
    }
    let before = length_before(from);
    let rest = characters(text, before, usize::MAX);
    match rest.find(wanted) {
        Some(at) => i32::try_from(before + rest[..at].chars().count() + 1).unwrap_or(i32::MAX),
        None => 0,
    }
}

fn substr(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let (texts, starts, lengths) = (texts(columns, 0), numbers(columns, 1).unwrap_or_default(), numbers(columns, 2));
    let substring = |row| {
        let (text, start): (&str, i64) = (texts.value(row), starts[row]);
        let length = usize::try_from(lengths.map_or(i64::MAX, |lengths| lengths[row])).ok()?;
        let before = match start {
            0.. => length_before(start),
            _ => match text.chars().count().checked_sub(usize::try_from(start.unsigned_abs()).ok()?) {
                Some(before) => before,
                None => return Some(""),
            },
        };
        Some(characters(text, before, length))
    };
    Ok(Arc::new(by_row(columns, substring).collect::<StringArray>()))
}

/// The number of characters before a position. Those below 1 mean the first character, too.
fn length_before(position: i64) -> usize {
    length(position).saturating_sub(1)
}

/// Truncates or pads the texts of the first column to the lengths in the second. `fill` joins a text and its padding.
fn padded(columns: &[ArrayRef], fill: impl Fn(&str, String) -> String) -> ArrayRef {
    let (texts, lengths, paddings) = (texts(columns, 0), numbers(columns, 1).unwrap_or_default(), texts(columns, 2));
    let padded = |row| -> Option<Cow<str>> {
        let (text, length): (&str, usize) = (texts.value(row), usize::try_from(lengths[row]).ok()?);
        let padding = paddings.value(row);
        if padding.is_empty() {
            return None;
        }
        let missing = length.saturating_sub(text.chars().count());
        if missing == 0 {
            return Some(characters(text, 0, length).into());
        }
        Some(fill(text, padding.chars().cycle().take(missing).collect()).into())
    };
    Arc::new(by_row(columns, padded).collect::<StringArray>())
}

fn overlay<'a>(text: &'a str, other: &str, start: i64, length: Option<i64>) -> Cow<'a, str> {
    let characters_in = text.chars().count();
    let Some(before) = usize::try_from(start).ok().and_then(|start| start.checked_sub(1)) else { return text.into() };
    if before >= characters_in {
        return text.into();
    }
    let replaced = length.map_or_else(|| other.chars().count(), self::length);
    let behind = before.saturating_add(replaced);
    [characters(text, 0, before), other, characters(text, behind, usize::MAX)].concat().into()
}

/// The types of a function of two texts, which are cast to their bytes, or of two values of bytes.
fn pair(function: &str, arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments.iter().any(DataType::is_binary) {
        true => coerce_arguments(function, arguments, &[Binary, Binary], 0, Boolean),
        false => Ok((vec![Binary; 2], coerce_arguments(function, arguments, &[Utf8, Utf8], 0, Boolean)?.1)),
    }
}

fn compared(columns: &[ArrayRef], holds: impl Fn(&[u8], &[u8]) -> bool) -> ArrayRef {
    let (values, parts) = (columns[0].as_binary::<i32>(), columns[1].as_binary::<i32>());
    Arc::new(by_row(columns, |row| Some(holds(values.value(row), parts.value(row)))).collect::<BooleanArray>())
}

fn elt_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let kind = if arguments.iter().any(DataType::is_binary) { Binary } else { Utf8 };
    let wanted: Vec<DataType> = [Int64].into_iter().chain(vec![kind.clone(); arguments.len().max(2) - 1]).collect();
    coerce_arguments("elt", arguments, &wanted, 0, kind)
}

fn elt(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let nothing = new_null_array(columns[1].data_type(), 1);
    let values: Vec<&dyn Array> = [&nothing].into_iter().chain(&columns[1..]).map(|column| column.as_ref()).collect();
    let chosen = columns[0].as_primitive::<Int64Type>().iter().enumerate().map(|(row, number)| {
        let number =
            number.and_then(|number| usize::try_from(number).ok()).filter(|number| (1..values.len()).contains(number));
        number.map_or((0, 0), |number| (number, row))
    });
    Ok(interleave(&values, &chosen.collect::<Vec<_>>())?)
}
