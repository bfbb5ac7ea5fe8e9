//! Checks and copies the JSON text of a VARIANT.

use super::numbers;
use crate::json_scan::{Scanner, quote_or_backslash, unquoted};
use arrow::array::{ArrayRef, StringArray};
use highwater_core::batch::opaque::Opaque::Variant;
use std::borrow::Cow;

/// Debezium writes this in place of a large value that an update did not change, also in a JSON column.
pub(crate) const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// Whether the white space between the tokens of a value is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spaces {
    Dropped,
    Kept,
}

/// Appends `value`, which a [`Scanner`] has accepted, as strict JSON. The scanner checks only the structure, so numbers and escapes are
/// checked here. Control characters are escaped, and `NaN` and `Infinity` become strings.
pub(crate) fn append_checked(value: &str, spaces: Spaces, out: &mut String) -> Result<(), String> {
    let bytes = value.as_bytes();
    // this search does not stop early, so that it compiles to vector instructions
    let has_controls = bytes.iter().fold(u8::MAX, |least, byte| least.min(*byte)) < b' ';
    let mut copied = 0;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let start = at;
        at += 1;
        let replacement: Cow<str> = match byte {
            b'"' => {
                at = end_of_string(bytes, at)?;
                if !has_controls || bytes[start..at].iter().all(|byte| *byte >= b' ') {
                    continue;
                }
                quote(&unquoted(&value[start..at])?).into()
            }
            b'-' | b'0'..=b'9' | b'N' | b'I' => {
                let is_end = |byte: &u8| matches!(byte, b',' | b'}' | b']' | ..=b' ');
                at += bytes[at..].iter().position(is_end).unwrap_or(bytes.len() - at);
                match &value[start..at] {
                    number if numbers::is_number(number.as_bytes()) => continue,
                    word @ ("NaN" | "Infinity" | "-Infinity") => quote(word).into(),
                    other => return Err(format!("{other} is not a JSON number")),
                }
            }
            ..=b' ' if spaces == Spaces::Dropped => "".into(),
            _ => continue,
        };
        out.push_str(&value[copied..start]);
        out.push_str(&replacement);
        copied = at;
    }
    out.push_str(&value[copied..]);
    Ok(())
}

/// The position after the string whose content begins `at`.
#[inline(always)]
fn end_of_string(bytes: &[u8], mut at: usize) -> Result<usize, String> {
    loop {
        at += quote_or_backslash(&bytes[at..]).ok_or("a string does not end")?;
        match &bytes[at..] {
            [b'"', ..] => return Ok(at + 1),
            [_, b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => at += 2,
            [_, b'u', rest @ ..] if rest.get(..4).is_some_and(|code| code.iter().all(u8::is_ascii_hexdigit)) => at += 6,
            rest => return Err(format!("{:.2} is not a valid escape", String::from_utf8_lossy(rest))),
        }
    }
}

/// `text` without the white space around it, if it has the structure of one JSON value.
pub(crate) fn single_value(text: &str) -> Option<&str> {
    let mut scanner = Scanner::new(text);
    scanner.value().ok().filter(|_| scanner.peek().is_none())
}

/// Appends the JSON in `text`, which is unchecked. It keeps its white space, so that a database's text stays as it is.
pub(crate) fn append_parsed(text: &str, out: &mut String) -> Result<(), String> {
    match single_value(text) {
        Some(value) => append_checked(value, Spaces::Kept, out),
        None if text == PLACEHOLDER => append_checked(&quote(text), Spaces::Kept, out),
        None => Err(format!("'{text:.100}' is not JSON")),
    }
}

/// The JSON in `texts` as a column of VARIANT, with NULL for each text that is not JSON.
pub fn parse_texts(texts: &StringArray) -> ArrayRef {
    let parse = |text: &str| {
        let mut json = String::with_capacity(text.len());
        append_parsed(text, &mut json).ok().map(|()| json)
    };
    Variant.wrap(texts.iter().map(|text| parse(text?)).collect::<StringArray>())
}

/// A JSON value as a STRING column has it: a string without its quotes, None for `null`, and the JSON of any other value.
pub fn plain_text(json: &str) -> Option<Cow<'_, str>> {
    match json {
        "null" => None,
        _ if json.starts_with('"') => unquoted(single_value(json)?).ok(),
        _ => Some(Cow::Borrowed(json)),
    }
}

/// `text` as a JSON string.
pub fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("every text is a JSON string")
}
