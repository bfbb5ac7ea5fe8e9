//! The outer references of a plan, at any depth of subqueries. A reference belongs to the nearest enclosing query that has its column.

use crate::queries::plan_passes::aggregate_query::is_correlated;
use crate::queries::plan_passes::subquery_exprs::{subquery_mut, subquery_of};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Join, LogicalPlan, Subquery};
use highwater_plan::expr::tree::{Tree, rewrite_expressions};
use std::sync::Arc;

/// Outer columns, each with the outer reference that replaces it.
pub(super) type Bindings = [(Column, Expr)];

/// The columns of enclosing queries that `plan` reads, sorted.
pub(crate) fn outer_columns(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let mut columns = of_nested_subqueries(plan)?;
    for_each_part(plan, &mut |part| {
        if let Expr::OuterReferenceColumn(_, column) = part {
            columns.push(column.clone());
        }
        Ok(())
    })?;
    for (number, input) in plan.inputs().into_iter().enumerate() {
        columns.extend(outer_columns(input)?.into_iter().filter(|column| !is_of_left_side(plan, number, column)));
    }
    columns.sort_unstable();
    columns.dedup();
    Ok(columns)
}

/// The outer columns that the subqueries in the expressions of `node` read, other than those of its inputs.
pub(super) fn of_nested_subqueries(node: &LogicalPlan) -> Result<Vec<Column>> {
    let mut columns = Vec::new();
    for_each_part(node, &mut |part| {
        if let Some(query) = subquery_of(part) {
            columns.extend(outer_columns(&query.subquery)?);
        }
        Ok(())
    })?;
    columns.retain(|column| !is_of_inputs(node, column));
    Ok(columns)
}

/// Calls `see` with each subexpression of `node`.
pub(super) fn for_each_part(node: &LogicalPlan, see: &mut dyn FnMut(&Expr) -> Result<()>) -> Result<()> {
    node.apply_expressions(|expr| expr.apply(|part| see(part).map(|()| TreeNodeRecursion::Continue))).map(drop)
}

/// True if the right side of `join` reads columns of the left one.
pub(super) fn is_lateral(join: &Join) -> Result<bool> {
    Ok(outer_columns(&join.right)?.iter().any(|column| join.left.schema().has_column(column)) && sees_left_side(join))
}

/// DataFusion marks a LATERAL query by a node, unless only its subqueries read outer columns.
pub(crate) fn sees_left_side(join: &Join) -> bool {
    let is_mark = |node: &LogicalPlan| Ok(matches!(node, LogicalPlan::Subquery(_)));
    !is_correlated(&join.right) || join.right.as_ref().exists(is_mark).unwrap_or_default()
}

/// True if `column`, an outer reference in input `number` of `node`, means the left side of that join.
fn is_of_left_side(node: &LogicalPlan, number: usize, column: &Column) -> bool {
    matches!(node, LogicalPlan::Join(join) if number == 1 && join.left.schema().has_column(column) && sees_left_side(join))
}

fn is_of_inputs(node: &LogicalPlan, column: &Column) -> bool {
    node.inputs().iter().any(|input| input.schema().has_column(column))
}

/// Substitutes the outer references in `expr` and its subqueries by `bindings`, except where the inputs of `node` shadow them.
pub(super) fn rebind(expr: Expr, node: &LogicalPlan, bindings: &Bindings) -> Result<Expr> {
    let rebound = expr.transform_up(|mut part| {
        if let Some(query) = subquery_mut(&mut part) {
            let visible: Vec<_> = bindings.iter().filter(|(column, _)| !is_of_inputs(node, column)).cloned().collect();
            *query = rebind_subquery(query, &visible)?;
        } else if let Expr::OuterReferenceColumn(_, column) = &part
            && let Some((_, reference)) = bindings.iter().find(|(bound, _)| bound == column)
        {
            part = reference.clone();
        }
        Ok(Transformed::yes(part))
    });
    Ok(rebound?.data)
}

/// Input `number` of `node`, with `bindings` applied.
pub(super) fn rebind_input(node: &LogicalPlan, number: usize, bindings: &Bindings) -> Result<LogicalPlan> {
    let visible = bindings.iter().filter(|(column, _)| !is_of_left_side(node, number, column));
    rebind_plan(node.inputs()[number], &visible.cloned().collect::<Vec<_>>())
}

/// Substitutes the outer references in `query` by `bindings`, and updates its `outer_ref_columns`.
pub(super) fn rebind_subquery(query: &Subquery, bindings: &Bindings) -> Result<Subquery> {
    let rows = rebind_plan(&query.subquery, bindings)?;
    Ok(Subquery { outer_ref_columns: rows.all_out_ref_exprs(), ..query.with_plan(Arc::new(rows)) })
}

/// Substitutes the outer references in `plan` and its subqueries by `bindings`.
pub(super) fn rebind_plan(plan: &LogicalPlan, bindings: &Bindings) -> Result<LogicalPlan> {
    if outer_columns(plan)?.is_empty() {
        return Ok(plan.clone());
    }
    if let LogicalPlan::Subquery(lateral) = plan {
        return rebind_subquery(lateral, bindings).map(LogicalPlan::Subquery);
    }
    let names = NamePreserver::new(plan);
    let rebound = rewrite_expressions(plan.clone(), |expr| {
        let name = names.save(&expr);
        Ok(Transformed::yes(name.restore(rebind(expr, plan, bindings)?)))
    })?;
    let mut count = 0;
    let rebound = rebound.data.map_children(|_| {
        count += 1;
        rebind_input(plan, count - 1, bindings).map(Transformed::yes)
    });
    Ok(rebound?.data)
}

/// Replaces columns that `expr` reads, itself or in its subqueries, by values.
pub(crate) fn substitute(expr: Expr, values: &[(Column, Expr)]) -> Result<Expr> {
    let replaced = expr.transform_up(|mut part| {
        if let Some(query) = subquery_mut(&mut part) {
            *query = rebind_subquery(query, values)?;
        } else if let Some((_, value)) = values.iter().find(|(column, _)| part.try_as_col() == Some(column)) {
            part = value.clone();
        }
        Ok(Transformed::yes(part))
    });
    Ok(replaced?.data)
}
