//! `CREATE TABLE … LIKE base (INCLUDING …)`: a table with the columns, options and clauses of another, as Flink has it.

use super::{ColumnKind, CreateTable};
use crate::text::create_catalog::{ADDRESS_OPTIONS, CatalogEntry};
use crate::text::dialect::normal;
use crate::text::parts::{Failure, parse_name, parse_word};
use crate::text::place::Text;
use crate::text::{Kind, Statement};
use highwater_connector::CONNECTOR;
use highwater_core::error::{Error, Result, nearest};
use sqlparser::ast::Ident;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Token};

/// The clause `LIKE base (…)`.
#[derive(Debug, Clone)]
pub(crate) struct Like {
    pub base: Ident,
    options: Merge,
    constraints: Merge,
    generated: Merge,
    metadata: Merge,
    partitions: Merge,
    watermarks: Merge,
}

/// Treatment of one part of the base table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Merge {
    /// Keeps the parts of both tables. A duplicate is an error.
    Including,
    /// Keeps only the new table's part.
    Excluding,
    /// Keeps the parts of both tables; of duplicates the new table's wins.
    Overwriting,
}

/// The option that PARTITIONED BY becomes.
const PARTITION_OPTION: &str = "partition.by";

/// The words for the parts of a table. Columns that are neither computed nor METADATA are always taken.
const PARTS: [&str; 7] = ["ALL", "OPTIONS", "CONSTRAINTS", "GENERATED", "METADATA", "PARTITIONS", "WATERMARKS"];

/// Parses what follows LIKE.
pub(super) fn parse_like(text: Text, parser: &mut Parser) -> Result<Like, Failure> {
    let base = parse_name(text, parser)?;
    let all = |merge| Like {
        base: base.clone(),
        options: merge,
        constraints: merge,
        generated: merge,
        metadata: merge,
        partitions: merge,
        watermarks: merge,
    };
    let mut like = Like { options: Merge::Overwriting, ..all(Merge::Including) };
    if !parser.consume_token(&Token::LParen) {
        return Ok(like);
    }
    let mut single = Vec::new();
    while !parser.consume_token(&Token::RParen) {
        let merge = match () {
            () if parse_word(parser, "INCLUDING") => Merge::Including,
            () if parse_word(parser, "EXCLUDING") => Merge::Excluding,
            () if parse_word(parser, "OVERWRITING") => Merge::Overwriting,
            () => {
                let found = parser.peek_token();
                return parser.expected("INCLUDING, EXCLUDING or OVERWRITING", found).map_err(Failure::from);
            }
        };
        let found = parser.next_token();
        let word = found.token.to_string().to_uppercase();
        match PARTS.iter().position(|part| *part == word) {
            Some(0) => like = all(merge),
            Some(part) => single.push((part, merge)),
            None => {
                let error = Error::invalid(format!("a table has no {word}"));
                let error = match nearest(&word, PARTS) {
                    Some(near) => error.help(format!("did you mean {near}?")),
                    None => error.help(format!("the parts are {}", PARTS.join(", "))),
                };
                return Err(Failure::Located(text.error_at(error, found.span.start)));
            }
        }
    }
    // an option for a single part overrides ALL, in any order
    for (part, merge) in single {
        *match part {
            1 => &mut like.options,
            2 => &mut like.constraints,
            3 => &mut like.generated,
            4 => &mut like.metadata,
            5 => &mut like.partitions,
            _ => &mut like.watermarks,
        } = merge;
    }
    Ok(like)
}

/// Merges each table that is declared LIKE another with its base, which must be declared before it.
pub(in crate::text) fn resolve(text: Text, statements: &mut [Statement]) {
    for place in 0..statements.len() {
        let (before, rest) = statements.split_at_mut(place);
        let Kind::CreateTable(table) = &mut rest[0].kind else { continue };
        let Some(like) = table.like.take() else { continue };
        let name = normal(&like.base);
        let base = before.iter().rev().find_map(|statement| match &statement.kind {
            Kind::CreateTable(base) if normal(&base.name) == name => Some(base),
            _ => None,
        });
        let declared = |statement: &Statement| statement.kind.declared_name().is_some_and(|declared| declared == name);
        match base {
            Some(base) => merge(text, table, base, &like),
            None => {
                let error = match before.iter().find(|statement| declared(statement)).map(|found| &found.kind) {
                    Some(Kind::Wrong(..)) => Error::invalid(format!("table '{name}' has an error itself")),
                    Some(_) => Error::invalid(format!("'{name}' is no table"))
                        .help("LIKE takes a table that is declared by CREATE TABLE"),
                    None => {
                        Error::invalid(format!("there is no table '{name}' before this one")).help("declare it first")
                    }
                };
                let declared_name = Some(normal(&table.name));
                rest[0].kind = Kind::Wrong(text.error_at(error, like.base.span.start), declared_name);
            }
        }
    }
}

/// Adds to `table` what it takes from `base`. Columns of the base come first, in their order.
fn merge(text: Text, table: &mut CreateTable, base: &CreateTable, like: &Like) {
    let mut wrong = Vec::new();
    let mut twice = |what: String, help: String, at: Location| {
        let error = Error::invalid(format!("table '{}' has {what}, too", base.name)).help(help);
        wrong.push(text.error_at(error, at));
    };
    let excluding = |part: &str| format!("write LIKE {} (EXCLUDING {part}), or leave it out here", base.name);
    table.inherits_from = Some(base.inherits_from.clone().unwrap_or_else(|| normal(&base.name)));
    // a hint declares its table at the place of the name that it follows
    table.hinted = (table.name.span == like.base.span).then(|| base.users_name());
    let mut own = std::mem::take(&mut table.columns);
    for column in &base.columns {
        let (merge, help) = match column.kind {
            ColumnKind::Physical { .. } => (Merge::Including, "leave it out here".to_owned()),
            ColumnKind::Computed { .. } => (like.generated, excluding("GENERATED")),
            ColumnKind::Metadata { .. } => (like.metadata, excluding("METADATA")),
        };
        let again = own.iter().position(|own| normal(&own.name) == normal(&column.name));
        match (merge, again) {
            (Merge::Excluding, _) => {}
            (Merge::Overwriting, Some(again)) => table.columns.push(own.remove(again)),
            (Merge::Including, Some(again)) => {
                twice(format!("a column '{}'", column.name), help, own[again].name.span.start);
            }
            (_, None) => table.columns.push(column.clone()),
        }
    }
    table.columns.extend(own);
    if like.constraints != Merge::Excluding && !base.primary_key.is_empty() {
        match table.primary_key.first() {
            None => (table.primary_key, table.key_trusted) = (base.primary_key.clone(), base.key_trusted),
            Some(_) if like.constraints == Merge::Overwriting => {}
            Some(first) => twice("a PRIMARY KEY".to_owned(), excluding("CONSTRAINTS"), first.span.start),
        }
    }
    if let (Some(watermark), true) = (&base.watermark, like.watermarks != Merge::Excluding) {
        match &table.watermark {
            None => table.watermark = Some(watermark.clone()),
            Some(_) if like.watermarks == Merge::Overwriting => {}
            Some(own) => twice("a WATERMARK".to_owned(), excluding("WATERMARKS"), own.at),
        }
    }
    let is_in_catalog = table.catalog.is_some();
    let connector = |entry: &CatalogEntry| entry.options.get(CONNECTOR.name).map(|option| option.text.clone());
    let has_same_connector = table.catalog.as_ref().map(connector) == base.catalog.as_ref().map(connector);
    if !is_in_catalog && like.options != Merge::Excluding && !table.options.contains_key(CONNECTOR.name) {
        table.catalog = base.catalog.clone().map(|entry| CatalogEntry { follows_drop: false, ..entry });
    }
    if let Some(entry) = &mut table.catalog {
        entry.takes_key = like.constraints != Merge::Excluding;
    }
    for (name, option) in &base.options {
        let partitions = name == PARTITION_OPTION;
        // A table in a catalog stays there, wherever its base is.
        if is_in_catalog && !partitions && (!has_same_connector || ADDRESS_OPTIONS.contains(&name.as_str())) {
            continue;
        }
        let merge = if partitions { like.partitions } else { like.options };
        match table.options.get(name) {
            _ if merge == Merge::Excluding => {}
            None => drop(table.options.insert(name.clone(), option.clone())),
            Some(_) if merge == Merge::Overwriting => {}
            Some(_) => {
                let (what, part) = match partitions {
                    true => ("PARTITIONED BY".to_owned(), "PARTITIONS"),
                    false => (format!("option '{name}'"), "OPTIONS"),
                };
                twice(what, excluding(part), like.base.span.start);
            }
        }
    }
    table.wrong.extend(wrong);
}
