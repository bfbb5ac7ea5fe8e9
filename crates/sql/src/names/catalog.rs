//! The catalog: tables, views, functions and types by name, for DataFusion's planner.

use super::errors::to_datafusion;
use super::from::custom::CustomFunctions;
use super::from::keyed::KeyedPlanner;
use super::spelling::{FieldInAnyCase, Spellings, resolve_path};
use super::tables::{TableDef, TableRead, ViewDef, ViewRead, WorkTable};
use super::values::arithmetic::Arithmetic;
use super::values::external_aggregates::ExternalAggregate;
use super::values::flink::Precisions;
use super::values::other_types::InferredTypes;
use super::values::postgres::derived_types::PostgresType;
use super::values::postgres::{self, PostgresOperators};
use super::values::variant_origins::InferredTables;
use super::values::variants::VariantOperators;
use super::values::{flink_casts, lambdas};
use crate::text::calls;
use crate::text::reads::Reads;
use crate::text::settings::Dialect;
use crate::text::types::{ANY_DECIMAL, arrow_type, with_digits};
use crate::text::walk::walk;
use arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion_common::config::ConfigOptions;
use datafusion_common::{DFSchema, Result, TableReference, plan_err};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::planner::{
    ContextProvider, ExprPlanner, PlannerResult, RawFieldAccessExpr, RelationPlanner, TypePlanner,
};
use datafusion_expr::{
    AggregateUDF, Expr, ExprSchemable, GetFieldAccess, HigherOrderUDF, ScalarUDF, TableSource, WindowUDF,
};
use datafusion_functions::core::planner::CoreFunctionPlanner;
use highwater_core::error::{Cause, Error, nearest};
use highwater_functions::{self as functions, FlinkCalls, large_results};
use highwater_pgtext::Zone;
use highwater_plan::expr::{AggregateFunction, ScalarFunction};
use highwater_plan::operator::CustomOperator;
use highwater_plan::{KeyedFunction, Old, Rules};
use sqlparser::ast::{DataType as SqlType, Visit};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Everything that a statement can refer to by name. Clones share their functions until these change.
#[derive(Clone)]
pub(crate) struct Catalog {
    pub tables: BTreeMap<String, Arc<TableDef>>,
    pub views: BTreeMap<String, Arc<ViewDef>>,
    /// For views with old rules: the versions that queries with the current rules read instead.
    pub current_views: BTreeMap<String, Arc<ViewDef>>,
    /// For plain views that compare with `now()` on arrival: the versions that queries with temporal filters read instead.
    pub temporal_views: BTreeMap<String, Arc<ViewDef>>,
    /// True if the statement that is being planned has temporal filters, unless its rules are too old.
    pub wants_temporal_filters: bool,
    /// The types that the columns of views have in PostgreSQL, by the view's name.
    pub postgres_types: BTreeMap<String, Vec<PostgresType>>,
    /// The time zone of a session of the PostgreSQL port; None elsewhere.
    session_zone: Option<Zone>,
    /// See [`Choices::has_former_values`](highwater_plan::Choices::has_former_values).
    pub has_former_values: bool,
    scalars: Arc<BTreeMap<String, Arc<ScalarUDF>>>,
    aggregates: Arc<BTreeMap<String, Arc<AggregateUDF>>>,
    windows: Arc<BTreeMap<String, Arc<WindowUDF>>>,
    higher_order: Arc<BTreeMap<String, Arc<HigherOrderUDF>>>,
    /// Those of the dialect, and then `common_planners`.
    expr_planners: Vec<Arc<dyn ExprPlanner>>,
    common_planners: Vec<Arc<dyn ExprPlanner>>,
    flink_calls: Option<Arc<dyn ExprPlanner>>,
    /// `user_relation_planners`, then those that `planners_of` gives for the rules.
    relation_planners: Vec<Arc<dyn RelationPlanner>>,
    /// Planners of user-defined table functions: keyed functions, and the embedding program's operators.
    user_relation_planners: Vec<Arc<dyn RelationPlanner>>,
    /// The names of the keyed functions.
    pub keyed: BTreeSet<String>,
    planners_of: fn(Rules) -> Vec<Arc<dyn RelationPlanner>>,
    /// Finds functions that only rewritten syntax calls.
    marks: fn(&str) -> Option<Arc<ScalarUDF>>,
    options: ConfigOptions,
    dialect: Dialect,
    /// The rules of the statement that is being planned.
    pub rules: Rules,
    /// True if an operation that fails for a row is NULL.
    pub failures_are_null: bool,
    /// Functions of the embedding program, which no dialect replaces.
    own: BTreeSet<String>,
    /// DataFusion's functions. The planner knows them by their names, so a text cannot replace them.
    core: Arc<BTreeSet<String>>,
    /// The precision of the times in the columns of the table that is being declared.
    pub precisions: Precisions,
    /// Those of all tables and views together, for [`Old::PrecisionsByName`].
    pub precisions_by_name: Precisions,
    /// The precision of the times in each table and view.
    pub precisions_of: BTreeMap<String, Precisions>,
    /// The declared names of the fields of ROWs.
    pub spellings: Spellings,
    /// The tables with computed columns for which a bad record ends the run.
    pub failing_tables: BTreeSet<String>,
    pub inferred_tables: InferredTables,
    pub inferred_types: InferredTypes,
}

/// Plans `array_agg(…)[n]` as an element of a list. DataFusion would plan it as `nth_value`, which needs sorted input.
/// Also plans `map[key]` with a key that varies, for which DataFusion's function fails.
#[derive(Debug)]
struct Subscripts;

impl ExprPlanner for Subscripts {
    fn plan_field_access(
        &self,
        access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let varies =
            |part: &Expr| matches!(part, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::LambdaVariable(_));
        Ok(match access {
            RawFieldAccessExpr { field_access: GetFieldAccess::ListIndex { key }, expr }
                if functions::volatile::has_part(&key, varies)
                    && matches!(expr.get_type(schema), Ok(DataType::Map(..)))
                    && let Some(item) = functions::hidden("item") =>
            {
                PlannerResult::Planned(item.call(vec![expr, *key]))
            }
            RawFieldAccessExpr {
                field_access: GetFieldAccess::ListIndex { key },
                expr: expr @ Expr::AggregateFunction(_),
            } => PlannerResult::Planned(datafusion_functions_nested::expr_fn::array_element(expr, *key)),
            other => PlannerResult::Original(other),
        })
    }
}

/// Names the field `bid.price` of a ROW `bid` `price`, not `t.bid[price]`.
#[derive(Debug)]
struct FieldOfRow(CoreFunctionPlanner);

impl ExprPlanner for FieldOfRow {
    fn plan_compound_identifier(
        &self,
        field: &Field,
        qualifier: Option<&TableReference>,
        nested_names: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let planned =
            self.0.plan_compound_identifier(field, qualifier, &resolve_path(field.data_type(), nested_names))?;
        Ok(match (planned, nested_names.last()) {
            (PlannerResult::Planned(value), Some(name)) => PlannerResult::Planned(value.alias(name)),
            (planned, _) => planned,
        })
    }
}

impl Catalog {
    /// Plans the statements to come by `rules`.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
        self.options.sql_parser.parse_float_as_decimal = !rules.has(Old::DoubleLiterals);
        // `inner_orders` follows these, and then drops them
        self.options.sql_parser.enable_subquery_sort_elimination = rules.is_old();
        self.choose_relation_planners();
        self.choose_expr_planners();
    }

    /// True if expressions have PostgreSQL's values in the statement that is being planned.
    pub fn has_postgres_values(&self) -> bool {
        self.has_postgres_values_by(self.rules)
    }

    /// The same for a statement with these `rules`.
    pub fn has_postgres_values_by(&self, rules: Rules) -> bool {
        self.dialect == Dialect::Highwater && !self.has_former_values && !rules.is_old()
    }

    /// The time zone of the session, if this is a query of the PostgreSQL port.
    pub fn session_zone(&self) -> Option<Zone> {
        self.session_zone
    }

    /// Plans a query of the PostgreSQL port, in a session with this `zone`.
    pub fn set_session_zone(&mut self, zone: Zone) {
        self.session_zone = Some(zone);
        self.choose_expr_planners();
    }

    /// True if `plan` is that of a version of the view `name`.
    pub fn is_plan_of_view(&self, name: &str, plan: &LogicalPlan) -> bool {
        let versions = [&self.views, &self.current_views, &self.temporal_views];
        versions.into_iter().filter_map(|views| views.get(name)).any(|view| view.plan == *plan)
    }

    /// `declared` with digits for each NUMERIC that was written without any.
    pub fn with_digits(&self, declared: &DataType) -> DataType {
        let digits =
            if self.has_postgres_values() { DataType::Decimal128(38, 18) } else { DataType::Decimal128(10, 0) };
        with_digits(declared, &digits)
    }

    fn choose_expr_planners(&mut self) {
        let (is_port, has_postgres_values) = (self.session_zone.is_some(), self.has_postgres_values());
        let mut own: Vec<Arc<dyn ExprPlanner>> = Vec::new();
        if has_postgres_values {
            own.push(Arc::new(PostgresOperators { is_port }));
        }
        own.extend(self.flink_calls.clone());
        own.push(Arc::new(Arithmetic(self.dialect)));
        own.push(Arc::new(VariantOperators { is_port, has_postgres_values }));
        self.expr_planners = [own, self.common_planners.clone()].concat();
    }

    /// True if comparisons with `now()` follow the clock in the statement that is being planned.
    pub fn has_temporal_filters(&self) -> bool {
        self.wants_temporal_filters && !self.rules.has(Old::NoTemporalFilters)
    }

    fn choose_relation_planners(&mut self) {
        self.relation_planners =
            self.user_relation_planners.iter().cloned().chain((self.planners_of)(self.rules)).collect();
    }

    /// A catalog with all functions and without tables.
    ///
    /// `planners_of` gives the planners of the items in FROM. `marks` finds the functions that only rewritten syntax calls.
    pub fn new(
        planners_of: fn(Rules) -> Vec<Arc<dyn RelationPlanner>>,
        marks: fn(&str) -> Option<Arc<ScalarUDF>>,
    ) -> Self {
        let mut options = ConfigOptions::default();
        options.sql_parser.map_string_types_to_utf8view = false;
        options.sql_parser.collect_spans = true;
        // as in the standard: 0.1 is exact
        options.sql_parser.parse_float_as_decimal = true;
        // a scalar subquery becomes a join
        options.optimizer.enable_physical_uncorrelated_scalar_subquery = false;
        options.execution.time_zone = "+00:00".parse().ok();
        let mut catalog = Catalog {
            tables: BTreeMap::new(),
            views: BTreeMap::new(),
            current_views: BTreeMap::new(),
            temporal_views: BTreeMap::new(),
            wants_temporal_filters: false,
            postgres_types: BTreeMap::new(),
            session_zone: None,
            has_former_values: false,
            scalars: Arc::default(),
            aggregates: Arc::default(),
            windows: Arc::default(),
            higher_order: Arc::new(lambdas::all().map(|function| (function.name().to_owned(), function)).collect()),
            expr_planners: Vec::new(),
            flink_calls: None,
            common_planners: vec![
                Arc::new(FieldOfRow(CoreFunctionPlanner::default())),
                Arc::new(CoreFunctionPlanner::default()),
                Arc::new(datafusion_functions_nested::planner::NestedFunctionPlanner),
                Arc::new(Subscripts),
                Arc::new(FieldInAnyCase),
                Arc::new(super::probes::WrappedNames),
                Arc::new(datafusion_functions_nested::planner::FieldAccessPlanner),
                Arc::new(datafusion_functions::datetime::planner::DatetimeFunctionPlanner),
                Arc::new(datafusion_functions::unicode::planner::UnicodeFunctionPlanner),
                Arc::new(datafusion_functions_aggregate::planner::AggregateFunctionPlanner),
                Arc::new(datafusion_functions_window::planner::WindowFunctionPlanner),
            ],
            relation_planners: planners_of(Rules::default()),
            user_relation_planners: Vec::new(),
            keyed: BTreeSet::new(),
            planners_of,
            marks,
            options,
            dialect: Dialect::default(),
            rules: Rules::default(),
            failures_are_null: false,
            own: BTreeSet::new(),
            core: Arc::default(),
            precisions: Precisions::default(),
            precisions_by_name: Precisions::default(),
            precisions_of: BTreeMap::new(),
            spellings: Spellings::default(),
            failing_tables: BTreeSet::new(),
            inferred_tables: InferredTables::new(),
            inferred_types: InferredTypes::default(),
        };
        let scalars = datafusion_functions::all_default_functions()
            .into_iter()
            // Ours is a synonym of AT TIME ZONE, and knows more names of zones.
            .filter(|function| function.name() != "timezone")
            .map(functions::numeric::whole::keeping_scale)
            .chain(datafusion_functions_nested::all_default_nested_functions());
        catalog.add_scalars(scalars);
        let aggregates = datafusion_functions_aggregate::all_default_aggregate_functions().into_iter();
        catalog.add_aggregates(aggregates.map(functions::corrected));
        catalog.core = Arc::new(catalog.scalars.keys().chain(catalog.aggregates.keys()).cloned().collect());
        catalog.add_scalars(functions::all());
        catalog.add_aggregates(functions::all_aggregates());
        // additional names, as in PostgreSQL and Flink
        for (name, original) in
            [("sign", "signum"), ("truncate", "trunc"), ("rand", "random"), ("gen_random_uuid", "uuid")]
        {
            if let Some(function) = catalog.scalars.get(original).cloned() {
                Arc::make_mut(&mut catalog.scalars).insert(name.to_owned(), function);
            }
        }
        for function in datafusion_functions_window::all_default_window_functions() {
            Arc::make_mut(&mut catalog.windows).insert(function.name().to_owned(), function);
        }
        catalog.set_rules(Rules::default());
        catalog
    }

    fn add_scalars(&mut self, functions: impl IntoIterator<Item = Arc<ScalarUDF>>) {
        for function in functions {
            for name in function.aliases().iter().map(String::as_str).chain([function.name()]) {
                if !self.own.contains(name) {
                    Arc::make_mut(&mut self.scalars).insert(name.to_owned(), Arc::clone(&function));
                }
            }
        }
    }

    /// Makes the functions that can return very large values announce their size, for a query of views.
    pub fn announce_large_results(&mut self) {
        let known = large_results::NAMES.iter().filter(|name| !self.own.contains(**name));
        let announcing: Vec<_> =
            known.filter_map(|name| self.scalars.get(*name)).map(large_results::announcing).collect();
        self.add_scalars(announcing);
    }

    fn add_aggregates(&mut self, functions: impl IntoIterator<Item = Arc<AggregateUDF>>) {
        for function in functions {
            for name in function.aliases().iter().map(String::as_str).chain([function.name()]) {
                if !self.own.contains(name) {
                    Arc::make_mut(&mut self.aggregates).insert(name.to_owned(), Arc::clone(&function));
                }
            }
        }
    }

    /// True for functions of the embedding program and of CREATE FUNCTION.
    pub fn is_user_defined(&self, name: &str) -> bool {
        self.own.contains(name)
    }

    /// True if CREATE FUNCTION cannot have this name. It replaces other built-in functions, so that a definition keeps working when a
    /// new version brings a function with the name of one of its own.
    pub fn is_function_name_taken(&self, name: &str) -> bool {
        self.core.contains(name) || self.own.contains(name)
    }

    /// The dialect of the statements to come.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// True if casts of numbers and ROWs, and LIKE, have Flink's meaning.
    pub fn casts_as_flink(&self) -> bool {
        self.dialect == Dialect::Flink && !self.rules.has(Old::PartialFlinkDialect)
    }

    /// The precision of the times in the columns that `tree`, a query or an expression, can read.
    pub fn precisions_for(&self, tree: &impl Visit) -> Precisions {
        if self.rules.has(Old::PrecisionsByName) {
            return self.precisions_by_name.clone();
        }
        let mut reads = Reads(BTreeMap::new());
        let _ = walk(tree, &mut reads);
        let mut precisions = self.precisions.clone();
        precisions.looks_inside = true;
        reads.0.keys().filter_map(|name| self.precisions_of.get(name)).for_each(|read| precisions.merge(read));
        precisions
    }

    /// Resolves names whose meaning differs between systems as `dialect` does. A switch to another dialect cannot be undone.
    pub fn set_dialect(&mut self, dialect: Dialect) {
        if dialect != Dialect::Flink || self.dialect == dialect {
            return;
        }
        self.dialect = dialect;
        self.add_scalars(functions::of_flink());
        self.add_aggregates(functions::aggregates_of_flink());
        let syntax = ["date_part", "substr", "overlay"].map(|name| Arc::clone(&self.scalars[name]));
        self.flink_calls = Some(Arc::new(FlinkCalls::new(syntax)));
        self.choose_expr_planners();
        // NULL is less than all values
        self.options.sql_parser.default_null_ordering = "nulls_min".into();
    }

    /// Sets the [local time zone](super::time::time_zone), by a name that Arrow knows.
    pub fn set_time_zone(&mut self, zone: String) {
        self.options.execution.time_zone = Some(zone.parse().expect("Arrow knows the zone"));
    }

    /// Adds the functions and operators of the embedding program. A function replaces any with its name.
    pub fn extend(
        &mut self,
        functions: &[ScalarFunction],
        aggregates: &[AggregateFunction],
        operators: &[Arc<dyn CustomOperator>],
    ) {
        functions.iter().for_each(|function| self.add_function(function));
        aggregates.iter().for_each(|function| self.add_aggregate(function));
        if !operators.is_empty() {
            self.user_relation_planners.push(Arc::new(CustomFunctions(operators.to_vec())));
            self.choose_relation_planners();
        }
    }

    /// Adds a scalar function. It replaces any function with its name.
    pub fn add_function(&mut self, function: &ScalarFunction) {
        Arc::make_mut(&mut self.aggregates).remove(function.name());
        Arc::make_mut(&mut self.higher_order).remove(function.name());
        self.own.insert(function.name().to_owned());
        Arc::make_mut(&mut self.scalars).insert(function.name().to_owned(), Arc::new(function.planned()));
    }

    /// Adds an aggregate function. It replaces any function with its name.
    pub fn add_aggregate(&mut self, function: &AggregateFunction) {
        Arc::make_mut(&mut self.scalars).remove(function.name());
        Arc::make_mut(&mut self.higher_order).remove(function.name());
        self.own.insert(function.name().to_owned());
        Arc::make_mut(&mut self.aggregates).insert(function.name().to_owned(), Arc::new(function.planned()));
    }

    /// Adds an aggregate function whose results are those of `result` for its `states`.
    pub fn add_external_aggregate(&mut self, states: &AggregateFunction, result: &ScalarFunction) {
        self.add_aggregate(states);
        self.common_planners
            .push(Arc::new(ExternalAggregate { name: states.name().to_owned(), result: result.planned() }));
        self.choose_expr_planners();
    }

    /// Adds a keyed function.
    pub fn add_keyed(&mut self, function: KeyedFunction) {
        self.keyed.insert(function.name.clone());
        self.user_relation_planners.push(Arc::new(KeyedPlanner(Arc::new(function))));
        self.choose_relation_planners();
    }

    /// True if `name` is a function of any kind.
    pub fn has_function(&self, name: &str) -> bool {
        self.scalars.contains_key(name)
            || self.aggregates.contains_key(name)
            || self.windows.contains_key(name)
            || self.higher_order.contains_key(name)
    }

    /// True if each call of the function `name` has its own value.
    pub fn is_random_function(&self, name: &str) -> bool {
        // `rand_integer` is rewritten to a call of `random`
        self.scalars.get(name).map_or(name == "rand_integer", |function| functions::volatile::is_random(function))
    }

    /// True if `name` is a function that can be called with OVER.
    pub fn has_window_function(&self, name: &str) -> bool {
        self.windows.contains_key(name) || self.aggregates.contains_key(name)
    }

    /// The name of a function that is most like `name`, for advice.
    pub fn nearest_function(&self, name: &str) -> Option<&str> {
        let names = self
            .scalars
            .keys()
            .chain(self.aggregates.keys())
            .chain(self.higher_order.keys())
            .chain(self.windows.keys());
        nearest(name, names.map(String::as_str))
    }

    /// The error for an unknown `name` whose qualifier may be meant as a pipeline.
    fn unknown_qualified_table(&self, name: &TableReference) -> Error {
        let error = self.unknown_table(name.table());
        if nearest(name.table(), self.tables.keys().chain(self.views.keys()).map(String::as_str)).is_some() {
            return error;
        }
        Error::invalid(format!("unknown table '{name}'")).with_cause(Cause::UnknownTable).help(format!(
            "declare it with CREATE TABLE; or, to read a materialized view of pipeline '{}', submit this definition to a server \
             that has the view, or list both pipelines in a highwater.toml",
            name.schema().unwrap_or_default()
        ))
    }

    /// The error for a table that does not exist.
    pub fn unknown_table(&self, name: &str) -> Error {
        let names = || self.tables.keys().chain(self.views.keys()).map(String::as_str);
        let error = Error::invalid(format!("unknown table '{name}'")).with_cause(Cause::UnknownTable);
        match nearest(name, names()) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None if ["from", "group", "order", "select", "table", "where"].contains(&name) => {
                error.help(format!("a keyword used as a name needs double quotes: \"{name}\""))
            }
            None if names().next().is_none() => error.help("declare it with CREATE TABLE first"),
            None => error.help(format!("the tables and views are {}", names().collect::<Vec<_>>().join(", "))),
        }
    }
}

impl ContextProvider for Catalog {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        if let Some(table) = self.tables.get(name.table()) {
            return Ok(Arc::new(TableRead(Arc::clone(table))));
        }
        let current = self.current_views.get(name.table()).filter(|_| !self.rules.is_old());
        let temporal = self.temporal_views.get(name.table()).filter(|_| self.has_temporal_filters());
        match temporal.or(current).or_else(|| self.views.get(name.table())) {
            Some(view) => Ok(Arc::new(ViewRead(Arc::clone(view)))),
            None if matches!(name, TableReference::Partial { .. }) && !self.spellings.has_served_views => {
                Err(to_datafusion(self.unknown_qualified_table(&name)))
            }
            None => Err(to_datafusion(self.unknown_table(name.table()))),
        }
    }

    fn create_cte_work_table(&self, _: &str, schema: SchemaRef) -> Result<Arc<dyn TableSource>> {
        Ok(Arc::new(WorkTable(schema)))
    }

    fn get_table_function_source(&self, name: &str, _args: Vec<Expr>) -> Result<Arc<dyn TableSource>> {
        plan_err!("unknown table function '{name}'")
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.expr_planners
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        &self.relation_planners
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        let numeric = self.with_digits(&ANY_DECIMAL);
        let (has_postgres_values, is_port) = (self.has_postgres_values(), self.session_zone.is_some());
        Some(Arc::new(Types { numeric, has_postgres_values, is_port }))
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        if name == postgres::MARKER {
            return self.has_postgres_values().then(functions::temporal::times::date_part);
        }
        if name == flink_casts::MARKER {
            return self.casts_as_flink().then(functions::cast::narrowing::to_integer);
        }
        let written = || calls::hidden(name).and_then(functions::hidden);
        let function = self.scalars.get(name).cloned().or_else(written).or_else(|| (self.marks)(name))?;
        // the planner asks once for each call in the text
        Some(if self.rules.has(Old::RepeatedRandomCalls) {
            function
        } else {
            functions::volatile::for_new_call(function)
        })
    }

    fn get_higher_order_meta(&self, name: &str) -> Option<Arc<HigherOrderUDF>> {
        self.higher_order.get(name).cloned()
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        self.aggregates.get(name).cloned()
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        self.windows.get(name).cloned()
    }

    fn get_variable_type(&self, _names: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        &self.options
    }

    fn udf_names(&self) -> Vec<String> {
        self.scalars.keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        self.higher_order.keys().cloned().collect()
    }

    fn udaf_names(&self) -> Vec<String> {
        self.aggregates.keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        self.windows.keys().cloned().collect()
    }
}

/// Gives type names in casts the same meaning as in CREATE TABLE.
#[derive(Debug)]
struct Types {
    /// The type of NUMERIC without digits, also within another type.
    numeric: DataType,
    has_postgres_values: bool,
    is_port: bool,
}

impl TypePlanner for Types {
    fn plan_type_field(&self, sql_type: &SqlType) -> Result<Option<FieldRef>> {
        if self.has_postgres_values
            && let Some(target) = postgres::cast_target(sql_type, self.is_port)
        {
            return Ok(Some(Arc::new(target)));
        }
        let data_type = with_digits(&arrow_type(sql_type).map_err(to_datafusion)?, &self.numeric);
        Ok(Some(Arc::new(Field::new("", data_type, true))))
    }
}
