//! Correlated subqueries with a grand total: a ROLLUP, a CUBE, or grouping sets that include the empty one.
//!
//! The total has a row for each outer row, also where no row of its input matches. The optimiser would add the correlated columns to
//! every set, and so lose that row. Here each set becomes a query of its own; the empty one is then a [single row](super::single_rows).

use super::grouping_sets::{one_for_each_set, union_of};
use super::single_rows::rows_of;
use crate::names::errors::to_datafusion;
use crate::names::simplifier::changed;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, JoinType, Result};
use datafusion_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion_expr::logical_plan::{Distinct, Join, LogicalPlan};
use datafusion_expr::{Expr, lit};
use highwater_core::error::Error;
use highwater_functions::volatile::has_part;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Limit for the sets of a correlated subquery, each of which becomes a join.
const SETS_MAX: usize = 16;

/// Replaces the correlated aggregates in `plan` that have a grand total, or refuses them.
pub(super) fn split_correlated_totals(plan: LogicalPlan) -> Result<LogicalPlan> {
    let split = |expr: Expr, _: &DFSchema| {
        expr.transform_up(|part| Ok(test_of_each_set(&part)?.map_or_else(|| Transformed::no(part), Transformed::yes)))
    };
    let tests_rows = |expr: &Expr| has_part(expr, |part| rows_of(part).is_some());
    let plan = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Join(join) if let Some(all) = join_with_each_set(join)? => Ok(Transformed::yes(all)),
        _ if node.expressions().iter().any(tests_rows) => changed(node, split),
        _ => Ok(Transformed::no(node)),
    })?;
    let plan = rewrite_plan(plan.data, |node| match correlated_sets(&node)?.as_deref() {
        None => Ok(Transformed::no(node)),
        Some([total]) => Ok(Transformed::yes(total.clone())),
        Some(_) => Err(to_datafusion(
            Error::invalid(
                "this correlated subquery is not supported: it has a grand total beside other grouping sets",
            )
            .help("write the total as a subquery of its own, without GROUP BY"),
        )),
    })?;
    Ok(plan.data)
}

/// If `expr` tests the rows of a query with such an aggregate: the same test of each grouping set, combined.
fn test_of_each_set(expr: &Expr) -> Result<Option<Expr>> {
    let Some(subquery) = rows_of(expr) else { return Ok(None) };
    // a test does not count equal rows
    let rows = if let LogicalPlan::Distinct(Distinct::All(rows)) = subquery.subquery.as_ref() {
        rows
    } else {
        &subquery.subquery
    };
    let Some(queries) = query_for_each_set(rows)? else { return Ok(None) };
    let test = |query: LogicalPlan| {
        let mut test = expr.clone();
        if let Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) = &mut test
        {
            subquery.subquery = Arc::new(query);
        }
        test
    };
    let is_of_all = matches!(
        expr,
        Expr::Exists(Exists { negated: true, .. })
            | Expr::InSubquery(InSubquery { negated: true, .. })
            | Expr::SetComparison(SetComparison { quantifier: SetQuantifier::All, .. })
    );
    Ok(queries.into_iter().map(test).reduce(if is_of_all { Expr::and } else { Expr::or }))
}

/// If `join` has such a query after LATERAL: the union of the joins with each grouping set.
fn join_with_each_set(join: &Join) -> Result<Option<LogicalPlan>> {
    // the total is a partner for each row, unless a condition drops it
    let is_inner = join.join_type == JoinType::Inner
        || (join.join_type == JoinType::Left
            && join.on.is_empty()
            && join.filter.iter().all(|condition| *condition == lit(true))
            && !is_filtered(&join.right));
    let is_lateral =
        [&*join.right].into_iter().chain(join.right.inputs()).any(|plan| matches!(plan, LogicalPlan::Subquery(_)));
    if !is_inner || !is_lateral {
        return Ok(None);
    }
    let Some(queries) = query_for_each_set(&join.right)? else { return Ok(None) };
    let joined = |query| {
        let joined = LogicalPlan::Join(Join { right: Arc::new(query), join_type: JoinType::Inner, ..join.clone() })
            .recompute_schema()?;
        let numbered =
            columns_of(&joined).enumerate().map(|(n, column)| Expr::Column(column).alias(format!("__c{n}"))).collect();
        project(joined, numbered)
    };
    let all = union_of(queries.into_iter().map(joined))?;
    let named = columns_of(&all).zip(join.schema.columns());
    let named = named
        .map(|(column, Column { relation, name, .. })| Expr::Column(column).alias_qualified(relation, name))
        .collect();
    project(all, named).map(Some)
}

/// True if `query` filters the results of its aggregate.
fn is_filtered(query: &LogicalPlan) -> bool {
    match query {
        LogicalPlan::Filter(_) => true,
        LogicalPlan::Aggregate(_) => false,
        LogicalPlan::Subquery(lateral) => is_filtered(&lateral.subquery),
        _ => query.inputs().into_iter().any(is_filtered),
    }
}

/// Queries that together have the rows of `query`, if it only filters, projects and sorts those of such an aggregate.
fn query_for_each_set(query: &LogicalPlan) -> Result<Option<Vec<LogicalPlan>>> {
    match query {
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => query_for_each_set(&sort.input),
        LogicalPlan::Subquery(lateral) => {
            let above = |rows| LogicalPlan::Subquery(lateral.with_plan(Arc::new(rows)));
            Ok(query_for_each_set(&lateral.subquery)?.map(|queries| queries.into_iter().map(above).collect()))
        }
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => {
            let above = |input| query.with_new_exprs(query.expressions(), vec![input]);
            query_for_each_set(query.inputs()[0])?.map(|inputs| inputs.into_iter().map(above).collect()).transpose()
        }
        _ => Ok(correlated_sets(query)?.filter(|sets| sets.len() <= SETS_MAX)),
    }
}

/// The aggregate of each set, if `plan` is a correlated aggregate with a grand total.
fn correlated_sets(plan: &LogicalPlan) -> Result<Option<Vec<LogicalPlan>>> {
    match plan {
        LogicalPlan::Aggregate(aggregate) if is_correlated(&aggregate.input) => one_for_each_set(aggregate),
        _ => Ok(None),
    }
}

/// True if `plan` reads columns of a query around it. Those that only its own subqueries read are its own.
fn is_correlated(plan: &LogicalPlan) -> bool {
    plan.contains_outer_reference()
        || (!matches!(plan, LogicalPlan::Subquery(_)) && plan.inputs().into_iter().any(is_correlated))
}
