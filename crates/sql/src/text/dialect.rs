//! The SQL dialect: sqlparser's generic one, with PostgreSQL's operators and their precedence.

use super::calls::call;
use super::{json_syntax, lambdas};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{Array, BinaryOperator, CaseWhen, CastKind, Expr, Ident, UnaryOperator};
use sqlparser::dialect::{Dialect, GenericDialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;
use std::any::TypeId;

/// The dialect with which SQL is parsed.
pub(crate) const DIALECT: Highwater = Highwater;

const POSTGRES: PostgreSqlDialect = PostgreSqlDialect {};

/// Behaves as [`GenericDialect`], and passes for it where sqlparser asks for the dialect's type.
#[derive(Debug)]
pub(crate) struct Highwater;

/// Forwards the methods in which the generic dialect differs from the trait's defaults.
macro_rules! as_generic {
    ($($question:ident)*) => {
        $(fn $question(&self) -> bool {
            GenericDialect.$question()
        })*
    };
}

impl Dialect for Highwater {
    fn dialect(&self) -> TypeId {
        GenericDialect.dialect()
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        GenericDialect.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        // a name may begin with @, as Elasticsearch's @timestamp does
        ch == '@' || POSTGRES.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        POSTGRES.is_identifier_part(ch)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        match postgres_operator(parser) {
            Some(_) => Some(Ok(POSTGRES.prec_value(Precedence::PgOther))),
            // Snowflake's `v:a` is parsed, so that its refusal can name the way to write it.
            None if parser.peek_token_ref().token == Token::Colon => None,
            None => POSTGRES.get_next_precedence(parser),
        }
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        match precedence {
            // sqlparser ends a subscript here. PostgreSQL's value would cut `a['k' || x]` short.
            Precedence::Colon => POSTGRES.prec_value(Precedence::Between),
            other => POSTGRES.prec_value(other),
        }
    }

    /// If the arguments after a word such as CAST are wrong, sqlparser parses them again as those of a function. So an error within ten
    /// such calls is parsed a thousand times. Before a parenthesis these words cannot be anything else, so here they are parsed once.
    /// `user` without a parenthesis is a column and not a function.
    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        if let Some(call) = lambdas::parse_prefix(parser).or_else(|| json_syntax::parse_call(parser)) {
            return Some(call);
        }
        // in PostgreSQL `-2^2` is 4
        if parser.consume_token(&Token::Minus) {
            let operand = parser.parse_subexpr(self.prec_value(Precedence::Caret));
            return Some(operand.map(|operand| Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(operand) }));
        }
        if starts_compound_query(parser) {
            return Some(parser.parse_query().map(Expr::Subquery));
        }
        let keyword = |place: usize| match &parser.peek_nth_token_ref(place).token {
            Token::Word(word) => word.keyword,
            _ => Keyword::NoKeyword,
        };
        let is_call = parser.peek_nth_token_ref(1).token == Token::LParen;
        let read: fn(&mut Parser) -> Result<Expr, ParserError> = match keyword(0) {
            Keyword::NOT => |parser| parser.parse_not(),
            Keyword::CASE if keyword(1) == Keyword::WHEN => |parser| parser.parse_case_expr(),
            Keyword::CASE => parse_simple_case,
            Keyword::MAP if parser.peek_nth_token_ref(1).token == Token::LBracket => parse_map,
            Keyword::CAST if is_call => |parser| parser.parse_cast_expr(CastKind::Cast),
            Keyword::TRY_CAST if is_call => |parser| parser.parse_cast_expr(CastKind::TryCast),
            Keyword::EXTRACT if is_call => |parser| parser.parse_extract_expr(),
            Keyword::CEIL if is_call => |parser| parser.parse_ceil_floor_expr(true),
            Keyword::FLOOR if is_call => |parser| parser.parse_ceil_floor_expr(false),
            Keyword::USER if !is_call => return Some(parser.parse_identifier().map(Expr::Identifier)),
            _ => return None,
        };
        parser.next_token();
        Some(read(parser))
    }

    /// Also reads `BETWEEN SYMMETRIC`.
    fn parse_infix(&self, parser: &mut Parser, left: &Expr, precedence: u8) -> Option<Result<Expr, ParserError>> {
        if let Some(test) = json_syntax::parse_is_json(parser, left) {
            return Some(test);
        }
        if let Some(op) = postgres_operator(parser) {
            parser.advance_token();
            if matches!(op, BinaryOperator::QuestionPipe | BinaryOperator::QuestionAnd) {
                parser.advance_token();
            }
            let right = parser.parse_subexpr(precedence);
            return Some(right.map(|right| Expr::BinaryOp {
                left: Box::new(left.clone()),
                op,
                right: Box::new(right),
            }));
        }
        match &parser.peek_token_ref().token {
            Token::Word(word) if [Keyword::BETWEEN, Keyword::NOT, Keyword::IN].contains(&word.keyword) => {
                self.parse_symmetric(parser, left).or_else(|| parse_list_of_queries(parser, left))
            }
            _ => None,
        }
    }

    as_generic! {
        supports_unicode_string_literal
        supports_partition_by_after_order_by
        supports_array_join_syntax
        supports_group_by_expr
        supports_group_by_with_modifier
        supports_left_associative_joins_without_parens
        supports_connect_by
        supports_match_recognize
        supports_pipe_operator
        supports_start_transaction_modifier
        supports_window_function_null_treatment_arg
        supports_dictionary_syntax
        supports_window_clause_named_window_reference
        supports_parenthesized_set_variables
        supports_select_wildcard_except
        support_map_literal_syntax
        allow_extract_custom
        allow_extract_single_quotes
        supports_extract_comma_syntax
        supports_create_view_comment_syntax
        supports_parens_around_table_factor
        supports_values_as_table_factor
        supports_create_index_with_clause
        supports_explain_with_utility_options
        supports_limit_comma
        supports_update_order_by
        supports_from_first_select
        supports_projection_trailing_commas
        supports_asc_desc_in_column_definition
        supports_try_convert
        supports_bitwise_shift_operators
        supports_comment_on
        supports_load_extension
        supports_named_fn_args_with_assignment_operator
        supports_struct_literal
        supports_empty_projections
        supports_nested_comments
        supports_multiline_comment_hints
        supports_user_host_grantee
        supports_string_escape_constant
        supports_array_typedef_with_brackets
        supports_match_against
        supports_set_names
        supports_comma_separated_set_assignments
        supports_filter_during_aggregation
        supports_select_wildcard_exclude
        supports_data_type_signed_suffix
        supports_interval_options
        supports_quote_delimited_string
        supports_select_wildcard_replace
        supports_select_wildcard_ilike
        supports_select_wildcard_rename
        supports_optimize_table
        supports_install
        supports_detach
        supports_prewhere
        supports_with_fill
        supports_limit_by
        supports_interpolate
        supports_settings
        supports_select_format
        supports_comment_optimizer_hint
        supports_constraint_keyword_without_name
        supports_key_column_option
        supports_comma_separated_trim
        supports_cte_without_as
        supports_select_item_multi_column_alias
        supports_xml_expressions
    }
}

/// The next operator, if sqlparser reads it only in its dialect for PostgreSQL.
fn postgres_operator(parser: &Parser) -> Option<BinaryOperator> {
    match &parser.peek_token_ref().token {
        Token::Sharp => Some(BinaryOperator::PGBitwiseXor),
        Token::Placeholder(text) if text == "?" => Some(match parser.peek_nth_token_ref(1).token {
            Token::Pipe => BinaryOperator::QuestionPipe,
            Token::Ampersand => BinaryOperator::QuestionAnd,
            _ => BinaryOperator::Question,
        }),
        _ => None,
    }
}

impl Highwater {
    /// Reads `x [NOT] BETWEEN [A]SYMMETRIC a AND b`.
    fn parse_symmetric(&self, parser: &mut Parser, left: &Expr) -> Option<Result<Expr, ParserError>> {
        const VARIANTS: [(&[Keyword], bool, bool); 4] = [
            (&[Keyword::BETWEEN, Keyword::SYMMETRIC], false, true),
            (&[Keyword::NOT, Keyword::BETWEEN, Keyword::SYMMETRIC], true, true),
            (&[Keyword::BETWEEN, Keyword::ASYMMETRIC], false, false),
            (&[Keyword::NOT, Keyword::BETWEEN, Keyword::ASYMMETRIC], true, false),
        ];
        let (_, negated, symmetric) = VARIANTS.into_iter().find(|(words, ..)| parser.parse_keywords(words))?;
        let bound = |parser: &mut Parser| parser.parse_subexpr(self.prec_value(Precedence::Between));
        let read = |parser: &mut Parser| {
            let low = bound(parser)?;
            parser.expect_keyword_is(Keyword::AND)?;
            let high = bound(parser)?;
            let between = |low: &Expr, high: &Expr| Expr::Between {
                expr: Box::new(left.clone()),
                negated,
                low: Box::new(low.clone()),
                high: Box::new(high.clone()),
            };
            if !symmetric {
                return Ok(between(&low, &high));
            }
            let op = if negated { BinaryOperator::And } else { BinaryOperator::Or };
            let (left, right) = (Box::new(between(&low, &high)), Box::new(between(&high, &low)));
            Ok(Expr::Nested(Box::new(Expr::BinaryOp { left, op, right })))
        };
        Some(read(parser))
    }
}

/// True after the first parenthesis of `((SELECT …) UNION …)`. sqlparser takes that for a subquery only after IN, EXISTS and FROM.
fn starts_compound_query(parser: &Parser) -> bool {
    let is_one_of = |token: Option<&Token>, keywords: &[Keyword]| matches!(token, Some(Token::Word(word)) if keywords.contains(&word.keyword));
    if *parser.get_current_token() != Token::LParen {
        return false;
    }
    let next = token_after_query(parser);
    let mut before = (0..parser.get_current_index()).rev().map(|place| &parser.token_at(place).token);
    let previous = before.find(|token| !matches!(token, Token::Whitespace(_)));
    is_one_of(next, &[Keyword::UNION, Keyword::EXCEPT, Keyword::INTERSECT, Keyword::LIMIT])
        // in `array_agg((SELECT …) ORDER BY x)` the ORDER BY is the aggregate's
        || is_one_of(next, &[Keyword::ORDER]) && is_one_of(previous, &[Keyword::ANY, Keyword::SOME, Keyword::ALL])
}

/// If a query in parentheses comes next, the token after it.
fn token_after_query<'a>(parser: &'a Parser) -> Option<&'a Token> {
    const STARTS: [Keyword; 3] = [Keyword::SELECT, Keyword::WITH, Keyword::VALUES];
    let tokens = (parser.index()..).map(|place| &parser.token_at(place).token);
    let tokens =
        tokens.take_while(|token| **token != Token::EOF).filter(|token| !matches!(token, Token::Whitespace(_)));
    let (parentheses, first) = tokens.clone().enumerate().find(|(_, token)| **token != Token::LParen)?;
    if parentheses == 0 || !matches!(first, Token::Word(word) if STARTS.contains(&word.keyword)) {
        return None;
    }
    let mut depth = 0;
    let mut rest = tokens.skip_while(|token| {
        depth += i32::from(**token == Token::LParen) - i32::from(**token == Token::RParen);
        depth > 0
    });
    rest.nth(1)
}

/// Parses `[NOT] IN ((SELECT …), …)`. sqlparser takes the first value of that list for the whole subquery.
fn parse_list_of_queries(parser: &mut Parser, left: &Expr) -> Option<Result<Expr, ParserError>> {
    let negated = parser.maybe_parse(|parser| {
        let negated = parser.parse_keyword(Keyword::NOT);
        parser.expect_keyword_is(Keyword::IN)?;
        parser.expect_token(&Token::LParen)?;
        // a keyword or a parenthesis may continue or end a subquery; a comma or an operator cannot
        let is_list = token_after_query(parser).is_some_and(|next| !matches!(next, Token::Word(_) | Token::RParen));
        if is_list { Ok(negated) } else { parser.expected("a list", parser.peek_token()) }
    });
    let negated = negated.ok()??;
    Some(parser.parse_comma_separated(Parser::parse_expr).and_then(|list| {
        parser.expect_token(&Token::RParen)?;
        Ok(Expr::InList { expr: Box::new(left.clone()), list, negated })
    }))
}

/// Parses `CASE x WHEN a, b THEN … END`, whose `CASE` is consumed already; sqlparser allows one value after WHEN.
fn parse_simple_case(parser: &mut Parser) -> Result<Expr, ParserError> {
    let case_token = AttachedToken(parser.get_current_token().clone());
    let operand = Some(Box::new(parser.parse_expr()?));
    let mut conditions = Vec::new();
    parser.expect_keyword_is(Keyword::WHEN)?;
    loop {
        let values = parser.parse_comma_separated(Parser::parse_expr)?;
        parser.expect_keyword_is(Keyword::THEN)?;
        let result = parser.parse_expr()?;
        conditions.extend(values.into_iter().map(|condition| CaseWhen { condition, result: result.clone() }));
        if !parser.parse_keyword(Keyword::WHEN) {
            break;
        }
    }
    let otherwise = parser.parse_keyword(Keyword::ELSE);
    let else_result = otherwise.then(|| parser.parse_expr().map(Box::new)).transpose()?;
    let end_token = AttachedToken(parser.expect_keyword(Keyword::END)?);
    Ok(Expr::Case { case_token, end_token, operand, conditions, else_result })
}

/// Parses `MAP[key, value, …]`, whose `MAP` is consumed already.
fn parse_map(parser: &mut Parser) -> Result<Expr, ParserError> {
    let span = parser.get_current_token().span;
    parser.expect_token(&Token::LBracket)?;
    let mut sides = [Vec::new(), Vec::new()];
    if !parser.consume_token(&Token::RBracket) {
        for (place, part) in parser.parse_comma_separated(Parser::parse_expr)?.into_iter().enumerate() {
            sides[place % 2].push(part);
        }
        if sides[0].len() != sides[1].len() {
            return parser.expected("a value for the last key", parser.peek_token());
        }
        parser.expect_token(&Token::RBracket)?;
    }
    let list = |elem| Expr::Array(Array { elem, named: true });
    Ok(call("map_from_arrays", sides.map(list).into(), span))
}

/// An identifier as the catalog has it: in lower case, unless it is quoted.
pub(crate) fn normal(name: &Ident) -> String {
    match name.quote_style {
        Some(_) => name.value.clone(),
        None => name.value.to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_a_column() {
        for sql in ["user", "u.user", "user.name", "upper(user)"] {
            let expr = parsed(&DIALECT, sql);
            assert_eq!(expr.to_string(), sql);
            assert!(!format!("{expr:?}").contains("args: None"), "{expr:?}");
        }
    }

    fn parsed(dialect: &dyn Dialect, sql: &str) -> Expr {
        Parser::new(dialect).try_with_sql(sql).unwrap().parse_expr().unwrap()
    }

    #[test]
    fn is_distinct_from_ends_before_and() {
        for sql in ["a IS DISTINCT FROM b + 1 AND c", "a IS NOT DISTINCT FROM b + 1 OR c"] {
            assert!(matches!(parsed(&DIALECT, sql), Expr::BinaryOp { .. }), "{sql}");
        }
    }

    #[test]
    fn invalid_arguments_are_parsed_once() {
        let wrong = format!("{}a{}", "CAST(".repeat(60), " AS BIGINT)".repeat(59));
        assert!(Parser::new(&DIALECT).try_with_sql(&wrong).unwrap().parse_expr().is_err());
        let again = parsed(&GenericDialect, "CAST(a, b)");
        assert!(matches!(again, Expr::Function(_)), "sqlparser reads it once now: `parse_prefix` can go");
    }

    #[test]
    fn in_list_has_precedence_over_comparison() {
        for sql in ["a = b IN (1, 2)", "a = b LIKE 'x' || 'y'", "a <> b NOT BETWEEN c | 1 AND d ^ 2"] {
            assert!(matches!(parsed(&DIALECT, sql), Expr::BinaryOp { .. }), "{sql}");
            let generic = parsed(&GenericDialect, sql);
            assert!(!matches!(generic, Expr::BinaryOp { .. }), "sqlparser reads it right now: `prec_value` can go");
        }
    }
}
