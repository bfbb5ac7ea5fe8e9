//! Plans the rows of a test.

use super::Rows;
use crate::planner::Query;
use crate::queries::{columns_of, project};
use crate::session::Session;
use crate::session::inserts::item_place;
use crate::text::dialect::normal;
use crate::text::place::Text;
use crate::text::reads::Reads;
use crate::text::walk::walk;
use crate::text::{Kind, include, statements};
use arrow::compute::can_cast_types;
use arrow::datatypes::SchemaRef;
use datafusion_expr::{Cast, Expr};
use highwater_connector::{self as connector, CONNECTOR, OptionText, Options};
use highwater_core::error::{Error, Result};
use highwater_functions::json::casts::convert_variants;
use highwater_plan::Connectors;
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Plan, type_name};
use sqlparser::tokenizer::Span;
use std::collections::BTreeMap;

/// The name of the table that a pipeline of [`plan_rows`] writes.
pub const ROWS_TABLE: &str = "answer";

/// Plans a pipeline that writes `rows` to the table [`ROWS_TABLE`], cast to the columns of `schema` by position. Its aggregates emit
/// once, at the end of the input.
///
/// The rows may come from a query over tables and views of `definition`. The rows of these tables are those that `connectors` give.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if the rows cannot have these columns, with the place.
pub fn plan_rows(
    text: Text,
    rows: &Rows,
    schema: &SchemaRef,
    definition: Option<Text>,
    connectors: &dyn Connectors,
) -> Result<Plan> {
    let mut reads = Reads(BTreeMap::new());
    let _ = walk(&rows.query, &mut reads);
    let definition = definition.filter(|_| !reads.0.is_empty());
    let expanded = definition.map(|text| include::expanded(text, connectors.folder())).transpose()?;
    let definition = definition.zip(expanded.as_deref()).map(|(text, sql)| Text { name: text.name, sql });
    let plan =
        |in_dialect| plan_in(session(text, rows, definition, in_dialect, connectors)?, text, rows, schema, connectors);
    // The rows of a test may also be written in the default dialect.
    plan(true).or_else(|error| plan(false).map_err(|_| error))
}

fn plan_in<'a>(
    mut session: Session<'a>,
    text: Text<'a>,
    rows: &Rows,
    schema: &SchemaRef,
    connectors: &dyn Connectors,
) -> Result<Plan> {
    let start = rows.start;
    session.text = text;
    let plan = session.queries().plan(&rows.query, start)?;
    let given: Vec<_> = columns_of(&plan).zip(plan.schema().fields().iter().map(|f| f.data_type().clone())).collect();
    if given.len() != schema.fields().len() {
        let count = |n: usize| format!("{n} column{}", if n == 1 { "" } else { "s" });
        let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        let error = Error::invalid(format!("these rows have {}, but {} are expected", count(given.len()), names.len()));
        return Err(text.error_at(error.help(format!("the expected columns are {}", names.join(", "))), start));
    }
    let mut exprs = Vec::new();
    for (position, ((column, from), field)) in given.into_iter().zip(schema.fields()).enumerate() {
        let to = field.data_type();
        let (expr, from) = convert_variants(Expr::Column(column), &from, to, false).map_err(from_datafusion)?;
        if !can_cast_types(&from, to) {
            let (from, to) = (type_name(&from), type_name(to));
            let error = Error::invalid(format!("column '{}' is {to}, but this value is {from}", field.name()));
            return Err(text.error_at(error, item_place(&rows.query, position).unwrap_or(start)));
        }
        let expr = if from == *to { expr } else { Expr::Cast(Cast::new(Box::new(expr), to.clone())) };
        exprs.push(expr.alias(field.name()));
    }
    let at_start = |error| text.datafusion_error(error, Span::new(start, start));
    let plan = project(plan, exprs).and_then(|plan| session.queries().optimize_for(plan, true)).map_err(at_start)?;
    let options = Options::new([(CONNECTOR.name.to_owned(), OptionText::from("memory"))]);
    let table =
        connector::Table { key_trusted: true, ..connector::Table::new(ROWS_TABLE, SchemaRef::clone(schema), options) };
    session.steps(&[Query::at_end(plan, table, start)], connectors)
}

/// A session with the tables, views and functions of `definition`, and if `in_dialect` with its dialect.
fn session<'a>(
    text: Text<'a>,
    rows: &Rows,
    definition: Option<Text<'a>>,
    in_dialect: bool,
    connectors: &dyn Connectors,
) -> Result<Session<'a>> {
    let statements = definition.map(statements::parse).unwrap_or_default();
    let mut reads = Reads(BTreeMap::new());
    let _ = walk(&rows.query, &mut reads);
    for statement in &statements {
        if let Kind::CreateView(view) = &statement.kind {
            let _ = walk(&view.query, &mut reads);
        }
    }
    let mut session = Session::with_reads(definition.unwrap_or(text), reads.0, connectors);
    let (dialects, statements): (Vec<_>, Vec<_>) = statements
        .into_iter()
        .partition(|statement| matches!(&statement.kind, Kind::Set { key, .. } if key.eq_ignore_ascii_case("dialect")));
    if in_dialect {
        session.set(&dialects, &[]);
    }
    for statement in statements {
        if session.reads_broken(&statement.kind) {
            session.broken.extend(statement.kind.declared_name());
            continue;
        }
        match statement.kind {
            Kind::CreateFunction(function) => session.create_function(*function, connectors)?,
            Kind::CreateTable(mut table) => {
                // Inference may ask another system, so it is spent only on tables that are read.
                if table.query.is_none() && session.reads.contains_key(&normal(&table.name)) {
                    session.infer_columns(&mut table, connectors)?;
                }
                session.create_table(*table, connectors)?;
            }
            Kind::CreateView(view) => drop(session.create_view(view, statement.start)?),
            _ => {}
        }
    }
    Ok(session)
}
