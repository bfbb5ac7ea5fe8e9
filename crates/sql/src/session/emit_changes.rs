//! Applies `EMIT CHANGES` and Flink's early fire to statements.
//!
//! A restored query may have state in which the clause does not apply to its windows. Such a query has two plans, and
//! keeps the one that waits for its windows unless that is refused.

use super::Session;
use crate::names::from::emit_changes::{Marking, mark_windows};
use crate::planner::Query;
use crate::text::EmitClause;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Connectors, Fallback, Old, Plan};
use std::collections::BTreeSet;

impl Session<'_> {
    /// Marks the windows of `plan` that emit changes, in a statement with this `clause`.
    pub(super) fn apply_emit(&self, plan: LogicalPlan, clause: Option<EmitClause>) -> Result<Transformed<LogicalPlan>> {
        let marking = match clause {
            Some(EmitClause::Changes) => Marking::All,
            None if self.settings.fires_early => Marking::Grouped,
            _ => return Ok(Transformed::no(plan)),
        };
        mark_windows(plan, marking).map_err(from_datafusion)
    }

    /// Plans `queries` again after `error`, with the [fallbacks](Query::fallback) of those that write the `failed` tables.
    pub(super) fn plan_fallbacks(
        &self,
        queries: &[Query],
        failed: &BTreeSet<String>,
        error: Error,
        connectors: &dyn Connectors,
    ) -> Result<Plan> {
        let mut queries = queries.to_vec();
        let mut has_fallback = false;
        for query in queries.iter_mut().filter(|query| failed.contains(&query.table.name)) {
            if let Some(fallback) = query.fallback.take() {
                query.plan = fallback;
                has_fallback = true;
            }
        }
        if has_fallback { self.steps(&queries, connectors) } else { Err(error) }
    }

    /// True if the stored state of the queries that write `table` is that of closed windows.
    pub(super) fn prefers_closed_windows(&self, table: &str) -> bool {
        self.choices.of_query(table).has(Old::ChangesOfClosedWindows)
            || self.choices.has_fallback(&Fallback::ClosedWindows(table.to_owned()))
    }

    /// A warning if `query` waits for its windows although it has `EMIT CHANGES`.
    pub(super) fn warn_of_closed_windows(&self, query: &Query) -> Option<String> {
        query.fallback.as_ref()?;
        let table = &query.table.name;
        let reason = if self.choices.of_query(table).has(Old::ChangesOfClosedWindows) {
            "its stored state has this meaning until --recompute"
        } else {
            "its stored state has this meaning. To keep it without the warning, remove the clause"
        };
        Some(format!("despite EMIT CHANGES, the query for '{table}' sees only closed windows: {reason}"))
    }
}
