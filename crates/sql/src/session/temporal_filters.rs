//! Decides in which statements a comparison with `now()` is a temporal filter, and warns of the others.
//!
//! Without the setting `temporal_filters` no sink may lose rows by it, so it is one only in the views that no INSERT reads. A plain view
//! with both kinds of readers is planned once for each.

use super::Session;
use crate::names::tables::ViewDef;
use crate::names::time::clock::marks::mark_all_comparisons;
use crate::names::time::clock::temporal::{has_temporal_filter, mark_temporal_filters};
use crate::names::time::clock::{self, OnArrival};
use crate::queries::Queries;
use crate::text::dialect::normal;
use crate::text::reads::relations_in;
use crate::text::{CreateView, Kind, Statement};
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::Error;
use highwater_functions::volatile::has_expression;
use highwater_plan::{Fallback, Old, Rules};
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
    /// The views so far that have columns computed from `now()`, each with the positions of those.
    columns: BTreeMap<String, BTreeSet<usize>>,
}

impl Session<'_> {
    /// Finds the views among `statements` that have temporal filters without the setting.
    pub fn find_clock_views(&mut self, statements: &[Statement]) {
        let may_follow = !self.settings.temporal_filters && self.given_setting("temporal_filters") != Some("never");
        let mut views = ClockViews::default();
        let mut inserted = BTreeSet::new();
        // a statement reads only what is declared before it
        for statement in statements.iter().rev() {
            match &statement.kind {
                Kind::Insert(insert) => inserted.extend(relations_in(&insert.query)),
                Kind::CreateView(view) if inserted.contains(&normal(&view.name)) => {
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
            if may_follow && !inserted.contains(&name) && !views.restored.contains(&name) {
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
        if let Kind::Insert(insert) = statement {
            let subject = insert.table.as_ref().map(|table| format!("the query of '{}'", normal(table)));
            self.warn_of_comparisons(subject.as_deref().unwrap_or("a SELECT"), None, &insert.query);
        }
    }

    /// Warns of the comparisons on arrival in `view`. If it is a plain view, plans it again for the readers that have temporal filters.
    pub(super) fn add_temporal_version(&mut self, view: &CreateView, start: Location) {
        let name = normal(&view.name);
        self.warn_of_comparisons(&format!("view '{name}'"), Some(&name), &view.query);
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

    /// Warns if `query`, which is that of an INSERT or of `view`, compares with `now()` only when a row arrives.
    fn warn_of_comparisons(&mut self, subject: &str, view: Option<&str>, query: &ast::Query) {
        let plan = self.bind_with_clock(query);
        let analyse = |plan: Option<LogicalPlan>| {
            plan.map(|plan| OnArrival::of(&plan, &self.clock_views.columns)).unwrap_or_default()
        };
        let written = analyse(plan.clone());
        let beyond_filters = analyse(plan.clone().and_then(|plan| mark_temporal_filters(plan).ok())).clauses;
        let unsupported = analyse(plan.and_then(|plan| mark_all_comparisons(plan).ok())).clauses;
        if let Some(view) = view {
            self.clock_views.columns.insert(view.to_owned(), written.columns);
            self.clock_views.columns.retain(|_, columns| !columns.is_empty());
        }
        let clauses = match (self.catalog.has_temporal_filters(), self.catalog.follows_clock_everywhere) {
            (true, true) => &unsupported,
            (true, false) => &beyond_filters,
            (false, _) => &written.clauses,
        };
        if clauses.is_empty() || self.given_setting("temporal_filters") == Some("never") {
            return;
        }
        let clauses = Vec::from_iter(clauses.iter().copied()).join(" and in ");
        let advice = if !unsupported.is_empty() {
            "To follow the clock, SET 'temporal_filters' = 'all' and compare a value of one table's row directly with now() plus or \
             minus a constant. To keep this meaning without the warning, write PROCTIME()"
        } else if self.catalog.rules.has(Old::NoTemporalFilters) {
            "Its stored state has this meaning. To follow the clock, start with --recompute, and for an INSERT also \
             SET 'temporal_filters' = 'true'"
        } else if !beyond_filters.is_empty() {
            "To follow the clock there, SET 'temporal_filters' = 'all'. To keep this meaning without the warning, write PROCTIME()"
        } else if view.is_some_and(|view| self.clock_views.restored.contains(view)) {
            "Its stored state has this meaning. To keep it without the warning, write PROCTIME()"
        } else {
            "To follow the clock in a query that an INSERT reads, SET 'temporal_filters' = 'true'. To keep this meaning without \
             the warning, write PROCTIME()"
        };
        self.warnings.push(format!(
            "{subject} has a condition in {clauses} that depends on now() but is evaluated only when a row arrives: as time passes, \
             no row enters or leaves or changes because of it. {advice}"
        ));
    }
}
