//! Aggregates after LATERAL: HAVING, ON and all that is computed from the aggregate move above the join.
//!
//! For a left row without partners the optimiser supplies only the aggregate's own columns, and it ignores HAVING there.
//! [Grouping sets](super::correlated_sets) become a join each.

use super::aggregate_query::AggregateQuery;
use super::correlated_sets::{aggregates_of, filtered, numbered, unsupported};
use super::grouping_sets::{has_grouping_sets, union_of};
use crate::names::errors::to_datafusion;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, JoinType, Result, ScalarValue, Spans};
use datafusion_expr::logical_plan::{Join, LogicalPlan, Subquery};
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlanBuilder, lit, not_exists, when};
use highwater_core::error::Error;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Rewrites the joins with such aggregates in `plan`.
pub(super) fn lift_lateral_aggregates(plan: LogicalPlan) -> Result<LogicalPlan> {
    let lifted = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Join(join) if let Some(rows) = lateral_join(join)? => Ok(Transformed::yes(rows)),
        _ => Ok(Transformed::no(node)),
    });
    Ok(lifted?.data)
}

/// If `join` has such an aggregate after LATERAL: its rows, from joins with plain aggregates.
fn lateral_join(join: &Join) -> Result<Option<LogicalPlan>> {
    let is_lateral =
        [&*join.right].into_iter().chain(join.right.inputs()).any(|plan| matches!(plan, LogicalPlan::Subquery(_)));
    if !is_lateral || !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
        return Ok(None);
    }
    let needs_lifting = |query: &AggregateQuery| {
        let computes = !query.conditions.is_empty() || query.values.iter().any(|value| value.try_as_col().is_none());
        query.is_correlated() && (has_grouping_sets(query.aggregate) || (query.has_single_row() && computes))
    };
    let Some(mut query) = AggregateQuery::of(&join.right)?.filter(needs_lifting) else { return Ok(None) };
    query.conditions.extend(condition_within(join, &query.values)?);
    if query.has_correlated_subquery() {
        let error = Error::invalid(
            "a subquery in the columns, the HAVING or the ON of an aggregate after LATERAL cannot be correlated",
        );
        return Err(to_datafusion(error.help("move it to the WHERE or the columns of the outer query")));
    }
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
    let conditions = conditions.into_iter().map(of_left).collect::<Result<Vec<_>>>()?;
    let rows = match join.join_type {
        JoinType::Left if query.has_single_row() => {
            for value in &mut values[left.len()..] {
                // nested, so that a filter guards what is computed after it
                let guard = |value: Expr, condition: &Expr| when(condition.clone(), value).end();
                *value = conditions.iter().rev().try_fold(value.clone(), guard)?;
            }
            numbered(rows, values, "__v")?
        }
        JoinType::Left => {
            union_of([numbered(filtered(rows, conditions)?, values, "__v"), unmatched_rows(join, query)].into_iter())?
        }
        _ => numbered(filtered(rows, conditions)?, values, "__v")?,
    };
    let named = columns_of(&rows).zip(join.schema.columns());
    let named =
        named.map(|(column, Column { relation, name, .. })| Expr::Column(column).alias_qualified(relation, name));
    let named = named.collect();
    project(rows, named).map(Some)
}

/// The ON of `join` as a condition of its LATERAL query, whose columns are `values`.
fn condition_within(join: &Join, values: &[Expr]) -> Result<Option<Expr>> {
    let on = conjunction(join.on.iter().map(|(one, other)| one.clone().eq(other.clone())).chain(join.filter.clone()));
    let Some(on) = on.filter(|on| *on != lit(true)) else { return Ok(None) };
    let replace = |part: Expr| {
        let Expr::Column(column) = part else { return Ok(Transformed::no(part)) };
        let (n, left) = (join.schema.index_of_column(&column)?, join.left.schema().fields());
        Ok(Transformed::yes(match left.get(n) {
            Some(field) => Expr::OuterReferenceColumn(Arc::clone(field), column),
            None => values[n - left.len()].clone(),
        }))
    };
    Ok(Some(on.transform_up(replace)?.data))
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

/// The left rows of `join` for which its LATERAL `query` has none, with NULL for that query's columns.
fn unmatched_rows(join: &Join, query: AggregateQuery) -> Result<LogicalPlan> {
    let partners = filtered(LogicalPlan::Aggregate(query.aggregate.clone()), query.conditions)?;
    let rows = filtered(LogicalPlan::clone(&join.left), vec![not_exists(Arc::new(partners))])?;
    let null = |column| Ok(lit(ScalarValue::try_from(Expr::Column(column).get_type(join.right.schema())?)?));
    let values = columns_of(&join.left).map(|column| Ok(Expr::Column(column))).chain(columns_of(&join.right).map(null));
    numbered(rows, values.collect::<Result<_>>()?, "__v")
}
