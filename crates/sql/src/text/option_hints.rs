//! Flink's dynamic table options: `FROM orders /*+ OPTIONS('scan.startup.mode' = 'earliest-offset') */`.
//!
//! Each hint declares a table of its own, `LIKE` the one that it follows, and the statement reads or writes that one. Other uses of the
//! table keep their options.

use super::dialect::DIALECT;
use super::tokens::is_words;
use sqlparser::keywords::{Keyword, RESERVED_FOR_TABLE_ALIAS};
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Tokenizer, Whitespace};
use std::collections::BTreeMap;

/// The infix in the generated name of a table's copy, as in `orders_hint1`.
const INFIX: &str = "_hint";

/// `table` without the suffix that a hint has added.
pub(crate) fn written_name(table: &str) -> &str {
    table.rsplit_once(INFIX).filter(|(_, number)| number.parse::<usize>().is_ok()).map_or(table, |(name, _)| name)
}

/// Counts the hints of a text by their table, to name the tables that they declare.
#[derive(Default)]
pub(super) struct OptionHints(BTreeMap<String, usize>);

impl OptionHints {
    /// Takes the hints out of `statement`, and returns the `CREATE TABLE` statements that have to come before it.
    pub fn extract(&mut self, statement: &mut Vec<TokenWithSpan>) -> Vec<Vec<TokenWithSpan>> {
        let mut declarations = Vec::new();
        let mut place = 1;
        while let Some([before, table, hint]) = statement.get(place - 1..=place + 1) {
            if let (Token::Word(name), Some(options)) = (&table.token, options_of(hint))
                && name.keyword != Keyword::SELECT
            {
                let (table, name, span) = (table.clone(), name.value.to_lowercase(), hint.span);
                let count = self.0.entry(name.clone()).or_default();
                *count += 1;
                let own = TokenWithSpan::new(Token::make_word(&format!("{name}{INFIX}{count}"), Some('"')), table.span);
                let keyword = |word: &str| TokenWithSpan::new(Token::make_keyword(word), span);
                let head = [keyword("CREATE"), keyword("TABLE"), own.clone(), keyword("WITH")];
                declarations.push(head.into_iter().chain(options).chain([keyword("LIKE"), table.clone()]).collect());
                let alias = needs_alias(&before.token, statement.get(place + 2)).then(|| [keyword("AS"), table]);
                statement.splice(place..=place + 1, [own].into_iter().chain(alias.into_iter().flatten()));
            }
            place += 1;
        }
        declarations
    }
}

/// The options of a hint with their parentheses, all at the hint's place. None for other tokens.
fn options_of(hint: &TokenWithSpan) -> Option<Vec<TokenWithSpan>> {
    let Token::Whitespace(Whitespace::MultiLineComment(comment)) = &hint.token else { return None };
    let mut tokens = tokens_at(comment.strip_prefix('+')?, hint.span)?;
    is_words(&tokens, &["OPTIONS"]).then(|| tokens.split_off(1))
}

fn tokens_at(text: &str, span: Span) -> Option<Vec<TokenWithSpan>> {
    let tokens = Tokenizer::new(&DIALECT, text).tokenize().ok()?.into_iter();
    Some(
        tokens
            .filter(|token| !matches!(token, Token::Whitespace(_)))
            .map(|token| TokenWithSpan::new(token, span))
            .collect(),
    )
}

/// True if a table between these tokens may have an alias and has none, so that the query may qualify columns with its name.
fn needs_alias(before: &Token, after: Option<&TokenWithSpan>) -> bool {
    match (before, after.map(|after| &after.token)) {
        (Token::Word(word), _) if matches!(word.keyword, Keyword::INTO | Keyword::TABLE) => false,
        (_, Some(Token::Word(word))) => {
            (word.keyword != Keyword::FOR && RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword))
                || word.value.eq_ignore_ascii_case("EMIT")
        }
        _ => true,
    }
}
