//! `VALUES 1, 2`: rows of one column without their parentheses, which sqlparser needs.

use super::tokens::is_words;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Words that end a list of rows.
const ENDS: [&str; 8] = ["UNION", "EXCEPT", "INTERSECT", "ORDER", "LIMIT", "OFFSET", "FETCH", "EMIT"];

/// `tokens` with parentheses around such rows; None if there are none. `values` may be a name, too, so this is only for statements that
/// cannot be parsed as they are.
pub(super) fn with_parentheses(tokens: &[TokenWithSpan]) -> Option<Vec<TokenWithSpan>> {
    let (mut out, mut rest) = (Vec::new(), tokens);
    let mut in_list = false;
    while let [token, tail @ ..] = rest {
        let is_bare = || tail.first().is_some_and(|next| next.token != Token::LParen) && !is_words(tail, &["ROW"]);
        in_list = in_list && token.token == Token::Comma || is_words(rest, &["VALUES"]) && is_bare();
        out.push(token.clone());
        rest = tail;
        if in_list {
            let (row, behind) = tail.split_at(row_length(tail));
            out.push(TokenWithSpan::new(Token::LParen, row.first()?.span));
            out.extend_from_slice(row);
            out.push(TokenWithSpan::new(Token::RParen, row.last()?.span));
            rest = behind;
        }
    }
    (out.len() > tokens.len()).then_some(out)
}

fn row_length(tokens: &[TokenWithSpan]) -> usize {
    let mut depth = 0;
    let ends = |at: &usize| {
        let token = &tokens[*at].token;
        depth += i32::from(matches!(token, Token::LParen | Token::LBracket));
        depth -= i32::from(matches!(token, Token::RParen | Token::RBracket));
        depth < 0 || depth == 0 && (*token == Token::Comma || ENDS.iter().any(|end| is_words(&tokens[*at..], &[end])))
    };
    (0..tokens.len()).find(ends).unwrap_or(tokens.len())
}
