//! `ALTER TABLE t SET ('key' = 'value')` and `RESET ('key')`, which change the options in the table's declaration.
//!
//! A pipeline has one source and one sink for a table, so no INSERT before the statement may use it.

use super::create_table::CreateTable;
use super::dialect::normal;
use super::nesting::parser;
use super::parts::{Failure, parse_name, parse_options};
use super::place::Text;
use super::reads::Reads;
use super::tokens::is_words;
use super::walk::walk;
use super::{Kind, Statement};
use highwater_core::error::{Error, Result};
use sqlparser::ast::Query;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::BTreeMap;

/// True if `tokens` are an `ALTER TABLE … SET` or `RESET` statement.
pub(super) fn changes_options(tokens: &[TokenWithSpan]) -> bool {
    let name = if is_words(tokens, &["ALTER", "TABLE", "IF", "EXISTS"]) { 4 } else { 2 };
    let action = tokens.get(name + 1..).unwrap_or_default();
    is_words(tokens, &["ALTER", "TABLE"]) && (is_words(action, &["SET"]) || is_words(action, &["RESET"]))
}

/// Applies the statement `tokens` to the declaration among the statements `before` it.
pub(super) fn apply(text: Text, tokens: &[TokenWithSpan], before: &mut [Statement]) -> Result<()> {
    alter(text, &mut parser().with_tokens_with_locations(tokens[2..].to_vec()), before)
        .map_err(|failure| failure.into_error(text, tokens[tokens.len() - 1].span.end))
}

fn alter(text: Text, parser: &mut Parser, before: &mut [Statement]) -> Result<(), Failure> {
    let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
    let ident = parse_name(text, parser)?;
    let (name, is_used) = (normal(&ident), is_used(normal(&ident), before));
    let declaration = before
        .iter_mut()
        .map(|statement| &mut statement.kind)
        .find(|kind| kind.declared_name().as_ref() == Some(&name));
    let error = match declaration {
        Some(Kind::CreateTable(_)) if is_used => {
            Error::invalid(format!("table '{name}' is altered after a query has used it"))
                .help(format!("give the later query its own options: {name} /*+ OPTIONS('key' = 'value') */"))
        }
        Some(Kind::CreateTable(table)) => return change_options(text, parser, table),
        // the error of the declaration is reported
        Some(Kind::Wrong(..)) => return Ok(()),
        None if if_exists => return Ok(()),
        _ => Error::invalid(format!("there is no table '{name}' to alter")).help("declare it with CREATE TABLE first"),
    };
    Err(Failure::Located(text.error_at(error, ident.span.start)))
}

fn change_options(text: Text, parser: &mut Parser, table: &mut CreateTable) -> Result<(), Failure> {
    if parser.expect_one_of_keywords(&[Keyword::SET, Keyword::RESET])? == Keyword::SET {
        let mut options = BTreeMap::new();
        parse_options(text, parser, &mut options, &mut table.wrong)?;
        table.options.extend(options);
    } else {
        parser.expect_token(&Token::LParen)?;
        let keys = parser.parse_comma_separated(Parser::parse_literal_string)?;
        parser.expect_token(&Token::RParen)?;
        table.options.retain(|key, _| !keys.contains(key));
    }
    parser.expect_token(&Token::EOF)?;
    Ok(())
}

/// True if an INSERT among `statements` writes `table`, or reads it, perhaps through views.
fn is_used(table: String, statements: &[Statement]) -> bool {
    let mut names = vec![table];
    for statement in statements {
        let reads = |query: &Query| {
            let mut reads = Reads(BTreeMap::new());
            let _ = walk(query, &mut reads);
            names.iter().any(|name| reads.0.contains_key(name))
        };
        match &statement.kind {
            Kind::CreateView(view) if reads(&view.query) => names.push(normal(&view.name)),
            Kind::Insert(insert) if reads(&insert.query) => return true,
            Kind::Insert(insert)
                if insert.table.iter().chain(&insert.ending.late).any(|name| normal(name) == names[0]) =>
            {
                return true;
            }
            _ => {}
        }
    }
    false
}
