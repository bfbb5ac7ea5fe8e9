//! Parses lambdas: `x -> x + 1`, `(sum, x) -> sum + x`, and DuckDB's `lambda x: x + 1`.
//!
//! `->` is also an operator of JSON. It makes a lambda only at the start of an argument that a function in [`FUNCTIONS`] takes as one.

use sqlparser::ast::{
    Expr, Ident, LambdaFunction, LambdaFunctionParameter, LambdaSyntax, ObjectName, OneOrManyWithParens, UnaryOperator,
};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

/// What a function does with an array and a lambda.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Operation {
    Transform,
    Filter,
    Reduce,
    Any,
    All,
    First,
}

/// The functions that take lambdas, under the names of Spark, DuckDB and Trino.
pub(crate) const FUNCTIONS: [(Operation, &[&str]); 6] = [
    (Operation::Transform, &["transform", "array_transform", "list_transform", "apply", "array_apply", "list_apply"]),
    (Operation::Filter, &["filter", "array_filter", "list_filter"]),
    (Operation::Reduce, &["reduce", "aggregate", "array_reduce", "list_reduce"]),
    (Operation::Any, &["any_match", "exists", "array_any_match", "list_any_match"]),
    (Operation::All, &["all_match", "forall"]),
    (Operation::First, &["array_first", "list_first"]),
];

/// The character that is appended to the name of a parameter while a query is planned.
pub(crate) const PARAMETER_MARK: char = '′';

/// The text that marks the wrapper around the body of a deeply nested lambda. No query can have it.
pub(crate) const BODY_MARK: &str = "\0body";

/// Limit of the look-ahead for parameters. No function passes this many.
const PARAMETERS_MAX: usize = 8;

/// Parses a lambda, or a call of the function `exists`. None if something else comes next.
pub(super) fn parse_prefix(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    if is_call_of_exists(parser, 1) && parser.parse_keyword(Keyword::NOT) {
        let call = parse_prefix(parser)?;
        return Some(call.map(|call| Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(call) }));
    }
    if is_call_of_exists(parser, 0) {
        let name = Ident::with_span(parser.next_token().span, "exists");
        return Some(parser.parse_function(ObjectName::from(vec![name])));
    }
    if *parser.get_current_token() != Token::Comma {
        return None;
    }
    let (names, length) = parameters(parser)?;
    let (operation, position) = enclosing_call(parser)?;
    // the initial value of `reduce` may be a member of a JSON object
    if operation == Operation::Reduce && position < 3 && length == 2 {
        return None;
    }
    (0..length).for_each(|_| parser.advance_token());
    let names = names.into_iter().map(|name| LambdaFunctionParameter { name, data_type: None });
    let params = OneOrManyWithParens::Many(names.collect());
    let lambda = |body| Expr::Lambda(LambdaFunction { params, body: Box::new(body), syntax: LambdaSyntax::Arrow });
    Some(parser.parse_expr().map(lambda))
}

/// True if the token at `place` starts `exists(array, …)`, and not the test of a subquery.
fn is_call_of_exists(parser: &Parser, place: usize) -> bool {
    const QUERIES: [Keyword; 5] = [Keyword::SELECT, Keyword::WITH, Keyword::VALUES, Keyword::TABLE, Keyword::FROM];
    let token = |offset: usize| &parser.peek_nth_token_ref(place + offset).token;
    matches!(token(0), Token::Word(word) if word.keyword == Keyword::EXISTS)
        && *token(1) == Token::LParen
        && match token(2) {
            Token::Word(word) => !QUERIES.contains(&word.keyword),
            other => *other == Token::LBracket,
        }
}

/// If the start of a lambda comes next: its parameters, and the number of tokens before its body.
fn parameters(parser: &Parser) -> Option<(Vec<Ident>, usize)> {
    let token = |place: usize| &parser.peek_nth_token_ref(place).token;
    let name = |place: usize| match token(place) {
        Token::Word(word) => Some(word.to_ident(parser.peek_nth_token_ref(place).span)),
        _ => None,
    };
    let end = match token(0) {
        _ if *token(1) == Token::Arrow => return Some((vec![name(0)?], 2)),
        Token::LParen => vec![Token::RParen, Token::Arrow],
        Token::Word(word) if word.keyword == Keyword::LAMBDA => vec![Token::Colon],
        _ => return None,
    };
    let mut names = vec![name(1)?];
    while names.len() < PARAMETERS_MAX && *token(2 * names.len()) == Token::Comma {
        names.push(name(2 * names.len() + 1)?);
    }
    let length = 2 * names.len();
    end.iter().zip(length..).all(|(wanted, place)| token(place) == wanted).then_some((names, length + end.len()))
}

/// If an argument of one of the [`FUNCTIONS`] comes next: its operation, and the argument's position from 0.
fn enclosing_call(parser: &Parser) -> Option<(Operation, usize)> {
    let before = (0..parser.index()).rev().map(|place| &parser.token_at(place).token);
    let mut before = before.filter(|token| !matches!(token, Token::Whitespace(_)));
    let mut depth = 0;
    let mut position = 0;
    loop {
        match before.next()? {
            Token::LParen if depth == 0 => break,
            Token::LBracket | Token::LBrace if depth == 0 => return None,
            Token::Comma if depth == 0 => position += 1,
            Token::LParen | Token::LBracket | Token::LBrace => depth -= 1,
            Token::RParen | Token::RBracket | Token::RBrace => depth += 1,
            // the comma is one of a query, as in `EXISTS (SELECT a, b -> 'c' …)`
            Token::Word(word) if depth == 0 && word.keyword == Keyword::SELECT => return None,
            _ => {}
        }
    }
    let Token::Word(word) = before.next()? else { return None };
    Some((operation_of(&word.value.to_lowercase())?, position))
}

/// The operation of the function `name`, if it takes a lambda.
pub(crate) fn operation_of(name: &str) -> Option<Operation> {
    FUNCTIONS.iter().find(|(_, names)| names.contains(&name)).map(|(operation, _)| *operation)
}
