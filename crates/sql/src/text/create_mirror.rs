//! `CREATE MIRROR name FROM (options) INTO (options)`.

use super::parts::{Failure, parse_name, parse_options};
use super::place::Text;
use highwater_connector::OptionText;
use highwater_core::error::Error;
use sqlparser::ast::Ident;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use std::collections::BTreeMap;

/// The parsed statement.
#[derive(Debug)]
pub(crate) struct CreateMirror {
    pub name: Ident,
    /// The options of the tables that are read. `table-name` has patterns.
    pub from: BTreeMap<String, OptionText>,
    /// The options of their copies, with placeholders for the names.
    pub into: BTreeMap<String, OptionText>,
}

/// Parses what follows `CREATE MIRROR`.
pub(super) fn parse_create_mirror(text: Text, parser: &mut Parser) -> Result<CreateMirror, Failure> {
    let mut mirror = CreateMirror { name: parse_name(text, parser)?, from: BTreeMap::new(), into: BTreeMap::new() };
    let mut wrong = Vec::new();
    parser.expect_keyword_is(Keyword::FROM)?;
    parse_options(text, parser, &mut mirror.from, &mut wrong)?;
    parser.expect_keyword_is(Keyword::INTO)?;
    parse_options(text, parser, &mut mirror.into, &mut wrong)?;
    Error::join(wrong).map_or(Ok(mirror), |error| Err(Failure::Located(error)))
}
