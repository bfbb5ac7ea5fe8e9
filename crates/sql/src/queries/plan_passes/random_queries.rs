//! Gives all readers of a query in WITH the same random values.
//!
//! DataFusion plans such a query into each reader, and the optimiser would fit each copy to the columns and conditions of its reader. Here
//! it is optimised once, by itself, while the readers see a view. Its copies stay equal, so the planner makes one step of them.

use crate::names::tables::{ViewDef, ViewRead};
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result, TableReference};
use datafusion_expr::logical_plan::{LogicalPlan, SubqueryAlias};
use datafusion_expr::{Expr, LogicalPlanBuilder};
use highwater_functions::volatile::calls_random;
use highwater_plan::expr::tree::rewrite_plan;
use sqlparser::tokenizer::Location;
use std::collections::HashMap;
use std::sync::Arc;

/// The optimised queries, by the names of the views that stand for them.
type Optimized = HashMap<TableReference, LogicalPlan>;

/// Applies `optimize` to each such query of `plan`, and then to the rest.
pub(super) fn optimize_apart(
    mut plan: LogicalPlan,
    optimize: &dyn Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let mut optimized = Optimized::new();
    while let Some(query) = innermost_repeated(&plan)? {
        let own = replace_views(optimize(LogicalPlan::clone(&query))?, &optimized)?;
        let schema = Arc::clone(own.schema().inner());
        let view = ViewDef { plan: LogicalPlan::clone(&query), schema, shared: true, start: Location::empty() };
        // no table of a user has a schema in its name
        let name = TableReference::partial("with", optimized.len().to_string());
        let scan = Arc::new(LogicalPlanBuilder::scan(name.clone(), Arc::new(ViewRead(Arc::new(view))), None)?.build()?);
        optimized.insert(name, own);
        let replaced = rewrite_plan(plan, |node| match node {
            LogicalPlan::SubqueryAlias(alias) if alias.input == query => {
                let alias = SubqueryAlias::try_new(Arc::clone(&scan), alias.alias)?;
                Ok(Transformed::yes(LogicalPlan::SubqueryAlias(alias)))
            }
            other => Ok(Transformed::no(other)),
        });
        plan = replaced?.data;
    }
    replace_views(optimize(plan)?, &optimized)
}

/// A named query with random values that is read twice, and has no such query within it.
fn innermost_repeated(plan: &LogicalPlan) -> Result<Option<Arc<LogicalPlan>>> {
    if !has_random_values(plan)? {
        return Ok(None);
    }
    let (mut seen, mut last) = (Vec::new(), None);
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::SubqueryAlias(SubqueryAlias { input, .. }) = node
            && has_random_values(input)?
            && stands_alone(input)
        {
            if seen.contains(input) {
                last = Some(Arc::clone(input));
            }
            seen.push(Arc::clone(input));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(last)
}

fn has_random_values(plan: &LogicalPlan) -> Result<bool> {
    let stop_at_call =
        |expr: &Expr| Ok(if calls_random(expr) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue });
    Ok(plan.apply_with_subqueries(|node| node.apply_expressions(stop_at_call))? == TreeNodeRecursion::Stop)
}

/// False if `query` can only be planned with its reader: it is correlated, or has row numbers that the reader's condition bounds.
fn stands_alone(query: &LogicalPlan) -> bool {
    query.all_out_ref_exprs().is_empty() && !has_unbounded_ranks(query)
}

fn has_unbounded_ranks(plan: &LogicalPlan) -> bool {
    let is_rank = |call: &Expr| match call.clone().unalias() {
        Expr::WindowFunction(call) => ["row_number", "rank", "dense_rank"].contains(&call.fun.name()),
        _ => false,
    };
    match plan {
        LogicalPlan::Window(window) => window.window_expr.iter().any(is_rank),
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => {
            plan.inputs().into_iter().any(has_unbounded_ranks)
        }
        _ => false,
    }
}

/// Puts each `optimized` query in the place of its view.
fn replace_views(plan: LogicalPlan, optimized: &Optimized) -> Result<LogicalPlan> {
    if optimized.is_empty() {
        return Ok(plan);
    }
    let replaced = rewrite_plan(plan, |node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some(query) = optimized.get(&scan.table_name) else { return Ok(Transformed::no(node)) };
        let all: Vec<Column> = columns_of(query).collect();
        let indices = scan.projection.clone().unwrap_or_else(|| (0..all.len()).collect());
        let read = indices.into_iter().zip(columns_of(&node));
        let read = read.map(|(index, name)| Expr::Column(all[index].clone()).alias_qualified(name.relation, name.name));
        project(query.clone(), read.collect()).map(Transformed::yes)
    });
    Ok(replaced?.data)
}
