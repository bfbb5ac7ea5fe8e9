//! Grouping sets in correlated subqueries: each set becomes a plain aggregate of its own.
//!
//! The optimiser would add the correlated columns to every set, which merges sets, shifts the grouping id, and loses the total where no
//! row matches.

use super::aggregate_query::{AggregateQuery, is_correlated};
use super::grouping_sets::{as_plain_aggregate, has_grouping_sets, has_total, one_for_each_set};
use super::subqueries::rows_of;
use crate::names::errors::to_datafusion;
use crate::names::simplifier::changed;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DataFusionError, Result};
use datafusion_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion_expr::logical_plan::{Aggregate, Distinct, FetchType, LogicalPlan, SkipType};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{Expr, LogicalPlanBuilder};
use highwater_core::error::Error;
use highwater_functions::volatile::{has_expression, has_part};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::collections::HashSet;
use std::sync::Arc;

/// Limit for the grouping sets of a correlated subquery, each of which becomes a join.
const SETS_MAX: usize = 64;

/// Splits the correlated grouping sets in `plan`, or refuses them. Those that the optimiser gets right may stay.
pub(super) fn split_correlated_sets(plan: LogicalPlan) -> Result<LogicalPlan> {
    let split = |expr: Expr, _: &DFSchema| {
        expr.transform_up(|part| Ok(test_of_each_set(&part)?.map_or_else(|| Transformed::no(part), Transformed::yes)))
    };
    let tests_rows = |expr: &Expr| has_part(expr, |part| rows_of(part).is_some());
    let plan = rewrite_plan(plan, |node| match node.expressions().iter().any(tests_rows) {
        true => changed(node, split),
        false => Ok(Transformed::no(node)),
    })?;
    let reads_ids = has_expression(&plan.data, |expr| {
        expr.column_refs().iter().any(|column| column.name == Aggregate::INTERNAL_GROUPING_ID)
    });
    let plan = rewrite_plan(plan.data, |node| match &node {
        LogicalPlan::Aggregate(aggregate) if has_grouping_sets(aggregate) && is_correlated(&node) => {
            match as_plain_aggregate(aggregate)? {
                Some(plain) => Ok(Transformed::yes(plain)),
                None if reads_ids || has_total(aggregate)? || has_correlated_key(aggregate)? => Err(unsupported()),
                None => Ok(Transformed::no(node)),
            }
        }
        _ => Ok(Transformed::no(node)),
    })?;
    Ok(plan.data)
}

/// True if a key of `aggregate` has the name of a column that its input compares with those of the outer query.
fn has_correlated_key(aggregate: &Aggregate) -> Result<bool> {
    let keys: HashSet<&str> = aggregate.group_expr.iter().flat_map(Expr::column_refs).map(Column::name).collect();
    let has_key =
        |part: &&Expr| part.contains_outer() && part.column_refs().iter().any(|column| keys.contains(column.name()));
    aggregate.input.exists(|node| Ok(node.expressions().iter().any(|expr| split_conjunction(expr).iter().any(has_key))))
}

/// The error for grouping sets that cannot be split.
pub(super) fn unsupported() -> DataFusionError {
    to_datafusion(Error::invalid("this correlated subquery with several grouping sets is not supported").help(format!(
        "give it up to {SETS_MAX} sets and only HAVING above them, in EXISTS, IN, ANY, ALL or after LATERAL; or write a subquery for each set"
    )))
}

/// The aggregate of each grouping set of `query`, or its own without any. All have the same columns.
pub(super) fn aggregates_of(query: &AggregateQuery) -> Result<Vec<LogicalPlan>> {
    if !has_grouping_sets(query.aggregate) {
        let aggregate = LogicalPlan::Aggregate(query.aggregate.clone());
        let columns = columns_of(&aggregate).map(Expr::Column).collect();
        return Ok(vec![numbered(aggregate, columns, "__r")?]);
    }
    Some(one_for_each_set(query.aggregate)?).filter(|sets| sets.len() <= SETS_MAX).ok_or_else(unsupported)
}

/// `values` over `rows`, under names that begin with `prefix` and so equal no correlated column's.
pub(super) fn numbered(rows: LogicalPlan, values: Vec<Expr>, prefix: &str) -> Result<LogicalPlan> {
    project(rows, values.into_iter().enumerate().map(|(n, value)| value.alias(format!("{prefix}{n}"))).collect())
}

/// The `rows` that meet `conditions`, each of which guards the next.
pub(super) fn filtered(rows: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    conditions.into_iter().try_fold(LogicalPlanBuilder::from(rows), LogicalPlanBuilder::filter)?.build()
}

/// Distributes a subquery predicate (EXISTS, IN, ANY, ALL) over the grouping sets of its correlated query, combined by OR or AND.
fn test_of_each_set(expr: &Expr) -> Result<Option<Expr>> {
    let Some(subquery) = rows_of(expr) else { return Ok(None) };
    let query = AggregateQuery::of(tested_rows(&subquery.subquery, matches!(expr, Expr::Exists(_)))?)?;
    let Some(query) = query.filter(|query| has_grouping_sets(query.aggregate) && query.is_correlated()) else {
        return Ok(None);
    };
    let test = |set: LogicalPlan| {
        let AggregateQuery { values, conditions, .. } =
            query.over(&Vec::from_iter(columns_of(&set).map(Expr::Column)))?;
        let mut test = expr.clone();
        if let Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) = &mut test
        {
            subquery.subquery = Arc::new(numbered(filtered(set, conditions)?, values, "__v")?);
        }
        Ok(test)
    };
    let is_of_all = matches!(
        expr,
        Expr::Exists(Exists { negated: true, .. })
            | Expr::InSubquery(InSubquery { negated: true, .. })
            | Expr::SetComparison(SetComparison { quantifier: SetQuantifier::All, .. })
    );
    let tests = aggregates_of(&query)?.into_iter().map(test).collect::<Result<Vec<_>>>()?;
    Ok(tests.into_iter().reduce(if is_of_all { Expr::and } else { Expr::or }))
}

/// `query` without a DISTINCT, which no subquery predicate depends on; and without a LIMIT if it only `needs_any` row.
fn tested_rows(query: &LogicalPlan, needs_any: bool) -> Result<&LogicalPlan> {
    match query {
        LogicalPlan::Distinct(Distinct::All(rows)) => tested_rows(rows, needs_any),
        LogicalPlan::Limit(limit)
            if needs_any
                && let (SkipType::Literal(0), FetchType::Literal(None | Some(1..))) =
                    (limit.get_skip_type()?, limit.get_fetch_type()?) =>
        {
            tested_rows(&limit.input, needs_any)
        }
        _ => Ok(query),
    }
}
