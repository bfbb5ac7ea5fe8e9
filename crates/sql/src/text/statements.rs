//! Splits a text into statements and parses them: sqlparser's grammar, and ours for tables, SET, EMIT and statement sets.
//!
//! The text is cut at its semicolons, so an error stays within its statement. Syntax that sqlparser cannot read (`TABLE t` inside a
//! window function's arguments, a trailing `EMIT`, `MAP<K, V>`, `ROW<…>`) is rewritten token by token before parsing; tokens keep their
//! places.

use super::collations::remove_collations;
use super::create_function::{catalog_key, parse_create_function};
use super::create_mirror::parse_create_mirror;
use super::create_table::{CreateTable, like, parse_create_table};
use super::dialect::{DIALECT, normal};
use super::limits::check_limits;
use super::namespace::upstream::UpstreamNames;
use super::namespace::{Namespaces, lakes};
use super::nesting::{parse_query, parser, with_stack};
use super::option_hints::OptionHints;
use super::parts::{
    Failure, parse_column_names, parse_dotted, parse_name, parse_setting_value, parse_word, skip_comment,
};
use super::place::Text;
use super::tokens::{
    decode_unicode_names, decode_unicode_texts, is_words, rewrite, rewrite_row_types, sets_flink_dialect,
    unmark_column_called_table, unquote_backtick_names,
};
use super::trailing_clauses::{refuse_trailing_clauses, take_trailing_clauses};
use super::{
    CreateView, EmitClause, Insert, Kind, Statement, TrailingClauses, alter_table, bare_values, capitals,
    configuration, replace_view,
};
use highwater_core::error::{Cause, Error, Result, nearest};
use highwater_plan::{Old, Rules};
use sqlparser::ast::{Expr, Ident};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer, TokenizerError, Whitespace, Word};

/// Parses all statements of `text`, in order. Those with errors are [`Kind::Wrong`].
pub(crate) fn parse(text: Text) -> Vec<Statement> {
    parse_reader(text, Rules::default(), &mut UpstreamNames::default())
}

/// As [`parse`], by `rules`, for a text that may read the `upstream` views of other pipelines.
pub(crate) fn parse_reader(text: Text, rules: Rules, upstream: &mut UpstreamNames) -> Vec<Statement> {
    // some callers only look for a setting, and so are not on the planner's stack
    with_stack(|| tokenize_and_parse(text, rules, upstream))
}

fn tokenize_and_parse(text: Text, rules: Rules, upstream: &mut UpstreamNames) -> Vec<Statement> {
    let mut tokens = Vec::new();
    let unreadable = Tokenizer::new(&DIALECT, text.sql).tokenize_with_location_into_buf(&mut tokens).err();
    if let Some((error, start)) = find_swallowed_line(&tokens) {
        return vec![Statement { start, kind: Kind::Wrong(text.error_at(error, start), None) }];
    }
    let of_flink = sets_flink_dialect(&tokens);
    if of_flink {
        unquote_backtick_names(&mut tokens);
    }
    tokens.retain(significant_tokens());
    decode_unicode_texts(&mut tokens);
    decode_unicode_names(&mut tokens);
    let statements = parse_tokens(text, tokens.clone(), unreadable.as_ref(), of_flink, upstream);
    if of_flink && !rules.has(Old::PartialFlinkDialect) && capitals::quote_clashing_names(&statements, &mut tokens) {
        return parse_tokens(text, tokens, unreadable.as_ref(), of_flink, upstream);
    }
    statements
}

/// The error for the first comment that goes on in what an editor shows as the next line, and its place.
pub(crate) fn find_swallowed_line(tokens: &[TokenWithSpan]) -> Option<(Error, Location)> {
    let comment = tokens.iter().find(|token| match &token.token {
        Token::Whitespace(Whitespace::SingleLineComment { comment, .. }) => comment.trim_end().contains('\r'),
        _ => false,
    })?;
    let error = Error::invalid("a carriage return alone does not end a comment").help("end the lines with LF or CRLF");
    Some((error, comment.span.start))
}

/// Parses the significant `tokens` of `text`. `unreadable` is the error that has ended them early.
fn parse_tokens(
    text: Text,
    tokens: Vec<TokenWithSpan>,
    unreadable: Option<&TokenizerError>,
    of_flink: bool,
    upstream: &mut UpstreamNames,
) -> Vec<Statement> {
    let mut tokens = tokens.into_iter().peekable();
    let mut statements = Vec::new();
    let mut open_set: Option<Location> = None;
    let mut namespaces = Namespaces::new(of_flink);
    let mut hints = OptionHints::default();
    while tokens.peek().is_some() {
        let mut statement: Vec<_> = tokens.by_ref().take_while(|t| t.token != Token::SemiColon).collect();
        let Some(first) = statement.first() else { continue };
        let start = first.span.start;
        if is_words(&statement, &["BEGIN", "STATEMENT", "SET"]) && statement.len() == 3 {
            open_set = Some(start);
            continue;
        }
        if is_words(&statement, &["EXECUTE", "STATEMENT", "SET", "BEGIN"]) {
            open_set = Some(start);
            statement.drain(..4);
        }
        if open_set.is_some() && statement.len() == 1 && is_words(&statement, &["END"]) {
            open_set = None;
            continue;
        }
        if statement.is_empty() {
            continue;
        }
        if let Err(error) = check_limits(text, &statement) {
            statements.push(Statement { start, kind: Kind::Wrong(error, declared_name(&statement)) });
            continue;
        }
        if of_flink && INFORMATIONAL.iter().any(|words| is_words(&statement, words)) {
            let note = format!(
                "{} shows nothing in a pipeline: `highwater show tables FILE` and `highwater sql FILE` do",
                statement[0].token
            );
            statements.push(Statement { start, kind: Kind::Ignored(note) });
            continue;
        }
        if let Some(outcome) = namespaces.read(text, &statement) {
            statements.extend(outcome.err().map(|error| Statement { start, kind: Kind::Wrong(error, None) }));
            continue;
        }
        upstream.resolve(&mut statement, |qualifier| {
            let is_mirror = |known: &Statement| matches!(&known.kind, Kind::CreateMirror(mirror) if normal(&mirror.name) == qualifier);
            namespaces.is_database(qualifier) || statements.iter().any(is_mirror)
        });
        if let Err(error) = namespaces.resolve(text, &mut statement, &mut statements) {
            statements.push(Statement { start, kind: Kind::Wrong(error, declared_name(&statement)) });
            continue;
        }
        let is_declared = |name: &str| {
            statements.iter().any(|known: &Statement| known.kind.declared_name().is_some_and(|known| known == name))
        };
        if let Some(note) = namespaces.read_drop(&statement, is_declared) {
            statements.extend(note.map(|note| Statement { start, kind: Kind::Ignored(note) }));
            continue;
        }
        if of_flink && !is_declared(&catalog_key("current_database")) {
            namespaces.replace_current_database(&mut statement);
        }
        if alter_table::changes_options(&statement) {
            // earlier copies keep the old options
            like::resolve(text, &mut statements);
            let error = alter_table::apply(text, &statement, &mut statements).err();
            statements.extend(error.map(|error| Statement { start, kind: Kind::Wrong(error, None) }));
            continue;
        }
        for table in hints.extract(&mut statement) {
            let declared = declared_name(&table);
            let wrong = |error| Statement { start, kind: Kind::Wrong(error, declared) };
            statements.push(parse_statement(text, table).unwrap_or_else(wrong));
        }
        let declared = declared_name(&statement);
        // tokenizing stopped in the last statement
        let cut = unreadable.filter(|_| tokens.peek().is_none());
        let parsed = match cut {
            Some(error) => Err(text.tokenizer_error(error)),
            None => remove_collations(text, statement).and_then(|tokens| parse_statement(text, tokens)),
        };
        let parsed = parsed.and_then(|parsed| replace_view::check(text, &parsed, &statements).map(|()| parsed));
        let mut statement = parsed.unwrap_or_else(|error| Statement { start, kind: Kind::Wrong(error, declared) });
        namespaces.lakes.annotate(&mut statement.kind);
        upstream.add_aliases(&mut statement.kind);
        let insert = filled(&mut statement);
        statements.push(statement);
        statements.extend(insert);
    }
    like::resolve(text, &mut statements);
    lakes::complete_options(&mut statements);
    let wrong = |error, start| Statement { start, kind: Kind::Wrong(error, None) };
    match (unreadable, open_set) {
        (Some(error), _) if !statements.iter().any(|statement| matches!(statement.kind, Kind::Wrong(..))) => {
            let at = error.location;
            statements.push(wrong(text.tokenizer_error(error), at));
        }
        (None, Some(start)) => {
            let error = Error::invalid("this statement set is not closed").help("add END; after its last INSERT");
            statements.push(wrong(text.error_at(error, start), start));
        }
        _ => {}
    }
    statements
}

/// The first words of statements that only show something, or choose functions. Scripts for Flink have them between others.
const INFORMATIONAL: [&[&str]; 7] = [
    &["SHOW"],
    &["DESCRIBE"],
    &["DESC"],
    &["ANALYZE", "TABLE"],
    &["LOAD", "MODULE"],
    &["UNLOAD", "MODULE"],
    &["USE", "MODULES"],
];

/// The INSERT in `CREATE TABLE … AS SELECT …`.
fn filled(statement: &mut Statement) -> Option<Statement> {
    let Kind::CreateTable(table) = &mut statement.kind else { return None };
    let insert = Insert {
        start: statement.start,
        table: Some(table.name.clone()),
        partition: Vec::new(),
        columns: Vec::new(),
        query: table.query.clone()?,
        ending: std::mem::take(&mut table.ending),
    };
    Some(Statement { start: statement.start, kind: Kind::Insert(insert) })
}

/// Removes the INSERT of each `CREATE TABLE … AS SELECT …` that is not the last statement.
pub(crate) fn remove_earlier_fills(statements: &mut Vec<Statement>) {
    let has_query =
        |statement: &&Statement| matches!(&statement.kind, Kind::CreateTable(table) if table.query.is_some());
    let mut starts = Vec::from_iter(statements.iter().filter(has_query).map(|statement| statement.start));
    starts.pop_if(|start| statements.last().is_some_and(|last| last.start == *start));
    statements.retain(|statement| !(matches!(statement.kind, Kind::Insert(_)) && starts.contains(&statement.start)));
}

/// A filter for tokens that matter: no white space, and no comments except hints.
pub(crate) fn significant_tokens() -> impl FnMut(&TokenWithSpan) -> bool {
    let mut select = false;
    move |token| match &token.token {
        Token::Whitespace(Whitespace::MultiLineComment(text)) => {
            text.starts_with('+') && (select || name_of_hint(text).is_some())
        }
        Token::Whitespace(_) | Token::EOF => false,
        other => {
            select = matches!(other, Token::Word(word) if word.keyword == Keyword::SELECT);
            true
        }
    }
}

/// The name of a hint: `OPTIONS` in the comment `+ OPTIONS('a' = 'b')`. None if it does not look like one.
fn name_of_hint(text: &str) -> Option<&str> {
    let (name, _) = text.strip_prefix('+')?.split_once('(')?;
    let name = name.trim();
    let word = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    word.then_some(name)
}

/// Refuses hints that do not follow SELECT. Those with the options of a table have been taken out before.
fn refuse_hints(text: Text, tokens: &[TokenWithSpan]) -> Result<()> {
    let select = |token: &TokenWithSpan| matches!(&token.token, Token::Word(word) if word.keyword == Keyword::SELECT);
    for (place, token) in tokens.iter().enumerate() {
        let Token::Whitespace(Whitespace::MultiLineComment(comment)) = &token.token else { continue };
        let before = tokens[..place].iter().rev().find(|token| !matches!(token.token, Token::Whitespace(_)));
        if before.is_some_and(select) {
            continue;
        }
        let name = name_of_hint(comment).unwrap_or_default();
        let error = Error::invalid(format!("the hint {name} has no meaning here"));
        let help = match name.eq_ignore_ascii_case("OPTIONS") {
            true => "it follows the name of a table: FROM orders /*+ OPTIONS('key' = 'value') */",
            false => "hints follow the word SELECT: SELECT /*+ STATE_TTL('table' = '1 day') */ …",
        };
        return Err(text.error_over(error.help(help), token.span));
    }
    Ok(())
}

/// The name that a statement declares, as in [`Kind::declared_name`], found from its first words alone.
fn declared_name(tokens: &[TokenWithSpan]) -> Option<String> {
    let mut words = tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut next =
        || words.next().and_then(|token| if let Token::Word(word) = &token.token { Some(word) } else { None });
    if next()?.keyword != Keyword::CREATE {
        return None;
    }
    let skipped = [
        Keyword::OR,
        Keyword::REPLACE,
        Keyword::TEMPORARY,
        Keyword::TEMP,
        Keyword::SYSTEM,
        Keyword::AGGREGATE,
        Keyword::FUNCTION,
        Keyword::MATERIALIZED,
        Keyword::TABLE,
        Keyword::VIEW,
        Keyword::IF,
        Keyword::NOT,
        Keyword::EXISTS,
    ];
    let mut function = false;
    let name = std::iter::from_fn(next).find(|word| {
        function |= word.keyword == Keyword::FUNCTION;
        !skipped.contains(&word.keyword)
    })?;
    let name = normal(&Ident { value: name.value.clone(), quote_style: name.quote_style, span: Span::empty() });
    Some(if function { catalog_key(&name) } else { name })
}

/// Parses the statement `sql`, which stands for a part of `text`. All its errors point to `span`.
pub(crate) fn parse_generated(text: Text, sql: &str, span: Span) -> Result<Statement> {
    let tokens =
        Tokenizer::new(&DIALECT, sql).tokenize().map_err(|error| Error::internal(format!("{sql}: {error}")))?;
    parse_statement(
        text,
        tokens.into_iter().map(|token| TokenWithSpan { token, span }).filter(significant_tokens()).collect(),
    )
}

fn parse_statement(text: Text, tokens: Vec<TokenWithSpan>) -> Result<Statement> {
    let with_bare_rows = || read_statement(text, bare_values::with_parentheses(&tokens)?).ok();
    read_statement(text, tokens.clone()).or_else(|error| with_bare_rows().ok_or(error)).map_err(|error| {
        let place = error.excerpt().map(|place| Location::new(place.line as u64, place.column as u64));
        // an unknown first word has advice already, but a similar keyword is better
        let first = place == Some(tokens[0].span.start);
        match place.filter(|_| first || error.advice().is_none()).and_then(|at| advice(&tokens, at)) {
            Some(advice) => error.help(advice),
            None => error,
        }
    })
}

/// Flink's options of EXPLAIN, which are ignored: the plan always has all details.
const DETAILS: [&str; 4] = ["ESTIMATED_COST", "CHANGELOG_MODE", "JSON_EXECUTION_PLAN", "PLAN_ADVICE"];

fn read_statement(text: Text, mut tokens: Vec<TokenWithSpan>) -> Result<Statement> {
    let start = tokens[0].span.start;
    let end = tokens[tokens.len() - 1].span.end;
    refuse_hints(text, &tokens)?;
    let explain = is_words(&tokens, &["EXPLAIN"]);
    if explain {
        let skipped = if is_words(&tokens[1..], &["PLAN", "FOR"]) { 3 } else { 1 };
        tokens.drain(..skipped);
        let detail = |token: &TokenWithSpan| {
            token.token == Token::Comma || DETAILS.iter().any(|word| is_words(std::slice::from_ref(token), &[*word]))
        };
        let details = tokens.iter().take_while(|token| detail(token)).count();
        tokens.drain(..details);
        if tokens.is_empty() {
            return Err(text.error_at(Error::invalid("EXPLAIN needs an INSERT or a SELECT after it"), start));
        }
    }
    let ending = take_trailing_clauses(text, &mut tokens)?;
    if is_words(&tokens, &["CREATE"])
        && tokens.iter().take(3).any(|token| is_words(std::slice::from_ref(token), &["TABLE"]))
    {
        rewrite_row_types(&mut tokens);
        unmark_column_called_table(&mut tokens);
    }
    let mut parser = parser().with_tokens_with_locations(rewrite(tokens));
    let kind = parse_kind(text, &mut parser, start, ending).map_err(|failure| failure.into_error(text, end))?;
    let kind = match (explain, kind) {
        (false, kind) => kind,
        (true, Kind::Insert(insert)) => Kind::Explain(insert),
        (true, _) => return Err(text.error_at(Error::invalid("EXPLAIN takes an INSERT or a SELECT"), start)),
    };
    let rest = parser.peek_token();
    match rest.token {
        Token::EOF => Ok(Statement { start, kind }),
        other => Err(text.error_at(
            Error::invalid(format!("expected the end of the statement, found {other}")).with_cause(Cause::Syntax),
            rest.span.start,
        )),
    }
}

fn parse_kind(text: Text, parser: &mut Parser, start: Location, ending: TrailingClauses) -> Result<Kind, Failure> {
    if parser.parse_keyword(Keyword::CREATE) {
        return parse_create(text, parser, ending);
    }
    if parser.parse_keyword(Keyword::SET) {
        refuse_trailing_clauses(text, &ending, "SET")?;
        return parse_set(text, parser);
    }
    if parser.parse_keyword(Keyword::INSERT) {
        let table = parse_target(text, parser)?;
        let partition = parse_partition(parser)?;
        let columns = parse_column_names(parser)?;
        let query = parse_query(parser)?;
        return Ok(Kind::Insert(Insert { start, table: Some(table), partition, columns, query, ending }));
    }
    let first = parser.peek_token();
    if parse_word(parser, "ADD") && parse_word(parser, "JAR") {
        parser.parse_literal_string()?;
        return Ok(Kind::Ignored("ADD JAR is not needed: connectors and formats are built in".to_owned()));
    }
    match &first.token {
        Token::Word(Word { keyword: Keyword::SELECT | Keyword::WITH | Keyword::VALUES, .. }) | Token::LParen => {
            let query = parse_query(parser)?;
            Ok(Kind::Insert(Insert { start, table: None, partition: Vec::new(), columns: Vec::new(), query, ending }))
        }
        other => {
            let error = Error::invalid(format!("a statement cannot start with {other}")).help(instead_of(other));
            Err(Failure::Located(text.error_at(error, first.span.start)))
        }
    }
}

/// Parses what follows CREATE.
fn parse_create(text: Text, parser: &mut Parser, mut ending: TrailingClauses) -> Result<Kind, Failure> {
    let or_replace = parser.parse_keywords(&[Keyword::OR, Keyword::REPLACE]);
    let _ = parser.parse_keyword(Keyword::TEMPORARY) || parser.parse_keyword(Keyword::TEMP);
    let replaceable = [Keyword::VIEW, Keyword::MATERIALIZED, Keyword::FUNCTION];
    if or_replace && !replaceable.into_iter().any(|kind| parser.peek_keyword(kind)) {
        let found = parser.peek_token();
        let error = Error::unsupported(format!("CREATE OR REPLACE {found} is not supported"));
        return Err(Failure::Located(
            text.error_at(error.help("leave OR REPLACE out: only views can be replaced"), found.span.start),
        ));
    }
    if parser.parse_keyword(Keyword::TABLE) {
        let table = parse_create_table(text, parser)?;
        if table.query.is_none() {
            refuse_trailing_clauses(text, &ending, "CREATE TABLE")?;
        }
        return Ok(Kind::CreateTable(Box::new(CreateTable { ending, ..table })));
    }
    if parse_word(parser, "MIRROR") {
        refuse_trailing_clauses(text, &ending, "CREATE MIRROR")?;
        return Ok(Kind::CreateMirror(Box::new(parse_create_mirror(text, parser)?)));
    }
    let materialized = parser.parse_keyword(Keyword::MATERIALIZED);
    let is_view = materialized || parser.parse_keyword(Keyword::VIEW);
    let emit_changes = is_view && ending.emit.take_if(|(clause, _)| *clause == EmitClause::Changes).is_some();
    if materialized {
        refuse_trailing_clauses(text, &ending, "CREATE MATERIALIZED VIEW")?;
        let found = parser.peek_token();
        if matches!(&found.token, Token::Word(word) if word.keyword == Keyword::TABLE) {
            let error = Error::unsupported("CREATE MATERIALIZED TABLE is not supported");
            let help = "use CREATE MATERIALIZED VIEW: it is always up to date, so it has no FRESHNESS";
            return Err(Failure::Located(text.error_at(error.help(help), found.span.start)));
        }
        parser.expect_keyword_is(Keyword::VIEW)?;
    }
    if is_view {
        refuse_trailing_clauses(text, &ending, "CREATE VIEW")?;
        let if_not_exists = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
        let name = parse_name(text, parser)?;
        let columns = parse_column_names(parser)?;
        skip_comment(parser)?;
        parser.expect_keyword_is(Keyword::AS)?;
        let query = parse_query(parser)?;
        return Ok(Kind::CreateView(CreateView {
            name,
            materialized,
            columns,
            query,
            if_not_exists,
            or_replace,
            emit_changes,
        }));
    }
    let _ = parse_word(parser, "SYSTEM");
    let aggregate = parser.parse_keyword(Keyword::AGGREGATE);
    if parser.parse_keyword(Keyword::FUNCTION) {
        refuse_trailing_clauses(text, &ending, "CREATE FUNCTION")?;
        return Ok(Kind::CreateFunction(Box::new(parse_create_function(text, parser, aggregate)?)));
    }
    let found = parser.peek_token();
    let error = Error::unsupported(format!("CREATE {found} is not supported"))
        .help("the supported forms are CREATE TABLE, CREATE VIEW, CREATE MATERIALIZED VIEW, CREATE FUNCTION, CREATE CATALOG and CREATE MIRROR");
    Err(Failure::Located(text.error_at(error, found.span.start)))
}

/// Parses what follows SET.
fn parse_set(text: Text, parser: &mut Parser) -> Result<Kind, Failure> {
    let at = parser.peek_token().span.start;
    let key = parse_dotted(parser)?;
    let name = Span::new(at, parser.get_current_token().span.end);
    if !parser.consume_token(&Token::Eq) {
        parser.expect_keyword_is(Keyword::TO)?;
    }
    let value = parse_setting_value(text, parser, name)?;
    configuration::setting(key, value).map_err(Failure::Located)
}

/// Parses what follows INSERT, up to the name of the table.
fn parse_target(text: Text, parser: &mut Parser) -> Result<Ident, Failure> {
    let unsupported = |parser: &Parser, what: &str, help: &str| {
        let error = Error::unsupported(format!("{what} is not supported")).help(help);
        Err(Failure::Located(text.error_at(error, parser.get_current_token().span.start)))
    };
    if parser.parse_keyword(Keyword::OVERWRITE) {
        let help = "write INSERT INTO; connector 'file' replaces its files with 'sink.overwrite' = 'true', and 'delta' and 'iceberg' append, or replace rows by their PRIMARY KEY";
        return unsupported(parser, "INSERT OVERWRITE", help);
    }
    parser.expect_keyword_is(Keyword::INTO)?;
    let _ = parser.parse_keyword(Keyword::TABLE);
    parse_name(text, parser)
}

/// Parses `PARTITION (column = constant, …)`, if it comes next.
fn parse_partition(parser: &mut Parser) -> Result<Vec<(Ident, Expr)>, Failure> {
    if !parser.parse_keyword(Keyword::PARTITION) {
        return Ok(Vec::new());
    }
    parser.expect_token(&Token::LParen)?;
    let constants = parser.parse_comma_separated(|parser| {
        let column = parser.parse_identifier()?;
        parser.expect_token(&Token::Eq)?;
        Ok((column, parser.parse_expr()?))
    })?;
    parser.expect_token(&Token::RParen)?;
    Ok(constants)
}

/// Advice for a statement that starts with `token`, which starts none.
fn instead_of(token: &Token) -> &'static str {
    let Token::Word(word) = token else { return STATEMENTS };
    match word.keyword {
        Keyword::UPDATE | Keyword::DELETE | Keyword::MERGE | Keyword::TRUNCATE => {
            "written rows cannot be changed; an INSERT into a table with a PRIMARY KEY upserts the newest row of each key"
        }
        Keyword::DROP | Keyword::ALTER => {
            "change or remove the CREATE statement instead; ALTER TABLE can only SET and RESET options"
        }
        Keyword::SHOW | Keyword::DESCRIBE | Keyword::DESC => {
            "`highwater show tables FILE` shows tables, and so does the shell `highwater sql FILE`"
        }
        _ => STATEMENTS,
    }
}

const STATEMENTS: &str =
    "the statements are CREATE TABLE, CREATE VIEW, CREATE FUNCTION, INSERT INTO, SELECT, EXPLAIN and SET";

/// Keywords that are suggested for misspelt words.
const WORDS: [&str; 25] = [
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP",
    "HAVING",
    "INSERT",
    "INTO",
    "CREATE",
    "TABLE",
    "VIEW",
    "MATERIALIZED",
    "WITH",
    "WATERMARK",
    "PRIMARY",
    "INTERVAL",
    "UNION",
    "DISTINCT",
    "VALUES",
    "JOIN",
    "EMIT",
    "FINAL",
    "CHANGES",
    "LATE",
    "ALLOWED",
    "EXPLAIN",
];

/// Advice for a parser's error at `at`: a word nearby may be misspelt, or a semicolon may be missing before it.
fn advice(tokens: &[TokenWithSpan], at: Location) -> Option<String> {
    let here = tokens.iter().position(|token| token.span.start >= at).unwrap_or(tokens.len());
    let near = |token: &TokenWithSpan| match &token.token {
        Token::Word(found) if found.quote_style.is_none() && found.keyword == Keyword::NoKeyword => {
            let keyword = nearest(&found.value, WORDS).filter(|keyword| !keyword.eq_ignore_ascii_case(&found.value))?;
            Some(format!("did you mean {keyword} instead of {}?", found.value))
        }
        _ => None,
    };
    let around = [here.checked_sub(1), Some(here), here.checked_sub(2), Some(here + 1)];
    let suggestion = around.into_iter().flatten().filter_map(|index| tokens.get(index)).find_map(near);
    let starts = |token: &TokenWithSpan| {
        let Token::Word(word) = &token.token else { return false };
        matches!(word.keyword, Keyword::SELECT | Keyword::INSERT | Keyword::CREATE | Keyword::SET | Keyword::EXPLAIN)
    };
    let semicolon = || {
        let new_line = here > 0 && tokens.get(here)?.span.start.line > tokens[here - 1].span.start.line;
        (new_line && starts(&tokens[here])).then(|| "end the statement before it with ;".to_owned())
    };
    suggestion.or_else(semicolon)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::written::loose_name;
    use sqlparser::keywords::ALL_KEYWORDS;

    fn keywords() -> impl Iterator<Item = String> {
        // END-EXEC is not one word
        ALL_KEYWORDS.iter().filter(|word| !word.contains('-')).map(|word| word.to_lowercase())
    }

    fn parse_one(sql: &str) -> Kind {
        parse(Text { name: "test", sql }).remove(0).kind
    }

    #[test]
    fn every_keyword_can_be_declared_as_a_field() {
        for word in keywords() {
            // inference and CREATE TABLE AS write names in this way
            let written = loose_name(&word);
            let row = format!("ROW<{word} INT, a ROW(b INT, {word} INT), c ROW<d INT, {written} ARRAY<INT>>>");
            let sql = format!("CREATE TABLE t (r {row}, {written} INT) WITH ('connector' = 'print')");
            let Kind::CreateTable(table) = parse_one(&sql) else { panic!("{sql} is refused") };
            let fields = &table.columns[0].declared.parts;
            for field in [&fields[0], &fields[1].parts[1], &fields[2].parts[1], &table.columns[1].declared] {
                assert_eq!(field.name, word, "{sql}");
            }
        }
    }

    #[test]
    fn every_keyword_can_be_read_as_a_field() {
        for word in keywords() {
            let sql = format!("SELECT r.{word} - 1, r.{word}[1], r.{word}.a FROM t JOIN u ON t.r.{word} < 3");
            let Kind::Insert(insert) = parse_one(&sql) else { panic!("{sql} is refused") };
            assert_eq!(insert.query.to_string(), sql);
        }
    }
}
