//! `COLLATE`, after an expression or a column's type. Texts are ordered by their bytes, so a collation of that order is left out, and any
//! other one is refused. This works on tokens, because sqlparser does not read the clause after a cast.

use super::place::Text;
use super::tokens::is_words;
use highwater_core::error::{Error, Result};
use highwater_pgtext::collations::{ADVICE, is_byte_order};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// After these words `collate` is the name of a column or a table.
const BEFORE_NAMES: [Keyword; 9] = [
    Keyword::AS,
    Keyword::BY,
    Keyword::SELECT,
    Keyword::DISTINCT,
    Keyword::ALL,
    Keyword::FROM,
    Keyword::JOIN,
    Keyword::ADD,
    Keyword::COLUMN,
];

/// The `tokens` of a statement in `text` without their COLLATE clauses.
pub(super) fn remove_collations(text: Text, mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let mut place = 1;
    while place < tokens.len() {
        let Some((length, name)) = clause_at(&tokens[place..]).filter(|_| ends_value(&tokens[place - 1].token)) else {
            place += 1;
            continue;
        };
        if !is_byte_order(name) {
            let error = Error::unsupported(format!("collation \"{name}\" is not supported")).help(ADVICE);
            return Err(text.error_over(error, tokens[place + length - 1].span));
        }
        tokens.drain(place..place + length);
    }
    Ok(tokens)
}

/// The number of tokens in the COLLATE clause at the start of `tokens`, and the name in it.
fn clause_at(tokens: &[TokenWithSpan]) -> Option<(usize, &str)> {
    if !is_words(tokens, &["COLLATE"]) {
        return None;
    }
    let is_qualified = tokens.get(2).is_some_and(|next| next.token == Token::Period);
    let length = if is_qualified { 4 } else { 2 };
    let Token::Word(name) = &tokens.get(length - 1)?.token else { return None };
    matches!(name.keyword, Keyword::NoKeyword | Keyword::DEFAULT).then_some((length, name.value.as_str()))
}

fn ends_value(token: &Token) -> bool {
    match token {
        Token::Word(word) => !BEFORE_NAMES.contains(&word.keyword),
        Token::RParen | Token::RBracket | Token::Placeholder(_) => true,
        Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_) | Token::DollarQuotedString(_) => true,
        _ => false,
    }
}
