//! `regexp_matches` and `regexp_split_to_array`, with PostgreSQL's flags and its treatment of empty matches, and the replacements of
//! `regexp_replace`.

use crate::arguments::{coerce_arguments, texts, try_by_row};
use crate::rowwise::Rowwise;
use crate::text::regexes::compile;
use arrow::array::{ArrayRef, ListBuilder, StringArray, StringBuilder};
use arrow::datatypes::DataType::{self, Utf8};
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::{Expr, ScalarUDF};
use regex::{Captures, Regex};
use std::sync::Arc;

/// The name of the function that [`replacement`] calls.
pub const REPLACEMENT: &str = "replacement";

/// Translates the replacement `text` of `regexp_replace`: `\&` is the match, and `$` is plain text unless it names a group of `pattern`.
pub fn replacement(text: Expr, pattern: Expr) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let translated = try_by_row(columns, &mut |row| {
            let (text, pattern) = (texts(columns, 0).value(row), texts(columns, 1).value(row));
            let regex = if text.contains('$') { compile(pattern, pattern.to_owned())? } else { None };
            let mut parts = text.split('$');
            let mut translated = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                translated += if regex.as_ref().is_some_and(|regex| names_group(part, regex)) { "$" } else { "$$" };
                translated += part;
            }
            Ok(translated.replace("\\&", "${0}"))
        })?;
        Ok(Arc::new(StringArray::from(translated)))
    };
    Rowwise::new(REPLACEMENT, |_| Ok((vec![Utf8; 2], Utf8)), values).planned().call(vec![text, pattern])
}

/// True if `text`, which follows a `$`, begins with the number or the name of a group of `regex`.
fn names_group(text: &str, regex: &Regex) -> bool {
    let name = text.trim_start_matches('{').split(|next: char| !next.is_alphanumeric() && next != '_').next();
    match name.map(str::parse::<usize>) {
        Some(Ok(number)) => (1..regex.captures_len()).contains(&number),
        _ => regex.capture_names().flatten().any(|known| Some(known) == name),
    }
}

/// `regexp_matches`.
pub fn matches() -> Arc<ScalarUDF> {
    Rowwise::new(
        "regexp_matches",
        |given| coerce_arguments("regexp_matches", given, &[Utf8, Utf8, Utf8], 1, list_of(list_of(Utf8))),
        |columns, _| list_matches(columns),
    )
    .documented(
        "regexp_matches(text, pattern [, flags])",
        "Returns the groups of the first match as an ARRAY, or of each match with the flag g: as rows in a select list or in FROM.",
        "regexp_matches('a=1 b=2', '(.)=(.)', 'g')",
    )
    .planned()
}

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let split = Rowwise::new(
        "regexp_split_to_array",
        |given| coerce_arguments("regexp_split_to_array", given, &[Utf8, Utf8, Utf8], 1, list_of(Utf8)),
        |columns, _| split(columns),
    )
    .documented(
        "regexp_split_to_array(text, pattern [, flags])",
        "Returns the parts of a text between the matches of a regular expression.",
        "regexp_split_to_array('a, b,c', ', *') = ARRAY['a', 'b', 'c']",
    );
    vec![matches(), split.planned()]
}

fn list_of(element: DataType) -> DataType {
    DataType::new_list(element, true)
}

fn list_matches(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(ListBuilder::new(StringBuilder::new()));
    for (row, search) in searches(columns)?.into_iter().enumerate() {
        if let Some(search) = &search {
            let count = if search.is_global { usize::MAX } else { 1 };
            // Without groups, the whole match is the only element.
            let first_group = usize::from(search.regex.captures_len() > 1);
            for found in matches_in(&search.regex, texts(columns, 0).value(row)).take(count) {
                lists.values().append_value(found.iter().skip(first_group).map(|group| group.map(|it| it.as_str())));
            }
        }
        lists.append(search.is_some());
    }
    Ok(Arc::new(lists.finish()))
}

fn split(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(StringBuilder::new());
    for (row, search) in searches(columns)?.into_iter().enumerate() {
        if let Some(search) = &search {
            if search.is_global {
                return exec_err!("regexp_split_to_array does not take the flag 'g': it always splits at each match");
            }
            let text = texts(columns, 0).value(row);
            let mut start = 0;
            for found in matches_in(&search.regex, text).filter_map(|found| found.get(0)) {
                // An empty match does not split at an end of the text, or right after another match.
                if found.end() > start && found.start() < text.len() {
                    lists.values().append_value(&text[start..found.start()]);
                    start = found.end();
                }
            }
            lists.values().append_value(&text[start..]);
        }
        lists.append(search.is_some());
    }
    Ok(Arc::new(lists.finish()))
}

/// All matches. Unlike the library's iterator, this finds an empty match right after another match.
fn matches_in<'a>(regex: &'a Regex, text: &'a str) -> impl Iterator<Item = Captures<'a>> {
    let mut start = Some(0);
    std::iter::from_fn(move || {
        let found = regex.captures_at(text, start?)?;
        let whole = found.get(0)?;
        let skipped = if whole.is_empty() { text[whole.end()..].chars().next().map(char::len_utf8) } else { Some(0) };
        start = skipped.map(|skipped| whole.end() + skipped);
        Some(found)
    })
}

/// A pattern with its flags.
#[derive(Clone)]
struct Search {
    regex: Arc<Regex>,
    is_global: bool,
}

/// The search of each row; None where an argument is NULL.
fn searches(columns: &[ArrayRef]) -> Result<Vec<Option<Search>>> {
    let mut known: Option<((&str, &str), Search)> = None;
    try_by_row(columns, &mut |row| {
        let flags = if columns.len() > 2 { texts(columns, 2).value(row) } else { "" };
        let written = (texts(columns, 1).value(row), flags);
        if let Some((_, search)) = known.as_ref().filter(|(last, _)| *last == written) {
            return Ok(search.clone());
        }
        Ok(known.insert((written, Search::new(written.0, flags)?)).1.clone())
    })
}

impl Search {
    fn new(pattern: &str, flags: &str) -> Result<Self> {
        if let Some(flag) = flags.chars().find(|flag| !"cgimnpqstwx".contains(*flag)) {
            return exec_err!(
                "the flag '{flag}' of a regular expression is not supported: the flags are c, g, i, m, n, p, q, s, t, w and x"
            );
        }
        let last_of = |choices: &str| flags.chars().rfind(|flag| choices.contains(*flag));
        let lines = last_of("mnpsw");
        let crosses_lines = !matches!(lines, Some('m' | 'n' | 'p'));
        let is_literal = flags.contains('q');
        let modes = [
            (last_of("ci") == Some('i'), "(?i)"),
            (crosses_lines, "(?s)"),
            (matches!(lines, Some('m' | 'n' | 'w')), "(?m)"),
            (last_of("tx") == Some('x') && !is_literal, "(?x)"),
        ];
        let mut regex: String = modes.into_iter().filter(|(is_set, _)| *is_set).map(|(_, mode)| mode).collect();
        regex += &if is_literal { regex::escape(pattern) } else { translate(pattern, crosses_lines) };
        let invalid = || exec_datafusion_err!("'{pattern}' is not a valid regular expression");
        Ok(Search { regex: compile(pattern, regex)?.ok_or_else(invalid)?, is_global: flags.contains('g') })
    }
}

/// Translates PostgreSQL's notation to Rust's. Unless `crosses_lines`, a negated set does not match a line break.
fn translate(pattern: &str, crosses_lines: bool) -> String {
    let mut regex = String::new();
    let mut rest = pattern;
    // Inside of a set: the text that closes it.
    let mut set_end = None;
    let mut is_first_member = false;
    while let Some(first) = take_char(&mut rest) {
        let may_close_set = !std::mem::take(&mut is_first_member);
        match (first, set_end) {
            ('\\', _) => regex += &take_char(&mut rest).map_or_else(|| "\\".to_owned(), translate_escape),
            ('[', None) => {
                let is_negated = rest.starts_with('^');
                rest = &rest[usize::from(is_negated)..];
                regex += if is_negated { "[[^" } else { "[[" };
                set_end = Some(if is_negated && !crosses_lines { "]--\\n]" } else { "]]" });
                is_first_member = true;
            }
            ('[', Some(_))
                if let Some((class, after)) = rest.strip_prefix(':').and_then(|name| name.split_once(":]")) =>
            {
                regex += &translate_class(class);
                rest = after;
            }
            (']', Some(end)) if may_close_set => {
                regex += end;
                set_end = None;
            }
            // These have a meaning in Rust's sets only.
            ('[' | ']' | '&' | '~' | ' ' | '#', Some(_)) => regex.extend(['\\', first]),
            ('-', Some(_)) if regex.ends_with('-') => regex += "\\-",
            ('{', None) if !rest.starts_with(|next: char| next.is_ascii_digit()) => regex += "\\{",
            _ => regex.push(first),
        }
    }
    regex
}

fn take_char(text: &mut &str) -> Option<char> {
    let first = text.chars().next()?;
    *text = &text[first.len_utf8()..];
    Some(first)
}

/// Translates `letter` after a backslash.
fn translate_escape(letter: char) -> String {
    match letter {
        'm' => "\\b{start}".to_owned(),
        'M' => "\\b{end}".to_owned(),
        'y' => "\\b".to_owned(),
        'Y' => "\\B".to_owned(),
        'Z' => "\\z".to_owned(),
        _ if letter.is_ascii_alphanumeric() => format!("\\{letter}"),
        _ => format!("\\x{{{:x}}}", u32::from(letter)),
    }
}

/// Translates `[:name:]`, which in Rust has only ASCII characters.
fn translate_class(name: &str) -> String {
    match name {
        "alpha" => "\\p{Alphabetic}".to_owned(),
        "alnum" => "\\p{Alphabetic}0-9".to_owned(),
        "lower" => "\\p{Lowercase}".to_owned(),
        "upper" => "\\p{Uppercase}".to_owned(),
        "word" => "\\w".to_owned(),
        "ascii" | "blank" | "cntrl" | "digit" | "graph" | "print" | "punct" | "space" | "xdigit" => {
            format!("[:{name}:]")
        }
        // Rust would read the letters of an unknown class as a set, but refuses an unknown property.
        _ => "\\p{unknown class}".to_owned(),
    }
}
