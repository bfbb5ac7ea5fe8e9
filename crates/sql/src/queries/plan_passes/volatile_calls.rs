//! Makes each call of a volatile function a column, computed right below its filter or projection.
//!
//! DataFusion's optimiser would push `HAVING random() < 0.5` below the aggregate, and call the function twice for a BETWEEN. It does
//! neither with a column that a volatile function has computed.

use crate::names::compile::refuse_volatile;
use crate::names::errors::to_datafusion;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_functions::volatile::is_volatile_call;
use highwater_plan::expr::tree::{Tree, rewrite_plan};

/// Rewrites all filters and projections of `plan` that have such calls.
pub(super) fn lift_volatile_calls(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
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
    let node = node.map_expressions(|expr| match expr.exists(|part| Ok(is_volatile_call(part)))? {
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
