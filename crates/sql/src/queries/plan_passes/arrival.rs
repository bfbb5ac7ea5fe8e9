//! Aggregates that depend on the arrival order of rows, as Flink's `FIRST_VALUE`, `LAST_VALUE`, `LISTAGG` and `ARRAY_AGG` do.
//!
//! Arrival order differs between runs, so event-time order is used instead. Without event time, the first and the last value are chosen by
//! the epochs of their rows.

use crate::names::clock;
use crate::names::tables::{TableRead, ViewRead};
use crate::names::windows::WindowAssign;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::expr::Sort;
use datafusion_expr::logical_plan::{Aggregate, Distinct, LogicalPlan};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// The functions whose results depend on an order.
const ORDERED: &[&str] = &["first_value", "last_value", "string_agg", "array_agg"];

/// Aggregates that choose a value by the order of rows. The others can order by the values.
const POSITIONAL: &[&str] = &["first_value", "last_value"];

/// Adds an `ORDER BY` to the order-sensitive aggregates in `plan` that have none: by event time, or by processing time if the rows have no
/// event time.
pub(super) fn order_aggregates_by_time(plan: LogicalPlan) -> Result<LogicalPlan> {
    let ordered = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Aggregate(aggregate) if aggregate.aggr_expr.iter().any(|call| has_no_order(call, ORDERED)) => {
            let column = |time| Expr::Column(Column::from(aggregate.input.schema().qualified_field(time)));
            let (time, functions) = match event_time(&aggregate.input).map(column) {
                Some(time) => (time, ORDERED),
                None if !aggregate.aggr_expr.iter().any(|call| has_no_order(call, POSITIONAL)) => {
                    return Ok(Transformed::no(node));
                }
                None if clock::is_available(&aggregate.input) => (clock::proctime(), POSITIONAL),
                None => return Ok(Transformed::no(node)),
            };
            let calls = aggregate.aggr_expr.iter().map(|call| with_order(call.clone(), &time, functions));
            let calls = calls.collect::<Result<Vec<_>>>()?;
            let schema = Arc::clone(&aggregate.schema);
            let keys = aggregate.group_expr.clone();
            // the columns keep the names that the query uses
            let ordered = Aggregate::try_new_with_schema(Arc::clone(&aggregate.input), keys, calls, schema)?;
            Ok(Transformed::yes(LogicalPlan::Aggregate(ordered)))
        }
        _ => Ok(Transformed::no(node)),
    });
    ordered.map(|ordered| ordered.data)
}

fn lacks_order(expr: &Expr, functions: &[&str]) -> bool {
    matches!(expr, Expr::AggregateFunction(call)
        if functions.contains(&call.func.name()) && call.params.order_by.is_empty() && !call.params.distinct)
}

fn has_no_order(call: &Expr, functions: &[&str]) -> bool {
    call.exists(|part| Ok(lacks_order(part, functions))).unwrap_or_default()
}

fn with_order(call: Expr, time: &Expr, functions: &[&str]) -> Result<Expr> {
    let name = call.schema_name().to_string();
    let ordered = call.transform_up(|part| match part {
        Expr::AggregateFunction(mut call) if lacks_order(&Expr::AggregateFunction(call.clone()), functions) => {
            call.params.order_by.push(Sort::new(time.clone(), true, true));
            Ok(Transformed::yes(Expr::AggregateFunction(call)))
        }
        part => Ok(Transformed::no(part)),
    })?;
    Ok(if ordered.transformed { ordered.data.alias_if_changed(name)? } else { ordered.data })
}

/// The index of the event-time column in the rows of `plan`, if they are rows of one table.
fn event_time(plan: &LogicalPlan) -> Option<usize> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            let time = match (scan.source.downcast_ref::<TableRead>(), scan.source.downcast_ref::<ViewRead>()) {
                (Some(table), _) => table.0.time.as_ref().map(|(time, _)| *time),
                (_, Some(view)) => event_time(&view.0.plan),
                _ => None,
            }?;
            scan.projection.as_ref().map_or(Some(time), |columns| columns.iter().position(|column| *column == time))
        }
        LogicalPlan::Projection(projection) => {
            let time = event_time(&projection.input)?;
            let input = projection.input.schema();
            let is_time = |expr: &Expr| match expr.clone().unalias() {
                Expr::Column(column) => input.maybe_index_of_column(&column) == Some(time),
                _ => false,
            };
            projection.expr.iter().position(is_time)
        }
        LogicalPlan::SubqueryAlias(alias) => event_time(&alias.input),
        LogicalPlan::Filter(filter) => event_time(&filter.input),
        LogicalPlan::Distinct(Distinct::All(input)) => event_time(input),
        LogicalPlan::Extension(extension) => {
            let assign = extension.node.as_any().downcast_ref::<WindowAssign>()?;
            let time = assign.input.schema().maybe_index_of_column(&assign.time)?;
            assign.kept.iter().position(|column| *column == time)
        }
        _ => None,
    }
}
