//! Marks the windows that `EMIT CHANGES` applies to: those of the statement and of its views, unless they feed other windows.

use super::windows::WindowAssign;
use crate::names::tables::ViewRead;
use datafusion_common::Result;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::logical_plan::{Extension, LogicalPlan, LogicalPlanBuilder};
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;

/// The windows that are marked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marking {
    All,
    /// Only those that a GROUP BY reads, as under Flink's early fire.
    Grouped,
}

/// Marks the windows in `plan`. A view that has such windows is inlined, because its other readers still wait for them.
pub(crate) fn mark_windows(plan: LogicalPlan, marking: Marking) -> Result<Transformed<LogicalPlan>> {
    mark(plan, marking, false)
}

fn mark(plan: LogicalPlan, marking: Marking, is_grouped: bool) -> Result<Transformed<LogicalPlan>> {
    if let Some(assign) = WindowAssign::of(&plan) {
        if assign.emits_changes || (marking == Marking::Grouped && !is_grouped) {
            return Ok(Transformed::no(plan));
        }
        let mut assign = assign.clone();
        assign.emits_changes = true;
        return Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(assign) })));
    }
    if let LogicalPlan::TableScan(scan) = &plan
        && let Some(view) = scan.source.downcast_ref::<ViewRead>()
    {
        let marked = mark(view.0.plan.clone(), marking, is_grouped)?;
        if !marked.transformed {
            return Ok(Transformed::no(plan));
        }
        return LogicalPlanBuilder::from(marked.data).alias(scan.table_name.clone())?.build().map(Transformed::yes);
    }
    let is_grouped = match plan {
        LogicalPlan::Aggregate(_) => true,
        LogicalPlan::Window(_) | LogicalPlan::Join(_) => false,
        _ => is_grouped,
    };
    let marked = plan.map_subqueries(|subquery| mark(subquery, marking, false))?;
    marked.transform_data(|plan| plan.map_children(|input| mark(input, marking, is_grouped)))
}
