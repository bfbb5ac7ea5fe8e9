//! Decides in which statements a comparison with `now()` follows the clock, and refuses those that would have to and cannot.
//!
//! A materialized view always follows it, and an INSERT only with the setting `temporal_filters`. A plain view with both kinds of readers
//! is planned once for each.

use super::Session;
use super::inserts::item_place;
use crate::names::tables::ViewDef;
use crate::names::time::clock::marks::mark_all_comparisons;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::time::clock::{self, OnArrival};
use crate::queries::{Queries, postgres};
use crate::text::dialect::normal;
use crate::text::reads::relations_in;
use crate::text::{CreateView, Insert, Kind, Statement};
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_functions::volatile::has_expression;
use highwater_plan::{Fallback, Rules};
use sqlparser::ast;
use sqlparser::tokenizer::Location;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The views of a pipeline that compare with the clock, themselves or in the views that they read.
#[derive(Default)]
pub(crate) struct ClockViews {
    all: BTreeSet<String>,
    /// Those that have temporal filters without the setting.
    following: BTreeSet<String>,
    /// The restored views with [`Fallback::ComparesOnArrival`], and the relations that these read.
    restored: BTreeSet<String>,
    /// The views so far with columns that are computed from `now()` and cannot follow the clock, each with the positions of those.
    columns: BTreeMap<String, BTreeSet<usize>>,
    /// The clauses of each view so far, and of the views that it reads, with conditions that cannot follow it.
    clauses: BTreeMap<String, BTreeSet<&'static str>>,
}

impl Session<'_> {
    /// Finds the views among `statements` that have temporal filters without the setting.
    pub fn find_clock_views(&mut self, statements: &[Statement]) {
        let mut views = ClockViews::default();
        let mut inserted = BTreeSet::new();
        // a statement reads only what is declared before it
        for statement in statements.iter().rev() {
            match &statement.kind {
                Kind::Insert(insert) => inserted.extend(relations_in(&insert.query)),
                Kind::CreateView(view) if !view.materialized && inserted.contains(&normal(&view.name)) => {
                    inserted.extend(relations_in(&view.query))
                }
                Kind::CreateView(view) => {
                    let name = normal(&view.name);
                    let fallback = Fallback::ComparesOnArrival(name.clone());
                    if views.restored.contains(&name) || self.choices.has_fallback(&fallback) {
                        views.restored.extend(relations_in(&view.query).into_iter().chain([name]));
                    }
                }
                _ => {}
            }
        }
        for statement in statements {
            let Kind::CreateView(view) = &statement.kind else { continue };
            if !clock::calls_now(&view.query) && views.all.is_disjoint(&relations_in(&view.query)) {
                continue;
            }
            let name = normal(&view.name);
            views.all.insert(name.clone());
            if (view.materialized || !inserted.contains(&name)) && !views.restored.contains(&name) {
                views.following.insert(name);
            }
        }
        self.clock_views = views;
    }

    /// Sets the meaning of comparisons with the clock for `statement`, which is planned next.
    pub fn choose_meaning_of_clock(&mut self, statement: &Kind) {
        let is_following =
            matches!(statement, Kind::CreateView(view) if self.clock_views.following.contains(&normal(&view.name)));
        self.catalog.wants_temporal_filters = self.settings.temporal_filters || is_following;
    }

    /// Refuses an INSERT that is to follow the clock and cannot.
    pub(super) fn check_clock_of_insert(&self, insert: &Insert) -> Result<()> {
        if !self.catalog.has_temporal_filters() {
            return Ok(());
        }
        let clause = self.parts_on_arrival(&insert.query).clauses.into_iter().next();
        clause.map_or(Ok(()), |clause| Err(self.text.error_at(cannot_follow(clause), insert.start)))
    }

    /// Refuses a materialized `view` that would go stale. If it is a plain view, plans it again for the readers that have temporal filters.
    pub(super) fn add_temporal_version(&mut self, view: &CreateView, start: Location) -> Result<()> {
        let name = normal(&view.name);
        let OnArrival { columns, clauses } = self.parts_on_arrival(&view.query);
        if view.materialized && self.catalog.has_temporal_filters() {
            if let Some(clause) = clauses.first() {
                return Err(self.text.error_at(cannot_follow(clause), start));
            }
            if let Some(column) = columns.first() {
                let error = Error::unsupported(format!(
                    "a column of materialized view '{name}' is computed from now(), and would go stale"
                ))
                .help("compute it in the query that reads the view; or, for the time at which a row arrives, write PROCTIME()");
                return Err(self.text.error_at(error, item_place(&view.query, *column).unwrap_or(start)));
            }
        } else if view.materialized && self.clock_views.all.contains(&name) {
            self.warnings.push(format!(
                "view '{name}' reads now() only when a row arrives, because its stored state has this meaning. To follow the clock, \
                 start with --recompute. To keep the meaning without the warning, write PROCTIME()"
            ));
        }
        self.clock_views.columns.insert(name.clone(), columns);
        self.clock_views.columns.retain(|_, columns| !columns.is_empty());
        self.clock_views.clauses.insert(name.clone(), clauses);

        let mut version = None;
        if !view.materialized && !self.catalog.has_temporal_filters() && self.clock_views.all.contains(&name) {
            let rules = self.catalog.rules;
            let wanted = std::mem::replace(&mut self.catalog.wants_temporal_filters, true);
            self.catalog.set_rules(Rules::default());
            version = self.plan_view(view, start).ok().filter(|(plan, _)| has_expression(plan, has_temporal_filter));
            self.catalog.set_rules(rules);
            self.catalog.wants_temporal_filters = wanted;
        }
        self.catalog.temporal_views.remove(&name);
        if let Some((plan, schema)) = version {
            let version = ViewDef { plan, schema, shared: false, keeps_values: false, start };
            self.catalog.temporal_views.insert(name, Arc::new(version));
        }
        Ok(())
    }

    /// `error`, for which the steps of `relation` are refused, with a way out if that view follows the clock by default.
    pub(super) fn advise_of_clock(&self, relation: &str, error: Error) -> Error {
        if !self.clock_views.following.contains(relation) {
            return error;
        }
        let own = "if the view is to compare each row with the clock only on arrival, write PROCTIME() for now()";
        let advice = error.advice().map_or(own.to_owned(), |first| format!("{first}; or {own}"));
        error.help(advice)
    }

    /// The plan of `query` with its calls of the clock, if it may depend on `now()` and is valid.
    fn bind_with_clock(&self, query: &ast::Query) -> Option<LogicalPlan> {
        let mut views = relations_in(query);
        views.retain(|name| self.clock_views.columns.contains_key(name));
        if views.is_empty() && !clock::calls_now(query) {
            return None;
        }
        // the plans of these views no longer tell now() from PROCTIME()
        self.bind_scanning(query, &views)
    }

    /// The bound plan of `query`, if it is valid. It scans `views` instead of inlining them.
    pub(super) fn bind_scanning(&self, query: &ast::Query, views: &BTreeSet<String>) -> Option<LogicalPlan> {
        let mut catalog = self.catalog.clone();
        let versions = catalog.views.iter_mut().chain(&mut catalog.current_views).chain(&mut catalog.temporal_views);
        for (_, view) in versions.filter(|(name, _)| views.contains(*name)) {
            *view =
                Arc::new(ViewDef { plan: view.plan.clone(), schema: Arc::clone(&view.schema), shared: true, ..**view });
        }
        let queries = Queries { text: self.text, catalog: &catalog };
        queries.bind(&queries.with_rewritten_syntax(query)).ok()
    }

    /// The parts of `query`, and of the views that it reads, that depend on `now()` and cannot follow the clock.
    fn parts_on_arrival(&self, query: &ast::Query) -> OnArrival {
        let with_values = |plan| {
            if self.catalog.has_postgres_values() { postgres::rewrite_values(plan, &self.catalog) } else { Ok(plan) }
        };
        let plan = self.bind_with_clock(query).and_then(|plan| with_values(plan).and_then(mark_all_comparisons).ok());
        let mut parts = plan.map(|plan| OnArrival::of(&plan, &self.clock_views.columns)).unwrap_or_default();
        parts
            .clauses
            .extend(relations_in(query).iter().filter_map(|view| self.clock_views.clauses.get(view)).flatten());
        parts
    }
}

fn cannot_follow(clause: &str) -> Error {
    Error::unsupported(format!("a condition in {clause} uses now() in a form that cannot be evaluated again as time passes")).help(
        "compare a value of one table's row directly with now() plus or minus a constant; or, to evaluate the condition once when a \
         row arrives, write PROCTIME()",
    )
}
