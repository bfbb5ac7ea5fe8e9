//! Traversals of DataFusion's expressions and plans.
//!
//! Those of `TreeNode` are generic over their closure, so each call would compile a copy of its own, of up to 100 kB. Here the closure is
//! behind a pointer.

use datafusion_common::Result;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeContainer, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};

type Rewrite<'a, T> = &'a mut dyn FnMut(T) -> Result<Transformed<T>>;

/// The methods of [`TreeNode`] with the same names.
pub trait Tree: TreeNode {
    fn apply<'n>(&'n self, mut visit: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        TreeNode::apply(self, &mut visit as &mut dyn FnMut(&'n Self) -> _)
    }

    fn exists(&self, mut predicate: impl FnMut(&Self) -> Result<bool>) -> Result<bool> {
        TreeNode::exists(self, &mut predicate as &mut dyn FnMut(&Self) -> _)
    }

    fn map_children(self, mut rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::map_children(self, &mut rewrite as Rewrite<Self>)
    }

    fn transform_down(self, mut rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_down(self, &mut rewrite as Rewrite<Self>)
    }

    fn transform_up(self, mut rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_up(self, &mut rewrite as Rewrite<Self>)
    }
}

impl<T: TreeNode> Tree for T {}

/// Rewrites each node of `plan` and of its subqueries, from the leaves up.
pub fn rewrite_plan(
    plan: LogicalPlan,
    mut rewrite: impl FnMut(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(&mut rewrite as Rewrite<LogicalPlan>)
}

/// Rewrites the expressions of `node`, and keeps its schema.
///
/// DataFusion's own method derives the schema of a projection anew. That fails if an expression now reads a column that
/// the input has yet to get, and it renames columns that the nodes above still read.
pub fn rewrite_expressions(
    node: LogicalPlan,
    mut rewrite: impl FnMut(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let rewrite = &mut rewrite as Rewrite<Expr>;
    let LogicalPlan::Projection(mut projection) = node else { return node.map_expressions(rewrite) };
    Ok(std::mem::take(&mut projection.expr).map_elements(rewrite)?.update_data(|values| {
        projection.expr = values;
        LogicalPlan::Projection(projection)
    }))
}
