//! Names as SQL must write them.

use super::dialect::DIALECT;
use sqlparser::ast::{Expr, SelectItem, SetExpr, Statement};
use sqlparser::keywords::{self, Keyword};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

/// `name` as SQL must write it: in double quotes if it would otherwise be read as something else.
pub fn written_name(name: &str) -> String {
    let Token::Word(word) = Token::make_word(name, None) else { return name.to_owned() };
    let plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    let reserved =
        [keywords::RESERVED_FOR_COLUMN_ALIAS, keywords::RESERVED_FOR_TABLE_ALIAS, keywords::RESERVED_FOR_IDENTIFIER];
    let reserved = reserved.iter().any(|words| words.contains(&word.keyword)) || CLAUSES.contains(&word.keyword);
    match plain && !reserved && is_column(name) {
        true => name.to_owned(),
        false => format!("\"{}\"", name.replace('"', "\"\"")),
    }
}

/// True if the bare word `name` is read as a column in a query. Some words are values, or start an expression.
fn is_column(name: &str) -> bool {
    let read = Parser::parse_sql(&DIALECT, &format!("SELECT {name}, {name} FROM t"));
    let Ok([Statement::Query(query)]) = read.as_deref() else { return false };
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let column = |item: &SelectItem| matches!(item, SelectItem::UnnamedExpr(Expr::Identifier(_)));
    select.projection.len() == 2 && select.projection.iter().all(column)
}

/// The words that start something other than a column in CREATE TABLE.
const CLAUSES: [Keyword; 3] = [Keyword::PRIMARY, Keyword::CONSTRAINT, Keyword::UNIQUE];

/// `name` without quotes where it can be read so in some case of its letters, else as [`written_name`] writes it. A column that is declared
/// so is found in any case, and its records keep the name.
pub(crate) fn loose_name(name: &str) -> String {
    let small = name.to_lowercase();
    if written_name(&small) == small { name.to_owned() } else { written_name(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_where_needed() {
        let names = ["user", "page", "userId", "order", "current_date", "primary", "a b", "2nd", "", "q\"r"];
        let expected = r#"user page "userId" "order" "current_date" "primary" "a b" "2nd" "" "q""r""#;
        assert_eq!(names.map(written_name).join(" "), expected);
    }
}
