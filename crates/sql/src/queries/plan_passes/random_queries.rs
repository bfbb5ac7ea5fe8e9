//! Evaluates a CTE that calls `random()` or `uuid()` once for all its references, as PostgreSQL materializes one.
//!
//! DataFusion inlines a CTE at each reference, and would push other filters and projections into each copy. Here
//! it is optimised once, by itself, while the readers see a view. Its copies stay equal, so the planner makes one step of them.

use crate::names::tables::{ViewDef, ViewRead};
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result, TableReference};
use datafusion_expr::logical_plan::{LogicalPlan, SubqueryAlias, TableScan};
use datafusion_expr::{Expr, LogicalPlanBuilder};
use highwater_functions::volatile::{calls_random, has_random_values};
use highwater_plan::expr::tree::rewrite_plan;
use sqlparser::tokenizer::Location;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

type Optimize<'a> = &'a dyn Fn(LogicalPlan) -> Result<LogicalPlan>;

/// Applies `optimize` to `plan`, and separately to each CTE with random values that it references more than once.
pub(super) fn optimize_apart(mut plan: LogicalPlan, optimize: Optimize) -> Result<LogicalPlan> {
    if !has_random_values(&plan) {
        return optimize(plan);
    }
    // prefer the inlined plan if its copies cannot disagree: its pushed-down filters keep rows from expressions that fail
    let whole = optimize(plan.clone())?;
    if nodes_with(&whole, calls_random)?.len() < 2 {
        return Ok(whole);
    }
    let mut queries = Vec::new();
    while let Some(named) = repeated(&plan, stands_alone)?.pop() {
        // a schema-qualified name cannot collide with a user's table
        let view = TableReference::partial("with", queries.len().to_string());
        plan = replace_query(plan, &named, &view, optimize)?;
        queries.push((view, named.input));
    }
    if queries.is_empty() {
        return Ok(whole);
    }
    queries.iter().rev().try_fold(optimize(plan)?, |plan, (view, query)| replace_view(plan, view, query, optimize))
}

/// The names of the CTEs and inlined views with random values that `plan` references more than once.
pub(super) fn repeated_names(plan: &LogicalPlan) -> Result<Vec<TableReference>> {
    if !has_random_values(plan) {
        return Ok(Vec::new());
    }
    Ok(repeated(plan, |_| true)?.into_iter().map(|named| named.alias).collect())
}

/// The distinct nodes of `plan` with an expression that `has_call`.
pub(crate) fn nodes_with(plan: &LogicalPlan, has_call: fn(&Expr) -> bool) -> Result<HashSet<LogicalPlan>> {
    let mut nodes = HashSet::new();
    for_each_node(plan, &mut |node| nodes.extend(node.expressions().iter().any(has_call).then(|| node.clone())))?;
    Ok(nodes)
}

/// The second and later references in `plan` to non-deterministic CTEs and inlined views that satisfy `is_wanted`, in pre-order.
fn repeated(plan: &LogicalPlan, is_wanted: fn(&LogicalPlan) -> bool) -> Result<Vec<SubqueryAlias>> {
    let (mut seen, mut repeated) = (Vec::new(), Vec::new());
    for_each_node(plan, &mut |node| match node {
        LogicalPlan::SubqueryAlias(named) if seen.contains(named) => repeated.push(named.clone()),
        LogicalPlan::SubqueryAlias(named) if has_random_values(node) && is_wanted(node) => seen.push(named.clone()),
        _ => {}
    })?;
    Ok(repeated)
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

/// Replaces each inlined copy of the CTE `named` with a scan of the placeholder `view`.
fn replace_query(
    plan: LogicalPlan,
    named: &SubqueryAlias,
    view: &TableReference,
    optimize: Optimize,
) -> Result<LogicalPlan> {
    let query = LogicalPlan::clone(&named.input);
    let schema = Arc::clone(optimize(query.clone())?.schema().inner());
    let source = ViewRead(Arc::new(ViewDef {
        plan: query,
        schema,
        shared: true,
        keeps_values: false,
        start: Location::empty(),
    }));
    let scan = LogicalPlanBuilder::scan(view.clone(), Arc::new(source), None)?.alias(named.alias.clone())?.build()?;
    let replaced = rewrite_plan(plan, |node| match node {
        LogicalPlan::SubqueryAlias(copy) if copy == *named => Ok(Transformed::yes(scan.clone())),
        other => Ok(Transformed::no(other)),
    });
    Ok(replaced?.data)
}

/// Prunes `query` to the columns that the scans of the placeholder `view` read, optimises it, and replaces each scan with it.
fn replace_view(
    plan: LogicalPlan,
    view: &TableReference,
    query: &LogicalPlan,
    optimize: Optimize,
) -> Result<LogicalPlan> {
    let all: Vec<Column> = columns_of(query).collect();
    let read_by = |node: &LogicalPlan| match node {
        LogicalPlan::TableScan(TableScan { table_name, projection, .. }) if table_name == view => {
            Some(projection.clone().unwrap_or_else(|| (0..all.len()).collect()))
        }
        _ => None,
    };
    let mut needed = BTreeSet::new();
    for_each_node(&plan, &mut |node| needed.extend(read_by(node).into_iter().flatten()))?;
    let shared =
        optimize(project(query.clone(), needed.iter().map(|index| Expr::Column(all[*index].clone())).collect())?)?;
    let given: Vec<Column> = columns_of(&shared).collect();
    let replaced = rewrite_plan(plan, |node| {
        let Some(indices) = read_by(&node) else { return Ok(Transformed::no(node)) };
        let renamed = indices.into_iter().zip(columns_of(&node)).map(|(index, Column { relation, name, .. })| {
            Expr::Column(given[needed.range(..index).count()].clone()).alias_qualified(relation, name)
        });
        project(shared.clone(), renamed.collect()).map(Transformed::yes)
    });
    Ok(replaced?.data)
}

/// Calls `see` with each node of `plan` and of its subqueries, from the root down.
fn for_each_node(plan: &LogicalPlan, see: &mut dyn FnMut(&LogicalPlan)) -> Result<()> {
    let end = plan.apply_with_subqueries(|node| {
        see(node);
        Ok(TreeNodeRecursion::Continue)
    });
    end.map(drop)
}
