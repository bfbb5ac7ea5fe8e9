//! Migrates stored definitions: `^` between integers was bitwise XOR up to 0.5.0 and is now exponentiation, so it becomes `#`.
//!
//! Only planning knows all types, and it refuses a `#` between floating-point numbers by name. So a caret stays only beside a number or a
//! column that the text itself shows to have a fraction.

use super::offset;
use saphyr_parser::{Event, Parser};
use sqlparser::dialect::GenericDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

pub(super) fn in_sql(sql: &str) -> String {
    let mut migrated = sql.to_owned();
    for position in exclusive_ors(sql).into_iter().rev() {
        migrated.replace_range(position..=position, hash_before(&sql[position + 1..]));
    }
    migrated
}

/// The same for the expressions in a YAML file. The options of its tables are none.
pub(super) fn in_yaml(yaml: &str) -> String {
    let (mut positions, mut depth, mut options_depth) = (Vec::new(), 0, None);
    for (event, span) in Parser::new_from_str(yaml).map_while(Result::ok) {
        match event {
            Event::MappingStart(..) => depth += 1,
            Event::MappingEnd => {
                depth -= 1;
                options_depth = options_depth.filter(|outer| *outer < depth);
            }
            Event::Scalar(..) if options_depth.is_some() => {}
            Event::Scalar(text, ..) if text == "options" => options_depth = Some(depth),
            Event::Scalar(text, ..) => {
                // Quotes and folded lines move the carets, but keep their order.
                let (start, ors) = (offset(yaml, span.start.line(), span.start.col()), exclusive_ors(&text));
                let carets = text.match_indices('^').zip(yaml[start..].match_indices('^'));
                positions.extend(
                    carets.filter(|((read, _), _)| ors.contains(read)).map(|(_, (written, _))| start + written),
                );
            }
            _ => {}
        }
    }
    let mut migrated = yaml.to_owned();
    for position in positions.into_iter().rev() {
        // After white space, a hash would begin a comment.
        let end_of_operand = yaml[..position].trim_end().len();
        let replacement = format!("{}{}", hash_before(&yaml[position + 1..]), &yaml[end_of_operand..position]);
        migrated.replace_range(end_of_operand..=position, &replacement);
    }
    migrated
}

/// The operator, such that it does not join the `rest` of the text as `#-`.
fn hash_before(rest: &str) -> &'static str {
    if rest.starts_with('-') { "# " } else { "#" }
}

/// The positions of the carets in `sql` that are the exclusive or.
fn exclusive_ors(sql: &str) -> Vec<usize> {
    use Keyword::{DEC, DECIMAL, DOUBLE, FLOAT, FLOAT4, FLOAT8, NUMERIC, REAL};
    let mut tokens = Vec::new();
    let _ = Tokenizer::new(&GenericDialect, sql).tokenize_with_location_into_buf(&mut tokens);
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let is_fractional_type = |token: &TokenWithSpan| matches!(&token.token, Token::Word(word) if [DEC, DECIMAL, DOUBLE, FLOAT, FLOAT4, FLOAT8, NUMERIC, REAL].contains(&word.keyword));
    let has_fraction = |operand: &TokenWithSpan| match &operand.token {
        Token::Number(digits, _) => digits.contains(['.', 'e', 'E']),
        Token::Word(_) => tokens.windows(2).any(|pair| pair[0].token == operand.token && is_fractional_type(&pair[1])),
        _ => false,
    };
    let ors = tokens.array_windows().filter(|[left, caret, right]| {
        let follows_operand =
            matches!(left.token, Token::Number(..) | Token::Word(_) | Token::RParen | Token::RBracket);
        caret.token == Token::Caret && follows_operand && !has_fraction(left) && !has_fraction(right)
    });
    ors.map(|[_, caret, _]| offset(sql, caret.span.start.line as usize, caret.span.start.column as usize - 1)).collect()
}
