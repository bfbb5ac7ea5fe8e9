//! Decides in which statements a comparison with `now()` is a temporal filter, and warns of the others.
//!
//! Without the setting `temporal_filters` no sink may lose rows by it, so it is one only in the views that no INSERT reads. A plain view
//! with both kinds of readers is planned once for each.

use super::Session;
use crate::names::tables::ViewDef;
use crate::names::time::clock;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::text::dialect::normal;
use crate::text::reads::relations_in;
use crate::text::{CreateView, Kind, Statement};
use highwater_core::error::{ErrorKind, Result};
use highwater_functions::volatile::has_expression;
use highwater_plan::{Old, Rules};
use sqlparser::ast;
use sqlparser::tokenizer::Location;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One attempt at planning a pipeline whose views have temporal filters without the setting.
#[derive(Default)]
pub(crate) struct Attempt {
    /// The materialized views that compare on arrival after all, each with the error that a temporal filter causes.
    excluded: BTreeMap<String, String>,
    /// The only view whose steps are planned, to find out whether it is the one that fails.
    pub only: Option<String>,
    /// The result: the materialized views that may have got temporal filters.
    candidates: BTreeSet<String>,
}

/// Plans a pipeline with `plan`. Some steps cannot follow a temporal filter. A view with one of those ran in earlier releases, so it
/// keeps their meaning instead of being refused.
pub(crate) fn plan_with_fallback<T>(plan: &dyn Fn(&mut Attempt) -> Result<T>) -> Result<T> {
    let mut first = Attempt::default();
    let error = match plan(&mut first) {
        Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Internal) => error,
        planned => return planned,
    };
    let mut failing = BTreeMap::new();
    for view in &first.candidates {
        let alone = plan(&mut Attempt { only: Some(view.clone()), ..Attempt::default() });
        failing.extend(alone.err().map(|error| (view.clone(), error.message().to_owned())));
    }
    let all = first.candidates.into_iter().map(|view| (view, error.message().to_owned())).collect();
    let mut fallbacks = [failing, all].into_iter().filter(|excluded| !excluded.is_empty());
    fallbacks.find_map(|excluded| plan(&mut Attempt { excluded, ..Attempt::default() }).ok()).ok_or(error)
}

/// The views of a pipeline that compare with the clock, themselves or in the views that they read.
#[derive(Default)]
pub(crate) struct ClockViews {
    all: BTreeSet<String>,
    /// Those that have temporal filters without the setting.
    following: BTreeSet<String>,
    /// The views that an [`Attempt`] excludes and the relations that these read, each with the error.
    excluded: BTreeMap<String, String>,
}

impl Session<'_> {
    /// Finds the views among `statements` that have temporal filters without the setting.
    pub fn find_clock_views(&mut self, statements: &[Statement], attempt: &mut Attempt) {
        let mut views = ClockViews { excluded: attempt.excluded.clone(), ..ClockViews::default() };
        let mut inserted = BTreeSet::new();
        // a statement reads only what is declared before it
        for statement in statements.iter().rev() {
            match &statement.kind {
                Kind::Insert(insert) => inserted.extend(relations_in(&insert.query)),
                Kind::CreateView(view) if inserted.contains(&normal(&view.name)) => {
                    inserted.extend(relations_in(&view.query))
                }
                Kind::CreateView(view) if let Some(error) = views.excluded.get(&normal(&view.name)).cloned() => {
                    views.excluded.extend(relations_in(&view.query).into_iter().map(|name| (name, error.clone())));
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
            if !self.settings.temporal_filters && !inserted.contains(&name) && !views.excluded.contains_key(&name) {
                attempt.candidates.extend(view.materialized.then(|| name.clone()));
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

    /// Warns if `query`, which is that of an INSERT or of `view`, compares with `now()` only when a row arrives.
    fn warn_of_comparisons(&mut self, subject: &str, view: Option<&str>, query: &ast::Query) {
        if !clock::filters_by_clock(query, &|name| self.catalog.has_window_function(name)) {
            return;
        }
        let advice = if self.queries().has_other_comparisons(query) {
            "Only a temporal filter follows the clock: in WHERE or HAVING, compare a value of the row with now() plus or minus a \
             constant, once in each OR. In a query that an INSERT reads, also SET 'temporal_filters' = 'true'"
                .to_owned()
        } else if self.catalog.has_temporal_filters() {
            return;
        } else if self.catalog.rules.has(Old::NoTemporalFilters) {
            "It keeps the meaning of an earlier release. To follow the clock, start with --recompute and without 'plan_revision', \
             and for an INSERT also SET 'temporal_filters' = 'true'"
                .to_owned()
        } else if let Some(error) = view.and_then(|view| self.clock_views.excluded.get(view)) {
            format!("A temporal filter is not possible here, as SET 'temporal_filters' = 'true' would show: {error}")
        } else {
            "To follow the clock in a query that an INSERT reads, SET 'temporal_filters' = 'true'. To keep this meaning without \
             the warning, write PROCTIME()"
                .to_owned()
        };
        self.warnings.push(format!(
            "{subject} compares a column with now() only when a row arrives: no row enters or leaves as time passes. {advice}"
        ));
    }
}
