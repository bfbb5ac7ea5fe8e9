//! Keeps the outer rows equal to the copy from which their domain is computed.
//!
//! The optimiser would prune other columns from each copy. A ranking breaks ties by all its columns, so the copies could then choose
//! different rows, and an outer row would find no results.

use crate::names::time::clock::reads_step_clock;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchemaRef, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Distinct, Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::fmt;
use std::sync::Arc;

/// A node through which the optimiser pushes neither filters nor projections.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd)]
struct Barrier(LogicalPlan);

impl UserDefinedLogicalNodeCore for Barrier {
    fn name(&self) -> &str {
        "Barrier"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.0]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.0.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn necessary_children_exprs(&self, _: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![(0..self.0.schema().fields().len()).collect()])
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Barrier")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        Ok(Barrier(inputs.remove(0)))
    }
}

/// `rows` behind a barrier, if two computations of them could differ: in ties, times, lookups or the rounding of sums.
pub(super) fn with_barrier(rows: LogicalPlan) -> Result<LogicalPlan> {
    use LogicalPlan as P;
    let may_differ = |node: &LogicalPlan| {
        Ok(breaks_ties(node)
            || matches!(node, P::Aggregate(_) | P::Extension(_))
            || node.expressions().iter().any(reads_step_clock))
    };
    Ok(if rows.exists(may_differ)? { P::Extension(Extension { node: Arc::new(Barrier(rows)) }) } else { rows })
}

/// True if `node` chooses among equal rows, which two evaluations may do differently.
pub(super) fn breaks_ties(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Limit(_) | LogicalPlan::Window(_) | LogicalPlan::Distinct(Distinct::On(_)))
}

/// The input of `plan`, if that is a barrier.
pub(super) fn behind_barrier(plan: &LogicalPlan) -> Option<&LogicalPlan> {
    let LogicalPlan::Extension(Extension { node }) = plan else { return None };
    node.as_any().downcast_ref().map(|Barrier(rows)| rows)
}

/// The optimised `plan` without its barriers.
pub(crate) fn remove_barriers(plan: LogicalPlan) -> Result<LogicalPlan> {
    let remove = |node| Ok(behind_barrier(&node).cloned().map_or_else(|| Transformed::no(node), Transformed::yes));
    Ok(rewrite_plan(plan, remove)?.data)
}
