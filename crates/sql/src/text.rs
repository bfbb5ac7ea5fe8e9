//! Parsing, the first stage: SQL text to syntax trees of statements.
//!
//! Names are not resolved yet, and this stage does not use DataFusion.

mod alter_table;
mod bare_values;
pub(crate) mod calls;
mod capitals;
mod collations;
pub(crate) mod configuration;
pub(crate) mod create_catalog;
pub(crate) mod create_function;
pub(crate) mod create_mirror;
pub(crate) mod create_table;
pub(crate) mod dialect;
mod function_body;
pub(crate) mod include;
pub(crate) mod json_syntax;
pub(crate) mod lambdas;
pub(crate) mod limits;
pub(crate) mod namespace;
pub(crate) mod nesting;
pub(crate) mod option_hints;
pub(crate) mod parts;
pub(crate) mod place;
mod printed_syntax;
pub(crate) mod reads;
mod replace_view;
pub(crate) mod settings;
pub(crate) mod statements;
pub(crate) mod tokens;
pub(crate) mod trailing_clauses;
pub(crate) mod types;
pub(crate) mod walk;
pub(crate) mod written;

use create_function::{CreateFunction, catalog_key};
use create_mirror::CreateMirror;
use create_table::CreateTable;
use dialect::normal;
use highwater_connector::OptionText;
use highwater_core::error::Error;
use highwater_core::time::Micros;
use sqlparser::ast::{Expr, Ident, Query};
use sqlparser::tokenizer::Location;

/// A statement and its place.
#[derive(Debug)]
pub(crate) struct Statement {
    /// The place of its first word in the text.
    pub start: Location,
    /// The parsed statement.
    pub kind: Kind,
}

/// A parsed statement.
#[derive(Debug)]
pub(crate) enum Kind {
    /// `CREATE TABLE`.
    CreateTable(Box<CreateTable>),
    /// `CREATE MIRROR`, until it is [expanded](crate::session::mirrors).
    CreateMirror(Box<CreateMirror>),
    /// `CREATE VIEW`.
    CreateView(CreateView),
    /// `CREATE FUNCTION`.
    CreateFunction(Box<CreateFunction>),
    /// `INSERT INTO`, or a SELECT without one.
    Insert(Insert),
    /// `SET 'key' = 'value'`.
    Set { key: String, value: OptionText },
    /// A statement of Flink that has no effect here, with a note for EXPLAIN.
    Ignored(String),
    /// `EXPLAIN` of an INSERT or a SELECT.
    Explain(Insert),
    /// A statement with an error, and the name that it would have declared.
    Wrong(Error, Option<String>),
}

impl Kind {
    /// The name of the table or view that the statement declares. A function's name has `()` after it, as a table may have the same name.
    pub fn declared_name(&self) -> Option<String> {
        match self {
            Kind::CreateTable(table) => Some(normal(&table.name)),
            Kind::CreateView(view) => Some(normal(&view.name)),
            Kind::CreateFunction(function) => Some(catalog_key(&normal(&function.name))),
            Kind::Wrong(_, name) => name.clone(),
            Kind::CreateMirror(_) | Kind::Insert(_) | Kind::Set { .. } | Kind::Ignored(_) | Kind::Explain(_) => None,
        }
    }
}

/// `CREATE [OR REPLACE] [MATERIALIZED] VIEW name [(columns)] AS query [EMIT CHANGES]`.
#[derive(Debug)]
pub(crate) struct CreateView {
    pub name: Ident,
    /// True for a materialized view, which is served.
    pub materialized: bool,
    pub columns: Vec<Ident>,
    pub query: Box<Query>,
    pub if_not_exists: bool,
    /// True if the view takes the place of an earlier one with its name, for the statements that follow.
    pub or_replace: bool,
    pub emit_changes: bool,
}

/// `INSERT INTO table [(columns)] query [EMIT …] [ALLOWED LATENESS …] [LATE INTO …]`. A SELECT without INSERT has no table.
#[derive(Debug)]
pub(crate) struct Insert {
    pub start: Location,
    pub table: Option<Ident>,
    /// `PARTITION (day = '2026-01-01')`: columns that get a constant instead of a column of the query.
    pub partition: Vec<(Ident, Expr)>,
    pub columns: Vec<Ident>,
    pub query: Box<Query>,
    pub ending: TrailingClauses,
}

/// The clauses after a query.
#[derive(Debug, Default)]
pub(crate) struct TrailingClauses {
    pub emit: Option<(EmitClause, Location)>,
    /// `ALLOWED LATENESS INTERVAL '1' MINUTE`, in microseconds: how long windows stay open after the watermark has reached their end.
    pub lateness: Option<(Micros, Location)>,
    /// `LATE INTO table`: the table for rows that come too late for their windows.
    pub late: Option<Ident>,
    /// `ON CONFLICT DO …`.
    pub on_conflict: Option<(OnConflict, Location)>,
}

/// The row that a table gets if several have the same PRIMARY KEY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnConflict {
    /// `DO DEDUPLICATE`: the last to arrive.
    Deduplicate,
    /// `DO NOTHING`: the first to arrive.
    Nothing,
    /// `DO ERROR`: none, the run fails.
    Error,
}

/// When a query emits results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EmitClause {
    /// `EMIT FINAL`: once, at the end of the input.
    Final,
    /// `EMIT CHANGES`: whenever results change.
    Changes,
    /// `EMIT ON WINDOW CLOSE`: when their windows close.
    OnWindowClose,
}
