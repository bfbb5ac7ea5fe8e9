//! Reads the syntax of SQL/JSON that sqlparser does not know: `IS JSON …`, and the options of `JSON_VALUE` and related functions, which
//! follow the arguments without a comma.
//!
//! Calls with options become calls of hidden functions, for which each option is an argument. Calls without any stay as they are.

use super::calls::{call, cast, function_call, hidden};
use sqlparser::ast::{Expr, Function, Ident, UnaryOperator, Value, WindowType};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

pub(super) type Parsed<T = Expr> = Result<T, ParserError>;

/// Reads a call of a SQL/JSON function; None if something else comes next.
pub(super) fn parse_call(parser: &mut Parser) -> Option<Parsed> {
    let Token::Word(word) = &parser.peek_token_ref().token else { return None };
    let name = word.value.to_ascii_lowercase();
    let read: fn(&mut Parser, Ident) -> Parsed = match name.as_str() {
        _ if word.quote_style.is_some() || parser.peek_nth_token_ref(1).token != Token::LParen => return None,
        "json_value" => value,
        "json_query" => query,
        "json_exists" => exists,
        "json_object" => object,
        "json_array" => array,
        "json_objectagg" => object_of_rows,
        "json_arrayagg" => array_of_rows,
        _ => return None,
    };
    let name = Ident { value: name, quote_style: None, span: parser.next_token().span };
    parser.next_token();
    Some(read(parser, name))
}

/// Reads `IS [NOT] JSON [VALUE | SCALAR | ARRAY | OBJECT]` after `left`; None if something else comes next.
pub(super) fn parse_is_json(parser: &mut Parser, left: &Expr) -> Option<Parsed> {
    let span = parser.peek_token_ref().span;
    let negated = parser.parse_keywords(&[Keyword::IS, Keyword::NOT, Keyword::JSON]);
    if !negated && !parser.parse_keywords(&[Keyword::IS, Keyword::JSON]) {
        return None;
    }
    let kind = ["VALUE", "SCALAR", "ARRAY", "OBJECT"].into_iter().find(|kind| take(parser, &[kind]));
    let is_json = call("is_json", vec![left.clone(), text(kind.unwrap_or("VALUE"))], span);
    Some(Ok(match negated {
        true => Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(is_json) },
        false => is_json,
    }))
}

/// Consumes `words` if all of them come next, in any case.
fn take(parser: &mut Parser, words: &[&str]) -> bool {
    let is_next = words.iter().enumerate().all(|(place, wanted)| match &parser.peek_nth_token_ref(place).token {
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(wanted),
        _ => false,
    });
    if is_next {
        words.iter().for_each(|_| drop(parser.next_token()));
    }
    is_next
}

fn text(text: &str) -> Expr {
    Expr::Value(Value::SingleQuotedString(text.to_lowercase()).into())
}

fn truth(truth: bool) -> Expr {
    Expr::Value(Value::Boolean(truth).into())
}

fn null() -> Expr {
    Expr::Value(Value::Null.into())
}

/// Reads the document and the path.
fn arguments(parser: &mut Parser) -> Parsed<Vec<Expr>> {
    let document = parser.parse_expr()?;
    parser.expect_token(&Token::Comma)?;
    Ok(vec![document, parser.parse_expr()?])
}

fn returning(parser: &mut Parser) -> Parsed<Option<Expr>> {
    match take(parser, &["RETURNING"]) {
        true => Ok(Some(cast(null(), parser.parse_data_type()?))),
        false => Ok(None),
    }
}

/// Ends a call: a plain one if no option was given, else one of the hidden function.
fn ended(parser: &mut Parser, name: Ident, mut args: Vec<Expr>, options: Option<Vec<Expr>>) -> Parsed {
    parser.expect_token(&Token::RParen)?;
    Ok(match options {
        Some(options) => {
            args.extend(options);
            call(&name.value, args, name.span)
        }
        None => function_call(name, args),
    })
}

/// `JSON_VALUE(json, path [RETURNING type] [… ON EMPTY] [… ON ERROR])`
fn value(parser: &mut Parser, name: Ident) -> Parsed {
    let args = arguments(parser)?;
    let returned = returning(parser)?;
    // for each case its value, and whether it is an error
    let (mut values, mut raises, mut given) = ([null(), null()], [false, false], returned.is_some());
    loop {
        let (value, raised) = if take(parser, &["NULL", "ON"]) {
            (null(), false)
        } else if take(parser, &["ERROR", "ON"]) {
            (null(), true)
        } else if take(parser, &["DEFAULT"]) {
            let value = parser.parse_expr()?;
            parser.expect_keyword_is(Keyword::ON)?;
            (value, false)
        } else {
            break;
        };
        let case = case(parser)?;
        (values[case], raises[case], given) = (value, raised, true);
    }
    let options = given.then(|| {
        let mut options = vec![returned.unwrap_or_else(null)];
        options.extend(values);
        options.extend(raises.map(truth));
        options
    });
    ended(parser, name, args, options)
}

/// Reads `EMPTY` or `ERROR` after `ON`: 0 or 1.
fn case(parser: &mut Parser) -> Parsed<usize> {
    match ["EMPTY", "ERROR"].iter().position(|case| take(parser, &[case])) {
        Some(case) => Ok(case),
        None => parser.expected("EMPTY or ERROR after ON", parser.peek_token()),
    }
}

/// `JSON_QUERY(json, path [RETURNING type] [… WRAPPER] [… ON EMPTY] [… ON ERROR])`
fn query(parser: &mut Parser, name: Ident) -> Parsed {
    const WRAPPERS: [(&[&str], &str); 4] = [
        (&["WITHOUT"], "without"),
        (&["WITH", "CONDITIONAL"], "conditional"),
        (&["WITH", "UNCONDITIONAL"], "unconditional"),
        (&["WITH"], "unconditional"),
    ];
    const ACTIONS: [&[&str]; 4] = [&["NULL"], &["ERROR"], &["EMPTY", "ARRAY"], &["EMPTY", "OBJECT"]];
    let args = arguments(parser)?;
    let returned = returning(parser)?;
    let wrapper = WRAPPERS.into_iter().find(|(words, _)| take(parser, words));
    if wrapper.is_some() {
        take(parser, &["ARRAY"]);
        if !take(parser, &["WRAPPER"]) {
            return parser.expected("WRAPPER", parser.peek_token());
        }
    }
    let (mut actions, mut given) = (["null".to_owned(), "null".to_owned()], returned.is_some() || wrapper.is_some());
    while let Some(action) = ACTIONS.into_iter().find(|words| take(parser, words)) {
        parser.expect_keyword_is(Keyword::ON)?;
        (actions[case(parser)?], given) = (action.join(" "), true);
    }
    let options = given.then(|| {
        let mut options = vec![returned.unwrap_or_else(null), text(wrapper.map_or("without", |(_, name)| name))];
        options.extend(actions.iter().map(|action| text(action)));
        options
    });
    ended(parser, name, args, options)
}

/// `JSON_EXISTS(json, path [{TRUE | FALSE | UNKNOWN | ERROR} ON ERROR])`
fn exists(parser: &mut Parser, name: Ident) -> Parsed {
    let args = arguments(parser)?;
    let action =
        ["TRUE", "FALSE", "UNKNOWN", "ERROR"].into_iter().find(|action| take(parser, &[action, "ON", "ERROR"]));
    ended(parser, name, args, action.map(|action| vec![text(action)]))
}

/// Reads `{NULL | ABSENT} ON NULL`: true if NULLs are left out.
fn absent(parser: &mut Parser) -> Option<bool> {
    match take(parser, &["ABSENT", "ON", "NULL"]) {
        true => Some(true),
        false => take(parser, &["NULL", "ON", "NULL"]).then_some(false),
    }
}

/// Reads a value and returns whether it is JSON already, and so not quoted again.
fn item(parser: &mut Parser) -> Parsed<[Expr; 2]> {
    // sqlparser takes JSON for a type
    if take(parser, &["JSON"]) {
        parser.expect_token(&Token::LParen)?;
        let value = parser.parse_expr()?;
        parser.expect_token(&Token::RParen)?;
        return Ok([value, truth(true)]);
    }
    let value = parser.parse_expr()?;
    let json = match &value {
        Expr::Function(Function { name, .. }) => name
            .0
            .last()
            .and_then(|part| part.as_ident())
            .is_some_and(|name| ["json_object", "json_array"].contains(&hidden(&name.value).unwrap_or(&name.value))),
        _ => false,
    };
    Ok([value, truth(json)])
}

/// Reads `[KEY] key {VALUE | : | ,} value`.
fn member(parser: &mut Parser) -> Parsed<[Expr; 3]> {
    let keyed = match &parser.peek_nth_token_ref(1).token {
        Token::Word(word) => !word.value.eq_ignore_ascii_case("VALUE"),
        Token::Comma | Token::Colon | Token::RParen | Token::Period | Token::LParen => false,
        _ => true,
    };
    if keyed {
        take(parser, &["KEY"]);
    }
    let key = parser.parse_expr()?;
    if !take(parser, &["VALUE"]) && !parser.consume_token(&Token::Colon) && !parser.consume_token(&Token::Comma) {
        return parser.expected("VALUE after the key", parser.peek_token());
    }
    let [value, json] = item(parser)?;
    Ok([key, value, json])
}

/// Reads the items of a call up to its end, and what happens to NULLs.
fn items<const N: usize>(
    parser: &mut Parser,
    read: fn(&mut Parser) -> Parsed<[Expr; N]>,
) -> Parsed<(Vec<Expr>, Option<bool>)> {
    let (mut items, mut option) = (Vec::new(), absent(parser));
    if option.is_none() && parser.peek_token_ref().token != Token::RParen {
        items.extend(read(parser)?);
        while parser.consume_token(&Token::Comma) {
            items.extend(read(parser)?);
        }
        option = absent(parser);
    }
    Ok((items, option))
}

/// `JSON_OBJECT([[KEY] key VALUE value, …] [{NULL | ABSENT} ON NULL])`
fn object(parser: &mut Parser, name: Ident) -> Parsed {
    let (members, absent) = items(parser, member)?;
    ended(parser, name, vec![truth(absent.unwrap_or(false))], Some(members))
}

/// `JSON_ARRAY([value, …] [{NULL | ABSENT} ON NULL])`
fn array(parser: &mut Parser, name: Ident) -> Parsed {
    let (values, absent) = items(parser, item)?;
    ended(parser, name, vec![truth(absent.unwrap_or(true))], Some(values))
}

/// `JSON_OBJECTAGG([KEY] key VALUE value [{NULL | ABSENT} ON NULL])`
fn object_of_rows(parser: &mut Parser, name: Ident) -> Parsed {
    let [key, value, json] = member(parser)?;
    let absent = truth(absent(parser).unwrap_or(false));
    let args = vec![key, call("json_item", vec![absent, value, json], name.span)];
    aggregated(parser, name, args)
}

/// `JSON_ARRAYAGG(value [{NULL | ABSENT} ON NULL])`
fn array_of_rows(parser: &mut Parser, name: Ident) -> Parsed {
    let [value, json] = item(parser)?;
    let absent = truth(absent(parser).unwrap_or(true));
    let args = vec![call("json_item", vec![absent, value, json], name.span)];
    aggregated(parser, name, args)
}

/// Ends a call of an aggregate function, which may have `FILTER (WHERE …)` and `OVER` after it.
fn aggregated(parser: &mut Parser, name: Ident, args: Vec<Expr>) -> Parsed {
    let mut function = ended(parser, name, args, None)?;
    if let Expr::Function(function) = &mut function
        && parser.parse_keyword(Keyword::FILTER)
    {
        parser.expect_token(&Token::LParen)?;
        parser.expect_keyword_is(Keyword::WHERE)?;
        function.filter = Some(Box::new(parser.parse_expr()?));
        parser.expect_token(&Token::RParen)?;
    }
    if let Expr::Function(function) = &mut function
        && parser.parse_keyword(Keyword::OVER)
    {
        function.over = Some(if parser.consume_token(&Token::LParen) {
            WindowType::WindowSpec(parser.parse_window_spec()?)
        } else {
            WindowType::NamedWindow(parser.parse_identifier()?)
        });
    }
    Ok(function)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlparser::dialect::Dialect;

    #[derive(Debug)]
    struct Json;

    impl Dialect for Json {
        fn is_identifier_start(&self, ch: char) -> bool {
            ch.is_ascii_alphabetic()
        }

        fn is_identifier_part(&self, ch: char) -> bool {
            ch.is_ascii_alphanumeric() || ch == '_'
        }

        fn supports_filter_during_aggregation(&self) -> bool {
            true
        }

        fn parse_prefix(&self, parser: &mut Parser) -> Option<Parsed> {
            parse_call(parser)
        }

        fn parse_infix(&self, parser: &mut Parser, left: &Expr, _: u8) -> Option<Parsed> {
            parse_is_json(parser, left)
        }
    }

    fn check(sql: &str, expected: &str) {
        let mut parser = Parser::new(&Json).try_with_sql(sql).unwrap();
        let parsed = parser.parse_expr().map(|expr| expr.to_string().replace(['\0', '"'], ""));
        assert_eq!(parsed.unwrap_or_else(|error| error.to_string()), expected, "{sql}");
        assert!(expected.contains("error") || parser.peek_token_ref().token == Token::EOF, "{sql}");
    }

    #[test]
    fn options_are_rewritten_to_arguments() {
        check("JSON_VALUE(a, '$.b')", "json_value(a, '$.b')");
        check(
            "json_value(a, '$.b' RETURNING INT DEFAULT -1 ON EMPTY ERROR ON ERROR) + 1",
            "json_value(a, '$.b', CAST(NULL AS INT), -1, NULL, false, true) + 1",
        );
        check("JSON_VALUE(a, '$.b' NULL ON ERROR)", "json_value(a, '$.b', NULL, NULL, NULL, false, false)");
        check(
            "JSON_QUERY(a, 'lax $' RETURNING ARRAY<STRING> WITH CONDITIONAL ARRAY WRAPPER EMPTY ARRAY ON EMPTY)",
            "json_query(a, 'lax $', CAST(NULL AS ARRAY<STRING>), 'conditional', 'empty array', 'null')",
        );
        check("JSON_QUERY(a, '$' WITH WRAPPER)", "json_query(a, '$', NULL, 'unconditional', 'null', 'null')");
        check("JSON_EXISTS(a, '$.b' UNKNOWN ON ERROR) AND c", "json_exists(a, '$.b', 'unknown') AND c");
        check("a IS JSON OBJECT OR b IS NOT JSON", "is_json(a, 'object') OR NOT is_json(b, 'value')");
        check("json_value", "json_value");
    }

    #[test]
    fn nested_json_is_marked() {
        check("JSON_ARRAY()", "json_array(true)");
        check("JSON_ARRAY(1, JSON('[]') NULL ON NULL)", "json_array(false, 1, false, '[]', true)");
        check(
            "JSON_OBJECT(KEY 'a' VALUE JSON_ARRAY(x), 'b' : 1, 'c' VALUE y ABSENT ON NULL)",
            "json_object(true, 'a', json_array(true, x, false), true, 'b', 1, false, 'c', y, false)",
        );
        check("JSON_OBJECT(NULL ON NULL)", "json_object(false)");
        check("JSON_ARRAYAGG(x)", "json_arrayagg(json_item(true, x, false))");
        check(
            "JSON_OBJECTAGG(KEY k VALUE JSON_OBJECT('a' VALUE 1) ABSENT ON NULL) FILTER (WHERE k > 1)",
            "json_objectagg(k, json_item(true, json_object(false, 'a', 1, false), true)) FILTER (WHERE k > 1)",
        );
    }

    #[test]
    fn errors_name_the_expected_token() {
        check(
            "JSON_VALUE(a, '$' NULL ON NULL)",
            "sql parser error: Expected: EMPTY or ERROR after ON, found: NULL at Line: 1, Column: 27",
        );
        check("JSON_QUERY(a, '$' WITH ARRAY)", "sql parser error: Expected: WRAPPER, found: ) at Line: 1, Column: 29");
        check("JSON_OBJECT('a' 1)", "sql parser error: Expected: VALUE after the key, found: 1 at Line: 1, Column: 17");
    }
}
