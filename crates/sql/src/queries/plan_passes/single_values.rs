//! Scalar subqueries that are not proven to have at most one row, such as a lookup by a key.
//!
//! Each becomes an aggregate that gives its value, or a marker if it has several rows. The marker fails in the outer query, so only for the
//! rows that read it. One that is a join's key is left to the planner.

use super::aggregate_query::AggregateQuery;
use super::decorrelate::{conditions_in, outer_columns};
use super::dependencies::correct_dependencies;
use super::limited_queries::own_side;
use super::subquery_exprs::has_subquery;
use crate::names::errors::to_datafusion;
use crate::names::values::row_key::{decode_value, encode_value};
use crate::names::values::simplifier::{changed, kept_value};
use crate::queries::{SINGLE_ROW, columns_of, numbered};
use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{DataType, UInt64Type};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{DFSchema, Result};
use datafusion_expr::logical_plan::{Aggregate, LogicalPlan, Subquery};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlanBuilder, Operator, ScalarUDF, lit, when};
use datafusion_functions_aggregate::expr_fn::{count, min};
use highwater_core::error::Error;
use highwater_functions::Rowwise;
use highwater_functions::cast::narrowing::always_fits;
use highwater_plan::expr::row_query::too_many_rows;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use highwater_plan::expr::{IS_ONLY_ROW, SINGLE_VALUE, ScalarFunction};
use std::sync::{Arc, LazyLock};

/// The marker. The encoding of a value begins with a byte below 3.
const SEVERAL_ROWS: &[u8] = b"several rows";

/// Returns an encoded value, and fails for the marker.
static EXPECT_SINGLE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Rowwise::new(SINGLE_VALUE, |_| Ok((vec![DataType::Binary], DataType::Binary)), expect_single).partial().planned()
});

/// Rewrites such subqueries in `plan`, whose types must be coerced.
pub(super) fn check_row_counts(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = rewrite_plan(plan, |node| {
        if !node.expressions().iter().any(has_subquery) {
            return Ok(Transformed::no(node));
        }
        let keys = join_keys(&node)?;
        changed(node, |expr, _| {
            expr.transform_up(|part| match &part {
                Expr::ScalarSubquery(query) if !has_one_row_at_most(&query.subquery)? => {
                    if keys.contains(query) { single_key(query) } else { single_value(query) }.map(Transformed::yes)
                }
                _ => Ok(Transformed::no(part)),
            })
        })
    });
    Ok(rewritten?.data)
}

/// True if `query` has no more than one row for an outer row. With GROUP BY, each key has to equal an outer value.
fn has_one_row_at_most(query: &LogicalPlan) -> Result<bool> {
    if correct_dependencies(query.clone())?.data.max_rows().is_some_and(|rows| rows <= 1) {
        return Ok(true);
    }
    let Some(AggregateQuery { base, .. }) = AggregateQuery::of(query)? else { return Ok(false) };
    let LogicalPlan::Aggregate(aggregate) = base else { return Ok(true) };
    let compared: Vec<Expr> = conditions_in(&aggregate.input)?.into_iter().filter_map(own_side).collect();
    let determines = |value: &Expr, key: &Expr| match kept_value(value).unwrap_or(value) {
        Expr::Cast(cast) if *cast.expr == *key => {
            let to = cast.field.data_type();
            key.get_type(aggregate.input.schema()).is_ok_and(|from| to.is_string() || always_fits(&from, to))
        }
        value => value == key,
    };
    let is_fixed = |key: &Expr| match key {
        Expr::GroupingSet(set) => set.distinct_expr().is_empty(),
        key => compared.iter().any(|value| determines(value, &key.clone().unalias())),
    };
    Ok(aggregate.group_expr.iter().all(is_fixed))
}

/// The uncorrelated subqueries in conjuncts such as `id = (SELECT …)`. They become keys of a join, whose results over append-only rows
/// are append-only; those of an aggregate would not be.
fn join_keys(node: &LogicalPlan) -> Result<Vec<Subquery>> {
    let LogicalPlan::Filter(filter) = node else { return Ok(Vec::new()) };
    let is_equality = |part: &&Expr| matches!(part, Expr::BinaryExpr(BinaryExpr { op: Operator::Eq, .. }));
    let mut keys = Vec::new();
    for equality in split_conjunction(&filter.predicate).into_iter().filter(is_equality) {
        equality.apply(|part| {
            if let Expr::ScalarSubquery(query) = part
                && outer_columns(&query.subquery)?.is_empty()
            {
                keys.push(query.clone());
            }
            Ok(if part.short_circuits() { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
        })?;
    }
    Ok(keys)
}

/// The number of `rows`, and one of their values. That is encoded, since `min` neither takes all types nor tells NULL from no row.
fn totals_of(rows: &LogicalPlan) -> Result<Aggregate> {
    let values = numbered(rows.clone(), columns_of(rows).map(Expr::Column).collect(), "value ")?;
    let value = encode_value(column(values.schema(), 0), rows.schema().field(0).data_type())?;
    Aggregate::try_new(Arc::new(values), Vec::new(), vec![count(lit(1_i64)), min(value)])
}

fn column(schema: &DFSchema, index: usize) -> Expr {
    Expr::from(schema.qualified_field(index))
}

fn value_or_marker(totals: &Aggregate) -> Result<Expr> {
    when(column(&totals.schema, 0).gt(lit(1_i64)), lit(SEVERAL_ROWS)).otherwise(column(&totals.schema, 1))
}

/// The only row of a subquery, as an aggregate with a filter and a projection.
pub(crate) struct OnlyRow {
    pub totals: Aggregate,
    /// False without a row; fails for several.
    pub exists: Expr,
    pub value: Expr,
}

impl OnlyRow {
    pub fn of(rows: &LogicalPlan) -> Result<Self> {
        let totals = totals_of(rows)?;
        let exists = EXPECT_SINGLE.call(vec![value_or_marker(&totals)?]).is_not_null();
        let value = decode_value(column(&totals.schema, 1), rows.schema().field(0).data_type())?;
        Ok(OnlyRow { totals, exists, value })
    }
}

fn single_value(query: &Subquery) -> Result<Expr> {
    let data_type = query.subquery.schema().field(0).data_type();
    let totals = totals_of(&query.subquery)?;
    let result = value_or_marker(&totals)?;
    let query = query.with_plan(Arc::new(numbered(LogicalPlan::Aggregate(totals), vec![result], "subquery ")?));
    decode_value(EXPECT_SINGLE.call(vec![Expr::ScalarSubquery(query)]), data_type)
}

fn single_key(query: &Subquery) -> Result<Expr> {
    let marked = LogicalPlanBuilder::new_from_arc(Arc::clone(&query.subquery)).alias(SINGLE_ROW)?.build()?;
    Ok(Expr::ScalarSubquery(query.with_plan(Arc::new(marked))))
}

/// A condition on the `number` of a subquery's row that holds for the first, and fails for any other.
pub(crate) fn is_only_row(number: Expr) -> Expr {
    let check = |arguments: &[ArrayRef]| check_row_numbers(&arguments[0], |_| too_many_rows());
    ScalarFunction::new(IS_ONLY_ROW, [DataType::UInt64], DataType::Boolean, check).planned().call(vec![number])
}

/// Returns TRUE for each of the row `numbers`, or the `error` for the index of the first one above 1.
pub(crate) fn check_row_numbers(numbers: &ArrayRef, error: impl FnOnce(usize) -> Error) -> Result<ArrayRef, Error> {
    match numbers.as_primitive::<UInt64Type>().values().iter().position(|number| *number > 1) {
        Some(row) => Err(error(row)),
        None => Ok(Arc::new(BooleanArray::from(vec![true; numbers.len()]))),
    }
}

fn expect_single(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    if columns[0].as_binary_opt::<i32>().is_some_and(|values| values.iter().any(|value| value == Some(SEVERAL_ROWS))) {
        return Err(to_datafusion(too_many_rows()));
    }
    Ok(Arc::clone(&columns[0]))
}
