//! Functions of strings. Those whose result can be far longer than their arguments check its size first.

use super::{Context, check_size};
use crate::catalog::names::quote_ident;
use crate::error::{Result, SqlError, code};
use crate::value::{Value, text};
use regex::RegexBuilder;
use std::collections::BTreeSet;

/// A match cannot be interrupted, and its time is the product of the text's length and the compiled pattern's.
const MATCH_BYTES_MAX: usize = 2048;
const COMPILED_BYTES_MAX: usize = 256 << 10;

/// Compiled patterns that a query keeps.
const PATTERNS_MAX: usize = 32;

pub fn is_match(context: &Context, text: &str, pattern: &str, ignore_case: bool) -> Result<bool> {
    (context.check_interrupts)()?;
    if text.len().max(pattern.len()) > MATCH_BYTES_MAX {
        return Err(SqlError::limit("bytes in a pattern or the text that it is matched with", MATCH_BYTES_MAX));
    }
    let (mut patterns, pattern) =
        (context.patterns.borrow_mut(), format!("(?s{}){pattern}", if ignore_case { "i" } else { "" }));
    if let Some(regex) = patterns.get(&pattern) {
        return Ok(regex.is_match(text));
    }
    if patterns.len() >= PATTERNS_MAX {
        patterns.clear();
    }
    let regex = RegexBuilder::new(&pattern).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).build();
    let regex = regex.map_err(|error| SqlError::new(code::INVALID_REGULAR_EXPRESSION, error.to_string()))?;
    Ok(patterns.entry(pattern).or_insert(regex).is_match(text))
}

pub fn like_to_regex(pattern: &str, escape: Option<char>) -> String {
    let (mut regex, mut characters) = ("^".to_owned(), pattern.chars());
    while let Some(character) = characters.next() {
        match character {
            _ if Some(character) == escape => {
                regex += &regex::escape(&characters.next().unwrap_or(character).to_string())
            }
            '%' => regex += ".*",
            '_' => regex += ".",
            _ => regex += &regex::escape(&character.to_string()),
        }
    }
    regex + "$"
}

/// Joins those of `parts` that are not NULL.
pub fn join(parts: &[Value], separator: &str) -> Result<Value> {
    let parts: Vec<_> = parts.iter().filter(|part| !part.is_null()).map(Value::text).collect();
    check_size(parts.iter().map(|part| part.len() + separator.len()).sum())?;
    Ok(parts.join(separator).into())
}

pub fn split(text: &str, separator: &str) -> Result<Value> {
    match (text, separator) {
        ("", _) => Ok(Vec::new().into()),
        (_, "") => Ok(Value::from_iter([text])),
        _ => check_size(text.matches(separator).count() * size_of::<Value>()).map(|()| text.split(separator).collect()),
    }
}

/// `split_part(text, separator, number)`; a negative number counts from the end.
pub fn split_part(_: &Context, arguments: &[Value]) -> Result<Value> {
    let parts = split(arguments[0].text(), arguments[1].text())?;
    let (mut parts, number) = (parts.elements().iter(), arguments[2].int());
    let index = (number.unsigned_abs() as usize).wrapping_sub(1);
    Ok(if number < 0 { parts.nth_back(index) } else { parts.nth(index) }.map_or("", Value::text).into())
}

/// `substr(text, from [, count])`
pub fn substr(_: &Context, arguments: &[Value]) -> Result<Value> {
    let from = arguments[1].int();
    let range = from..arguments.get(2).map_or(i64::MAX, |count| from + count.int());
    let characters = arguments[0].text().chars().zip(1..).filter(|(_, position)| range.contains(position));
    Ok(characters.map(|(character, _)| character).collect::<String>().into())
}

/// `strpos(text, part)`
pub fn strpos(_: &Context, arguments: &[Value]) -> Result<Value> {
    Ok(arguments[0].text().split_once(arguments[1].text()).map_or(0, |(before, _)| before.chars().count() + 1).into())
}

/// True for the characters that `trim(text [, characters])` removes.
pub fn trimmed(arguments: &[Value]) -> impl Fn(char) -> bool {
    let characters: BTreeSet<char> = arguments.get(1).map_or(" ", Value::text).chars().collect();
    move |character| characters.contains(&character)
}

/// `format(pattern, …)` with `%s`, `%I` and `%L`.
pub fn format(arguments: &[Value]) -> Result<Value> {
    let invalid = || SqlError::new(code::INVALID_PARAMETER_VALUE, "format takes an argument for each %s, %I and %L");
    let mut arguments = arguments.iter();
    let Some(Value::Text(pattern)) = arguments.next() else { return Ok(Value::Null) };
    let (mut result, mut characters) = (String::new(), pattern.chars().peekable());
    while let Some(character) = characters.next() {
        if character != '%' || characters.next_if_eq(&'%').is_some() {
            result.push(character);
            continue;
        }
        match characters.next().zip(arguments.next()).ok_or_else(invalid)? {
            ('s', value) => result += value.text(),
            ('I', Value::Text(name)) => result += &quote_ident(name),
            ('L', Value::Null) => result += "NULL",
            ('L', value) => result += &text::quote(value.text()),
            _ => return Err(invalid()),
        }
    }
    Ok(result.into())
}
