//! Decides how far a temporal filter is pushed down.
//!
//! Below a regular join it bounds the join's state. But its rows are retracted and have no event time, so below windows or an interval
//! join it would make these keep more rows, and below an aggregate it would keep rows instead of groups.

use crate::names::from::hints::StateTtl;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::values::fallible::can_fail;
use arrow::datatypes::DataType;
use datafusion_common::Column;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{Expr, Operator};

/// True if `condition`, one of the `conditions` above `input`, is a temporal filter that has to stay there.
pub(super) fn stays_above(condition: &Expr, conditions: &[Expr], input: &LogicalPlan) -> bool {
    if !has_temporal_filter(condition) {
        return false;
    }
    match input {
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::Unnest(_) => {
            false
        }
        LogicalPlan::Join(join) => {
            let columns = condition.column_refs();
            let is_read = |side: &LogicalPlan| columns.iter().any(|column| side.schema().has_column(column));
            is_read(&join.left) == is_read(&join.right)
                || can_fail(condition, &join.schema)
                || is_bounded_by_time(join, conditions)
        }
        _ => StateTtl::of(input).is_none(),
    }
}

/// True if `join` and the `conditions` above it bound the times of one side by those of the other, in both directions.
fn is_bounded_by_time(join: &Join, conditions: &[Expr]) -> bool {
    let reads_time = |expr: &Expr, side: &LogicalPlan| {
        let is_time = |column: &Column| {
            let index = side.schema().maybe_index_of_column(column);
            index.is_some_and(|index| matches!(side.schema().field(index).data_type(), DataType::Timestamp(..)))
        };
        expr.column_refs().into_iter().any(is_time)
    };
    let all = join.filter.iter().flat_map(split_conjunction).chain(conditions);
    let bounds =
        all.filter(|part| reads_time(part, &join.left) && reads_time(part, &join.right)).map(|part| match part {
            Expr::Between(_) => 2,
            Expr::BinaryExpr(binary) if binary.op == Operator::Eq => 2,
            _ => 1,
        });
    bounds.sum::<usize>() >= 2 || join.on.iter().any(|(key, _)| reads_time(key, &join.left))
}
