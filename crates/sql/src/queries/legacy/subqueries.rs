//! The check of correlated subqueries with [`Old::DataFusionSubqueries`](highwater_plan::Old::DataFusionSubqueries).

use crate::queries::plan_passes::aggregate_query::is_correlated;
use crate::queries::plan_passes::decorrelate::refusals::unsupported;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{NullEquality, Result};
use datafusion_expr::logical_plan::LogicalPlan;

/// Refuses the subqueries at which DataFusion's optimiser may panic. All others keep the answers that they gave.
pub(crate) fn refuse_correlated_set_operations(plan: &LogicalPlan) -> Result<()> {
    let checked = plan.apply_with_subqueries(|node| match node {
        LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull && is_correlated(&join.right) => {
            Err(unsupported("on the right of EXCEPT or INTERSECT"))
        }
        _ => Ok(TreeNodeRecursion::Continue),
    });
    checked.map(drop)
}
