//! Finds out which names a definition computes with, before its tables have columns and its queries can be bound.
//!
//! Only tokens are looked at, so a name counts for the fields of all tables. At worst, a field then gets a type to compute with although it is only copied.

use crate::text::dialect::DIALECT;
use highwater_format::inference::Usage;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, Tokenizer, Word};

/// The use of names in `sql`.
pub(super) fn of(sql: &str) -> Usage {
    let mut tokens = Tokenizer::new(&DIALECT, sql).tokenize().unwrap_or_default();
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    tokens.push(Token::EOF);
    let mut usage = Usage::default();
    let mut in_select_list = false;
    let mut enclosing = Vec::new();
    // true while the current item of a SELECT is only a path such as `t.a.b`
    let mut is_plain_item = false;
    for window in tokens.windows(3) {
        let [previous, token, next] = window else { continue };
        match token {
            Token::LParen | Token::LBracket => enclosing.push(std::mem::take(&mut in_select_list)),
            Token::RParen | Token::RBracket => in_select_list = enclosing.pop().unwrap_or_default(),
            Token::SemiColon => in_select_list = false,
            Token::SingleQuotedString(key) if *previous == Token::LBracket => {
                usage.members.insert(key.clone());
                usage.computed.insert(key.to_lowercase());
            }
            Token::SingleQuotedString(value) => {
                usage.has_parquet |= matches!(value.as_str(), "parquet" | "delta" | "delta-catalog" | "iceberg")
            }
            Token::Word(word) => {
                let name = word.value.to_lowercase();
                if *previous == Token::Period {
                    usage.members.insert(if word.quote_style == Some('"') { word.value.clone() } else { name.clone() });
                } else {
                    is_plain_item =
                        in_select_list && (*previous == Token::Comma || is_keyword(previous, Keyword::SELECT));
                    in_select_list =
                        word.keyword == Keyword::SELECT || (in_select_list && word.keyword != Keyword::FROM);
                }
                let is_copied = is_plain_item && (*next == Token::Comma || is_keyword(next, Keyword::FROM));
                let is_relation = [Keyword::TABLE, Keyword::INTO].iter().any(|keyword| is_keyword(previous, *keyword));
                if !is_copied && !is_relation && !is_statement_keyword(previous, word, next) {
                    usage.computed.insert(name);
                }
            }
            _ => {}
        }
    }
    usage
}

/// True if `word` is a keyword of the statement here, and not an identifier. Only the keywords of a pass-through pipeline are covered.
fn is_statement_keyword(previous: &Token, word: &Word, next: &Token) -> bool {
    match word.keyword {
        _ if *previous == Token::Period => false,
        Keyword::SELECT | Keyword::FROM | Keyword::AS => true,
        Keyword::CREATE | Keyword::INSERT | Keyword::SET => *previous == Token::SemiColon,
        Keyword::TABLE => is_keyword(previous, Keyword::CREATE),
        Keyword::INTO => is_keyword(previous, Keyword::INSERT),
        Keyword::WITH => *next == Token::LParen,
        _ => false,
    }
}

fn is_keyword(token: &Token, keyword: Keyword) -> bool {
    matches!(token, Token::Word(word) if word.keyword == keyword)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keywords_of_a_copy_are_not_taken_for_fields() {
        let copy = "SET 'tick' = '1 s'; CREATE TABLE t WITH ('a' = 'b'); INSERT INTO u SELECT * FROM t;";
        assert_eq!(Vec::from_iter(of(copy).computed), ["t"]);
        let computed = of(r#"SELECT "from" - t.table AS span FROM t"#).computed;
        assert_eq!(Vec::from_iter(computed), ["from", "span", "t", "table"]);
    }
}
