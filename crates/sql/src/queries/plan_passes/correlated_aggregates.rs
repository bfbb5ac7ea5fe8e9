//! Correlated aggregates that the optimiser would turn into joins with other results.
//!
//! It adds the correlated columns to every grouping set, which merges sets, shifts the grouping id, and loses the total where no row
//! matches. So each set becomes a plain aggregate of its own. After LATERAL it supplies the row of an aggregate without GROUP BY only for
//! the aggregate's own columns. So HAVING and all that is computed from them move above the join.

use super::aggregate_query::{AggregateQuery, is_correlated};
use super::grouping_sets::{as_plain_aggregate, has_grouping_sets, one_for_each_set, union_of};
use super::single_rows::rows_of;
use crate::names::errors::to_datafusion;
use crate::names::simplifier::changed;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DataFusionError, JoinType, Result, ScalarValue, Spans};
use datafusion_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion_expr::logical_plan::{Distinct, FetchType, Join, LogicalPlan, SkipType, Subquery};
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlanBuilder, lit, when};
use highwater_core::error::Error;
use highwater_functions::volatile::has_part;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Limit for the grouping sets of a correlated subquery, each of which becomes a join.
const SETS_MAX: usize = 64;

/// Rewrites such aggregates in `plan`, or refuses them.
pub(super) fn split_correlated_aggregates(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Join(join) if let Some(rows) = lateral_join(join)? => Ok(Transformed::yes(rows)),
        _ => Ok(Transformed::no(node)),
    })?;
    let split = |expr: Expr, _: &DFSchema| {
        expr.transform_up(|part| Ok(test_of_each_set(&part)?.map_or_else(|| Transformed::no(part), Transformed::yes)))
    };
    let tests_rows = |expr: &Expr| has_part(expr, |part| rows_of(part).is_some());
    let plan = rewrite_plan(plan.data, |node| match node.expressions().iter().any(tests_rows) {
        true => changed(node, split),
        false => Ok(Transformed::no(node)),
    })?;
    let plan = rewrite_plan(plan.data, |node| match &node {
        LogicalPlan::Aggregate(aggregate) if has_grouping_sets(aggregate) && is_correlated(&node) => {
            as_plain_aggregate(aggregate)?.map(Transformed::yes).ok_or_else(unsupported)
        }
        _ => Ok(Transformed::no(node)),
    })?;
    Ok(plan.data)
}

fn unsupported() -> DataFusionError {
    to_datafusion(Error::invalid("this correlated subquery with several grouping sets is not supported").help(format!(
        "give it up to {SETS_MAX} sets and only HAVING above them, in EXISTS, IN, ANY, ALL or after LATERAL; or write a subquery for each set"
    )))
}

/// The aggregate of each grouping set of `query`, or its own without any. All have the same columns.
fn aggregates_of(query: &AggregateQuery) -> Result<Vec<LogicalPlan>> {
    if !has_grouping_sets(query.aggregate) {
        let aggregate = LogicalPlan::Aggregate(query.aggregate.clone());
        let columns = columns_of(&aggregate).map(Expr::Column).collect();
        return Ok(vec![numbered(aggregate, columns, "__r")?]);
    }
    Some(one_for_each_set(query.aggregate)?).filter(|sets| sets.len() <= SETS_MAX).ok_or_else(unsupported)
}

/// `values` over `rows`, under names that begin with `prefix` and so equal no correlated column's.
fn numbered(rows: LogicalPlan, values: Vec<Expr>, prefix: &str) -> Result<LogicalPlan> {
    project(rows, values.into_iter().enumerate().map(|(n, value)| value.alias(format!("{prefix}{n}"))).collect())
}

fn filtered(rows: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    conditions.into_iter().try_fold(LogicalPlanBuilder::from(rows), LogicalPlanBuilder::filter)?.build()
}

/// If `expr` tests the rows of a correlated query with grouping sets: the same test of each set, combined.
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

/// `query` without a DISTINCT, which changes no test of its rows; and without a LIMIT if it only `needs_any` row.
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

/// If `join` has such an aggregate after LATERAL: its rows, from joins with plain aggregates.
fn lateral_join(join: &Join) -> Result<Option<LogicalPlan>> {
    let is_lateral =
        [&*join.right].into_iter().chain(join.right.inputs()).any(|plan| matches!(plan, LogicalPlan::Subquery(_)));
    if !is_lateral || !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
        return Ok(None);
    }
    let is_faulty = |query: &AggregateQuery| {
        let computes = !query.conditions.is_empty() || query.values.iter().any(|value| value.try_as_col().is_none());
        query.is_correlated() && (has_grouping_sets(query.aggregate) || (query.has_single_row() && computes))
    };
    let Some(query) = AggregateQuery::of(&join.right)?.filter(is_faulty) else { return Ok(None) };
    let rows = union_of(aggregates_of(&query)?.into_iter().map(|aggregate| joined(&join.left, aggregate)))?;
    let columns: Vec<Expr> = columns_of(&rows).map(Expr::Column).collect();
    let (left, of_aggregate) = columns.split_at(join.left.schema().fields().len());
    let AggregateQuery { values, conditions, .. } = query.over(of_aggregate)?;
    let of_left = |expr: Expr| {
        let replace = |part: Expr| match &part {
            Expr::OuterReferenceColumn(_, column) if let Some(n) = join.left.schema().maybe_index_of_column(column) => {
                Ok(Transformed::yes(left[n].clone()))
            }
            _ => Ok(Transformed::no(part)),
        };
        expr.transform_up(replace).map(|replaced| replaced.data)
    };
    let mut values = [left.to_vec(), values.into_iter().map(of_left).collect::<Result<_>>()?].concat();
    let mut conditions = conditions.into_iter().map(of_left).collect::<Result<Vec<_>>>()?;
    let on = conjunction(join.on.iter().map(|(one, other)| one.clone().eq(other.clone())).chain(join.filter.clone()));
    let on = on.filter(|on| *on != lit(true));
    let replace = |part: Expr| match &part {
        Expr::Column(column) => Ok(Transformed::yes(values[join.schema.index_of_column(column)?].clone())),
        _ => Ok(Transformed::no(part)),
    };
    conditions.extend(on.clone().map(|on| on.transform_up(replace)).transpose()?.map(|on| on.data));
    let rows = match join.join_type {
        JoinType::Left if query.has_single_row() => {
            for value in &mut values[left.len()..] {
                // nested, so that a filter guards what is computed after it
                let guard = |value: Expr, condition: &Expr| when(condition.clone(), value).end();
                *value = conditions.iter().rev().try_fold(value.clone(), guard)?;
            }
            numbered(rows, values, "__v")?
        }
        JoinType::Left if on.is_some() => return Err(unsupported()),
        JoinType::Left => {
            union_of([numbered(filtered(rows, conditions)?, values, "__v"), unmatched_rows(join)].into_iter())?
        }
        _ => numbered(filtered(rows, conditions)?, values, "__v")?,
    };
    let named = columns_of(&rows).zip(join.schema.columns());
    let named =
        named.map(|(column, Column { relation, name, .. })| Expr::Column(column).alias_qualified(relation, name));
    let named = named.collect();
    project(rows, named).map(Some)
}

/// Each row of `left` with each that the correlated `aggregate` has for it. The constants of a grouping set are added after the join.
fn joined(left: &Arc<LogicalPlan>, aggregate: LogicalPlan) -> Result<LogicalPlan> {
    let Some(AggregateQuery { aggregate, values, .. }) = AggregateQuery::of(&aggregate)? else {
        return Err(unsupported());
    };
    let plain = LogicalPlan::Aggregate(aggregate.clone());
    let own = numbered(plain.clone(), columns_of(&plain).map(Expr::Column).collect(), "__a")?;
    let lateral = Subquery { outer_ref_columns: own.all_out_ref_exprs(), subquery: Arc::new(own), spans: Spans::new() };
    let right = LogicalPlanBuilder::from(LogicalPlan::Subquery(lateral)).alias("__lateral")?.build()?;
    let columns: Vec<Expr> = columns_of(&right).map(Expr::Column).collect();
    let values = AggregateQuery { aggregate, values, conditions: Vec::new() }.over(&columns)?.values;
    let rows = LogicalPlanBuilder::new_from_arc(Arc::clone(left)).cross_join(right)?.build()?;
    numbered(rows, columns_of(left).map(Expr::Column).chain(values).collect(), "__c")
}

/// The left rows of `join` for which its LATERAL query has none, with NULL for that query's columns.
fn unmatched_rows(join: &Join) -> Result<LogicalPlan> {
    let mut query = &join.right;
    while let LogicalPlan::SubqueryAlias(named) = query.as_ref() {
        query = &named.input;
    }
    let LogicalPlan::Subquery(subquery) = query.as_ref() else { return Err(unsupported()) };
    let rows = filtered(LogicalPlan::clone(&join.left), vec![Expr::Exists(Exists::new(subquery.clone(), true))])?;
    let null = |column| Ok(lit(ScalarValue::try_from(Expr::Column(column).get_type(join.right.schema())?)?));
    let values = columns_of(&join.left).map(|column| Ok(Expr::Column(column))).chain(columns_of(&join.right).map(null));
    numbered(rows, values.collect::<Result<_>>()?, "__v")
}
