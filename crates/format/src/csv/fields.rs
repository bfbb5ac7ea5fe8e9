//! Splits a record into fields, and writes a field with the quotes that it needs.
//!
//! A quote opens a quoted field only at the field's start. Between quotes, a quote is doubled or follows the escape character. That
//! escapes a quote or itself; anywhere else it is text, as in PostgreSQL.

use super::Settings;
use crate::records::COMMENT;
use crate::warn_once;
use arrow::datatypes::DataType;
use highwater_core::text::{mark_length, without_mark};
use memchr::memchr2;
use std::borrow::Cow;

/// Number of characters of a text that an error message shows at most.
const EXCERPT_CHARS_MAX: usize = 40;

/// Reasons why a record cannot be split, which callers tell apart.
pub(super) const OPEN_QUOTE: &str = "a quote is not closed";
pub(super) const UNESCAPED_QUOTE: &str = "a record of several lines has a quote that is not escaped";

/// One field of a record, without its quotes and escapes.
pub(super) struct RawField<'a> {
    pub bytes: Cow<'a, [u8]>,
    pub is_quoted: bool,
}

impl RawField<'_> {
    /// The field's bytes; None if it stands for NULL.
    #[inline]
    pub fn value(&self, settings: &Settings) -> Option<&[u8]> {
        let is_null = *self.bytes == *settings.null.as_bytes() && (settings.quoted_nulls || !self.is_quoted);
        (!is_null).then_some(&*self.bytes)
    }
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Replaces `fields` by those of `record`. A byte order mark, and line ends around the record, are ignored.
pub(super) fn split<'a>(record: &'a [u8], settings: &Settings, fields: &mut Vec<RawField<'a>>) -> Result<(), String> {
    fields.clear();
    let mut rest = without_mark(record);
    rest = &rest[rest.iter().take_while(|byte| is_line_end(byte)).count()..];
    let delimiter = settings.delimiter;
    loop {
        let mut quoted = None;
        if let Some(quote) = settings.quote.filter(|quote| rest.first() == Some(quote)) {
            let (text, after) = read_quoted(&rest[1..], quote, settings.escape).ok_or(OPEN_QUOTE)?;
            quoted = Some(text);
            rest = after;
        }
        let end = rest.iter().position(|byte| *byte == delimiter || is_line_end(byte)).unwrap_or(rest.len());
        let (unquoted, after) = rest.split_at(end);
        fields.push(match quoted {
            None => RawField { bytes: Cow::Borrowed(unquoted), is_quoted: false },
            Some(bytes) if unquoted.is_empty() => RawField { bytes, is_quoted: true },
            Some(bytes) => {
                if !unquoted.trim_ascii().is_empty() {
                    if record.trim_ascii().contains(&b'\n') {
                        return Err(UNESCAPED_QUOTE.into());
                    }
                    warn_of_text_after_quote(record);
                }
                RawField { bytes: Cow::Owned([&*bytes, unquoted].concat()), is_quoted: true }
            }
        });
        match after {
            [first, more @ ..] if *first == delimiter => rest = more,
            _ if after.iter().all(is_line_end) => return Ok(()),
            _ if record.contains(&b'\n') => return Err("more than one line in the record".into()),
            _ => return Err("its lines end with a carriage return alone: write newlines".into()),
        }
    }
}

/// Splits the bytes after an opening quote into the field's text and what follows its closing quote. None if there is no such quote.
fn read_quoted(mut rest: &[u8], quote: u8, escape: Option<u8>) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let escape = escape.unwrap_or(quote);
    let mut text = Vec::new();
    loop {
        let at = memchr2(quote, escape, rest)?;
        let is_pair = rest.get(at + 1).is_some_and(|next| *next == quote || *next == rest[at]);
        if rest[at] == quote && !is_pair {
            if text.is_empty() {
                return Some((Cow::Borrowed(&rest[..at]), &rest[at + 1..]));
            }
            text.extend_from_slice(&rest[..at]);
            return Some((Cow::Owned(text), &rest[at + 1..]));
        }
        let kept = at + usize::from(is_pair);
        text.extend_from_slice(&rest[..at]);
        text.push(rest[kept]);
        rest = &rest[kept + 1..];
    }
}

#[cold]
fn warn_of_text_after_quote(record: &[u8]) {
    let is_escaped = record.windows(2).any(|two| two == b"\\\"");
    let option = if is_escaped { "'csv.escape-character' = '\\'" } else { "'csv.disable-quote-character' = 'true'" };
    warn_once(format!("there is text after the closing quote of a field: is {option} missing?"));
}

/// The change that the values of a column need before they are written.
#[derive(Clone, Copy)]
pub(super) enum Style {
    Plain,
    DecimalComma,
    EscapedFormulas,
}

impl Style {
    pub fn of(kind: &DataType, settings: &Settings) -> Style {
        if kind.is_numeric() && settings.decimal_comma {
            Style::DecimalComma
        } else if !kind.is_primitive() && settings.escapes_formulas {
            Style::EscapedFormulas
        } else {
            Style::Plain
        }
    }

    #[inline]
    pub fn apply(self, text: &str) -> Cow<'_, str> {
        match self {
            Style::DecimalComma => Cow::Owned(text.replace('.', ",")),
            Style::EscapedFormulas if is_formula(text) => Cow::Owned(format!("'{text}")),
            Style::EscapedFormulas | Style::Plain => Cow::Borrowed(text),
        }
    }
}

/// True if a spreadsheet may evaluate `text`. Some trim it first, and East Asian versions also take the wide forms of the signs.
fn is_formula(text: &str) -> bool {
    text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

/// Appends a field to `line`; None is NULL. `is_alone` is true for the only field of a record.
///
/// # Errors
/// If it needs quotes, and they are switched off.
pub(super) fn write(
    value: Option<&str>,
    is_alone: bool,
    settings: &Settings,
    line: &mut Vec<u8>,
) -> Result<(), String> {
    let text = value.unwrap_or(&settings.null);
    let bytes = text.as_bytes();
    let is_special = |byte: &u8| *byte == settings.delimiter || is_line_end(byte) || Some(*byte) == settings.quote;
    let needs_quotes = bytes.iter().any(is_special) || (settings.comments && bytes.starts_with(COMMENT));
    let quote = match settings.quote {
        None if needs_quotes => {
            let start: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
            return Err(format!("the text {start:?} needs quotes, and they are switched off"));
        }
        Some(_) if value.is_none() && !settings.quoted_nulls => None,
        quote => quote.filter(|_| {
            needs_quotes
                || (!settings.quoted_nulls && text == settings.null)
                // readers skip an empty line, and a byte order mark
                || (is_alone && text.is_empty())
                || mark_length(bytes) > 0
                // in a file with comments all texts are quoted
                || (settings.comments && text.parse::<f64>().is_err())
        }),
    };
    let Some(quote) = quote else {
        line.extend_from_slice(bytes);
        return Ok(());
    };
    let escape = settings.escape.unwrap_or(quote);
    line.push(quote);
    for byte in bytes {
        if *byte == quote || *byte == escape {
            line.push(escape);
        }
        line.push(*byte);
    }
    line.push(quote);
    Ok(())
}
