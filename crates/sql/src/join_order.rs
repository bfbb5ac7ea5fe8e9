//! Chooses the order of joins (ADR 55).
//!
//! A pipeline is first lowered as it is written, which tells the joins that may move. Adjacent ones form a [`JoinGraph`]. Its order is
//! the stored one if the pipeline has run before, and otherwise the cheapest that [`search`] finds. The caller lowers the reordered plans
//! again, and takes the result only if it [behaves alike](behaves_alike).

mod cardinality;
mod equivalence;
mod estimates;
mod graph;
mod rebuild;
mod search;

pub(crate) use equivalence::behaves_alike;

use crate::planner::{JoinNotes, Root};
use datafusion_common::Result;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use estimates::Statistics;
use graph::JoinGraph;
use highwater_plan::expr::tree::Tree;
use highwater_plan::{JoinOrder, Old, Plan};
use std::collections::HashSet;
use std::sync::Arc;

/// Adjacent joins of a query or shared view, and the order that they are to have.
pub(crate) struct OrderedJoins<'a> {
    /// The index of the query or view among the roots.
    pub root: usize,
    pub order: JoinOrder,
    /// True if the order was not stored or prescribed, so that it may depend on the present sizes of tables.
    pub is_estimated: bool,
    graph: JoinGraph<'a>,
}

impl OrderedJoins<'_> {
    pub fn is_as_written(&self) -> bool {
        self.order.joins == self.graph.written
    }

    pub fn keep_as_written(&mut self) {
        self.order.joins.clone_from(&self.graph.written);
    }
}

/// Orders the joins of `roots`. Lowering them as written has given `plan`, which has the stored orders, and `notes`.
pub(crate) fn choose_orders<'a>(
    roots: &[Root<'a>],
    plan: &Plan,
    notes: &JoinNotes,
    is_hinted: &dyn Fn(&Root) -> bool,
) -> Vec<OrderedJoins<'a>> {
    let mut statistics = Statistics::new(roots, plan);
    let mut all = Vec::new();
    for (index, root) in roots.iter().enumerate() {
        let mut nodes = vec![root.plan];
        while let Some(node) = nodes.pop() {
            let Some(graph) = JoinGraph::new(node, &|join| notes.movable_sides(root.name(), join), &statistics) else {
                nodes.extend(node.inputs());
                continue;
            };
            nodes.extend(graph.inputs.iter().map(|input| input.plan));
            all.push(OrderedJoins { root: index, order: graph.written_order(root.name()), is_estimated: false, graph });
        }
    }
    let stored = match_stored_orders(&all, &plan.choices.join_orders);
    for (joins, stored) in all.iter_mut().zip(stored) {
        let root = &roots[joins.root];
        if root.rules.has(Old::JoinsInTextOrder) || is_hinted(root) {
            continue;
        }
        joins.is_estimated = stored.is_none();
        if let Some(stored) = stored {
            joins.order.joins.clone_from(&stored.joins);
        } else if let Some(better) = search::find_better_order(&joins.graph, &mut statistics) {
            joins.order.joins = better;
        }
    }
    all
}

/// The stored order for each of `all`. Equal joins get the same one, so that they can share steps. Edited joins get one that is left over.
fn match_stored_orders<'s>(all: &[OrderedJoins], stored: &'s [JoinOrder]) -> Vec<Option<&'s JoinOrder>> {
    let mut matches: Vec<Option<&JoinOrder>> = vec![None; all.len()];
    for (same_filters, same_query) in [(true, true), (false, true), (true, false), (false, false)] {
        for (index, OrderedJoins { order, graph, .. }) in all.iter().enumerate() {
            let fits = |other: &&JoinOrder| {
                let is_left_over = || !matches.contains(&Some(*other));
                other.inputs == order.inputs
                    && (!same_query || other.query == order.query)
                    && (if same_filters { other.filters == order.filters } else { is_left_over() })
                    && graph.allows(&other.joins, graph.all())
            };
            let of_twin = || matches[all[..index].iter().position(|twin| twin.order == *order)?];
            matches[index] = matches[index].or_else(of_twin).or_else(|| stored.iter().find(fits));
        }
    }
    matches
}

/// Gives the `joins` in `plan` their orders. Each gets a projection to its former columns, which is added to `projections`.
pub(crate) fn reorder(
    mut plan: LogicalPlan,
    joins: &[&OrderedJoins],
    projections: &mut HashSet<LogicalPlan>,
) -> Result<LogicalPlan> {
    let (node, reader) = match &plan {
        LogicalPlan::Projection(projection) => (projection.input.as_ref(), Some(projection)),
        other => (other, None),
    };
    let Some(OrderedJoins { graph, order, .. }) = joins.iter().find(|joins| joins.graph.top == node) else {
        return Ok(plan.map_children(|input| reorder(input, joins, projections).map(Transformed::yes))?.data);
    };
    let mut columns = node.schema().columns();
    if let Some(reader) = reader {
        let read: HashSet<_> = reader.expr.iter().flat_map(Expr::column_refs).map(|read| graph.locate(read)).collect();
        columns.retain(|column| read.contains(&graph.locate(column)));
    }
    let inputs = graph.inputs.iter().map(|input| reorder(input.plan.clone(), joins, projections));
    let rebuilt = rebuild::rebuild(graph, &order.joins, &inputs.collect::<Result<Vec<_>>>()?, columns)?;
    projections.insert(rebuilt.clone());
    match &mut plan {
        LogicalPlan::Projection(projection) => projection.input = Arc::new(rebuilt),
        other => *other = rebuilt,
    }
    Ok(plan)
}
