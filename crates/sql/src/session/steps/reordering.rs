//! Lowers a pipeline again with the chosen [orders of its joins](crate::join_order).

use super::{Lowered, SharedView};
use crate::join_order::{OrderedJoins, behaves_alike, choose_orders, reorder};
use crate::planner::{Query, Root, RootKind};
use crate::session::Session;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_plan::Plan;
use std::collections::HashSet;

/// Lowers views and queries, in which the given projections follow reordered joins. None if they are refused.
type Lower<'a> = &'a dyn Fn(&[SharedView], &[Query], HashSet<LogicalPlan>) -> Option<Lowered>;

impl Session<'_> {
    /// The plan of `views` and `queries` with their joins in the chosen orders. `written` has them in the order of the text.
    pub(super) fn order_joins(&self, written: Lowered, views: &[SharedView], queries: &[Query], lower: Lower) -> Plan {
        let is_hinted = |root: &Root| {
            self.views_with_fixed_join_order.contains(root.name())
                || matches!(root.kind, RootKind::Query(query) if query.has_fixed_join_order)
        };
        let mut all = choose_orders(&self.roots(views, queries), &written.plan, &written.joins, &is_hinted);
        let attempt = |all: &[OrderedJoins], chosen: &[usize]| {
            let mut views = views.to_vec();
            let mut queries = queries.to_vec();
            let mut projections = HashSet::new();
            let plans = views.iter_mut().map(|view| &mut view.plan);
            for (root, plan) in plans.chain(queries.iter_mut().map(|query| &mut query.plan)).enumerate() {
                let own: Vec<_> = chosen.iter().map(|index| &all[*index]).filter(|joins| joins.root == root).collect();
                *plan = reorder(plan.clone(), &own, &mut projections).ok()?;
            }
            let Lowered { plan, joins } = lower(&views, &queries, projections)?;
            (joins.count_fixed() <= written.joins.count_fixed() && behaves_alike(&written.plan, &plan)).then_some(plan)
        };

        let mut changed: Vec<usize> = (0..all.len()).filter(|index| !all[*index].is_as_written()).collect();
        let mut reordered = if changed.is_empty() { None } else { attempt(&all, &changed) };
        if reordered.is_none() {
            // One unsafe order must not cost other joins theirs, least of all those that have state.
            changed.sort_by_key(|index| all[*index].is_estimated);
            let mut accepted = Vec::new();
            for index in changed {
                accepted.push(index);
                if let Some(plan) = attempt(&all, &accepted) {
                    reordered = Some(plan);
                } else {
                    accepted.pop();
                    all[index].keep_as_written();
                }
            }
        }
        let mut plan = reordered.unwrap_or(written.plan);
        plan.choices.has_new_join_orders |= all.iter().any(|joins| joins.is_estimated);
        plan.choices.join_orders = all.into_iter().map(|joins| joins.order).collect();
        plan
    }
}
