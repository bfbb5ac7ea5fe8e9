//! Queries to logical plans, the third stage. Every SELECT passes two lists of rewrites, with DataFusion's planner between them:
//! [`syntax_passes`] and [`plan_passes`].
//!
//! A query with errors is planned again without the first one, so that all are reported.

mod deep_views;
mod failing_expr;
mod legacy;
pub(crate) mod plan_passes;
mod syntax_passes;

pub(crate) use crate::names::nodes::{columns_of, project};
pub(crate) use plan_passes::{
    arrival, external_calls, has_deferred_columns, multiset, postgres, random_queries, row_casts, single_values,
};
pub(crate) use syntax_passes::refuse;

use crate::names::catalog::Catalog;
use crate::names::from::changelog::ChangelogFunctions;
use crate::names::from::hints::HintFunction;
use crate::names::from::match_recognize::MatchRecognize;
use crate::names::from::temporal;
use crate::names::from::windows::WindowFunctions;
use crate::names::time::clock;
use crate::names::values::{array_queries, value_passes};
use crate::names::{error_texts, rephrase};
use crate::text::place::Text;
use arrow::datatypes::{Fields, Schema};
use datafusion_common::{Column, DFSchema, DataFusionError, SchemaError};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder};
use datafusion_expr::planner::{ContextProvider, RelationPlanner};
use datafusion_sql::planner::{ParserOptions, PlannerContext, SqlToRel};
use highwater_core::error::{Error, Result, nearest};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Old, Rules};
use plan_passes::json_keys::spell_keys_in_value;
use sqlparser::ast;
use sqlparser::tokenizer::{Location, Span};
use std::sync::{Arc, LazyLock};
use syntax_passes::repairs::{cast_labels, merged_names, row_wildcards};
use syntax_passes::unnest::UnnestFunction;
use syntax_passes::variants::mark_operands;

/// The alias of a subquery whose second row the planner has to refuse.
pub(crate) const SINGLE_ROW: &str = "__single_row";

/// A catalog with all functions, also the hidden ones that passes write, and without tables.
pub(crate) fn new_catalog() -> Catalog {
    // registering the functions takes longer than planning a small query
    static EMPTY: LazyLock<Catalog> = LazyLock::new(|| {
        Catalog::new(relation_planners, |name| {
            temporal::mark(name)
                .or_else(|| row_wildcards::function(name))
                .or_else(|| cast_labels::function(name))
                .or_else(|| array_queries::function(name))
        })
    });
    EMPTY.clone()
}

/// The planners of the items in FROM.
fn relation_planners(rules: Rules) -> Vec<Arc<dyn RelationPlanner>> {
    let mut planners: Vec<Arc<dyn RelationPlanner>> = vec![
        Arc::new(MatchRecognize {
            sorts_columns: !rules.has(Old::UnsortedPatternColumns),
            rewrite_input: postgres::rewrite_part,
        }),
        Arc::new(ChangelogFunctions { clock: clock::proctime() }),
        Arc::new(HintFunction),
        Arc::new(UnnestFunction),
        Arc::new(WindowFunctions),
    ];
    if !rules.has(Old::DataFusionKeys) {
        // first, to see the results of the others
        planners.insert(0, Arc::new(plan_passes::dependencies::CorrectDependencies));
    }
    planners
}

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
        self.value_with(value, schema, at, &mut Ok)
    }

    /// As [`Queries::value`]. `on_bound` can change the expression before its types are coerced.
    pub fn value_with(
        &self,
        value: &ast::Expr,
        schema: &DFSchema,
        at: Location,
        on_bound: &mut dyn FnMut(Expr) -> datafusion_common::Result<Expr>,
    ) -> Result<Expr> {
        let mut value = value.clone();
        syntax_passes::rewrite_value(&mut value, self.catalog);
        if let Some((error, span)) = refuse::refuse(&value, self.catalog, self.text) {
            return Err(self.text.error_over(error, span));
        }
        let speller = self.catalog.spellings.speller(&value, None);
        let value = mark_operands(value, schema.fields(), self.catalog);
        let value = self.sql().sql_to_expr(value, schema, &mut PlannerContext::new()).and_then(on_bound);
        let value = value.and_then(|value| Ok(spell_keys_in_value(value, schema, &[], &speller, self.catalog)?.data));
        let value = value.and_then(|value| value_passes::rewrite_value(value, schema, self.catalog));
        value.map_err(|error| self.text.datafusion_error(error, Span::new(at, at)))
    }

    /// Plans a query, without optimising it.
    ///
    /// # Errors
    /// Every error that does not follow from another one, as far as they can be told apart: at most [`ERRORS_MAX`].
    pub fn plan(&self, query: &ast::Query, start: Location) -> Result<LogicalPlan> {
        let mut query = self.with_hints(query, start)?;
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

    /// As [`Queries::plan`] for a caller that optimises the plan at once, which checks its types. `None` for any error.
    pub fn plan_unchecked(&self, query: &ast::Query, start: Location) -> Option<LogicalPlan> {
        let query = self.with_hints(query, start).ok()?;
        if refuse::refuse(&query, self.catalog, self.text).is_some() {
            return None;
        }
        self.logical(&query).ok()
    }

    /// `query` after the [`syntax_passes`], with its hints.
    fn with_hints(&self, query: &ast::Query, start: Location) -> Result<ast::Query> {
        let mut query = query.clone();
        if !self.catalog.rules.has(Old::LooseBinding) {
            syntax_passes::nested_joins::flatten_joins(&mut query);
            merged_names::check_merged_names(&query, &|query| self.bind(&self.with_rewritten_syntax(query)))
                .map_err(|error| self.located(error, &query, start))?;
        }
        syntax_passes::rewrite_query_with_hints(&mut query, self.catalog, self.text)?
            .resolve(&mut query, &|query| self.logical(&query));
        Ok(query)
    }

    /// `query` after the [`syntax_passes`], for [`Queries::logical`] and [`Queries::located`]. Its hints have no effect.
    pub fn with_rewritten_syntax(&self, query: &ast::Query) -> Box<ast::Query> {
        let mut query = Box::new(query.clone());
        syntax_passes::rewrite_query(&mut query, self.catalog).resolve(&mut query, &|query| self.logical(&query));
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
        let plan = plan.and_then(|plan| self.check(&plan).map(|()| plan));
        plan.map_err(|error| {
            let place = self.place_of(&error, query);
            let follows = follows_from_null(&error);
            let error = self.text.datafusion_error(error, place.unwrap_or(Span::new(start, start)));
            Box::new(QueryError { error, place, follows })
        })
    }

    /// Fails if `plan` cannot be optimised.
    fn check(&self, plan: &LogicalPlan) -> datafusion_common::Result<()> {
        let own = deep_views::scan_deep_views(plan.clone(), self.catalog)?;
        if own.transformed && self.optimize(own.data).is_ok() {
            return Ok(());
        }
        self.optimize(plan.clone()).map(drop)
    }

    /// The plan of `query`, whose syntax must be rewritten already. It is not optimised.
    pub fn logical(&self, query: &ast::Query) -> datafusion_common::Result<LogicalPlan> {
        let plan = self.bind(query)?;
        let speller = self.catalog.spellings.speller(query, Some(&plan));
        plan_passes::complete_plan(plan, &speller, self.catalog)
    }

    /// Binds `query`: returns DataFusion's logical plan before decorrelation.
    pub fn bind(&self, query: &ast::Query) -> datafusion_common::Result<LogicalPlan> {
        let plan = |query: ast::Query| {
            let query = mark_operands(query, &Fields::empty(), self.catalog);
            self.sql().sql_statement_to_plan(ast::Statement::Query(Box::new(query)))
        };
        let repaired = |query: &ast::Query| syntax_passes::repairs::plan_with_repairs(query, self.catalog, &plan);
        if self.catalog.rules.has(Old::LooseBinding) {
            return repaired(query);
        }
        syntax_passes::outer_tables::plan_with_outer_tables(query, self.catalog, &repaired)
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
        self.optimize_for(plan, false)
    }

    /// As [`Queries::optimize`]. `emit_final` is true if aggregates emit only at the end of the input.
    pub fn optimize_for(&self, plan: LogicalPlan, emit_final: bool) -> datafusion_common::Result<LogicalPlan> {
        plan_passes::optimize_plan(plan, self.catalog, self.catalog.rules, emit_final)
    }

    /// The columns that `plan` has once its types are coerced. Until then a UNION or a CASE has the type of its first part.
    pub fn result_schema(&self, plan: &LogicalPlan) -> Result<Schema> {
        let written = plan.schema().as_arrow();
        if self.catalog.rules.has(Old::UncoercedViews) {
            return Ok(written.clone());
        }
        let coerced = plan_passes::coerce_types(plan.clone(), self.catalog.options()).map_err(from_datafusion)?;
        let fields = written.fields().iter().zip(coerced.schema().fields()).map(|(written, coerced)| {
            let nullable = written.is_nullable() || coerced.is_nullable();
            written.as_ref().clone().with_data_type(coerced.data_type().clone()).with_nullable(nullable)
        });
        Ok(Schema::new(fields.collect::<Vec<_>>()))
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
        other => error_texts::may_be_about_null(other),
    }
}

/// `values` over `rows`, under names that begin with `prefix` and so equal no column's of a query.
fn numbered(rows: LogicalPlan, values: Vec<Expr>, prefix: &str) -> datafusion_common::Result<LogicalPlan> {
    project(rows, values.into_iter().enumerate().map(|(n, value)| value.alias(format!("{prefix}{n}"))).collect())
}

/// The `rows` that meet `conditions`, each of which guards the next.
fn filtered(rows: LogicalPlan, conditions: impl IntoIterator<Item = Expr>) -> datafusion_common::Result<LogicalPlan> {
    conditions.into_iter().try_fold(LogicalPlanBuilder::from(rows), LogicalPlanBuilder::filter)?.build()
}
