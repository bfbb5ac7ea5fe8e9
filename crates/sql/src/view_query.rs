//! Queries of the materialized views of a running pipeline: a SELECT over the rows of one epoch.
//!
//! A query is planned like those of a pipeline, with views as its tables, and emits once. As its input ends, it may have what a stream
//! cannot: ORDER BY sorts the whole result, and LIMIT needs no ORDER BY.

mod keys;

use crate::describe::console::view_name;
use crate::names::errors::to_datafusion;
use crate::names::from::hints::StateTtl;
use crate::names::tables::{ColumnDef, TableDef};
use crate::names::values::compile::refuse_volatile;
use crate::planner::Query;
use crate::queries::{columns_of, project};
use crate::session::Session;
use crate::session::casing::NameCasing;
use crate::session::inserts::printed;
use crate::session::views::all_rows;
use crate::text::place::Text;
use crate::text::{Kind, nesting, statements};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{DFSchema, ScalarValue, plan_err};
use datafusion_expr::Expr;
use datafusion_expr::ExprSchemable;
use datafusion_expr::expr::Sort;
use datafusion_expr::logical_plan::{Distinct, DistinctOn, LogicalPlan, Values};
use datafusion_expr::simplify::SimplifyContext;
use datafusion_optimizer::simplify_expressions::ExprSimplifier;
use highwater_connector::{self as connector, CONNECTOR, OptionText, Options};
use highwater_core::error::{Error, Result};
use highwater_format::declared::DeclaredField;
use highwater_functions::numeric::floats::{has_floats, normalized};
use highwater_pgtext::Zone;
use highwater_plan::Connectors;
use highwater_plan::expr::tree::Tree;
use highwater_plan::views::{PreparedQuery, QueryOptions, ViewPlanner, ViewQuery};
use highwater_plan::{SortColumn, Tick};
use sqlparser::ast;
use sqlparser::tokenizer::Location;
use std::rc::Rc;
use std::sync::Arc;

/// The connector's name in the definitions of views, for whoever makes their sources.
const VIEWS: &str = "memory";

/// The name of a query's text in errors.
const QUERY_NAME: &str = "question";

/// A plan with more bytes in its constants is not cached: a short text can ask for a very long string.
const CONSTANT_BYTES_MAX: usize = 64 << 10;

/// Translates queries of views in SQL.
pub const VIEW_PLANNER: &dyn ViewPlanner = &SqlViewPlanner;

struct SqlViewPlanner;

impl ViewPlanner for SqlViewPlanner {
    fn plan(&self, sql: &str, views: &[(String, SchemaRef)], connectors: &dyn Connectors) -> Result<ViewQuery> {
        plan_view_query(Text { name: QUERY_NAME, sql }, views, connectors)
    }

    fn parameters(&self, sql: &str, views: &[(String, SchemaRef)], connectors: &dyn Connectors) -> Schema {
        self.parameters_with(sql, views, connectors, &QueryOptions::default())
    }

    fn prepare(
        &self,
        sql: &str,
        views: &[(String, SchemaRef)],
        connectors: &dyn Connectors,
        options: &QueryOptions,
        extracts_keys: bool,
    ) -> Result<PreparedQuery> {
        prepare(Text { name: QUERY_NAME, sql }, views, connectors, options, extracts_keys)
    }

    fn parameters_with(
        &self,
        sql: &str,
        views: &[(String, SchemaRef)],
        connectors: &dyn Connectors,
        options: &QueryOptions,
    ) -> Schema {
        view_query_parameters(Text { name: QUERY_NAME, sql }, views, connectors, options)
    }

    fn whole_view(&self, text: &str) -> Option<(String, String)> {
        let name = view_name(text)?;
        let query = all_rows(&name);
        Some((name, query))
    }
}

/// Plans the SELECT `text` over `views`, which are given by name and schema. `connectors` must have a source for each view that is read,
/// and the sink.
///
/// # Errors
/// As [`plan`](crate::plan); any statement but a SELECT is refused.
pub fn plan_view_query(text: Text, views: &[(String, SchemaRef)], connectors: &dyn Connectors) -> Result<ViewQuery> {
    Ok(prepare(text, views, connectors, &QueryOptions::default(), false)?.query)
}

fn prepare(
    text: Text,
    views: &[(String, SchemaRef)],
    connectors: &dyn Connectors,
    options: &QueryOptions,
    extracts_keys: bool,
) -> Result<PreparedQuery> {
    let prepare = |session: &Session, query: &ast::Query, start| {
        let plan = |query: &ast::Query| session.plan_ad_hoc(query, start, connectors, refuse_volatile_calls, true);
        let mut generic = query.clone();
        if extracts_keys
            && let Some(keys) = keys::extract_keys(&mut generic, text.sql, views).filter(|keys| !keys.is_empty())
            && let Ok(prepared) = plan(&generic)
        {
            return Ok(PreparedQuery { keys, ..prepared });
        }
        plan(query)
    };
    nesting::with_stack(|| with_query(text, views, connectors, options, prepare))
}

/// A field for each placeholder in the SELECT `text` whose type follows from its context. A wrong query has none: its errors are reported
/// when it is planned with values.
fn view_query_parameters(
    text: Text,
    views: &[(String, SchemaRef)],
    connectors: &dyn Connectors,
    options: &QueryOptions,
) -> Schema {
    let infer = |session: &Session, query: &ast::Query, _| {
        let plan = session.queries().logical(&session.queries().with_rewritten_syntax(query));
        Ok(plan.and_then(|plan| placeholders(&plan)).unwrap_or_default())
    };
    Schema::new(nesting::with_stack(|| with_query(text, views, connectors, options, infer)).unwrap_or_default())
}

/// The placeholders of `plan` that have a type.
fn placeholders(plan: &LogicalPlan) -> datafusion_common::Result<Vec<Field>> {
    let mut types = plan.get_parameter_types()?;
    plan.apply_with_subqueries(|node| {
        let inferred = match node {
            LogicalPlan::Limit(_) => DataType::Int64,
            LogicalPlan::Filter(_) => DataType::Boolean,
            _ => return Ok(TreeNodeRecursion::Continue),
        };
        for expr in node.expressions() {
            if let Expr::Placeholder(placeholder) = expr {
                types.insert(placeholder.id, Some(inferred.clone()));
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(types.into_iter().filter_map(|(name, found)| Some(Field::new(name, found?, true))).collect())
}

/// Reads the SELECT `text`, and gives it to `work` with its start and a session that knows `views`.
fn with_query<T>(
    text: Text,
    views: &[(String, SchemaRef)],
    connectors: &dyn Connectors,
    options: &QueryOptions,
    work: impl FnOnce(&Session, &ast::Query, Location) -> Result<T>,
) -> Result<T> {
    let statements = statements::parse(text);
    let mut session = Session::new(text, &statements, connectors);
    if let Some(name) = &options.postgres_time_zone {
        let zone = Zone::named(name).ok_or_else(|| Error::invalid(format!("'{name}' is not a time zone")))?;
        session.catalog.set_session_zone(zone);
    }
    session.catalog.announce_large_results();
    session.settings.tick = Tick::Rows(u64::MAX);
    session.settings.inflight_bytes = usize::MAX / 2;
    for (name, schema) in views {
        session.declare_view(name, schema);
    }
    let mut statements = statements.into_iter();
    let (statement, more) = (statements.next(), statements.next());
    if let Some(more) = more {
        return Err(text.error_at(Error::invalid("only one query can be run at a time"), more.start));
    }
    let statement = statement.ok_or_else(|| Error::invalid("the query is empty").help("write SELECT … FROM view"))?;
    let insert = match statement.kind {
        Kind::Wrong(error, _) => return Err(error),
        Kind::Insert(insert) if insert.table.is_none() => insert,
        _ => {
            let error = Error::invalid("a running pipeline can be queried, but not changed");
            return Err(text.error_at(error.help("write SELECT … FROM view, or SUBSCRIBE view"), statement.start));
        }
    };
    let emit = insert.ending.emit.map(|(_, at)| ("EMIT", at));
    let lateness = insert.ending.lateness.map(|(_, at)| ("ALLOWED LATENESS", at));
    let late = insert.ending.late.as_ref().map(|table| ("LATE INTO", table.span.start));
    if let Some((clause, at)) = emit.or(lateness).or(late) {
        let error =
            Error::invalid(format!("{clause} is not allowed in a query of views: it sees the rows of one epoch"));
        return Err(text.error_at(error.help("leave it out"), at));
    }
    work(&session, &insert.query, statement.start)
}

/// Replaces the parts of `plan` that never have rows by empty VALUES. In a pipeline such a part is a mistake, but SQL tools ask for the
/// columns of a view with `WHERE 1 = 0`.
fn with_empty_values(plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
    let replace = |node| match node {
        LogicalPlan::EmptyRelation(empty) if !empty.produce_one_row => {
            Ok(Transformed::yes(LogicalPlan::Values(Values { schema: empty.schema, values: Vec::new() })))
        }
        other => Ok(Transformed::no(other)),
    };
    Ok(plan.transform_up(replace)?.data)
}

/// The value of the constant in LIMIT or OFFSET; none for NULL.
fn row_count(count: Option<&Expr>, clause: &str) -> datafusion_common::Result<Option<usize>> {
    let Some(count) = count else { return Ok(None) };
    let simplifier = ExprSimplifier::new(SimplifyContext::builder().build());
    match simplifier.coerce(count.clone(), &DFSchema::empty()).and_then(|count| simplifier.simplify(count)) {
        Ok(Expr::Literal(value, _)) if value.is_null() => Ok(None),
        Ok(Expr::Literal(value, _)) if value.data_type().is_integer() => match value.cast_to(&DataType::UInt64) {
            Ok(ScalarValue::UInt64(Some(count))) => Ok(Some(count as usize)),
            _ => plan_err!("{clause} must be >= 0, '{value}' was provided"),
        },
        _ => plan_err!("{clause} takes a whole number"),
    }
}

/// The order and the limits of a query, which are applied to its complete result.
#[derive(Default)]
struct SortAndLimit {
    sorted: Vec<Sort>,
    skip: usize,
    limit: Option<usize>,
}

impl Session<'_> {
    /// Declares the view `name` as a table of the session.
    fn declare_view(&mut self, name: &str, schema: &SchemaRef) {
        self.catalog.spellings.note_served_view(name, schema);
        self.note_served_texts(name, schema);
        self.note_served_types(name, schema);
        let schema = &Arc::new(Schema::new(schema.fields().clone()));
        let options = Options::new([(CONNECTOR.name.to_owned(), OptionText::from(VIEWS))]);
        let definition = connector::Table::new(name, Arc::clone(schema), options);
        self.definitions.insert(name.to_owned(), Rc::new(definition));
        let table = TableDef {
            name: name.to_owned(),
            schema: Arc::clone(schema),
            columns: (0..schema.fields().len()).map(ColumnDef::Physical).collect(),
            primary_key: Vec::new(),
            physical: Arc::clone(schema),
            uuids: Default::default(),
            time: None,
            all_event_time: true,
            by_clock: false,
            read_twice: false,
            at: Location::empty(),
        };
        self.catalog.tables.insert(name.to_owned(), Arc::new(table));
    }

    /// Plans `query` without its ORDER BY and LIMIT, which the caller applies to the rows. `check` may refuse its logical plan.
    pub(crate) fn plan_ad_hoc(
        &self,
        query: &ast::Query,
        start: Location,
        connectors: &dyn Connectors,
        check: fn(&LogicalPlan) -> datafusion_common::Result<()>,
        emit_final: bool,
    ) -> Result<PreparedQuery> {
        let mut query = query;
        while let ast::SetExpr::Query(inner) = query.body.as_ref()
            && query.with.is_none()
            && !has_order_or_limit(query)
        {
            query = inner; // parentheses around all of it
        }
        // a valid query is bound and optimised only once
        if let Some(whole) = self.queries().plan_unchecked(query, start)
            && check(&whole).is_ok()
            && !has_ttl_hint(&whole)
            && let Ok(prepared) = self.lower_query(whole, query, start, connectors, emit_final)
        {
            return Ok(prepared);
        }
        // reports all errors but those in ORDER BY and LIMIT
        let bare = ast::Query { order_by: None, limit_clause: None, fetch: None, ..query.clone() };
        let mut plan = self.queries().plan(&bare, start)?;
        check(&plan).map_err(|error| self.queries().located(error, query, start))?;
        if has_ttl_hint(&plan) {
            let error =
                Error::invalid("the hint STATE_TTL is not allowed in a query of views: it sees the rows of one epoch");
            return Err(self
                .text
                .error_at(error.help("leave it out, or give it to the query of the materialized view"), start));
        }
        if has_order_or_limit(query) {
            let query = self.queries().with_rewritten_syntax(query);
            plan = self.queries().logical(&query).map_err(|error| self.queries().located(error, &query, start))?;
        }
        self.lower_query(plan, query, start, connectors, emit_final)
    }

    /// Optimises the logical `plan` of `query`, and plans its steps.
    fn lower_query(
        &self,
        mut plan: LogicalPlan,
        query: &ast::Query,
        start: Location,
        connectors: &dyn Connectors,
        emit_final: bool,
    ) -> Result<PreparedQuery> {
        let locate = |error| self.queries().located(error, &self.queries().with_rewritten_syntax(query), start);
        let mut arrangement = SortAndLimit::default();
        if has_order_or_limit(query) {
            (plan, arrangement) = SortAndLimit::split_off(plan).map_err(locate)?;
        }
        let plan = self.with_untyped_as_text(plan).map_err(locate)?;
        let width = plan.schema().fields().len() - arrangement.sorted.len();
        let mut casing = self.casing.clone();
        casing.note_query(query);
        let original_name = |(position, field)| DeclaredField::of(&casing.on_result(position, field)).name;
        let columns = plan.schema().fields().iter().take(width).enumerate().map(original_name).collect();
        // a sink's columns need distinct names
        let numbered = columns_of(&plan).enumerate().map(|(n, column)| Expr::Column(column).alias(format!("c{n}")));
        let numbered = numbered.collect();
        let written = plan.clone();
        let plan = project(plan, numbered)
            .and_then(|plan| self.queries().optimize_for(plan, emit_final))
            .and_then(with_empty_values)
            .map_err(locate)?;
        let is_small = constant_bytes(&plan).is_ok_and(|bytes| bytes <= CONSTANT_BYTES_MAX);
        let table = printed(&plan, 0, &NameCasing::default());
        let mut plan = self.steps(&[Query { emit_final, ..Query::at_end(plan, table, start) }], connectors)?;
        let sink = plan.sinks().map(|(id, _)| id).next();
        if let Some(sink) = sink {
            plan.steps[sink].schema = self.with_spellings(&plan.steps[sink].schema, query, &written);
        }
        let SortAndLimit { sorted, skip, limit } = arrangement;
        let sorted = sorted.iter().enumerate().map(|(n, sort)| SortColumn {
            column: width + n,
            descending: !sort.asc,
            nulls_first: sort.nulls_first,
        });
        let query = ViewQuery { plan, columns, order: sorted.collect(), skip, limit };
        Ok(PreparedQuery { sql: self.text.sql.to_owned(), query, keys: Vec::new(), is_small })
    }
}

/// The size of all constants in `plan`.
fn constant_bytes(plan: &LogicalPlan) -> datafusion_common::Result<usize> {
    let mut bytes = 0;
    let mut count = |expr: &Expr| {
        bytes += expr.as_literal().map_or(0, ScalarValue::size);
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut count)))?;
    Ok(bytes)
}

/// Views look append-only here, but a subscription applies the plan to their retractions, too.
fn refuse_volatile_calls(plan: &LogicalPlan) -> datafusion_common::Result<()> {
    let check = |expr: &Expr| refuse_volatile(expr).map(|()| TreeNodeRecursion::Continue).map_err(to_datafusion);
    plan.apply_with_subqueries(|node| node.apply_expressions(check)).map(drop)
}

fn has_ttl_hint(plan: &LogicalPlan) -> bool {
    let stop_at_hint = |node: &LogicalPlan| {
        Ok(if StateTtl::of(node).is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    plan.apply_with_subqueries(stop_at_hint).is_ok_and(|end| end == TreeNodeRecursion::Stop)
}

/// True if `query` has ORDER BY or a limit.
fn has_order_or_limit(query: &ast::Query) -> bool {
    query.order_by.is_some() || query.limit_clause.is_some() || query.fetch.is_some()
}

impl SortAndLimit {
    /// Removes ORDER BY and LIMIT from a plan. The expressions to sort by become further columns at its end.
    fn split_off(plan: LogicalPlan) -> datafusion_common::Result<(LogicalPlan, Self)> {
        let mut found = SortAndLimit::default();
        let (mut plan, mut visible) = (plan, None);
        if let LogicalPlan::Limit(limit) = &plan {
            found.skip = row_count(limit.skip.as_deref(), "OFFSET")?.unwrap_or(0);
            found.limit = row_count(limit.fetch.as_deref(), "LIMIT")?;
            plan = limit.input.as_ref().clone();
        }
        // DataFusion hides columns that are only sorted by with a projection above the sort
        if let LogicalPlan::Projection(projection) = &plan
            && matches!(projection.input.as_ref(), LogicalPlan::Sort(_))
        {
            visible = Some(projection.expr.clone());
            plan = projection.input.as_ref().clone();
        }
        let plan = match plan {
            LogicalPlan::Sort(sort) => {
                let input = sort.input.as_ref().clone();
                let visible = visible.unwrap_or_else(|| columns_of(&input).map(Expr::Column).collect());
                found.sorted = sort.expr;
                let exprs = found.with_sort_keys(visible, &input)?;
                project(input, exprs)?
            }
            // its ORDER BY chooses the rows, and also sorts them
            LogicalPlan::Distinct(Distinct::On(DistinctOn {
                on_expr,
                select_expr,
                sort_expr: Some(sort),
                input,
                ..
            })) => {
                found.sorted.clone_from(&sort);
                let exprs = found.with_sort_keys(select_expr, &input)?;
                LogicalPlan::Distinct(Distinct::On(DistinctOn::try_new(on_expr, exprs, Some(sort), input)?))
            }
            other => other,
        };
        Ok((plan, found))
    }

    /// `exprs` over `input`, followed by those to sort by.
    fn with_sort_keys(&self, mut exprs: Vec<Expr>, input: &LogicalPlan) -> datafusion_common::Result<Vec<Expr>> {
        for (n, Sort { expr, .. }) in self.sorted.iter().enumerate() {
            let is_float = has_floats(&expr.get_type(input.schema())?);
            let key = if is_float { normalized().call(vec![expr.clone()]) } else { expr.clone() };
            exprs.push(key.alias(format!("order {n}")));
        }
        Ok(exprs)
    }
}
