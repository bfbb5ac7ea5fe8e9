//! The clauses after a query: `EMIT`, `ALLOWED LATENESS`, `LATE INTO` and `ON CONFLICT`.

use super::parts::Failure;
use super::place::Text;
use super::tokens::is_words;
use super::{EmitClause, OnConflict, TrailingClauses};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use sqlparser::ast::Ident;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

/// Cuts the clauses after the query off the statement, in any order. sqlparser would read them as an alias.
pub(super) fn take_trailing_clauses(text: Text, tokens: &mut Vec<TokenWithSpan>) -> Result<TrailingClauses> {
    let mut ending = TrailingClauses::default();
    loop {
        let length = tokens.len();
        if let Some(emit) = cut_emit(tokens) {
            ending.emit.get_or_insert(emit);
        }
        if let Some(table) = cut_late(tokens) {
            ending.late.get_or_insert(table);
        }
        if let Some(lateness) = cut_lateness(text, tokens)? {
            ending.lateness.get_or_insert(lateness);
        }
        if let Some(on_conflict) = cut_on_conflict(tokens) {
            ending.on_conflict.get_or_insert(on_conflict);
        }
        if tokens.len() == length {
            return Ok(ending);
        }
    }
}

/// Cuts a trailing `LATE INTO table` off the statement.
fn cut_late(tokens: &mut Vec<TokenWithSpan>) -> Option<Ident> {
    let start = tokens.len().checked_sub(3)?;
    let Token::Word(name) = &tokens[start + 2].token else { return None };
    let name = name.clone().into_ident(tokens[start + 2].span);
    is_words(&tokens[start..], &["LATE", "INTO"]).then(|| {
        tokens.truncate(start);
        name
    })
}

/// Cuts a trailing `ALLOWED LATENESS INTERVAL '1' MINUTE` off the statement.
fn cut_lateness(text: Text, tokens: &mut Vec<TokenWithSpan>) -> Result<Option<(Micros, Location)>> {
    // the clause has at most 6 tokens
    let first = tokens.len().saturating_sub(6);
    let Some(start) = (first..tokens.len()).find(|start| is_words(&tokens[*start..], &["ALLOWED", "LATENESS"])) else {
        return Ok(None);
    };
    let at = tokens[start].span.start;
    let value = &tokens[start + 2..];
    let value = if is_words(value, &["INTERVAL"]) { &value[1..] } else { value };
    let words: Option<Vec<&str>> = value
        .iter()
        .map(|part| match &part.token {
            Token::SingleQuotedString(text) => Some(text.as_str()),
            Token::Word(word) => Some(word.value.as_str()),
            _ => None,
        })
        .collect();
    let duration = words.and_then(|words| humantime::parse_duration(&words.join(" ").to_lowercase()).ok());
    let micros = duration.and_then(|duration| Micros::try_from(duration.as_micros()).ok());
    let micros = micros.ok_or_else(|| {
        let error = Error::invalid("ALLOWED LATENESS takes a constant interval");
        text.error_at(error.help("write ALLOWED LATENESS INTERVAL '1' MINUTE at the end of the INSERT"), at)
    })?;
    tokens.truncate(start);
    Ok(Some((micros, at)))
}

/// Cuts a trailing `ON CONFLICT DO …` off the statement.
fn cut_on_conflict(tokens: &mut Vec<TokenWithSpan>) -> Option<(OnConflict, Location)> {
    let start = tokens.len().checked_sub(4)?;
    let actions =
        [("DEDUPLICATE", OnConflict::Deduplicate), ("NOTHING", OnConflict::Nothing), ("ERROR", OnConflict::Error)];
    let (_, action) =
        actions.into_iter().find(|(word, _)| is_words(&tokens[start..], &["ON", "CONFLICT", "DO", *word]))?;
    let at = tokens[start].span.start;
    tokens.truncate(start);
    Some((action, at))
}

/// Cuts a trailing `EMIT …` off the statement.
fn cut_emit(tokens: &mut Vec<TokenWithSpan>) -> Option<(EmitClause, Location)> {
    let clauses: [(&[&str], EmitClause); 3] = [
        (&["EMIT", "FINAL"], EmitClause::Final),
        (&["EMIT", "CHANGES"], EmitClause::Changes),
        (&["EMIT", "ON", "WINDOW", "CLOSE"], EmitClause::OnWindowClose),
    ];
    let (start, clause) = clauses.into_iter().find_map(|(words, clause)| {
        let start = tokens.len().checked_sub(words.len())?;
        is_words(&tokens[start..], words).then_some((start, clause))
    })?;
    let at = tokens[start].span.start;
    tokens.truncate(start);
    Some((clause, at))
}

/// Refuses these clauses after `what`, a statement without an INSERT.
pub(super) fn refuse_trailing_clauses(text: Text, ending: &TrailingClauses, what: &str) -> Result<(), Failure> {
    let emit = ending.emit.map(|(_, at)| ("EMIT", at));
    let lateness = ending.lateness.map(|(_, at)| ("ALLOWED LATENESS", at));
    let late = ending.late.as_ref().map(|table| ("LATE INTO", table.span.start));
    let on_conflict = ending.on_conflict.map(|(_, at)| ("ON CONFLICT", at));
    let Some((clause, at)) = emit.or(lateness).or(late).or(on_conflict) else { return Ok(()) };
    let help = match what.contains("MATERIALIZED") {
        true => "leave it out: the only such clause that a view can have is EMIT CHANGES",
        false => "write it at the end of the INSERT",
    };
    let error = Error::invalid(format!("{clause} does not belong to {what}")).help(help);
    Err(Failure::Located(text.error_at(error, at)))
}
