//! Finds non-deterministic views and CTEs that were inlined, so that their readers evaluate them separately.

use super::Session;
use super::steps::SharedView;
use crate::planner::Query;
use crate::queries::random_queries::nodes_with;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_functions::volatile::{calls_external, calls_random, has_external_call, has_random_values};
use highwater_plan::expr::from_datafusion;
use std::collections::{BTreeMap, HashSet};

impl Session<'_> {
    /// Refuses a view whose readers would each call its functions in Python. Returns a warning for each query whose readers get different random values.
    pub(super) fn check_repeated_calls(&self, queries: &[Query], views: &[SharedView]) -> Result<Vec<String>> {
        let with_python = self.with_repeated_calls(queries, views, has_external_call)?;
        if let Some((name, view)) = with_python.iter().find_map(|name| self.catalog.views.get_key_value(name)) {
            let error = Error::invalid(format!(
                "view '{name}' calls a function in Python, and a reader that goes by processing time or takes late rows would call it again"
            ));
            return Err(self.text.error_at(
                error.help("give that reader a view of its own, or use the table's event time"),
                view.start,
            ));
        }
        let warning = |name: &String| {
            format!(
                "'{name}' is computed separately for its readers, so they get different values of random() and uuid(). \
                 For equal values derive them from the row, as md5(…) does, or write '{name}' to a table and read that"
            )
        };
        Ok(self.with_repeated_calls(queries, views, calls_random)?.iter().map(warning).collect())
    }

    /// The views, and the CTEs of each statement, whose readers each evaluate the expressions that `has_call` for themselves.
    fn with_repeated_calls(
        &self,
        queries: &[Query],
        views: &[SharedView],
        has_call: fn(&Expr) -> bool,
    ) -> Result<Vec<String>> {
        let is_view = |name: &str| self.catalog.views.contains_key(name);
        let is_cte = |name: &str| !is_view(name) && self.reads.get(name).is_some_and(|reads| *reads > 1);
        let (mut of_views, mut ctes) = (Copies::of_calls(has_call), Vec::new());
        views.iter().try_for_each(|view| of_views.add(view.name, &view.plan))?;
        let plans = queries.iter().map(|query| &query.plan).chain(views.iter().map(|view| &view.plan));
        for plan in plans.filter(|plan| has_random_values(plan) || calls_external(plan)) {
            let mut of_ctes = Copies::of_calls(has_call);
            of_views.add_within(plan, &is_view)?;
            of_ctes.add_within(plan, &is_cte)?;
            ctes.extend(of_ctes.differing());
        }
        Ok([of_views.differing(), ctes].concat())
    }
}

/// The inlined copies of views and CTEs in optimised plans. Equal subplans share a step, so only copies that differ repeat a call.
struct Copies {
    /// Selects the non-deterministic expressions to look for: random or Python calls.
    has_call: fn(&Expr) -> bool,
    by_name: BTreeMap<String, Vec<QueryCopy>>,
}

#[derive(PartialEq)]
struct QueryCopy {
    nodes_with_calls: HashSet<LogicalPlan>,
    /// A recursive term shares no step with the rest of its query.
    is_in_recursion: bool,
}

impl Copies {
    fn of_calls(has_call: fn(&Expr) -> bool) -> Self {
        Copies { has_call, by_name: BTreeMap::new() }
    }

    /// Records the plan of the shared view `name`, to compare inlined copies with.
    fn add(&mut self, name: &str, plan: &LogicalPlan) -> Result<()> {
        self.add_copy(name, plan, false)
    }

    /// Records the views or CTEs inlined in `plan` whose names are `wanted`.
    fn add_within(&mut self, plan: &LogicalPlan, wanted: &dyn Fn(&str) -> bool) -> Result<()> {
        let mut nodes = vec![(plan, false)];
        while let Some((node, is_in_recursion)) = nodes.pop() {
            if let LogicalPlan::RecursiveQuery(query) = node {
                nodes.extend([(query.static_term.as_ref(), is_in_recursion), (query.recursive_term.as_ref(), true)]);
                continue;
            }
            if let LogicalPlan::SubqueryAlias(named) = node
                && wanted(named.alias.table())
            {
                self.add_copy(named.alias.table(), node, is_in_recursion)?;
            }
            nodes.extend(node.inputs().into_iter().map(|input| (input, is_in_recursion)));
        }
        Ok(())
    }

    /// The names of the queries whose copies differ.
    fn differing(self) -> Vec<String> {
        let differing = self.by_name.into_iter().filter(|(_, copies)| copies.iter().any(|copy| *copy != copies[0]));
        differing.map(|(name, _)| name).collect()
    }

    fn add_copy(&mut self, name: &str, plan: &LogicalPlan, is_in_recursion: bool) -> Result<()> {
        let nodes_with_calls = nodes_with(plan, self.has_call).map_err(from_datafusion)?;
        if !nodes_with_calls.is_empty() {
            self.by_name.entry(name.to_owned()).or_default().push(QueryCopy { nodes_with_calls, is_in_recursion });
        }
        Ok(())
    }
}
