//! Queries to logical plans, the third stage: syntax is rewritten, DataFusion plans it with the catalog's names, and optimises.
//!
//! A query with errors is planned again without the first one, so that all are reported.

mod arrival;
mod failing_expr;
mod grouping_sets;
mod limited_queries;
pub(crate) mod multiset;
mod optimizer;
mod quantified;
mod subqueries;
mod volatile_calls;

use crate::names::catalog::Catalog;
use crate::names::{
    by_type, cast_labels, clock, doubles, group_windows, hints, named_windows, processing_time, refuse, rephrase,
    row_casts, row_wildcards, simplifier, syntax, temporal, time_zone, unnest,
};
use crate::text::place::Text;
use crate::text::settings::Dialect;
use datafusion_common::{Column, DFSchema, DataFusionError, SchemaError};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder};
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::simplify::SimplifyContext;
use datafusion_optimizer::simplify_expressions::ExprSimplifier;
use datafusion_sql::planner::{ParserOptions, PlannerContext, SqlToRel};
use highwater_core::error::{Error, Result, nearest};
use sqlparser::ast;
use sqlparser::tokenizer::{Location, Span};
use std::sync::Arc;

/// Plans the queries of a text with the names that `catalog` knows.
#[derive(Clone, Copy)]
pub(crate) struct Queries<'a> {
    pub text: Text<'a>,
    pub catalog: &'a Catalog,
}

impl<'a> Queries<'a> {
    /// DataFusion's planner.
    pub fn sql(&self) -> SqlToRel<'a, Catalog> {
        SqlToRel::new_with_options(self.catalog, ParserOptions::from(&self.catalog.options().sql_parser))
    }

    /// Plans an expression of CREATE TABLE over `schema`, with coerced types.
    pub fn value(&self, value: &ast::Expr, schema: &DFSchema, at: Location) -> Result<Expr> {
        let mut value = value.clone();
        syntax::rewrite(&mut value, self.catalog);
        if let Some((error, span)) = refuse::refuse(&value, self.catalog, self.text) {
            return Err(self.text.error_over(error, span));
        }
        let plan = || {
            let value = self.sql().sql_to_expr(value, schema, &mut PlannerContext::new())?;
            let value = by_type::rewrite_value(value, schema)?.data;
            let value = doubles::value_with_double_casts(value, schema)?.data;
            let context = SimplifyContext::builder().with_schema(Arc::new(schema.clone())).build();
            let simplifier = ExprSimplifier::new(context);
            let value = time_zone::localize_value(simplifier.coerce(value, schema)?, schema, self.catalog.options())?;
            let value = simplifier::guarded_value(value, schema)?.data;
            Ok(simplifier::unguarded_value(simplifier.simplify(value)?)?.data)
        };
        plan().map_err(|error| self.text.datafusion_error(error, Span::new(at, at)))
    }

    /// Plans a query, without optimising it.
    ///
    /// # Errors
    /// Every error that does not follow from another one, as far as they can be told apart: at most [`ERRORS_MAX`].
    pub fn plan(&self, query: &ast::Query, start: Location) -> Result<LogicalPlan> {
        let mut query = *self.with_rewritten_syntax(query);
        hints::rewrite(&mut query, self.text)?;
        let mut failure = match self.planned(&query, start) {
            Ok(plan) => return Ok(plan),
            Err(failure) => failure,
        };
        let mut found: Vec<Error> = Vec::new();
        let mut replaced: Vec<Span> = Vec::new();
        // the query is planned again, with NULL in place of the expression that is wrong
        for _ in 0..ERRORS_MAX {
            let QueryError { error, place, follows } = *failure;
            let around = place.and_then(|place| failing_expr::around(&query, place, &replaced));
            let follows = || {
                follows
                    || around.is_none_or(|(_, around)| replaced.iter().any(|span| failing_expr::holds(around, *span)))
                    || found.iter().any(|other| other.excerpt() == error.excerpt() || other.has_same_message(&error))
            };
            if found.is_empty() || !follows() {
                found.push(error);
            }
            let Some((part, place)) = around else { break };
            failing_expr::replace_with_null(&mut query, part);
            replaced.push(place);
            failure = match self.planned(&query, start) {
                Ok(_) => break,
                Err(failure) => failure,
            };
        }
        Err(Error::join(found).expect("the first mistake is among them"))
    }

    /// Rewrites the syntax that DataFusion does not know, or reads otherwise: the clock, named windows, those of GROUP BY, UNNEST, joins
    /// with versions, and the forms that [`syntax`] replaces.
    pub fn with_rewritten_syntax(&self, query: &ast::Query) -> Box<ast::Query> {
        let mut query = Box::new(query.clone());
        clock::rewrite(query.as_mut());
        named_windows::rewrite(&mut query);
        group_windows::rewrite(&mut query);
        unnest::rewrite(&mut query, self.catalog);
        temporal::rewrite(&mut query, self.catalog);
        syntax::rewrite(query.as_mut(), self.catalog);
        query
    }

    /// Plans `query`, up to the first error.
    fn planned(&self, query: &ast::Query, start: Location) -> Result<LogicalPlan, Box<QueryError>> {
        if let Some((error, span)) = refuse::refuse(query, self.catalog, self.text) {
            let error = self.text.error_over(error, span);
            return Err(Box::new(QueryError { error, place: Some(span), follows: false }));
        }
        let plan = self.logical(query);
        // the optimiser checks types: an error in them belongs to this query, not to one that reads it
        let plan = plan.and_then(|plan| self.optimize(plan.clone()).map(|_| plan));
        plan.map_err(|error| {
            let place = self.place_of(&error, query);
            let follows = follows_from_null(&error);
            let error = self.text.datafusion_error(error, place.unwrap_or(Span::new(start, start)));
            Box::new(QueryError { error, place, follows })
        })
    }

    /// DataFusion's plan of `query`, in which [`temporal`] nodes replace the joins that DataFusion does not know.
    pub fn logical(&self, query: &ast::Query) -> datafusion_common::Result<LogicalPlan> {
        let plan = temporal::joined(self.read(query)?)?;
        let plan = match self.catalog.dialect() {
            Dialect::Flink => arrival::in_order_of_time(plan)?,
            Dialect::Highwater => plan,
        };
        processing_time::with_tables_by_clock(clock::from_sources(plan)?)
    }

    /// DataFusion's plan of `query`. Columns whose names clash are renamed.
    fn read(&self, query: &ast::Query) -> datafusion_common::Result<LogicalPlan> {
        let plan = |query: ast::Query| {
            let plan = self.sql().sql_statement_to_plan(ast::Statement::Query(Box::new(query)))?;
            row_casts::by_position(doubles::with_double_casts(by_type::rewrite(plan)?)?)
        };
        let mut query = query.clone();
        let mut planned = plan(query.clone());
        while planned.as_ref().is_err_and(|error| row_wildcards::expand(&mut query, error, &plan)) {
            planned = plan(query.clone());
        }
        if planned.as_ref().is_err_and(|error| error.to_string().contains("expr$")) {
            let mut query = query.clone();
            syntax::name_by_position(&mut query);
            planned = plan(query);
        }
        for (all, casts) in [(false, false), (true, false), (true, true)] {
            if planned.as_ref().is_err_and(|error| syntax::is_name_clash(&error.to_string())) {
                let mut query = query.clone();
                syntax::make_names_distinct(&mut query, all);
                if casts {
                    cast_labels::add(&mut query, self.catalog);
                }
                planned = plan(query);
            }
        }
        planned
    }

    /// Puts DataFusion's error about `query` at a place: the one that it names, else the expression that causes it, else `start`.
    pub fn located(&self, error: DataFusionError, query: &ast::Query, start: Location) -> Error {
        let place = self.place_of(&error, query);
        self.text.datafusion_error(error, place.unwrap_or(Span::new(start, start)))
    }

    /// The place that DataFusion names for an error in `query`, else that of the expression that causes it.
    fn place_of(&self, error: &DataFusionError, query: &ast::Query) -> Option<Span> {
        let fails = |query: &ast::Query| {
            let plan = self.logical(query).and_then(|plan| self.optimize(plan));
            plan.is_err_and(|other| other.to_string() == error.to_string())
        };
        rephrase::known_span(error).or_else(|| failing_expr::find_failing(query, fails))
    }

    /// Coerces types in `plan` and optimises it.
    pub fn optimize(&self, plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
        optimizer::optimized(plan, self.catalog.options())
    }
}

/// Limit of errors that are reported for one query.
const ERRORS_MAX: usize = 10;

/// An error in a query.
struct QueryError {
    error: Error,
    place: Option<Span>,
    /// True if it may only follow from the NULL that has replaced an invalid expression.
    follows: bool,
}

/// True if DataFusion's error may be due to a NULL that has replaced an invalid expression.
fn follows_from_null(error: &DataFusionError) -> bool {
    match error.find_root() {
        DataFusionError::SchemaError(error, _) => match error.as_ref() {
            // a query in FROM may have lost this column to a NULL; a name that is like a known one is a misspelling
            SchemaError::FieldNotFound { field, valid_fields } => {
                let unnamed = |other: &&Column| other.name() == "NULL";
                let mut unnamed = valid_fields.iter().filter(unnamed);
                match &field.relation {
                    Some(_) => unnamed.any(|other| other.relation == field.relation),
                    None => {
                        let known = valid_fields.iter().map(|other| other.name()).filter(|name| *name != "NULL");
                        unnamed.next().is_some() && nearest(field.name(), known).is_none()
                    }
                }
            }
            _ => false,
        },
        other => {
            let text = other.to_string();
            ["must appear in the GROUP BY", "NULL", "Null"].iter().any(|words| text.contains(words))
        }
    }
}

pub(crate) fn columns_of(plan: &LogicalPlan) -> impl Iterator<Item = Column> {
    plan.schema().iter().map(Column::from)
}

pub(crate) fn project(plan: LogicalPlan, exprs: Vec<Expr>) -> datafusion_common::Result<LogicalPlan> {
    LogicalPlanBuilder::from(plan).project(exprs)?.build()
}
