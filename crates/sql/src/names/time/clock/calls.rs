//! Replaces the calls of the clock in a plan by columns.

use super::attributes::mark_time_attributes;
use super::columns::{JoinTime, inputs_of, own_columns, rebuilt, widen_both, widen_first, widened};
use super::subqueries::include_subqueries;
use super::{Origin, WRITTEN, has_written_call, is_clock, is_written_call, replaced};
use crate::names::nodes::project;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Result, TableReference};
use datafusion_expr::Expr;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_functions::volatile::{has_expression, has_part};
use highwater_plan::expr::tree::rewrite_plan;
use highwater_plan::{Old, Rules};

/// `plan` with columns in place of the calls of the clock. The copies of each CTE in `shared` all get them, so that they stay equal.
pub(crate) fn read_clock(plan: LogicalPlan, shared: &[TableReference], rules: Rules) -> Result<LogicalPlan> {
    if !has_expression(&plan, has_written_call) {
        return Ok(plan);
    }
    let plan = if rules.has(Old::ClockOfLeftRow) { plan } else { include_subqueries(mark_time_attributes(plan)?)? };
    let read = rewrite_plan(plan, |node| {
        if matches!(&node, LogicalPlan::SubqueryAlias(cte) if shared.contains(&cte.alias))
            && let Ok((wider, _)) = widened(&node, JoinTime::Later).and_then(|(rows, _)| widened(&rows, JoinTime::Left))
        {
            return project(wider, own_columns(&node).collect()).map(Transformed::yes);
        }
        let is_call = |part: &Expr| is_written_call(part) || is_clock(part, Origin::Attribute);
        match node.expressions().iter().any(|expr| has_part(expr, is_call)) {
            true => with_columns_for_calls(&node, rules).map(Transformed::yes),
            false => Ok(Transformed::no(node)),
        }
    });
    read.map(|read| read.data)
}

fn with_columns_for_calls(node: &LogicalPlan, rules: Rules) -> Result<LogicalPlan> {
    let (names, mut exprs, mut inputs) = (NamePreserver::new(node), node.expressions(), inputs_of(node));
    let is_condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
    for origin in WRITTEN.into_iter().chain([Origin::Attribute]) {
        if !exprs.iter().any(|expr| has_part(expr, |part| is_clock(part, origin))) {
            continue;
        }
        let time = match node {
            _ if rules.has(Old::ClockOfLeftRow) || origin == Origin::Attribute => {
                widen_first(&mut inputs, JoinTime::Left)?
            }
            LogicalPlan::Join(_) => widen_both(&mut inputs)?,
            _ if is_condition || origin == Origin::LatestSource => widen_first(&mut inputs, JoinTime::Later)?,
            _ => widen_first(&mut inputs, JoinTime::LeftIfPresent)?,
        };
        for expr in &mut exprs {
            *expr = names.save(expr).restore(replaced(expr.clone(), origin, &time)?);
        }
    }
    rebuilt(node, exprs, inputs)
}
