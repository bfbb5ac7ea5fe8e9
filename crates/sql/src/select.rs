//! A script that ends with a SELECT over tables that end. Its result is that of a [query of views](crate::view_query).

use crate::session::Session;
use crate::session::schema_inference::{SharedSamples, plan_with_samples};
use crate::text::dialect::normal;
use crate::text::place::{Text, origin_line};
use crate::text::written::written_name;
use crate::text::{EmitClause, Kind, Statement, include, nesting, statements};
use arrow::datatypes::SchemaRef;
use highwater_connector::{CONNECTOR, OptionText, memory};
use highwater_core::error::{Cause, Error, Result};
use highwater_plan::Connectors;
use highwater_plan::views::ViewQuery;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name in errors of statements that a program has put before a text.
const PRELUDE_NAME: &str = "<declarations>";

/// `text` after the statements of `prelude`. Errors still have their places in `text`.
///
/// # Errors
/// If a file that `text` includes cannot be read.
pub fn with_prelude(prelude: &str, text: Text) -> Result<String> {
    let own = include::expanded(text, None)?;
    Ok(format!("{}{prelude}\n{}{own}", origin_line(PRELUDE_NAME, 1), origin_line(text.name, 1)))
}

/// Plans the SELECT at the end of `text`, after its declarations. Those of the `tables` that it does not declare are of connector
/// `memory`, which tells their columns. If it reads an unbounded table, its sink gets the rows as they come.
///
/// # Errors
/// As [`plan`](crate::plan), for the first statement that is wrong.
pub fn plan_select(
    text: Text,
    tables: &[String],
    overrides: &[(String, String)],
    connectors: &dyn Connectors,
) -> Result<ViewQuery> {
    nesting::with_stack(|| {
        let own = with_prelude("", text)?;
        let own = Text { sql: &own, ..text };
        let declared: Vec<String> =
            statements::parse(own).iter().filter_map(|statement| statement.kind.declared_name()).collect();
        let declare = |name: &String| format!("CREATE TABLE {} WITH ('connector' = 'memory');\n", written_name(name));
        let prelude: String = tables.iter().filter(|name| !declared.contains(name)).map(declare).collect();
        let sql = with_prelude(&prelude, own)?;
        let plan = |samples: &SharedSamples| planned(Text { sql: &sql, ..text }, overrides, samples, connectors);
        Ok(plan_with_samples(&BTreeMap::new(), &plan)?.0)
    })
}

/// The columns of the records of each table that `text` declares with its columns. Wrong statements are left to [`plan_select`].
///
/// # Errors
/// If a file that `text` includes cannot be read.
pub fn declared_columns(
    text: Text,
    overrides: &[(String, String)],
    connectors: &dyn Connectors,
) -> Result<BTreeMap<String, SchemaRef>> {
    nesting::with_stack(|| {
        let own = with_prelude("", text)?;
        let own = Text { sql: &own, ..text };
        let statements = statements::parse(own);
        let mut session = Session::new(own, &statements, connectors);
        session.set(&statements, overrides);
        for statement in statements {
            _ = match statement.kind {
                Kind::CreateTable(table) if !table.columns.is_empty() => session.create_table(*table, connectors),
                Kind::CreateFunction(function) => session.create_function(*function, connectors),
                _ => Ok(()),
            };
        }
        Ok(session.definitions.iter().map(|(name, table)| (name.clone(), Arc::clone(&table.schema))).collect())
    })
}

fn planned(
    text: Text,
    overrides: &[(String, String)],
    samples: &SharedSamples,
    connectors: &dyn Connectors,
) -> Result<ViewQuery> {
    let statements = statements::parse(text);
    let mut session = Session::new(text, &statements, connectors);
    session.samples.clone_from(samples);
    Error::join(session.set(&statements, overrides)).map_or(Ok(()), Err)?;
    let mut statements = statements.into_iter().peekable();
    while let Some(Statement { kind, start, .. }) = statements.next() {
        match kind {
            Kind::Set { .. } | Kind::Ignored(_) => {}
            Kind::CreateTable(mut table) => {
                // the connector tells the columns by this option
                if table.options.get(CONNECTOR.name).is_some_and(|connector| connector.text == memory::SPEC.name) {
                    let name = OptionText::from(normal(&table.name).as_str());
                    table.options.entry(memory::NAME.name.to_owned()).or_insert(name);
                }
                session.infer_columns(&mut table, connectors)?;
                session.create_table(*table, connectors)?;
            }
            Kind::CreateView(view) => drop(session.create_view(view, start)?),
            Kind::CreateFunction(function) => session.create_function(*function, connectors)?,
            Kind::Wrong(error, _) => return Err(error),
            Kind::Insert(select) if select.table.is_none() && statements.peek().is_none() => {
                let ending = &select.ending;
                let emits_early = ending.emit.is_some_and(|(clause, _)| clause != EmitClause::Final);
                if emits_early || ending.lateness.is_some() || ending.late.is_some() {
                    let error = Error::invalid("this query gives its result once, when all rows are read");
                    return Err(text.error_at(error.help("leave out EMIT, ALLOWED LATENESS and LATE INTO"), start));
                }
                let plan = |emit_final| session.plan_ad_hoc(&select.query, start, connectors, |_| Ok(()), emit_final);
                let planned = plan(true).or_else(|error| {
                    if error.cause() == Some(Cause::UnboundedInput) { plan(false) } else { Err(error) }
                });
                return Ok(planned?.query);
            }
            _ => {
                let error = Error::invalid("only declarations can come before the one SELECT");
                return Err(text.error_at(error.help("start() runs a pipeline that writes tables"), start));
            }
        }
    }
    Err(Error::invalid("the text has no query").help("end it with a SELECT"))
}
