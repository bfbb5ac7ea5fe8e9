//! `CREATE VIEW`, and the query that serves a materialized view.

use super::Session;
use super::casing::NameCasing;
use super::inserts::printed;
use super::schema_inference::untyped::with_served_texts;
use crate::names::from::changelog::ChangelogCall;
use crate::names::from::keyed::KeyedCall;
use crate::names::from::temporal;
use crate::names::tables::ViewDef;
use crate::names::time::time_zone;
use crate::names::values::postgres::derived_types::PostgresType;
use crate::planner::Query;
use crate::queries::multiset::Multiset;
use crate::queries::{arrival, columns_of, has_deferred_columns, postgres, project};
use crate::text::dialect::normal;
use crate::text::settings::Dialect;
use crate::text::walk::walk;
use crate::text::{CreateView, EmitClause, nesting};
use arrow::datatypes::{Schema, SchemaRef};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::planner::ContextProvider;
use highwater_connector as connector;
use highwater_core::error::{Error, Result};
use highwater_functions::volatile::{calls_external, has_random_values};
use highwater_plan::Old;
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::{Location, Span};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Limit of the plan nodes of a view that is copied for the sake of guards. Stacked views could double them with each level.
const INLINED_NODES_MAX: usize = 32;

/// The key in the metadata of a served view under which it has its [`PostgresType`]s.
const POSTGRES_TYPES: &str = "highwater.postgres_types";

impl Session<'_> {
    /// Declares a view. Returns its name if it is materialized.
    pub fn create_view(&mut self, view: CreateView, start: Location) -> Result<Option<Ident>> {
        let replaces = view.or_replace && self.catalog.views.contains_key(&normal(&view.name));
        if !replaces && self.refuse_taken(&view.name, view.name.span.start, view.if_not_exists)? {
            return Ok(None);
        }
        let (plan, schema) = self.plan_view(&view, start)?;
        self.casing.note_query(&view.query);
        self.catalog.spellings.note_casts(&view.query);
        view.columns.iter().for_each(|name| self.casing.note(name));
        let name = normal(&view.name);
        self.add_temporal_version(&view, start)?;
        let types = postgres::derive_types(&plan, &self.catalog).ok().filter(|_| self.catalog.has_postgres_values());
        self.catalog.postgres_types.insert(name.clone(), types.unwrap_or_default());
        let mut precisions = self.catalog.precisions_for(&view.query);
        let _ = walk(&view.query, &mut precisions);
        precisions.note_column_list(view.columns.iter(), &view.query);
        if self.catalog.rules.has(Old::PrecisionsByName) {
            self.catalog.precisions_by_name = precisions.clone();
        }
        self.catalog.precisions_of.insert(name.clone(), precisions);
        // a hint keeps the event time that a view does not select, but only if the view is planned into its reader
        let needs_time = self.hinted.contains(&name)
            && self.catalog.dialect() == Dialect::Highwater
            && !self.catalog.rules.has(Old::FewerTtls)
            && arrival::event_time(&plan).is_none()
            && is_repeatable(&plan);
        let is_read_twice = self.reads.get(&name).is_some_and(|reads| *reads > 1);
        // the conditions of each reader guard the view's divisions and casts only in its own copy
        let needs_guards = !self.catalog.rules.has(Old::EagerViewColumns)
            && is_repeatable(&plan)
            && count_nodes(&plan) <= INLINED_NODES_MAX
            && has_deferred_columns(&plan);
        let is_inlined = has_open_windows(&plan) || needs_time || needs_guards;
        let shared = is_read_twice && (!is_inlined || calls_external(&plan));
        let keeps_values = shared
            && !self.catalog.rules.has(Old::RepeatedRandomCalls)
            && (has_random_values(&plan) || calls_external(&plan));
        self.catalog.inferred_types.kept.add_view(&name, &plan);
        self.catalog.views.insert(name.clone(), Arc::new(ViewDef { plan, schema, shared, keeps_values, start }));
        if self.has_fixed_join_order(&view.query) {
            self.views_with_fixed_join_order.insert(name.clone());
        }
        self.views.retain(|known| *known != name);
        self.views.push(name);
        Ok(view.materialized.then_some(view.name))
    }

    /// The plan of `view`, not yet optimised, and its columns.
    pub fn plan_view(&self, view: &CreateView, start: Location) -> Result<(LogicalPlan, SchemaRef)> {
        let mut plan = self.queries().plan(&view.query, start)?;
        // early fire reaches a plain view through its readers, which may have another clause
        if view.emit_changes || view.materialized {
            plan = self.apply_emit(plan, view.emit_changes.then_some(EmitClause::Changes))?.data;
        }
        if !view.columns.is_empty() {
            let width = plan.schema().fields().len();
            if width != view.columns.len() {
                let error =
                    Error::invalid(format!("the view names {} columns, but its query has {width}", view.columns.len()));
                return Err(self.text.error_at(error, view.columns[0].span.start));
            }
        }
        let names = match view.columns.is_empty() {
            false => Some(view.columns.iter().map(normal).collect()),
            // a materialized view is refused instead: whoever queries it must know its columns' names
            true => distinct_names(&plan).filter(|_| !view.materialized),
        };
        if let Some(names) = names {
            let renamed = columns_of(&plan).zip(names).map(|(column, name)| Expr::Column(column).alias(name)).collect();
            plan =
                project(plan, renamed).map_err(|error| self.text.datafusion_error(error, Span::new(start, start)))?;
        }
        let schema = Arc::new(self.queries().result_schema(&plan)?);
        Ok((plan, schema))
    }

    /// The `served` schema of view `name`, with a note of its types in PostgreSQL if its own do not tell them.
    fn with_served_types(&self, served: SchemaRef, name: &str) -> SchemaRef {
        let types = &self.catalog.postgres_types[name];
        if types.iter().zip(served.fields()).all(|(derived, field)| *derived <= PostgresType::of(field.data_type())) {
            return served;
        }
        let mut schema = Arc::unwrap_or_clone(served);
        let digits: String = types.iter().map(|derived| char::from(b'0' + *derived as u8)).collect();
        schema.metadata.insert(POSTGRES_TYPES.to_owned(), digits);
        Arc::new(schema)
    }

    /// Reads that note for a query of view `name`, which then divides a sum as the view's own query would.
    pub(crate) fn note_served_types(&mut self, name: &str, schema: &Schema) {
        let types = schema
            .metadata()
            .get(POSTGRES_TYPES)
            .and_then(|digits| digits.bytes().map(|digit| PostgresType::numbered(digit.checked_sub(b'0')?)).collect());
        self.catalog.postgres_types.extend(types.map(|types| (name.to_owned(), types)));
    }

    /// The query for all rows of the view `name`, which is to be served. None without a name.
    pub fn serving_query(&self, name: Option<Ident>, start: Location) -> Result<Option<Query>> {
        let Some(name) = name else { return Ok(None) };
        let (place, name) = (name.span.start, normal(&name));
        let fields = self.catalog.views[&name].schema.fields();
        let twice = |n: &usize| fields[..*n].iter().any(|other| other.name() == fields[*n].name());
        if let Some(n) = (0..fields.len()).find(twice) {
            let error = Error::invalid(format!("'{name}' has two columns that are called '{}'", fields[n].name()));
            return Err(self.text.error_at(error.help("give them different names: SELECT … AS other_name"), place));
        }
        let text = all_rows(&name);
        let parsed = nesting::parser().try_with_sql(&text).and_then(|mut parser| parser.parse_query());
        let query = parsed.map_err(|error| Error::internal(error.to_string()))?;
        // the view's own query has passed all rewrites up to the optimiser, and `SELECT *` needs none
        let plan = self
            .queries()
            .sql()
            .sql_statement_to_plan(ast::Statement::Query(query))
            .and_then(|plan| self.with_untyped_as_text(plan))
            .and_then(|plan| time_zone::localize_results(plan, self.catalog.options()))
            .and_then(|plan| self.queries().optimize(plan));
        let plan = plan.map_err(|error| self.text.datafusion_error(error, Span::new(start, start)))?;
        let table = printed(&plan, 0, &NameCasing::default());
        let schema = self.catalog.spellings.served_schema(&table.schema, &self.catalog.views[&name].plan);
        let schema = with_served_texts(schema, &self.catalog.views[&name].schema);
        let schema = self.with_served_types(schema, &name);
        let table = connector::Table { name, schema, ..table };
        Ok(Some(Query { serves: true, printed: false, emit_final: false, ..Query::at_end(plan, table, start) }))
    }
}

/// Distinct names for the columns of `plan`, numbered as Flink does: the second `a` becomes `a0`. None if its names are distinct.
pub(super) fn distinct_names(plan: &LogicalPlan) -> Option<Vec<String>> {
    let own: Vec<&String> = plan.schema().fields().iter().map(|field| field.name()).collect();
    let mut taken: BTreeSet<String> = own.iter().map(|name| (*name).clone()).collect();
    if taken.len() == own.len() {
        return None;
    }
    let mut seen = BTreeSet::new();
    let mut free = |name: &String| (0..).map(|n| format!("{name}{n}")).find(|name| taken.insert(name.clone()));
    let named = own.into_iter().map(|name| match seen.insert(name) {
        true => name.clone(),
        false => free(name).expect("numbers do not end"),
    });
    Some(named.collect())
}

/// True if `plan` gives rows with window columns, or with row numbers, that no aggregate or join in it has consumed. Such a view is
/// planned into each reader, whose GROUP BY or filter may bound them.
fn has_open_windows(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::Join(_) => false,
        plan if temporal::is_temporal(plan) => false,
        plan if Multiset::of(plan).is_some() || ChangelogCall::of(plan).is_some() => false,
        LogicalPlan::Extension(extension) => !extension.node.as_any().is::<KeyedCall>(),
        LogicalPlan::Window(_) => true,
        other => other.inputs().into_iter().any(has_open_windows),
    }
}

/// True if `plan` has no state and no random values, so that each reader may compute it for itself.
pub(crate) fn is_repeatable(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, TableScan, Union};
    matches!(plan, Filter(_) | Projection(_) | SubqueryAlias(_) | TableScan(_) | Union(_))
        && !plan.expressions().iter().any(Expr::is_volatile)
        && plan.inputs().into_iter().all(is_repeatable)
}

fn count_nodes(plan: &LogicalPlan) -> usize {
    1 + plan.inputs().into_iter().map(count_nodes).sum::<usize>()
}

/// The query for all rows of the table or view `name`.
pub fn all_rows(name: &str) -> String {
    format!("SELECT * FROM \"{}\"", name.replace('"', "\"\""))
}
