//! Applies `EMIT CHANGES` and Flink's early fire to statements.
//!
//! Up to 0.3.0 the clause was accepted for a query that waits for its windows, if a later step updates its results. Such a query has two
//! plans. It keeps the one that waits if it has old rules, or if the other is refused.

use super::Session;
use crate::names::from::emit_changes::{Marking, mark_windows};
use crate::planner::Query;
use crate::text::EmitClause;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Connectors, Old, Plan};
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
        let mut warnings = Vec::new();
        let mut has_old_rules = false;
        for query in queries.iter_mut().filter(|query| failed.contains(&query.table.name)) {
            let Some(fallback) = query.fallback.take() else { continue };
            query.plan = fallback;
            if self.prefers_closed_windows(query) {
                has_old_rules = true;
            } else {
                warnings.push(closed_windows_warning(
                    query,
                    &format!("with open ones it is refused ({})", error.message()),
                ));
            }
        }
        if warnings.is_empty() && !has_old_rules {
            return Err(error);
        }
        // the error to report is that of the plan with open windows
        let mut plan = self.steps(&queries, connectors).map_err(|second| if has_old_rules { second } else { error })?;
        plan.warnings.extend(warnings);
        Ok(plan)
    }

    /// A warning for each of `queries` whose old rules keep `EMIT CHANGES` from its windows.
    pub(super) fn warn_of_closed_windows(&self, queries: &[Query]) -> Vec<String> {
        let waiting = queries.iter().filter(|query| query.fallback.is_some() && self.prefers_closed_windows(query));
        waiting
            .map(|query| closed_windows_warning(query, "it keeps the rules of an earlier release until --recompute"))
            .collect()
    }

    fn prefers_closed_windows(&self, query: &Query) -> bool {
        self.choices.of_query(&query.table.name).has(Old::ChangesOfClosedWindows)
    }
}

fn closed_windows_warning(query: &Query, reason: &str) -> String {
    format!("despite EMIT CHANGES, the query for '{}' sees only closed windows: {reason}", query.table.name)
}
