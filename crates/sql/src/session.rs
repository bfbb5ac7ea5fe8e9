//! Processes statements in order: declarations, settings and queries, and then the steps of the whole pipeline.

pub(crate) mod casing;
mod constants;
mod copies;
mod emit_changes;
pub(crate) mod functions;
pub(crate) mod inserts;
mod legacy;
pub(crate) mod mirror_dependents;
pub(crate) mod mirrors;
pub(crate) mod offline;
mod python_functions;
pub(crate) mod schema_inference;
mod sql_functions;
pub(crate) mod steps;
pub(crate) mod tables;
pub(crate) mod temporal_filters;
pub(crate) mod upstream_views;
pub(crate) mod views;

use crate::names::catalog::Catalog;
use crate::names::from::hints;
use crate::names::time::time_zone;
use crate::queries::{Queries, new_catalog};
use crate::text::configuration::{STATE_TTL, TIME_ZONE, is_utc};
use crate::text::create_table::ColumnText;
use crate::text::dialect::normal;
use crate::text::place::Text;
use crate::text::reads::Reads;
use crate::text::settings::{self, Dialect};
use crate::text::walk::walk;
use crate::text::{Kind, Statement, create_function};
use casing::NameCasing;
use functions::{CompiledFunctions, FunctionDef};
use highwater_connector::{self as connector, OptionText};
use highwater_core::error::{Error, Result};
use highwater_functions::python::Pool;
use highwater_plan::Connectors;
use highwater_plan::{Choices, ExpressionErrors, Old, Settings};
use sqlparser::ast::Ident;
use sqlparser::tokenizer::Location;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The state of planning: what the statements so far have declared and set.
pub(crate) struct Session<'a> {
    pub text: Text<'a>,
    pub catalog: Catalog,
    pub settings: Settings,
    /// The rules of each query, table and view.
    pub choices: Choices,
    /// Each table as its connector is given it. Reading and writing share one definition: it notes which options either has used, so that
    /// the rest can be reported as unused.
    pub definitions: BTreeMap<String, Rc<connector::Table>>,
    /// The columns that were inferred for tables, from their data or their query.
    pub inferred: BTreeMap<String, Vec<ColumnText>>,
    /// The columns to plan with in place of new samples, and the alternatives to them.
    pub samples: schema_inference::SharedSamples,
    /// The names of the views, in the order in which they are declared.
    pub views: Vec<String>,
    /// The functions of CREATE FUNCTION in order, for descriptions.
    pub functions: Vec<FunctionDef>,
    /// The functions of CREATE FUNCTION, compiled.
    pub loaded: CompiledFunctions,
    /// The processes for its functions in Python, once it has one.
    pub python: Option<Arc<Pool>>,
    /// Number of readers of each name in all queries.
    pub reads: BTreeMap<String, usize>,
    /// The names of columns with the capitals that the text gives them.
    pub casing: NameCasing,
    /// Notes for EXPLAIN on how statements and options of other systems were translated.
    pub notes: Vec<String>,
    /// See [`Plan::warnings`](highwater_plan::Plan::warnings).
    pub warnings: Vec<String>,
    /// The mirrors of the text.
    pub mirrors: mirrors::Expanded,
    /// Tables, views and functions whose statements have errors, by the names that [`Kind::declared_name`] gives them.
    pub broken: BTreeSet<String>,
    /// True if a SELECT without an INSERT is printed as JSON.
    pub prints_json: bool,
    /// The last value that a SET or an override gives each setting, by its name in lower case.
    given_settings: BTreeMap<String, String>,
    /// True if a SET names `idle_timeout`.
    is_idle_timeout_set: bool,
    /// True if the definition is planned [without its deployment](offline).
    is_offline: bool,
    /// The names that queries with a hint STATE_TTL read, also through views.
    hinted: BTreeSet<String>,
    clock_views: temporal_filters::ClockViews,
    /// The views whose joins a hint keeps in the order of the text.
    views_with_fixed_join_order: BTreeSet<String>,
}

impl<'a> Session<'a> {
    /// A session that has declared nothing yet. The readers of each name are counted in all `statements`.
    pub fn new(text: Text<'a>, statements: &[Statement], connectors: &dyn Connectors) -> Self {
        let mut reads = Reads(BTreeMap::new());
        for statement in statements {
            let query = match &statement.kind {
                Kind::CreateView(view) => {
                    // a materialized view has one more reader: the server
                    *reads.0.entry(normal(&view.name)).or_default() += usize::from(view.materialized);
                    &view.query
                }
                Kind::Insert(insert) => &insert.query,
                _ => continue,
            };
            let _ = walk(query, &mut reads);
        }
        // shared views are known by their names, so a view that is replaced is planned into each of its readers
        let mut declared = BTreeSet::new();
        for statement in statements {
            if let Kind::CreateView(view) = &statement.kind
                && !declared.insert(normal(&view.name))
                && view.or_replace
            {
                reads.0.entry(normal(&view.name)).and_modify(|readers| *readers = (*readers).min(1));
            }
        }
        Session { hinted: hinted_names(statements), ..Self::with_reads(text, reads.0, connectors) }
    }

    /// A session that has declared nothing yet. `reads` has the number of readers of each name to come.
    pub fn with_reads(text: Text<'a>, reads: BTreeMap<String, usize>, connectors: &dyn Connectors) -> Self {
        let mut catalog = new_catalog();
        catalog.extend(connectors.functions(), connectors.aggregates(), connectors.operators());
        Session {
            text,
            catalog,
            settings: Settings::default(),
            choices: Choices::default(),
            definitions: BTreeMap::new(),
            inferred: BTreeMap::new(),
            samples: Default::default(),
            views: Vec::new(),
            functions: Vec::new(),
            loaded: CompiledFunctions::default(),
            python: None,
            reads,
            casing: NameCasing::default(),
            notes: Vec::new(),
            warnings: Vec::new(),
            mirrors: mirrors::Expanded::default(),
            broken: BTreeSet::new(),
            is_idle_timeout_set: false,
            is_offline: connectors.omissions().is_some(),
            prints_json: false,
            given_settings: BTreeMap::new(),
            hinted: BTreeSet::new(),
            clock_views: Default::default(),
            views_with_fixed_join_order: BTreeSet::new(),
        }
    }

    /// Plans queries over what is declared so far.
    pub fn queries(&self) -> Queries<'_> {
        Queries { text: self.text, catalog: &self.catalog }
    }

    /// Applies the SETs among `statements`, then `overrides`, as `--set key=value` gives them. Returns their errors.
    pub fn set(&mut self, statements: &[Statement], overrides: &[(String, String)]) -> Vec<Error> {
        let given = statements.iter().filter_map(|statement| match &statement.kind {
            Kind::Set { key, value } => Some((key, value)),
            _ => None,
        });
        let texts = given.clone().map(|(key, value)| (key.as_str(), value.text.as_str()));
        let texts = texts.chain(overrides.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        settings::set_dialect_defaults(&mut self.settings, texts.clone());
        self.is_idle_timeout_set |= texts.clone().any(|(key, _)| settings::names_idle_timeout(key));
        self.given_settings.extend(texts.clone().map(|(key, value)| (key.to_lowercase(), value.to_owned())));
        let mut dialect = Dialect::default();
        let set = |(key, value): (&String, &OptionText)| {
            let value = self.setting_value(key, value.clone());
            settings::set(&mut self.settings, &mut dialect, key, value).err()
        };
        let mut wrong: Vec<Error> = given.clone().filter(|(key, _)| *key != TIME_ZONE).filter_map(set).collect();
        let (zones, overrides): (Vec<_>, Vec<_>) =
            overrides.iter().cloned().partition(|(key, _)| key.eq_ignore_ascii_case(TIME_ZONE));
        wrong.extend(settings::set_all(&mut self.settings, &mut dialect, &overrides).err());
        self.catalog.set_dialect(dialect);
        self.follow_settings();
        let zone = zones.last().map(|(_, zone)| OptionText::from(zone.as_str()));
        let zone = zone.or_else(|| given.clone().rfind(|(key, _)| *key == TIME_ZONE).map(|(_, zone)| zone.clone()));
        wrong.extend(zone.and_then(|zone| self.set_time_zone(zone).err()));
        let is_flinks = dialect == Dialect::Flink || texts.clone().any(|(key, _)| key.eq_ignore_ascii_case(STATE_TTL));
        let is_bounded = texts.clone().any(|(key, _)| settings::bounds_state(key))
            || (self.choices.oldest().has(Old::FlinkTtlByEventTime) && self.settings.forget_after.is_some());
        if is_flinks && !is_bounded {
            // as in Flink, where a join of unbounded tables keeps all rows by default
            self.settings.unbounded_state = true;
        }
        wrong
    }

    /// The value that the definition gives the setting `name`, even if that is its default.
    fn given_setting(&self, name: &str) -> Option<&str> {
        self.given_settings.get(name).map(String::as_str)
    }

    /// True if `query`, or a view that it reads, has the hint that fixes the order of joins.
    fn has_fixed_join_order(&self, query: &sqlparser::ast::Query) -> bool {
        let mut reads = Reads(BTreeMap::new());
        let _ = walk(query, &mut reads);
        hints::has_hint(query, hints::JOIN_FIXED_ORDER)
            || self.views_with_fixed_join_order.iter().any(|view| reads.0.contains_key(view))
    }

    /// Plans the statements to come by the present settings.
    pub fn follow_settings(&mut self) {
        self.catalog.wants_temporal_filters = self.settings.temporal_filters;
        self.catalog.has_former_values =
            self.choices.has_former_values || self.choices.has_fallback(&highwater_plan::Fallback::FormerValues);
        self.catalog.failures_are_null = self.settings.expression_errors == ExpressionErrors::Null;
        self.catalog.set_rules(self.choices.rules);
    }

    fn set_time_zone(&mut self, zone: OptionText) -> Result<()> {
        let mut dialect = self.catalog.dialect();
        if dialect != Dialect::Flink || is_utc(&zone.text) {
            return settings::set(&mut self.settings, &mut dialect, TIME_ZONE, zone);
        }
        self.catalog.set_time_zone(time_zone::parse(&zone.text).map_err(|error| settings::at_value(error, &zone))?);
        Ok(())
    }

    /// True if a table, a view or a function has this name, as [`Kind::declared_name`] gives it.
    pub fn is_declared(&self, name: &str) -> bool {
        self.catalog.tables.contains_key(name)
            || self.catalog.views.contains_key(name)
            || self.functions.iter().any(|function| create_function::catalog_key(&function.name) == name)
    }

    /// True if the statement reads or writes a table, a view or a function whose own statement has errors.
    pub fn reads_broken(&self, statement: &Kind) -> bool {
        if let Kind::Insert(insert) | Kind::Explain(insert) = statement
            && insert.table.iter().chain(&insert.ending.late).any(|table| self.broken.contains(&normal(table)))
        {
            return true;
        }
        let Some(query) = query_of(statement) else { return false };
        let mut names = Reads(BTreeMap::new());
        let _ = walk(query, &mut names);
        names.0.keys().any(|name| self.broken.contains(name))
    }

    /// Warns of the hints LOOKUP in `statement` that have no effect. Errors of other hints are left to its planning.
    pub fn check_lookup_hints(&mut self, statement: &Kind) {
        // the query of CREATE TABLE … AS comes again as an INSERT
        let query = query_of(statement).filter(|_| !matches!(statement, Kind::CreateTable(_)));
        let Some(query) = query.filter(|query| hints::has_hint(query, hints::LOOKUP)) else { return };
        let warnings = hints::wrap_hinted_tables(&mut self.queries().with_rewritten_syntax(query), self.text);
        self.warnings.extend(warnings.unwrap_or_default());
    }

    /// Refuses a name that is declared already. True if the statement is to be skipped, as it has IF NOT EXISTS.
    fn refuse_taken(&self, name: &Ident, start: Location, if_not_exists: bool) -> Result<bool> {
        let key = normal(name);
        match self.is_declared(&key) {
            false => Ok(false),
            true if if_not_exists => Ok(true),
            true => {
                let error = Error::invalid(format!("'{key}' is declared twice"));
                Err(self.text.error_at(error.help("give it another name, or write IF NOT EXISTS"), start))
            }
        }
    }
}

pub(crate) fn query_of(statement: &Kind) -> Option<&sqlparser::ast::Query> {
    match statement {
        Kind::CreateView(view) => Some(&view.query),
        Kind::CreateTable(table) => Some(table.query.as_ref()?),
        Kind::Insert(insert) | Kind::Explain(insert) => Some(&insert.query),
        _ => None,
    }
}

/// The names that the queries in `statements` with a hint STATE_TTL read, also through views.
fn hinted_names(statements: &[Statement]) -> BTreeSet<String> {
    let mut reads = Reads(BTreeMap::new());
    for statement in statements.iter().rev() {
        let query = match &statement.kind {
            Kind::CreateView(view)
                if reads.0.contains_key(&normal(&view.name)) || hints::has_hint(&view.query, hints::STATE_TTL) =>
            {
                &view.query
            }
            Kind::Insert(insert) if hints::has_hint(&insert.query, hints::STATE_TTL) => &insert.query,
            _ => continue,
        };
        let _ = walk(query, &mut reads);
    }
    reads.0.into_keys().collect()
}
