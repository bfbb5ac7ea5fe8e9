//! Parsing, the first stage: SQL text to syntax trees of statements.
//!
//! Names are not resolved yet, and this stage does not use DataFusion.

mod alter_table;
mod bare_values;
pub(super) mod calls;
pub(super) mod configuration;
pub(super) mod create_function;
pub(super) mod create_table;
pub(super) mod dialect;
pub(super) mod include;
pub(super) mod json_syntax;
pub(super) mod namespace;
pub(super) mod nesting;
pub(super) mod opaque;
mod option_hints;
pub(super) mod parts;
pub(super) mod place;
pub(super) mod reads;
pub(super) mod settings;
pub(super) mod statements;
pub(super) mod tokens;
pub(super) mod trailing_clauses;
pub(super) mod types;
pub(super) mod walk;
pub(super) mod written;

use crate::connector::OptionText;
use crate::error::Error;
use crate::time::Micros;
use create_function::{CreateFunction, catalog_key};
use create_table::CreateTable;
use dialect::normal;
use sqlparser::ast::{Ident, Query};
use sqlparser::tokenizer::Location;

/// A statement and its place.
#[derive(Debug)]
pub(super) struct Statement {
    /// The place of its first word in the text.
    pub start: Location,
    /// The parsed statement.
    pub kind: Kind,
}

/// A parsed statement.
#[derive(Debug)]
pub(super) enum Kind {
    /// `CREATE TABLE`.
    CreateTable(Box<CreateTable>),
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
            Kind::Insert(_) | Kind::Set { .. } | Kind::Ignored(_) | Kind::Explain(_) => None,
        }
    }
}

/// `CREATE [MATERIALIZED] VIEW name [(columns)] AS query`.
#[derive(Debug)]
pub(super) struct CreateView {
    pub name: Ident,
    /// True for a materialized view, which is served.
    pub materialized: bool,
    pub columns: Vec<Ident>,
    pub query: Box<Query>,
    pub if_not_exists: bool,
}

/// `INSERT INTO table [(columns)] query [EMIT …] [ALLOWED LATENESS …] [LATE INTO …]`. A SELECT without INSERT has no table.
#[derive(Debug)]
pub(super) struct Insert {
    pub start: Location,
    pub table: Option<Ident>,
    pub columns: Vec<Ident>,
    pub query: Box<Query>,
    pub ending: TrailingClauses,
}

/// The clauses after a query.
#[derive(Debug, Default)]
pub(super) struct TrailingClauses {
    pub emit: Option<(EmitClause, Location)>,
    /// `ALLOWED LATENESS INTERVAL '1' MINUTE`, in microseconds: how long windows stay open after the watermark has reached their end.
    pub lateness: Option<(Micros, Location)>,
    /// `LATE INTO table`: the table for rows that come too late for their windows.
    pub late: Option<Ident>,
}

/// When a query emits results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EmitClause {
    /// `EMIT FINAL`: once, at the end of the input.
    Final,
    /// `EMIT CHANGES`: whenever results change.
    Changes,
    /// `EMIT ON WINDOW CLOSE`: when their windows close.
    OnWindowClose,
}
