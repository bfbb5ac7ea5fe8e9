//! Finds out what a statement in the binary log does to the table that is read.

use highwater_format::declared::same_name;
use sqlparser::dialect::MySqlDialect;
use sqlparser::keywords::Keyword::{self, *};
use sqlparser::tokenizer::{Token, Tokenizer};

/// A change that the log has no rows of.
pub(super) enum Effect {
    Truncates,
    Drops,
    Renames,
    Writes,
}

/// The effect on `database`.`table` of `statement`, which ran in database `current`.
pub(super) fn effect(statement: &str, current: &str, database: &str, table: &str) -> Option<Effect> {
    let mut tokens = Vec::new();
    // the tokens before an error have the verb and the table
    let _ = Tokenizer::new(&MySqlDialect {}, statement).tokenize_with_location_into_buf(&mut tokens);
    let tokens: Vec<Token> =
        tokens.into_iter().map(|token| token.token).filter(|token| !matches!(token, Token::Whitespace(_))).collect();
    let is = |token: &Token, name: &str| match token {
        Token::Word(word) => same_name(&word.value, name),
        Token::DoubleQuotedString(text) => same_name(text, name),
        _ => false,
    };
    let names_table = |at: usize| {
        let in_database = match &tokens[..at] {
            [.., qualifier, Token::Period] => is(qualifier, database),
            _ => same_name(current, database),
        };
        is(&tokens[at], table) && in_database && tokens.get(at + 1) != Some(&Token::Period)
    };
    let keyword = |token: &Token| if let Token::Word(word) = token { word.keyword } else { NoKeyword };
    let keywords: Vec<Keyword> = tokens.iter().map(keyword).collect();
    let empties = keywords.windows(2).any(|pair| matches!(pair, [TRUNCATE | DROP | EXCHANGE, PARTITION]));
    match keywords[..] {
        [DROP, DATABASE | SCHEMA, ..] if tokens[2..].iter().any(|token| is(token, database)) => Some(Effect::Drops),
        _ if !(0..tokens.len()).any(names_table) => None,
        [TRUNCATE, ..] => Some(Effect::Truncates),
        [ALTER, TABLE, ..] if empties => Some(Effect::Truncates),
        [DROP, TABLE, ..] => Some(Effect::Drops),
        [RENAME, TABLE, ..] => Some(Effect::Renames),
        [INSERT | UPDATE | DELETE | REPLACE | WITH, ..] => Some(Effect::Writes),
        _ => None,
    }
}
