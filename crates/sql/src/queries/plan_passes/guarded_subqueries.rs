//! The guards of a subquery: the conditions of AND, OR, CASE, `coalesce` and FILTER under which its value is needed.
//!
//! Decorrelation turns a subquery into a join below its expression, which loses short-circuit evaluation. So the passes apply the guards to that join.

use super::subquery_exprs::{has_subquery, subquery_of};
use crate::names::values::fallible::can_fail;
use datafusion_common::Result;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::utils::{merge_schema, split_conjunction_owned};
use datafusion_expr::{BinaryExpr, Case, Expr, Operator};
use highwater_plan::expr::tree::Tree;

/// The use that is made of an expression's value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A WHERE or HAVING, or one of its conjuncts.
    Filter,
    /// Another condition, in which NULL counts as false.
    Condition,
    Value,
}

impl Role {
    /// The role of the expressions of `node`.
    pub fn in_node(node: &LogicalPlan) -> Role {
        if matches!(node, LogicalPlan::Filter(_)) { Role::Filter } else { Role::Value }
    }
}

/// Gets an expression that is a subquery, and its guards as they were written. These may fail, and may have subqueries themselves.
pub(super) type Rewrite<'a> = &'a mut dyn FnMut(Expr, &[Expr]) -> Result<Expr>;

/// Applies `rewrite` to the subqueries in `expr`, from left to right.
pub(super) fn map_subqueries(expr: Expr, role: Role, rewrite: Rewrite) -> Result<Transformed<Expr>> {
    map_under(expr, &[], role, rewrite)
}

fn map_under(expr: Expr, guards: &[Expr], role: Role, rewrite: Rewrite) -> Result<Transformed<Expr>> {
    if !has_subquery(&expr) {
        return Ok(Transformed::no(expr));
    }
    let mut number = 0;
    let mapped = expr.clone().map_children(|operand| {
        let (own, role) = guards_of_operand(&expr, number, role);
        number += 1;
        let guards: Vec<Expr> =
            guards.iter().cloned().chain(own.into_iter().flat_map(split_conjunction_owned)).collect();
        map_under(operand, &guards, role, rewrite)
    })?;
    let is_subquery = subquery_of(&expr).is_some();
    Ok(Transformed::yes(if is_subquery { rewrite(mapped.data, guards)? } else { mapped.data }))
}

/// The guards that `expr`, which has `role`, puts on its operand `number`, and the role of that operand.
fn guards_of_operand(expr: &Expr, number: usize, role: Role) -> (Vec<Expr>, Role) {
    let by_filter = |filter: &Option<Box<Expr>>, arguments: &[Expr]| {
        (filter.as_deref().filter(|_| number < arguments.len()).cloned().into_iter().collect(), Role::Value)
    };
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            let other = if number == 0 { right.as_ref().clone() } else { left.as_ref().clone() };
            match (op, role) {
                (Operator::Or, Role::Filter) => (vec![other.is_not_true()], Role::Condition),
                (Operator::Or, _) => (vec![other.is_not_true()], role),
                // the optimiser moves the other conditions of a filter ahead of its joins
                (_, Role::Filter) if number == 0 => (Vec::new(), role),
                (_, Role::Filter | Role::Condition) => (vec![other], role),
                (_, Role::Value) => (vec![other.is_not_false()], role),
            }
        }
        Expr::Case(case) => guards_in_case(case, number),
        Expr::ScalarFunction(call) if call.func.short_circuits() => (guards_of_argument(call, number), Role::Value),
        Expr::AggregateFunction(call) => by_filter(&call.params.filter, &call.params.args),
        Expr::WindowFunction(call) => by_filter(&call.params.filter, &call.params.args),
        _ => (Vec::new(), Role::Value),
    }
}

/// The operands of a CASE are its compared value, if any, each WHEN with its THEN, and ELSE.
fn guards_in_case(case: &Case, number: usize) -> (Vec<Expr>, Role) {
    let Some(number) = number.checked_sub(usize::from(case.expr.is_some())) else { return (Vec::new(), Role::Value) };
    let mut tests = case.when_then_expr.iter().map(|(when, _)| match case.expr.as_deref() {
        Some(compared) => compared.clone().eq(when.as_ref().clone()),
        None => when.as_ref().clone(),
    });
    let mut guards: Vec<Expr> = tests.by_ref().take(number / 2).map(Expr::is_not_true).collect();
    let own = tests.next();
    let is_then = number % 2 == 1;
    let is_condition = own.is_some() && !is_then && case.expr.is_none();
    guards.extend(own.filter(|_| is_then));
    (guards, if is_condition { Role::Condition } else { Role::Value })
}

/// For `if`, `nvl2`, and the functions that give their first argument that is not NULL.
fn guards_of_argument(call: &ScalarFunction, number: usize) -> Vec<Expr> {
    let first = || call.args[0].clone();
    match (call.name(), number) {
        ("if", 1) => vec![first()],
        ("if", 2) => vec![first().is_not_true()],
        ("nvl2", 1) => vec![first().is_not_null()],
        ("nvl2", 2) => vec![first().is_null()],
        _ => call.args[..number].iter().cloned().map(Expr::is_null).collect(),
    }
}

/// True if an expression in `plan` or in its subqueries can fail for some row.
pub(super) fn query_can_fail(plan: &LogicalPlan) -> bool {
    let end = plan.apply_with_subqueries(|node| {
        let schema = merge_schema(&node.inputs());
        let fails = node.expressions().iter().any(|expr| can_fail(expr, &schema));
        Ok(if fails { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    !matches!(end, Ok(TreeNodeRecursion::Continue))
}
