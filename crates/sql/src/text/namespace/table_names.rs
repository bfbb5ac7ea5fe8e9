//! Finds the names of tables and views among the tokens of a statement.

use crate::text::dialect::normal;
use crate::text::tokens::is_words;
use sqlparser::ast::Ident;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::ops::Range;

/// A name with its qualifiers.
pub(crate) struct TableName {
    pub parts: Vec<Ident>,
    /// The indexes of its tokens.
    pub at: Range<usize>,
    pub role: Role,
}

/// What a statement does with a name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Created,
    Dropped,
    /// A query reads it.
    Read,
    /// It is written, altered, described or copied by LIKE.
    Other,
}

/// The state within one pair of parentheses.
#[derive(Default)]
struct Level {
    has_select: bool,
    is_in_from: bool,
    /// True between WITH and the query that follows its list.
    is_in_with: bool,
    /// The common table expression that is being defined. Its own query does not see it.
    defined: Option<String>,
    is_recursive: bool,
    common_tables: Vec<String>,
}

const AFTER_FROM: &[&str] =
    &["WHERE", "BY", "HAVING", "WINDOW", "QUALIFY", "LIMIT", "UNION", "INTERSECT", "EXCEPT", "VALUES"];
const WINDOW_FUNCTIONS: &[&str] = &["TUMBLE", "HOP", "CUMULATE", "SESSION"];

/// The parts of the name with which `tokens` start.
pub(super) fn dotted(tokens: &[TokenWithSpan]) -> Vec<Ident> {
    let mut parts = Vec::new();
    for pair in tokens.chunks(2) {
        let Token::Word(word) = &pair[0].token else { break };
        parts.push(word.to_ident(pair[0].span));
        if pair.get(1).is_none_or(|next| next.token != Token::Period) {
            break;
        }
    }
    parts
}

/// The index after `IF [NOT] EXISTS` at `place`, or `place` itself.
pub(super) fn after_condition(statement: &[TokenWithSpan], place: usize) -> usize {
    let conditions: [&[&str]; 2] = [&["IF", "EXISTS"], &["IF", "NOT", "EXISTS"]];
    place + conditions.iter().find(|words| is_words(&statement[place..], words)).map_or(0, |words| words.len())
}

fn is_any(statement: &[TokenWithSpan], place: usize, words: &[&str]) -> bool {
    statement.get(place..).is_some_and(|rest| words.iter().any(|word| is_words(rest, &[*word])))
}

fn name_at(statement: &[TokenWithSpan], place: usize, role: Role) -> Option<TableName> {
    let parts = dotted(statement.get(place..)?);
    Some(TableName { at: place..place + (2 * parts.len()).checked_sub(1)?, parts, role })
}

/// The table or view that `statement` creates, drops, alters or describes.
pub(crate) fn subject(statement: &[TokenWithSpan]) -> Option<TableName> {
    let is = |place: usize, words: &[&str]| is_any(statement, place, words);
    if is(0, &["DESCRIBE", "DESC"]) {
        return name_at(statement, if is(1, &["TABLE"]) { 2 } else { 1 }, Role::Other);
    }
    let roles = [("CREATE", Role::Created), ("DROP", Role::Dropped), ("ALTER", Role::Other)];
    let (_, role) = roles.into_iter().find(|(verb, _)| is(0, &[*verb]))?;
    let kind =
        (1..statement.len()).find(|place| !is(*place, &["OR", "REPLACE", "TEMPORARY", "TEMP", "MATERIALIZED"]))?;
    name_at(statement, after_condition(statement, kind + 1), role).filter(|_| is(kind, &["TABLE", "VIEW"]))
}

/// All names of tables and views in `statement`, in order, without those of common table expressions.
pub(super) fn table_names(statement: &[TokenWithSpan]) -> Vec<TableName> {
    let mut names = Vec::from_iter(subject(statement));
    let mut place = names.first().map_or(0, |name| name.at.end);
    let mut outer: Vec<Level> = Vec::new();
    let mut level = Level::default();
    let mut expected = None;
    while let Some(token) = statement.get(place) {
        let follows_period = place > 0 && statement[place - 1].token == Token::Period;
        let is = |words: &[&str]| !follows_period && is_any(statement, place, words);
        let follows = |words: &[&str]| place > 0 && is_any(statement, place - 1, words);
        let is_within_from = || outer.iter().any(|level| level.is_in_from);
        let role = expected.take();
        match &token.token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                let is_join = role == Some(Role::Read) && !follows(&["TABLE"]);
                let is_window =
                    follows(WINDOW_FUNCTIONS) && (level.is_in_from || (!level.has_select && is_within_from()));
                expected = (is_join || is_window).then_some(Role::Read);
                outer.push(std::mem::replace(&mut level, Level { is_in_from: is_join, ..Level::default() }));
            }
            Token::RParen | Token::RBracket | Token::RBrace => {
                level = outer.pop().unwrap_or_default();
                if !is_any(statement, place + 1, &["AS"]) {
                    level.common_tables.extend(level.defined.take());
                }
            }
            Token::Comma if level.is_in_from => expected = Some(Role::Read),
            _ if is(&["SELECT"]) => level = Level { has_select: true, is_in_from: false, is_in_with: false, ..level },
            _ if is(&["WITH"]) && !level.has_select && !is_any(statement, place + 1, &["ORDINALITY", "OFFSET"]) => {
                let is_recursive = is_any(statement, place + 1, &["RECURSIVE"]);
                level = Level { is_in_with: true, is_in_from: false, is_recursive, ..level };
            }
            _ if is(&["FROM", "JOIN"]) && (level.has_select || level.is_in_from) && !follows(&["DISTINCT"]) => {
                level.is_in_from = true;
                expected = Some(Role::Read);
            }
            _ if is(AFTER_FROM) => level.is_in_from = false,
            _ if is(&["INTO"]) || (is(&["LIKE"]) && outer.is_empty() && !level.has_select) => {
                expected = Some(Role::Other)
            }
            _ if is(&["TABLE"]) => expected = role.or((!level.has_select && is_within_from()).then_some(Role::Read)),
            _ if is(&["LATERAL", "RECURSIVE"]) => {}
            Token::Word(word)
                if level.is_in_with
                    && (follows(&["WITH", "RECURSIVE"]) || statement[place - 1].token == Token::Comma) =>
            {
                level.defined = Some(normal(&word.to_ident(token.span)));
                if level.is_recursive {
                    level.common_tables.extend(level.defined.take());
                }
            }
            _ => {
                let name = role.and_then(|role| name_at(statement, place, role));
                names.extend(name.filter(|name| {
                    let is_call = statement
                        .get(name.at.end)
                        .is_some_and(|next| matches!(next.token, Token::LParen | Token::RArrow));
                    let defines =
                        |level: &Level| name.parts.len() == 1 && level.common_tables.contains(&normal(&name.parts[0]));
                    name.role != Role::Read || !(is_call || defines(&level) || outer.iter().any(defines))
                }));
            }
        }
        place += 1;
    }
    names
}
