//! Places in the text of a pipeline: every error of this room names one and shows its line.

use highwater_connector::passwords::{hide_free_form_in_line, hide_passwords};
use highwater_core::access;
use highwater_core::error::{Cause, Error, Excerpt};
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Location, Span, TokenizerError};

/// The text of a pipeline, and the name that places in it have. Lines of a file that it includes have that file's name.
#[derive(Debug, Clone, Copy)]
pub struct Text<'a> {
    /// The name of the file, as errors show it.
    pub name: &'a str,
    /// The content of the file.
    pub sql: &'a str,
}

impl Text<'_> {
    /// Formats a place as `file:line:column`.
    pub(crate) fn place(&self, at: Location) -> String {
        let (file, line) = origin(*self, at.line);
        format!("{file}:{line}:{}", at.column)
    }

    /// The place of `span` with the text of its first line. A span without length becomes that of the word there.
    pub(crate) fn excerpt(&self, span: Span) -> Excerpt {
        let number = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        let Span { start, end } = span;
        let line = self.sql.lines().nth(number(start.line).saturating_sub(1)).unwrap_or_default();
        let rest = (line.chars().count() + 1).saturating_sub(number(start.column));
        let length = match end {
            _ if end == start => word_length(line, number(start.column).saturating_sub(1)),
            end if end.line == start.line => number(end.column.saturating_sub(start.column)).min(rest),
            _ => line.trim_end().chars().count().saturating_sub(number(start.column).saturating_sub(1)),
        };
        let (file, origin) = origin(*self, start.line);
        let for_viewers =
            access::is_on_server().then(|| hide_free_form_in_line(self.sql, number(start.line).saturating_sub(1)));
        Excerpt {
            file: file.to_owned(),
            line: number(origin),
            column: number(start.column),
            length: length.max(1),
            text: hide_passwords(for_viewers.as_deref().unwrap_or(line)),
        }
    }

    /// Puts `error` at the word at `at`.
    pub(crate) fn error_at(&self, error: Error, at: Location) -> Error {
        self.error_over(error, Span::new(at, at))
    }

    /// Puts `error` at `span`.
    pub(crate) fn error_over(&self, error: Error, span: Span) -> Error {
        match span.start.line {
            0 => error.within(self.name),
            _ => error.at(self.excerpt(span)),
        }
    }

    /// The place of the last `word` before `at`. For clauses whose first word is not in the parser's tree.
    pub(crate) fn word_before(&self, word: &str, at: Location) -> Location {
        let number = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        let lines: Vec<&str> = self.sql.lines().take(number(at.line)).collect();
        for (index, line) in lines.iter().enumerate().rev() {
            let mut text: Vec<char> = line.chars().map(|c| c.to_ascii_uppercase()).collect();
            if index + 1 == number(at.line) {
                text.truncate(number(at.column).saturating_sub(1));
            }
            let word: Vec<char> = word.chars().collect();
            let inside = |c: Option<&char>| c.is_some_and(|c| c.is_alphanumeric() || *c == '_');
            let whole = |start: &usize| {
                text[*start..].starts_with(&word)
                    && !inside(start.checked_sub(1).and_then(|before| text.get(before)))
                    && !inside(text.get(*start + word.len()))
            };
            if let Some(start) = (0..text.len()).rev().find(whole) {
                return Location::new(index as u64 + 1, start as u64 + 1);
            }
        }
        at
    }

    /// Rephrases a parser's error and puts it at its place, or at `end`, the end of the statement.
    pub(crate) fn parser_error(&self, error: ParserError, end: Location) -> Error {
        let text = match error {
            ParserError::ParserError(text) | ParserError::TokenizerError(text) => text,
            ParserError::RecursionLimitExceeded => return self.error_at(super::nesting::too_deep(), end),
        };
        let (text, at) = match text.rsplit_once(" at Line: ") {
            Some((text, place)) => (text.to_owned(), parse_location(place)),
            None => (text, None),
        };
        let expected = text.strip_prefix("Expected: ").and_then(|rest| rest.split_once(", found: "));
        let text =
            match expected.map(|(expected, found)| (if expected == ")" { "',' or ')'" } else { expected }, found)) {
                Some((expected, "EOF")) => format!("expected {expected}, but the statement ends here"),
                Some((expected, found)) => format!("expected {expected}, found {found}"),
                None => lower_first(&text),
            };
        self.error_at(Error::invalid(hide_passwords(&text)).with_cause(Cause::Syntax), at.unwrap_or(end))
    }

    /// As [`Text::parser_error`], for a piece of a statement that ends at `end`. The parser takes that for the end of a statement.
    pub(crate) fn fragment_error(&self, mut error: ParserError, end: Location) -> Error {
        if let ParserError::ParserError(message) = &mut error
            && let Some(start) = message.strip_suffix("found: EOF")
        {
            *message = format!("{start}found: the end");
        }
        self.parser_error(error, end)
    }

    /// Rephrases a tokenizer's error and puts it at its place.
    pub(crate) fn tokenizer_error(&self, error: &TokenizerError) -> Error {
        let rewritten = match error.message.as_str() {
            "Unterminated string literal" => Error::invalid("this string literal is not closed")
                .help("add the closing '; a ' inside a string is written twice"),
            "Unexpected EOF while in a multi-line comment" => {
                Error::invalid("a comment is not closed").help("add */ at its end")
            }
            message => Error::invalid(lower_first(message)),
        };
        self.error_at(rewritten, error.location)
    }
}

/// The length in characters of the word, the quoted text or the sign at character `start` of `line`.
fn word_length(line: &str, start: usize) -> usize {
    let mut rest = line.chars().skip(start);
    let inside = |c: &char| c.is_alphanumeric() || *c == '_';
    match rest.next() {
        Some(quote @ ('\'' | '"')) => {
            let inner = rest.clone().take_while(|c| *c != quote).count();
            // 1 if the quoted text ends on another line
            if rest.nth(inner).is_some() { inner + 2 } else { 1 }
        }
        Some(first) if inside(&first) => 1 + rest.take_while(inside).count(),
        _ => 1,
    }
}

/// Parses the end of a parser's message, such as `3, Column: 7`.
fn parse_location(text: &str) -> Option<Location> {
    let (line, column) = text.split_once(", Column: ")?;
    Some(Location::new(line.trim().parse().ok()?, column.trim().parse().ok()?))
}

/// `text` with its first letter in lower case, unless its first word is an acronym or a name.
pub(crate) fn lower_first(text: &str) -> String {
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        (Some(first), Some(second)) if first.is_uppercase() && !second.is_uppercase() => {
            first.to_lowercase().chain(text.chars().skip(1)).collect()
        }
        _ => text.to_owned(),
    }
}

/// The byte offset of the place `at`.
pub(crate) fn offset(text: &str, at: Location) -> usize {
    let number = |n: u64| usize::try_from(n.saturating_sub(1)).unwrap_or(usize::MAX);
    let start: usize = text.split_inclusive('\n').take(number(at.line)).map(str::len).sum();
    let line = &text[start..];
    start + line.char_indices().nth(number(at.column)).map_or(line.len(), |(byte, _)| byte)
}

/// The start of a comment that names the origin of the lines after it. The name and the line's number follow, with [`BETWEEN`] them.
const ORIGIN: &str = "--\u{1}";
const BETWEEN: char = '\u{1}';

/// Line directive, as `#line` in C: the lines after it come from line `line` of `file`.
pub fn origin_line(file: &str, line: u64) -> String {
    format!(
        "{ORIGIN}{file}{BETWEEN}{line}
"
    )
}

/// The file and the line in it from which line `line` of `text` is.
fn origin<'a>(text: Text<'a>, line: u64) -> (&'a str, u64) {
    if !text.sql.contains(ORIGIN) {
        return (text.name, line);
    }
    let before = text.sql.lines().take(usize::try_from(line).unwrap_or(usize::MAX).saturating_sub(1)).enumerate();
    let mut origin = (text.name, line);
    for (index, comment) in before {
        let named = comment.strip_prefix(ORIGIN).and_then(|comment| comment.rsplit_once(BETWEEN));
        if let Some((name, first)) = named {
            origin = (name, first.parse().unwrap_or(1) + line - (index as u64 + 2));
        }
    }
    origin
}
