//! Finds the calls of the clock that are a time attribute, and not a value: those that order rows, or bound an interval join. They need
//! the time at which one table's rows were read, which their positions and a watermark go with.

use super::subqueries::map_conjuncts;
use super::{Clock, Origin, has_written_call, is_written_call, with_written_calls_replaced};
use crate::names::time::processing_time;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::expr::Sort;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::utils::split_conjunction;
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};

/// `plan` with [`Origin::Attribute`] for these calls.
pub(super) fn mark_time_attributes(plan: LogicalPlan) -> Result<LogicalPlan> {
    let marked = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Join(join) => {
            let bounds = interval_bounds(join, None);
            with_marked_bounds(node, &bounds)
        }
        LogicalPlan::Filter(filter) if let LogicalPlan::Join(join) = filter.input.as_ref() => {
            let bounds = interval_bounds(join, Some(&filter.predicate));
            let node = node.map_children(|join| with_marked_bounds(join, &bounds))?;
            node.transform_data(|filter| with_marked_bounds(filter, &bounds))
        }
        LogicalPlan::Sort(sort) => {
            let mut sort = sort.clone();
            let is_marked = mark_order(&mut sort.expr);
            Ok(Transformed::new_transformed(LogicalPlan::Sort(sort), is_marked))
        }
        LogicalPlan::Window(_) | LogicalPlan::Aggregate(_) => {
            let names = NamePreserver::new(&node);
            rewrite_expressions(node, |expr| {
                let name = names.save(&expr);
                Ok(expr.transform_up(with_marked_order)?.update_data(|expr| name.restore(expr)))
            })
        }
        _ => Ok(Transformed::no(node)),
    });
    marked.map(|marked| marked.data)
}

fn attribute() -> Expr {
    Clock::of(Origin::Attribute).call(Vec::new())
}

fn with_marked_order(mut call: Expr) -> Result<Transformed<Expr>> {
    let is_marked = match &mut call {
        Expr::WindowFunction(function) => mark_order(&mut function.params.order_by),
        Expr::AggregateFunction(function) => mark_order(&mut function.params.order_by),
        _ => false,
    };
    Ok(Transformed::new_transformed(call, is_marked))
}

/// Marks the sort keys that are bare clock calls as time attributes. True if there were any.
fn mark_order(order: &mut [Sort]) -> bool {
    let clocks = order.iter_mut().filter(|sort| is_written_call(&sort.expr.clone().unalias()));
    clocks.map(|sort| sort.expr = attribute()).count() > 0
}

fn with_marked_bounds(node: LogicalPlan, bounds: &[Expr]) -> Result<Transformed<LogicalPlan>> {
    let is_meant = |part: &Expr| has_written_call(part) && bounds.contains(part);
    rewrite_expressions(node, |expr| {
        map_conjuncts(expr, is_meant, |bound| with_written_calls_replaced(bound, &attribute()))
    })
}

/// The conditions of `join`, and of the WHERE `above` it, that compare the processing time of a joined table with the clock or with
/// that of another. Empty unless there are two, or one BETWEEN.
fn interval_bounds(join: &Join, above: Option<&Expr>) -> Vec<Expr> {
    let is_read_time = |column: &&Column| {
        [&join.left, &join.right].into_iter().any(|side| {
            side.schema().maybe_index_of_column(column).is_some_and(|place| processing_time::is_clock(side, place))
        })
    };
    let mut first = join.left.as_ref();
    while let LogicalPlan::Join(inner) = first {
        first = &inner.left;
    }
    let is_bound = |part: &&Expr| {
        let times: Vec<&Column> = part.column_refs().into_iter().filter(is_read_time).collect();
        times.iter().any(|time| !first.schema().has_column(time)) && (times.len() > 1 || has_written_call(part))
    };
    let bounds: Vec<Expr> =
        join.filter.iter().chain(above).flat_map(split_conjunction).filter(is_bound).cloned().collect();
    if bounds.len() > 1 || matches!(bounds[..], [Expr::Between(_)]) { bounds } else { Vec::new() }
}
