//! Finds the views and CTEs that are planned into their readers although their values do not follow from their rows.

use crate::queries::random_queries::nodes_with;
use datafusion_common::Result;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use std::collections::{BTreeMap, HashSet};

/// The copies of views and CTEs in optimised plans. The planner makes one step of equal nodes, so only copies that differ repeat a call.
pub(super) struct Copies {
    /// True for an expression with a call that is to be made once for a row.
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
    pub fn of_calls(has_call: fn(&Expr) -> bool) -> Self {
        Copies { has_call, by_name: BTreeMap::new() }
    }

    /// Adds `plan` as a copy of the query `name`.
    pub fn add(&mut self, name: &str, plan: &LogicalPlan) -> Result<()> {
        self.add_copy(name, plan, false)
    }

    /// Adds the copies in `plan` of the queries whose names are `wanted`.
    pub fn add_within(&mut self, plan: &LogicalPlan, wanted: &dyn Fn(&str) -> bool) -> Result<()> {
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
    pub fn differing(self) -> Vec<String> {
        let differing = self.by_name.into_iter().filter(|(_, copies)| copies.iter().any(|copy| *copy != copies[0]));
        differing.map(|(name, _)| name).collect()
    }

    fn add_copy(&mut self, name: &str, plan: &LogicalPlan, is_in_recursion: bool) -> Result<()> {
        let nodes_with_calls = nodes_with(plan, self.has_call)?;
        if !nodes_with_calls.is_empty() {
            self.by_name.entry(name.to_owned()).or_default().push(QueryCopy { nodes_with_calls, is_in_recursion });
        }
        Ok(())
    }
}
