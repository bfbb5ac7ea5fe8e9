//! Comparisons with `now()` that follow the clock although they drop no rows: in FILTER, CASE, ON, or anywhere else.
//!
//! The result of such a comparison is a *mark*, a column that a temporal filter's step appends to each row and updates as time passes.

use super::columns::{inputs_of, own_columns, rebuilt};
use super::comparisons::to_inequalities;
use super::temporal::{Parts, TimeBound, calls_now, has_temporal_filter, is_moving_inequality, mark_temporal_filters};
use super::{Clock, Origin, is_clock, replaced};
use crate::names::nodes::{is_lateral, project, with_filter};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{JoinType, Result, internal_err};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::utils::{conjunction, merge_schema, split_conjunction};
use datafusion_expr::{Expr, ident, lit, when};
use highwater_functions::volatile::{has_expression, has_part};
use highwater_plan::expr::Comparison;
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use std::sync::Arc;

/// As [`mark_temporal_filters`], for all comparisons in `plan` that can follow the clock. Those that can be filters become filters,
/// because these free their rows.
pub(crate) fn mark_all_comparisons(plan: LogicalPlan) -> Result<LogicalPlan> {
    // first, so that a query that needs no marks keeps its conditions as they are written
    let plan = mark_temporal_filters(plan)?;
    if !has_expression(&plan, calls_now) {
        return Ok(plan);
    }

    let plan = rewrite_plan(plan, |node| {
        let schema = merge_schema(&node.inputs());
        let node = rewrite_parts(node, &|part| Ok(to_inequalities(part, &schema)))?;
        node.transform_data(|node| match node {
            LogicalPlan::Join(join) => Ok(Transformed::yes(move_conditions_out_of(join))),
            other => Ok(Transformed::no(other)),
        })
    })?;
    let plan = mark_temporal_filters(plan.data)?;

    let marked = rewrite_plan(plan, |node| {
        let inputs = inputs_of(&node);
        rewrite_parts(node, &|part| {
            if !is_moving_inequality(part) || input_with(part, &inputs).is_none() {
                return Ok(None);
            }
            replaced(part.clone(), Origin::LatestSource, &Clock::of(Origin::Mark).call(Vec::new())).map(Some)
        })
    });
    marked.map(|marked| marked.data)
}

/// Replaces each part of the expressions of `node` for which `rewrite` has a replacement. Columns keep their names.
fn rewrite_parts(
    node: LogicalPlan,
    rewrite: &dyn Fn(&Expr) -> Result<Option<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    // the steps of temporal joins, patterns and table functions need event time, which marked rows do not have
    if matches!(node, LogicalPlan::Extension(_)) {
        return Ok(Transformed::no(node));
    }
    let names = NamePreserver::new(&node);
    rewrite_expressions(node, |expr| {
        if !calls_now(&expr) || matches!(expr, Expr::GroupingSet(_)) {
            return Ok(Transformed::no(expr));
        }
        let name = names.save(&expr);
        // DataFusion gives a call of the clock an alias
        let expr = expr.unalias_nested().data;
        let rewritten =
            expr.transform_up(|part| Ok(rewrite(&part)?.map_or(Transformed::no(part), Transformed::yes)))?;
        Ok(rewritten.update_data(|expr| name.restore(expr)))
    })
}

/// The input that has all columns of `expr`.
fn input_with(expr: &Expr, inputs: &[LogicalPlan]) -> Option<usize> {
    let columns = expr.column_refs();
    inputs.iter().position(|input| columns.iter().all(|column| input.schema().has_column(column)))
}

/// Turns comparisons with the clock in ON into filters: above an inner join, or on the side of an outer join whose rows may be missing.
fn move_conditions_out_of(mut join: Join) -> LogicalPlan {
    let filtered_side = match join.join_type {
        JoinType::Inner => None,
        JoinType::Left if !is_lateral(&join.right) => Some(1),
        JoinType::Right => Some(0),
        _ => return LogicalPlan::Join(join),
    };
    let sides = [join.left.as_ref().clone(), join.right.as_ref().clone()];
    let is_movable = |condition: &Expr| {
        has_part(condition, is_moving_inequality)
            && (filtered_side.is_none()
                || input_with(condition, &sides) == filtered_side && !condition.contains_outer())
    };
    let (moved, kept): (Vec<Expr>, Vec<Expr>) =
        join.filter.iter().flat_map(split_conjunction).cloned().partition(is_movable);
    if moved.is_empty() {
        return LogicalPlan::Join(join);
    }

    join.filter = Some(conjunction(kept).unwrap_or(lit(true)));
    let [left, right] = sides;
    match filtered_side {
        None => return with_filter(moved, LogicalPlan::Join(join)),
        Some(0) => join.left = Arc::new(with_filter(moved, left)),
        Some(_) => join.right = Arc::new(with_filter(moved, right)),
    }
    LogicalPlan::Join(join)
}

fn reads_mark_clock(expr: &Expr) -> bool {
    has_part(expr, |part| is_clock(part, Origin::Mark))
}

/// True if `node` is a projection that computes marks.
pub(crate) fn computes_marks(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Projection(projection) if projection.expr.iter().any(has_temporal_filter))
}

/// Turns the comparisons that [`mark_all_comparisons`] has marked into columns of their node's input. Types must be coerced.
pub(crate) fn build_marks(plan: LogicalPlan, catalog: &dyn ContextProvider) -> Result<LogicalPlan> {
    if !has_expression(&plan, reads_mark_clock) {
        return Ok(plan);
    }
    let built = rewrite_plan(plan, |node| {
        if node.expressions().iter().any(reads_mark_clock) {
            with_mark_columns(&node, catalog).map(Transformed::yes)
        } else {
            Ok(Transformed::no(node))
        }
    });
    built.map(|built| built.data)
}

fn with_mark_columns(node: &LogicalPlan, catalog: &dyn ContextProvider) -> Result<LogicalPlan> {
    let column_name = |number: usize| format!("comparison {number} with now()");
    let mut calls: Vec<Expr> = Vec::new();
    let mut read_mark = |part: Expr| {
        let is_comparison = matches!(&part, Expr::BinaryExpr(binary) if Comparison::of(binary.op).is_some());
        let Some(parts) = Parts::of(&part, reads_mark_clock).filter(|_| is_comparison) else {
            return Ok(Transformed::no(part));
        };
        // Each mark says whether its row is still above a lower bound. So the step can forget the rows that are not.
        let (lower_bound, is_negated) = match parts.comparisons[0] {
            Comparison::Less => (Comparison::AtLeast, true),
            Comparison::AtMost => (Comparison::Greater, true),
            lower_bound => (lower_bound, false),
        };
        let call =
            TimeBound::function(lower_bound, parts.bound, Origin::Mark, catalog)?.call(vec![parts.value.clone()]);
        let number = calls.iter().position(|known| *known == call).unwrap_or(calls.len());
        if number == calls.len() {
            calls.push(call);
        }
        let mark = ident(column_name(number));
        // A mark is never NULL and never fails. Evaluating the value here restores its NULLs and errors, under the query's own guards.
        let result = when(parts.value.clone().is_not_null(), if is_negated { !mark } else { mark }).end()?;
        Ok(Transformed::yes(result))
    };

    let names = NamePreserver::new(node);
    let mut exprs = node.expressions();
    for expr in exprs.iter_mut().filter(|expr| reads_mark_clock(expr)) {
        *expr = names.save(expr).restore(expr.clone().transform_up(&mut read_mark)?.data);
    }

    let mut inputs = inputs_of(node);
    for (number, call) in calls.into_iter().enumerate() {
        let Some(side) = input_with(&call, &inputs) else { return internal_err!("no input has the columns of {call}") };
        let columns = own_columns(&inputs[side]).chain([call.alias(column_name(number))]).collect();
        inputs[side] = project(inputs[side].clone(), columns)?;
    }
    rebuilt(node, exprs, inputs)
}
