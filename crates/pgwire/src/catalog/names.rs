//! Identifiers in strings: as `quote_ident` writes them, and as `parse_ident` and `regclass` read them.

use crate::error::{Result, SqlError, code};
use crate::syntax::{normal, tokenize};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// The keywords that need quotes as names.
pub const KEYWORDS: &str = "\
    all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case \
    cast char character check coalesce collate collation column concurrently constraint create cross current_catalog \
    current_date current_role current_schema current_time current_timestamp current_user dec decimal default \
    deferrable desc distinct do else end except exists extract false fetch float for foreign freeze from full grant \
    greatest group grouping having ilike in initially inner inout int integer intersect interval into is isnull join \
    lateral leading least left like limit localtime localtimestamp national natural nchar none normalize not notnull \
    null nullif numeric offset on only or order out outer overlaps overlay placing position precision primary real \
    references returning right row select session_user setof similar smallint some substring symmetric table \
    tablesample then time timestamp to trailing treat trim true union unique user using values varchar variadic \
    verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse \
    xmlpi xmlroot xmlserialize xmltable";

/// `name` as it has to be written in SQL.
pub fn quote_ident(name: &str) -> String {
    let is_letter = |character: char| character.is_ascii_lowercase() || character == '_';
    let is_plain =
        name.starts_with(is_letter) && name.chars().all(|character| is_letter(character) || character.is_ascii_digit());
    match is_plain && !KEYWORDS.split(' ').any(|keyword| keyword == name) {
        true => name.to_owned(),
        false => format!("\"{}\"", name.replace('"', "\"\"")),
    }
}

/// The parts of a qualified name; at least one.
pub fn parse_ident(text: &str) -> Result<Vec<String>> {
    let part = |tokens: &[TokenWithSpan]| match tokens {
        [TokenWithSpan { token: Token::Word(word), span }] => Some(normal(&word.to_ident(*span))),
        _ => None,
    };
    let parts =
        tokenize(text).ok().and_then(|tokens| tokens.split(|token| token.token == Token::Period).map(part).collect());
    parts.ok_or_else(|| {
        SqlError::new(code::INVALID_PARAMETER_VALUE, format!("string is not a valid identifier: \"{text}\""))
    })
}
