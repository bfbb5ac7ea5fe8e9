//! SQL: text to [`Plan`].
//!
//! The path of a query, from top to bottom:
//!
//! ```text
//! text::statements   cuts the text into statements and parses them           ─▶ Statement
//! session            takes one statement after the other: tables, views and
//!                    functions go to the catalog, each INSERT is a query
//! queries            syntax_passes rewrite it for DataFusion's planner, which
//!                    looks names up in names::catalog; plan_passes rewrite
//!                    and optimise the result                                 ─▶ LogicalPlan
//! planner            lowers the logical plans of all queries                 ─▶ Plan
//! join_order         reorders their joins, after which they are lowered again
//! ```
//!
//! The folders are stages: `text`, `names`, `queries`, `planner`, `join_order`, `session`, and `describe` with descriptions for people and tools. Each
//! imports only from those before it, which `tests/suite/tidy.rs` checks. The files beside them are further entry points:
//! [`relations`](mod@relations) and [`fragment`] for definitions that are not SQL text, [`scenario`] for tests, `view_query` for queries of
//! a running pipeline, `select` for one over tables that end.
//!
//! Planning is a function of the text, the overrides, the stored [`Choices`] and the connectors' answers: every process does it for itself and comes to the same
//! plan. Every error has its location in the text, as `file:line:column`.

mod describe;
pub mod fragment;
pub mod graph;
mod join_order;
mod names;
mod planner;
mod queries;
pub mod relations;
pub mod scenario;
mod select;
mod session;
mod text;
mod view_query;

pub use describe::console::{
    Limit, Request, fills_table, materialized, request, resolve_subject, statement_end, view_name,
};
pub use describe::essence::{essence, with_includes};
pub use describe::files::{Outline, files_of};
pub use describe::flink::other_in_flink;
pub use describe::functions::{FunctionInfo, FunctionKind, declared_functions, functions};
pub use describe::inferred::{avro_columns, json_columns, schema_columns};
pub use describe::tables::{ColumnInfo, Relation, RelationKind, relations};
pub use highwater_plan::views::ViewQuery;
pub use names::tables::table_of_source;
pub use select::{declared_columns, plan_select, with_prelude};
pub use session::functions::{CompiledFunctions, compile_functions};
pub use session::views::all_rows;
pub use text::namespace::upstream::table_qualifiers;
pub use text::place::Text;
#[doc(hidden)]
pub use text::place::origin_line;
pub use text::settings::{SETTINGS, is_named, names_pipeline};
pub use text::written::written_name;
pub use view_query::{VIEW_PLANNER, plan_view_query};

use arrow::datatypes::{DataType, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::ExprSchemable;
use highwater_core::error::{Error, Result};
use highwater_plan::Connectors;
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Choices, Plan, type_name};
use names::values::compile;
use session::mirror_dependents::Dependents;
use session::schema_inference::{SharedSamples, plan_with_samples};
use session::steps::nothing_written;
use session::upstream_views::{upstream_names, with_view_reads};
use session::{Session, mirrors};
use sqlparser::ast::Spanned;
use sqlparser::tokenizer::{Location, Span, Token};
use std::collections::BTreeMap;
use text::{Kind, include, nesting, statements};

/// The plans of an SQL text.
pub struct Script {
    /// One pipeline of all its INSERTs and materialized views. None if it has none.
    pub plan: Option<Plan>,
    /// For each EXPLAIN, in order: the plan of its statement alone.
    pub explains: Vec<Plan>,
}

/// The pipeline that `text` describes.
///
/// `overrides` are settings that win over SET, as `--set key=value` gives them.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for all independent problems, each with its place and advice;
/// and any error that a connector returns.
pub fn plan(text: Text, overrides: &[(String, String)], connectors: &dyn Connectors) -> Result<Plan> {
    plan_with(text, overrides, &Choices::default(), connectors)
}

/// As [`plan`], with the rules in the `choices` of an earlier plan.
///
/// # Errors
/// As [`plan`].
pub fn plan_with(
    text: Text,
    overrides: &[(String, String)],
    choices: &Choices,
    connectors: &dyn Connectors,
) -> Result<Plan> {
    let script = nesting::with_stack(|| planned(text, Scope::Definition, overrides, choices, connectors))?;
    script.plan.ok_or_else(|| nothing_written(text))
}

/// As [`plan`], for the input of a shell: a `CREATE TABLE … AS` before the last statement only declares its table.
///
/// # Errors
/// As [`plan`].
pub fn plan_last_statement(text: Text, overrides: &[(String, String)], connectors: &dyn Connectors) -> Result<Plan> {
    plan_shell_input(text, overrides, false, connectors)
}

/// As [`plan_last_statement`]. If the shell `prints_json`, a SELECT gives the untyped fields of inferred tables as JSON values.
///
/// # Errors
/// As [`plan`].
pub fn plan_shell_input(
    text: Text,
    overrides: &[(String, String)],
    prints_json: bool,
    connectors: &dyn Connectors,
) -> Result<Plan> {
    let scope = Scope::LastStatement { prints_json };
    let script = nesting::with_stack(|| planned(text, scope, overrides, &Choices::default(), connectors))?;
    script.plan.ok_or_else(|| nothing_written(text))
}

/// The valid settings of `text` with `overrides`. Unlike [`plan`], this needs no external system.
///
/// # Errors
/// If an included file cannot be read.
pub fn settings_of(
    text: Text,
    overrides: &[(String, String)],
    connectors: &dyn Connectors,
) -> Result<highwater_plan::Settings> {
    nesting::with_stack(|| {
        let sql = include::expanded(text, connectors.folder())?;
        let text = Text { sql: &sql, ..text };
        let statements = statements::parse(text);
        let mut session = Session::new(text, &statements, connectors);
        session.set(&statements, overrides);
        Ok(session.settings)
    })
}

/// True if a table of `text` gets its columns from its data.
pub fn has_inferred_tables(text: Text, connectors: &dyn Connectors) -> bool {
    let is_inferred = |kind: &Kind| match kind {
        Kind::CreateTable(table) => table.query.is_none() && table.lacks_physical_columns(),
        Kind::CreateMirror(mirror) => mirrors::is_of_topics(&mirror.from),
        _ => false,
    };
    nesting::with_stack(|| {
        include::expanded(text, connectors.folder()).map(|sql| {
            statements::parse(Text { sql: &sql, ..text }).iter().any(|statement| is_inferred(&statement.kind))
        })
    })
    .unwrap_or(false)
}

/// Plans the pipeline that `text` describes, if it has one, and each of its EXPLAINs.
///
/// # Errors
/// As [`plan`], but a text without an INSERT is no error.
pub fn script(text: Text, overrides: &[(String, String)], connectors: &dyn Connectors) -> Result<Script> {
    nesting::with_stack(|| planned(text, Scope::Definition, overrides, &Choices::default(), connectors))
}

/// The part of a text whose `CREATE TABLE … AS` statements write their tables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Definition,
    LastStatement { prints_json: bool },
}

fn planned(
    text: Text,
    scope: Scope,
    overrides: &[(String, String)],
    choices: &Choices,
    connectors: &dyn Connectors,
) -> Result<Script> {
    let (mut script, warning) = plan_with_samples(&choices.columns, &|samples| {
        plan_statements(text, scope, overrides, choices, connectors, samples)
    })?;
    if let Some(plan) = &mut script.plan {
        plan.choices.has_new_columns |=
            plan.choices.columns != choices.columns || plan.choices.known_tables != choices.known_tables;
        plan.warnings.extend(warning);
    }
    Ok(script)
}

fn plan_statements(
    text: Text,
    scope: Scope,
    overrides: &[(String, String)],
    choices: &Choices,
    connectors: &dyn Connectors,
    samples: &SharedSamples,
) -> Result<Script> {
    let sql = include::expanded(text, connectors.folder())?;
    let text = Text { sql: &sql, ..text };
    let mut upstream = upstream_names(connectors);
    let mut statements = statements::parse_reader(text, Default::default(), &mut upstream);
    if scope != Scope::Definition {
        statements::remove_earlier_fills(&mut statements);
    }
    let mode = mirror_mode(text, &statements, overrides, choices, connectors);
    let (statements, expanded) = mirrors::expand(text, statements, mode, choices, connectors);
    let mut session = Session::new(text, &statements, connectors);
    let mut dependents = Dependents::new(text, mode, &expanded, choices);
    session.mirrors = expanded;
    session.choices.clone_from(choices);
    session.choices.columns.clear();
    session.prints_json = scope == Scope::LastStatement { prints_json: true };
    session.samples.clone_from(samples);
    let mut wrong = session.set(&statements, overrides);
    let statements = session.prepare_old_rules(statements, mode, connectors);
    session.declare_upstream_views(&upstream, connectors);
    session.find_clock_views(&statements);
    let mut inserts = Vec::new();
    let mut explains = Vec::new();
    // Number of the next SELECT without an INSERT: each prints to a table of its own.
    let mut printed = 0;
    for statement in statements {
        let start = statement.start;
        let dependent = dependents.note(&statement.kind, &session);
        // The sink of a query that is set aside stays declared.
        let is_declared_anyway = dependents.has_worked() && matches!(statement.kind, Kind::CreateTable(_));
        if session.reads_broken(&statement.kind) && !is_declared_anyway {
            // the error in its input is reported already
            session::offline::note_skipped(&statement.kind, connectors);
            wrong.extend(dependents.on_broken_input(&dependent, &mut session.mirrors));
            session.broken.extend(statement.kind.declared_name());
            wrong.extend(match statement.kind {
                Kind::Wrong(error, _) => Some(error),
                _ => None,
            });
            continue;
        }
        session.catalog.set_rules(session.rules_of(&statement.kind, printed));
        session.choose_meaning_of_clock(&statement.kind);
        session.check_lookup_hints(&statement.kind);
        session.warn_of_joined_documents(&statement.kind, start);
        let declared_name = statement.kind.declared_name();
        let outcome = match statement.kind {
            Kind::Set { .. } | Kind::CreateMirror(_) => Ok(()),
            Kind::Ignored(note) => {
                session.notes.push(note);
                Ok(())
            }
            Kind::CreateTable(mut table) => {
                let found = session.infer_columns(&mut table, connectors);
                found.and_then(|()| session.create_table(*table, connectors))
            }
            Kind::CreateView(view) => {
                let served = session
                    .create_view_for_all_rules(view, start)
                    .and_then(|served| session.serving_query(served, start));
                served.map(|query| inserts.extend(query))
            }
            Kind::CreateFunction(function) => session.create_function(*function, connectors),
            Kind::Insert(insert) => session.insert(insert, printed).map(|query| {
                printed += usize::from(query.printed);
                inserts.push(query);
            }),
            Kind::Explain(insert) => session
                .insert(insert, 0)
                .and_then(|query| session.steps(&[query], connectors))
                .map(|plan| explains.push(plan)),
            Kind::Wrong(error, _) => Err(error),
        };
        if let Err(error) = outcome {
            wrong.extend(dependents.on_error(&dependent, error, &mut session.mirrors));
            // a name that is declared twice keeps its first definition
            session.broken.extend(declared_name.filter(|name| !session.is_declared(name)));
        }
    }
    let mut plan = None;
    if !inserts.is_empty() {
        let planned = dependents.plan_steps(inserts, &mut session, connectors);
        plan = planned.map_err(|error| wrong.push(error)).ok().map(with_view_planner);
    }
    let plan = plan.map(|plan| with_view_reads(plan, &upstream, connectors));
    let plan = plan.map(|plan| dependents.record_in(session.mirrors.add_to(plan)));
    match Error::join(wrong) {
        Some(error) => Err(error),
        None => Ok(Script { plan, explains }),
    }
}

/// The way in which the mirrors among `statements` are expanded.
fn mirror_mode(
    text: Text,
    statements: &[text::Statement],
    overrides: &[(String, String)],
    choices: &Choices,
    connectors: &dyn Connectors,
) -> mirrors::Mode {
    if !statements.iter().any(|statement| matches!(statement.kind, Kind::CreateMirror(_))) {
        return mirrors::Mode::Fixed;
    }
    let mut session = Session::new(text, statements, connectors);
    session.set(statements, overrides);
    match session.settings.checkpoint_store {
        _ if choices.omits_mirrored_tables => mirrors::Mode::WithoutTables,
        Some(_) => mirrors::Mode::Following,
        None => mirrors::Mode::Fixed,
    }
}

/// Compiles the condition `text` over rows of `schema`, whose columns it names. It gives true, false or NULL for each row.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if `text` is no condition, with the place of the error.
pub fn condition(text: Text, schema: &Schema, connectors: &dyn Connectors) -> Result<highwater_plan::expr::Expr> {
    nesting::with_stack(|| compiled(text, schema, connectors))
}

fn compiled(text: Text, schema: &Schema, connectors: &dyn Connectors) -> Result<highwater_plan::expr::Expr> {
    let end = Location::empty();
    let parsed = nesting::parser().try_with_sql(text.sql).and_then(|mut parser| {
        let mut parsed = parser.parse_expr()?;
        parser.expect_token(&Token::EOF)?;
        nesting::level(&mut parsed)?;
        Ok(parsed)
    });
    let parsed = parsed.map_err(|error| text.parser_error(error, end))?;
    let session = Session::with_reads(text, BTreeMap::new(), connectors);
    let row = DFSchema::try_from(schema.clone()).map_err(from_datafusion)?;
    let at = parsed.span().start;
    let value = session.queries().value(&parsed, &row, at)?;
    let data_type = value.get_type(&row).map_err(|error| text.datafusion_error(error, Span::new(at, at)))?;
    match data_type {
        DataType::Boolean => compile::compile(&value, &row, schema),
        other => Err(text
            .error_at(Error::invalid(format!("a condition is true or false, but this is {}", type_name(&other))), at)),
    }
}

/// Lets the views of `plan` be queried in SQL while it runs.
fn with_view_planner(plan: Plan) -> Plan {
    Plan { view_planner: Some(VIEW_PLANNER), ..plan }
}
