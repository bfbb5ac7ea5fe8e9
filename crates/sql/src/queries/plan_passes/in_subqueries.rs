//! DataFusion's rule that turns `IN` and `EXISTS` into joins.
//!
//! It gives up at an aggregate that follows one without keys, even if the subquery is not correlated. Nothing has to be
//! pulled out of such a subquery, so the rule gets a stand-in for it.

use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{DFSchemaRef, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::builder::project;
use datafusion_expr::logical_plan::{EmptyRelation, LogicalPlan};
use datafusion_optimizer::decorrelate_predicate_subquery::DecorrelatePredicateSubquery;
use datafusion_optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use std::sync::Arc;

/// The subqueries that have a stand-in. Each is known by the address of that stand-in's schema.
type Hidden = Vec<(DFSchemaRef, Arc<LogicalPlan>)>;

#[derive(Debug)]
pub(super) struct SubqueriesToJoins;

impl OptimizerRule for SubqueriesToJoins {
    fn name(&self) -> &str {
        "decorrelate_predicate_subquery"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        DecorrelatePredicateSubquery::new().apply_order()
    }

    fn rewrite(&self, mut node: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let mut hidden = Hidden::new();
        if matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Projection(_)) {
            node = rewrite_expressions(node, |expr| expr.transform_up(|part| hide(part, &mut hidden)))?.data;
        }
        let joined = DecorrelatePredicateSubquery::new().rewrite(node, config)?;
        if hidden.is_empty() {
            return Ok(joined);
        }

        let reveal = |node: LogicalPlan| {
            let is_leaf = matches!(node, LogicalPlan::EmptyRelation(_));
            match hidden.iter().find(|(schema, _)| is_leaf && Arc::ptr_eq(schema, node.schema())) {
                Some((_, query)) => Ok(Transformed::yes(query.as_ref().clone())),
                None => Ok(Transformed::no(node)),
            }
        };
        joined.map_data(|plan| Ok(rewrite_plan(plan, reveal)?.data))
    }
}

fn hide(mut expr: Expr, hidden: &mut Hidden) -> Result<Transformed<Expr>> {
    let Expr::InSubquery(test) = &mut expr else { return Ok(Transformed::no(expr)) };
    let query = &mut test.subquery.subquery;
    if !has_aggregate_beside_total(query)? || !query.all_out_ref_exprs().is_empty() {
        return Ok(Transformed::no(expr));
    }
    let schema = Arc::new(query.schema().as_ref().clone());
    let rows = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: Arc::clone(&schema) });
    let stand_in = project(rows, schema.columns().into_iter().map(Expr::Column))?;
    hidden.push((schema, std::mem::replace(query, Arc::new(stand_in))));
    Ok(Transformed::yes(expr))
}

/// True if `query` has an aggregate without keys, and another one.
fn has_aggregate_beside_total(query: &LogicalPlan) -> Result<bool> {
    let mut key_counts = Vec::new();
    query.apply(|node| {
        if let LogicalPlan::Aggregate(aggregate) = node {
            key_counts.push(aggregate.group_expr.len());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(key_counts.len() > 1 && key_counts.contains(&0))
}
