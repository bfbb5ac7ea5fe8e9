//! Makes each call of a volatile function a column, computed right below its filter or projection.
//!
//! DataFusion's optimiser would push `HAVING random() < 0.5` below the aggregate, and call the function twice for a BETWEEN. It does
//! neither with a column that a volatile function has computed.

use crate::names::errors::to_datafusion;
use crate::names::values::compile::refuse_volatile;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{LogicalPlan, Unnest};
use highwater_functions::volatile::{calls_random, is_volatile_call};
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use std::sync::Arc;

/// Rewrites all filters and projections of `plan` that have such calls.
pub(super) fn lift_volatile_calls(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let plan = rewrite_plan(plan, call_after_unnest)?.data;
    rewrite_plan(plan, |node| match &node {
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) => lifted(node),
        // the optimiser would push the condition into one side
        LogicalPlan::Join(join) => {
            join.filter.iter().try_for_each(refuse_volatile).map_err(to_datafusion)?;
            Ok(Transformed::no(node))
        }
        _ => Ok(Transformed::no(node)),
    })
}

/// In `SELECT uuid(), unnest(list)` each element gets a value of its own. DataFusion computes the other columns before it unnests.
fn call_after_unnest(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Unnest(unnest) = &node else { return Ok(Transformed::no(node)) };
    let LogicalPlan::Projection(selected) = unnest.input.as_ref() else { return Ok(Transformed::no(node)) };
    if node.schema().fields().len() != selected.expr.len() || !unnest.struct_type_columns.is_empty() {
        return Ok(Transformed::no(node));
    }
    let (mut below, mut above) = (Vec::new(), Vec::new());
    for ((value, own), column) in selected.expr.iter().zip(selected.schema.columns()).zip(columns_of(&node)) {
        if !calls_random(value) || unnest.exec_columns.contains(&own) {
            below.push(value.clone());
            above.push(Expr::Column(column));
            continue;
        }
        let value = value.clone().unalias().transform_up(|part| {
            let Expr::Column(_) = part else { return Ok(Transformed::no(part)) };
            let name = format!("random operand {}", below.len());
            below.push(part.alias(&name));
            Ok(Transformed::yes(Expr::Column(Column::from_name(name))))
        })?;
        above.push(value.data.alias_qualified(column.relation, column.name));
    }
    if !above.iter().any(calls_random) {
        return Ok(Transformed::no(node));
    }
    let rows = Arc::new(project(selected.input.as_ref().clone(), below)?);
    let rows = Unnest::try_new(rows, unnest.exec_columns.clone(), unnest.options.clone())?;
    project(LogicalPlan::Unnest(rows), above).map(Transformed::yes)
}

fn lifted(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let (names, mut calls) = (NamePreserver::new(&node), Vec::new());
    let mut lift = |part: Expr| {
        if !is_volatile_call(&part) {
            return Ok(Transformed::no(part));
        }
        let name = format!("volatile {}", calls.len());
        calls.push(part.alias(&name));
        Ok(Transformed::yes(Expr::Column(Column::from_name(name))))
    };
    let node = rewrite_expressions(node, |expr| match expr.exists(|part| Ok(is_volatile_call(part)))? {
        true => {
            let name = names.save(&expr);
            Ok(expr.transform_down(&mut lift)?.update_data(|expr| name.restore(expr)))
        }
        false => Ok(Transformed::no(expr)),
    })?;
    if calls.is_empty() {
        return Ok(node);
    }
    let output = columns_of(&node.data).map(Expr::Column).collect();
    let node = node.data.map_children(|input| {
        let columns = columns_of(&input).map(Expr::Column).chain(calls.clone()).collect();
        project(input, columns).map(Transformed::yes)
    })?;
    project(node.data, output).map(Transformed::yes)
}
