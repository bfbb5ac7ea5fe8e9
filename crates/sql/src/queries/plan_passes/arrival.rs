//! Aggregates that depend on the arrival order of rows, as Flink's `FIRST_VALUE`, `LAST_VALUE`, `LISTAGG` and `ARRAY_AGG` do.
//!
//! Where rows have positions, the planner orders the calls by them. The results of a recursion have none, and neither has any
//! row with `Old::NoPositions`. There event time stands in, or else the epoch of a row.

use crate::names::from::windows::WindowAssign;
use crate::names::tables::{TableRead, ViewRead};
use crate::names::time::clock;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result};
use datafusion_expr::expr::{AggregateFunction, Sort};
use datafusion_expr::logical_plan::{Aggregate, Distinct, LogicalPlan, Projection};
use datafusion_expr::{Expr, cast, lit};
use datafusion_functions::expr_fn::concat;
use datafusion_functions_aggregate::string_agg::string_agg_udaf;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use highwater_plan::{Old, Rules};
use std::slice;
use std::sync::Arc;

/// The functions whose results depend on an order.
pub(crate) const ORDERED: &[&str] = &["first_value", "last_value", "string_agg", "array_agg"];

/// Aggregates that choose a value by the order of rows. The others can order by the values.
const POSITIONAL: &[&str] = &["first_value", "last_value"];

/// Adds an `ORDER BY` to the order-sensitive aggregates in `plan` that have none and whose rows have no positions: by event time, or else by
/// processing time.
pub(super) fn order_aggregates_by_time(plan: LogicalPlan, rules: Rules) -> Result<LogicalPlan> {
    let ordered = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Aggregate(aggregate) if !rules.has(Old::NoPositions) && has_positions(&aggregate.input) => {
            Ok(with_json_arrays_as_text(aggregate)?.map_or(Transformed::no(node.clone()), Transformed::yes))
        }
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
            let calls =
                aggregate.aggr_expr.iter().map(|call| with_order(call.clone(), slice::from_ref(&time), functions));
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
        if functions.contains(&call.func.name()) && call.params.order_by.is_empty()
            && (!call.params.distinct || call.func.name() == "first_value"))
}

/// True if `call` has one of `functions` without an ORDER BY.
pub(crate) fn has_no_order(call: &Expr, functions: &[&str]) -> bool {
    call.exists(|part| Ok(lacks_order(part, functions))).unwrap_or_default()
}

/// `call` with `order` as the ORDER BY of those of `functions` that have none. Without any, a function is ordered by its argument.
pub(crate) fn with_order(call: Expr, order: &[Expr], functions: &[&str]) -> Result<Expr> {
    let name = call.schema_name().to_string();
    let ordered = call.transform_up(|part| match part {
        Expr::AggregateFunction(mut call) if lacks_order(&Expr::AggregateFunction(call.clone()), functions) => {
            let order = if order.is_empty() { &call.params.args[..1] } else { order };
            call.params.order_by = order.iter().map(|by| Sort::new(by.clone(), true, true)).collect();
            Ok(Transformed::yes(Expr::AggregateFunction(call)))
        }
        part => Ok(Transformed::no(part)),
    })?;
    Ok(if ordered.transformed { ordered.data.alias_if_changed(name)? } else { ordered.data })
}

/// True if the planner can give the rows of `plan` positions.
fn has_positions(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => {
            scan.source.downcast_ref::<ViewRead>().is_none_or(|view| has_positions(&view.0.plan))
        }
        LogicalPlan::RecursiveQuery(_) => false,
        _ => plan.inputs().first().is_none_or(|input| has_positions(input)),
    }
}

/// `aggregate` with each `JSON_ARRAYAGG` as a `LISTAGG` in brackets, which takes an ORDER BY. None if it has none.
fn with_json_arrays_as_text(aggregate: &Aggregate) -> Result<Option<LogicalPlan>> {
    let mut columns: Vec<Expr> = aggregate.schema.columns().into_iter().map(Expr::Column).collect();
    let first_call = columns.len() - aggregate.aggr_expr.len();
    let mut calls = aggregate.aggr_expr.clone();
    for (call, column) in calls.iter_mut().zip(&mut columns[first_call..]) {
        let Expr::AggregateFunction(AggregateFunction { func, params }) = &*call else { continue };
        if func.name() != "json_arrayagg" || params.distinct {
            continue;
        }
        let mut params = params.clone();
        params.args.push(lit(","));
        let name = call.schema_name().to_string();
        *call = Expr::AggregateFunction(AggregateFunction { func: string_agg_udaf(), params }).alias(&name);
        *column = concat(vec![lit("["), cast(column.clone(), DataType::Utf8), lit("]")]).alias(name);
    }
    if calls == aggregate.aggr_expr {
        return Ok(None);
    }
    let texts = Aggregate::try_new(Arc::clone(&aggregate.input), aggregate.group_expr.clone(), calls)?;
    Projection::try_new(columns, Arc::new(LogicalPlan::Aggregate(texts))).map(LogicalPlan::Projection).map(Some)
}

/// The index of the event-time column in the rows of `plan`, if they are rows of one table.
pub(crate) fn event_time(plan: &LogicalPlan) -> Option<usize> {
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
