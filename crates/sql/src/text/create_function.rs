//! `CREATE FUNCTION`: arguments, result, and the code or its file.

use super::dialect::normal;
use super::function_body::{parse_expression, parse_quoted};
use super::parts::{Failure, parse_name, parse_options, parse_type};
use super::place::Text;
use super::types;
use arrow::datatypes::{DataType, Field};
use highwater_connector::OptionText;
use highwater_core::error::{Error, Result, nearest};
use highwater_format::declared::DeclaredField;
use sqlparser::ast::{Expr, Ident};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Token};
use std::collections::BTreeMap;

/// The parsed statement.
#[derive(Debug)]
pub(crate) struct CreateFunction {
    pub name: Ident,
    pub if_not_exists: bool,
    pub aggregate: bool,
    pub arguments: Vec<(String, DataType)>,
    pub states: Vec<(String, DataType)>,
    pub returns: DataType,
    /// The names within these types as they are written.
    pub declared: Declarations,
    /// The columns of RETURNS TABLE; empty for other results.
    pub table: Vec<(String, DataType)>,
    pub strict: bool,
    pub language: Language,
    /// What follows AS, and its place in the text.
    pub body: (Body, Location),
    pub options: BTreeMap<String, OptionText>,
    pub wrong: Vec<Error>,
}

/// The declarations of a function's types.
#[derive(Debug, Default)]
pub(crate) struct Declarations {
    pub arguments: Vec<DeclaredField>,
    pub states: Vec<DeclaredField>,
    pub returns: Option<DeclaredField>,
}

impl CreateFunction {
    /// True for a function with state and timers for each key.
    pub fn is_keyed(&self) -> bool {
        !self.aggregate && !self.states.is_empty()
    }

    /// The file with the code, unless that is inline.
    pub fn file(&self) -> Option<&str> {
        let Body::File(written) = &self.body.0 else { return None };
        Some(self.file_and_entry().map_or(written, |(file, _)| file))
    }

    /// The name that the function has in Python.
    pub fn entry(&self) -> &str {
        self.file_and_entry().map_or(&self.name.value, |(_, entry)| entry)
    }

    /// The parts of `'file.py:function'`.
    fn file_and_entry(&self) -> Option<(&str, &str)> {
        let (Body::File(written), Language::Python) = (&self.body.0, self.language) else { return None };
        written.rsplit_once(':').filter(|(file, _)| file.ends_with(".py"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Language {
    Wasm,
    Python,
    Sql,
}

/// The place of a function's code.
#[derive(Debug)]
pub(crate) enum Body {
    File(String),
    /// The code itself, between `$$` and `$$`.
    Inline(String),
    /// The expression of a function in SQL.
    Expression(Box<Expr>),
}

/// The name of a function among those of tables and views: with `()` after it.
pub(crate) fn catalog_key(name: &str) -> String {
    format!("{name}()")
}

/// Parses what follows `CREATE [AGGREGATE] FUNCTION`.
pub(super) fn parse_create_function(
    text: Text,
    parser: &mut Parser,
    aggregate: bool,
) -> Result<CreateFunction, Failure> {
    let if_not_exists = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
    let name = parse_name(text, parser)?;
    let at = name.span.start;
    let wrong_at = |error: Error, at: Location| Err(Failure::Located(text.error_at(error, at)));
    let mut wrong = Vec::new();
    let form = match aggregate {
        true => "CREATE AGGREGATE FUNCTION f(a BIGINT) RETURNS BIGINT STATE (sum BIGINT) LANGUAGE wasm AS 'f.wasm'",
        false => "CREATE FUNCTION f(a BIGINT) RETURNS BIGINT LANGUAGE wasm AS 'f.wasm'",
    };
    let found = parser.peek_token();
    if matches!(&found.token, Token::Word(word) if word.keyword == Keyword::AS) {
        let error = Error::invalid("Flink's functions in Java and PyFlink are not supported");
        let help = format!("write it in plain Python or compile it to WebAssembly, and declare its arguments: {form}");
        return wrong_at(error.help(help), at);
    }
    if found.token != Token::LParen {
        let error = Error::invalid("expected the function's arguments, in parentheses, after its name");
        return wrong_at(error.help(format!("write {form}")), at);
    }
    let mut declared = Declarations::default();
    let arguments = parse_typed(text, parser, &mut declared.arguments, &mut wrong)?;
    let Clauses { returns, table, states, body, language, strict, options } =
        parse_clauses(text, parser, &mut declared, &mut wrong)?;
    let absent = |what: &str| {
        Failure::Located(
            text.error_at(Error::invalid(format!("this function has no {what}")).help(format!("write {form}")), at),
        )
    };
    if language.is_none() && body.is_some() {
        return Err(absent("LANGUAGE"));
    }
    let found = parser.peek_token();
    if let Token::Word(word) = &found.token {
        let clauses = ["RETURNS", "LANGUAGE", "AS", "STATE", "WITH", "CALLED"];
        let near = nearest(&word.value.to_uppercase(), clauses).map(|near| format!("did you mean {near}?"));
        let error = Error::invalid(format!("expected a clause of CREATE FUNCTION, found {word}"));
        return wrong_at(error.help(near.unwrap_or_else(|| format!("write {form}"))), found.span.start);
    }
    if arguments.is_empty() {
        let error = Error::invalid("a function takes at least one argument");
        return wrong_at(error.help("write a constant in the query itself"), at);
    }
    if language == Some(Language::Sql) && (aggregate || !table.is_empty()) {
        let error = Error::invalid("only scalar functions can be written in SQL");
        return wrong_at(error.help("use a view, or LANGUAGE python"), at);
    }
    let may_be_keyed = !table.is_empty() && language == Some(Language::Python);
    let states = match states {
        None if aggregate => return Err(absent("STATE")),
        None => Vec::new(),
        Some((_, at)) if !aggregate && !may_be_keyed => {
            let help =
                "for an aggregate, write CREATE AGGREGATE FUNCTION; a keyed function RETURNS TABLE (…), in Python";
            return wrong_at(Error::invalid("a scalar function has no STATE").help(help), at);
        }
        Some((states, at)) if states.is_empty() => {
            return wrong_at(Error::invalid("STATE needs at least one column").help("write STATE (total BIGINT)"), at);
        }
        Some((_, at)) if !aggregate && strict => {
            let error = Error::invalid("RETURNS NULL ON NULL INPUT is not supported for a table function with STATE");
            return wrong_at(error.help("leave it out, and filter rows with NULL in a view"), at);
        }
        Some((states, _)) => states,
    };
    let returns = returns.ok_or_else(|| absent("RETURNS"))?;
    if language == Some(Language::Sql) && body.is_none() {
        return wrong_at(Error::invalid("this function has no expression").help("end it with RETURN expression"), at);
    }
    let (body, language) = body.zip(language).ok_or_else(|| absent("file"))?;
    Ok(CreateFunction {
        name,
        if_not_exists,
        aggregate,
        arguments,
        states,
        returns,
        declared,
        table,
        strict,
        language,
        body,
        options,
        wrong,
    })
}

/// The clauses after the arguments, as far as they are there.
#[derive(Default)]
struct Clauses {
    returns: Option<DataType>,
    table: Vec<(String, DataType)>,
    /// The columns of STATE, and its place.
    states: Option<(Vec<(String, DataType)>, Location)>,
    body: Option<(Body, Location)>,
    language: Option<Language>,
    strict: bool,
    options: BTreeMap<String, OptionText>,
}

/// Parses the clauses after the arguments, up to the first word that starts none.
fn parse_clauses(
    text: Text,
    parser: &mut Parser,
    declared: &mut Declarations,
    wrong: &mut Vec<Error>,
) -> Result<Clauses, Failure> {
    let mut clauses = Clauses::default();
    let mut quoted_body = None;
    loop {
        let clause = parser.peek_token();
        let Token::Word(word) = &clause.token else { break };
        let first = match word.keyword {
            Keyword::RETURNS => {
                parser.next_token();
                if parser.parse_keywords(&[Keyword::NULL, Keyword::ON, Keyword::NULL, Keyword::INPUT]) {
                    clauses.strict = true;
                    true
                } else if parser.parse_keyword(Keyword::TABLE) {
                    let mut columns = Vec::new();
                    clauses.table = parse_typed(text, parser, &mut columns, wrong)?;
                    let around = |parts| DeclaredField { name: String::new(), precision: None, parts };
                    declared.returns = Some(around(if columns.len() == 1 { columns } else { vec![around(columns)] }));
                    let row = match clauses.table.as_slice() {
                        [(_, only)] => only.clone(),
                        all => {
                            DataType::Struct(all.iter().map(|(name, of)| Field::new(name, of.clone(), true)).collect())
                        }
                    };
                    clauses.returns.replace(DataType::new_list(row, true)).is_none()
                } else {
                    let (written, returns) = parse_type(text, parser, wrong)?;
                    declared.returns = Some(types::declared("", &written));
                    clauses.returns.replace(returns).is_none()
                }
            }
            Keyword::RETURN => {
                parser.next_token();
                let at = parser.peek_token().span.start;
                let other_body = clauses.body.replace((Body::Expression(Box::new(parse_expression(parser)?)), at));
                if other_body.is_some() || *clauses.language.get_or_insert(Language::Sql) != Language::Sql {
                    let error = Error::invalid("RETURN is the code of a function in SQL");
                    return Err(Failure::Located(
                        text.error_over(error.help("leave LANGUAGE and AS out"), clause.span),
                    ));
                }
                break;
            }
            Keyword::STRICT => {
                parser.next_token();
                clauses.strict = true;
                true
            }
            // PostgreSQL's hints to its optimizer change no result
            Keyword::IMMUTABLE | Keyword::STABLE => {
                parser.next_token();
                true
            }
            Keyword::PARALLEL if parser.parse_keywords(&[Keyword::PARALLEL, Keyword::SAFE]) => true,
            Keyword::CALLED => {
                parser.next_token();
                parser.expect_keywords(&[Keyword::ON, Keyword::NULL, Keyword::INPUT])?;
                true
            }
            Keyword::LANGUAGE => {
                parser.next_token();
                clauses.language.replace(language_named(text, &parser.parse_identifier()?)?).is_none()
            }
            Keyword::AS => {
                parser.next_token();
                let found = parser.peek_token();
                quoted_body = Some(found.clone());
                let body = match found.token {
                    Token::DollarQuotedString(code) => {
                        parser.next_token();
                        Body::Inline(code.value)
                    }
                    _ => Body::File(parser.parse_literal_string()?),
                };
                clauses.body.replace((body, found.span.start)).is_none()
            }
            Keyword::WITH => {
                parser.next_token();
                parse_options(text, parser, &mut clauses.options, wrong)?;
                true
            }
            _ if word.value.eq_ignore_ascii_case("STATE") => {
                parser.next_token();
                clauses
                    .states
                    .replace((parse_typed(text, parser, &mut declared.states, wrong)?, clause.span.start))
                    .is_none()
            }
            _ => break,
        };
        if !first {
            let error = Error::invalid(format!("{word} is given twice"));
            return Err(Failure::Located(text.error_at(error, clause.span.start)));
        }
    }
    // LANGUAGE may follow AS
    if let Some(literal) = quoted_body.filter(|_| clauses.language == Some(Language::Sql)) {
        clauses.body = Some((Body::Expression(Box::new(parse_quoted(text, &literal)?)), literal.span.start));
    }
    Ok(clauses)
}

fn language_named(text: Text, name: &Ident) -> Result<Language, Failure> {
    let help = match name.value.to_lowercase().as_str() {
        "wasm" => return Ok(Language::Wasm),
        "sql" => return Ok(Language::Sql),
        "python" => return Ok(Language::Python),
        other => match nearest(other, ["wasm", "python"]) {
            Some(near) => format!("did you mean '{near}'?"),
            None => "use LANGUAGE sql, python, or wasm: many languages compile to it; a Rust program can also register functions of its own".to_owned(),
        },
    };
    let error = Error::invalid(format!("functions in {} are not supported", name.value));
    Err(Failure::Located(text.error_at(error.help(help), name.span.start)))
}

/// Parses `(name TYPE, …)`, which may be empty, and adds the declarations to `declared`.
fn parse_typed(
    text: Text,
    parser: &mut Parser,
    declared: &mut Vec<DeclaredField>,
    wrong: &mut Vec<Error>,
) -> Result<Vec<(String, DataType)>, Failure> {
    parser.expect_token(&Token::LParen)?;
    let mut columns: Vec<(String, DataType)> = Vec::new();
    while parser.peek_token().token != Token::RParen {
        let name = parser.parse_identifier()?;
        if matches!(parser.peek_token().token, Token::Comma | Token::RParen) {
            let error =
                Error::invalid(format!("'{name}' has no type, or no name")).help("write name TYPE: (price DOUBLE)");
            return Err(Failure::Located(text.error_at(error, name.span.start)));
        }
        let (key, at) = (normal(&name), name.span.start);
        if columns.iter().any(|(other, _)| *other == key) {
            wrong.push(text.error_at(Error::invalid(format!("'{key}' is there twice")), at));
        }
        let (written, data_type) = parse_type(text, parser, wrong)?;
        declared.push(types::declared(&name.value, &written));
        columns.push((key, data_type));
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    parser.expect_token(&Token::RParen)?;
    Ok(columns)
}
