//! Name resolution for outer references: finds the innermost scope that has each name, to check DataFusion's binding against.

use crate::queries::plan_passes::sees_left_side;
use arrow::datatypes::Field;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder};
use highwater_plan::expr::tree::Tree;

/// A correlated column reference, with the plan node that contains it.
pub(crate) struct OuterReference<'a> {
    pub field: &'a Field,
    pub column: &'a Column,
    pub node: &'a LogicalPlan,
    /// The nearest scope that has a column of its name.
    pub scope: &'a LogicalPlan,
    /// True if that is the left side of a LATERAL, which DataFusion merges with the scope of the enclosing query.
    pub is_lateral: bool,
}

/// Calls `on_reference` for each outer reference in `plan` and its subqueries.
pub(super) fn visit_outer_references(
    plan: &LogicalPlan,
    on_reference: &mut dyn FnMut(OuterReference) -> Result<()>,
) -> Result<()> {
    search(plan, None, &[], on_reference)
}

/// Searches `node` and all below it. `before` has the relations on its left in the same FROM. `outer` has the scopes around that, the nearest
/// first, each with whether it is the left side of a LATERAL.
fn search(
    node: &LogicalPlan,
    before: Option<&LogicalPlan>,
    outer: &[(&LogicalPlan, bool)],
    on_reference: &mut dyn FnMut(OuterReference) -> Result<()>,
) -> Result<()> {
    let scopes = [&[(scope_of(node), false)], before.map(|left| (left, true)).as_slice(), outer].concat();
    for expr in node.expressions() {
        expr.apply(|part| {
            if let Expr::OuterReferenceColumn(field, column) = part
                && let Some(&(scope, is_lateral)) =
                    scopes.iter().find(|(scope, _)| scope.schema().has_column_with_unqualified_name(&column.name))
            {
                on_reference(OuterReference { field, column, node, scope, is_lateral })?;
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    node.apply_subqueries(|query| search(query, None, &scopes, on_reference).map(|()| TreeNodeRecursion::Continue))?;
    match node {
        LogicalPlan::Join(join) if sees_left_side(join) => {
            search(&join.left, before, outer, on_reference)?;
            let with_left = |rows: &LogicalPlan| {
                LogicalPlanBuilder::from(rows.clone()).cross_join(join.left.as_ref().clone())?.build()
            };
            let left = before.and_then(|rows| with_left(rows).ok());
            search(&join.right, left.as_ref().or(Some(&join.left)), outer, on_reference)
        }
        _ => node.inputs().into_iter().try_for_each(|input| search(input, None, &scopes[1..], on_reference)),
    }
}

/// The FROM of the SELECT whose expressions `node` has.
fn scope_of(node: &LogicalPlan) -> &LogicalPlan {
    use LogicalPlan as P;
    let [mut scope] = node.inputs()[..] else { return node };
    let is_of_same_select = |below: &P| match below {
        P::Filter(_) | P::Aggregate(_) | P::Window(_) => true,
        P::Projection(_) | P::Distinct(_) | P::Unnest(_) => matches!(node, P::Sort(_)),
        _ => false,
    };
    while is_of_same_select(scope) {
        scope = scope.inputs()[0];
    }
    scope
}
