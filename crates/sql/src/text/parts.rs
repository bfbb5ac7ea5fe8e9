//! Parts that several statements have: names, types, options.

use super::place::{Text, offset};
use super::types::arrow_type;
use arrow::datatypes::DataType;
use highwater_connector::OptionText;
use highwater_core::error::{Error, Result};
use sqlparser::ast::{DataType as SqlType, Ident, ObjectName, TimezoneInfo};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Word};
use std::collections::BTreeMap;

/// An error of the parser, or one of ours that already has its place.
#[derive(Debug)]
pub(crate) enum Failure {
    Parser(ParserError),
    Located(Error),
}

impl Failure {
    /// The error with its location in `text`. `end` is the location of the end of the parser's input.
    pub fn into_error(self, text: Text, end: Location) -> Error {
        match self {
            Failure::Parser(error) => text.parser_error(error, end),
            Failure::Located(error) => error,
        }
    }
}

impl From<ParserError> for Failure {
    fn from(error: ParserError) -> Self {
        Failure::Parser(error)
    }
}

/// Reads a name without catalog or schema.
pub(crate) fn parse_name(text: Text, parser: &mut Parser) -> Result<Ident, Failure> {
    let at = parser.peek_token().span.start;
    let ObjectName(parts) = parser.parse_object_name(false)?;
    match <[_; 1]>::try_from(parts).ok().and_then(|[part]| part.as_ident().cloned()) {
        Some(name) => Ok(name),
        None => Err(Failure::Located(
            text.error_at(
                Error::invalid("this name has an unknown catalog or database")
                    .help("declare it first with CREATE CATALOG or CREATE DATABASE; only tables and views are in one"),
                at,
            ),
        )),
    }
}

/// Reads `(a, b)`, if it comes next and is not the start of a query.
pub(crate) fn parse_column_names(parser: &mut Parser) -> Result<Vec<Ident>, ParserError> {
    let query_follows = matches!(
        parser.peek_nth_token(1).token,
        Token::LParen | Token::Word(Word { keyword: Keyword::SELECT | Keyword::WITH | Keyword::VALUES, .. })
    );
    if query_follows || !parser.consume_token(&Token::LParen) {
        return Ok(Vec::new());
    }
    let names = parser.parse_comma_separated(|parser| {
        let name = parser.parse_identifier()?;
        skip_comment(parser)?;
        Ok(name)
    })?;
    parser.expect_token(&Token::RParen)?;
    Ok(names)
}

/// Reads `COMMENT 'text'`, if it comes next.
pub(super) fn skip_comment(parser: &mut Parser) -> Result<(), ParserError> {
    if parser.parse_keyword(Keyword::COMMENT) {
        parser.parse_literal_string()?;
    }
    Ok(())
}

/// Reads `'a.b-c'`, or `a.b-c` without quotes.
pub(super) fn parse_dotted(parser: &mut Parser) -> Result<String, ParserError> {
    let mut name = match parser.next_token() {
        TokenWithSpan { token: Token::SingleQuotedString(text), .. } => return Ok(text),
        TokenWithSpan { token: Token::Word(word), .. } => word.value,
        found => return parser.expected("a name", found),
    };
    loop {
        let separator = match parser.peek_token().token {
            Token::Period => '.',
            Token::Minus => '-',
            _ => return Ok(name),
        };
        parser.next_token();
        name.push(separator);
        match parser.next_token() {
            TokenWithSpan { token: Token::Word(word), .. } => name.push_str(&word.value),
            found => return parser.expected("a name", found),
        }
    }
}

/// Reads `'text'`, a number or a single word.
fn parse_plain_value(parser: &mut Parser) -> Result<String, ParserError> {
    match parser.next_token() {
        TokenWithSpan { token: Token::SingleQuotedString(text) | Token::DoubleQuotedString(text), .. } => Ok(text),
        TokenWithSpan { token: Token::Number(text, _), .. } => Ok(text),
        TokenWithSpan { token: Token::Word(word), .. } => Ok(word.value),
        found => parser.expected("a value such as 'text'", found),
    }
}

/// Reads the value of an option whose name is at `name`.
pub(super) fn parse_option_value(text: Text, parser: &mut Parser, name: Span) -> Result<OptionText, ParserError> {
    let value = parse_plain_value(parser)?;
    let places = Some((text.excerpt(name), text.excerpt(parser.get_current_token().span)));
    Ok(OptionText { text: value, places })
}

/// As [`parse_option_value`], for SET. Flink takes its value without quotes too: `5s`, `1 min`, `file:///tmp/a`.
pub(super) fn parse_setting_value(text: Text, parser: &mut Parser, name: Span) -> Result<OptionText, ParserError> {
    let [first, second, third] = parser.peek_tokens_with_location();
    let is_quoted =
        matches!(first.token, Token::SingleQuotedString(_) | Token::Word(Word { quote_style: Some(_), .. }));
    if is_quoted || second.token == Token::EOF {
        return parse_option_value(text, parser, name);
    }
    let has_unit =
        matches!((&first.token, &second.token, &third.token), (Token::Number(..), Token::Word(_), Token::EOF));
    let mut span = parser.next_token().span;
    while parser.peek_token_ref().token != Token::EOF && (has_unit || parser.peek_token_ref().span.start == span.end) {
        span.end = parser.next_token().span.end;
    }
    let value = text.sql.get(offset(text.sql, span.start)..offset(text.sql, span.end)).unwrap_or_default();
    Ok(OptionText { text: value.to_owned(), places: Some((text.excerpt(name), text.excerpt(span))) })
}

/// Consumes the next word if it is `word`, and returns true then. For words that are no keywords of sqlparser.
pub(crate) fn parse_word(parser: &mut Parser, word: &str) -> bool {
    let found = matches!(&parser.peek_token().token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word));
    if found {
        parser.next_token();
    }
    found
}

/// Parses what follows WITH: `('key' = 'value', …)`.
pub(super) fn parse_options(
    text: Text,
    parser: &mut Parser,
    options: &mut BTreeMap<String, OptionText>,
    wrong: &mut Vec<Error>,
) -> Result<(), Failure> {
    parser.expect_token(&Token::LParen)?;
    if parser.consume_token(&Token::RParen) {
        return Ok(());
    }
    loop {
        let at = parser.peek_token().span.start;
        let key = parse_dotted(parser)?;
        let name = Span::new(at, parser.get_current_token().span.end);
        parser.expect_token(&Token::Eq)?;
        let option = parse_option_value(text, parser, name)?;
        let value = option.text.clone();
        if options.insert(key.clone(), option).is_some_and(|earlier| earlier.text != value) {
            let error = Error::invalid(format!("option '{key}' is given twice"));
            wrong.push(text.error_over(error, name));
        }
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    parser.expect_token(&Token::RParen)?;
    Ok(())
}

/// Parses a type. One that is not supported is reported in `wrong` and becomes NULL's type.
pub(super) fn parse_type(
    text: Text,
    parser: &mut Parser,
    wrong: &mut Vec<Error>,
) -> Result<(SqlType, DataType), Failure> {
    let at = parser.peek_token().span.start;
    let mut sql = parser.parse_data_type()?;
    if let SqlType::Timestamp(precision, TimezoneInfo::None) = &sql
        && parser.parse_keywords(&[Keyword::WITH, Keyword::LOCAL, Keyword::TIME, Keyword::ZONE])
    {
        sql = SqlType::Timestamp(*precision, TimezoneInfo::WithTimeZone);
    }
    let data_type = arrow_type(&sql).unwrap_or_else(|error| {
        wrong.push(text.error_at(error, at));
        DataType::Null
    });
    Ok((sql, data_type))
}
