//! Makes each call of an external function a column, computed right below its filter, projection or aggregate.
//!
//! The optimiser copies and moves expressions, but no column that a volatile function has computed. So a row gets one result, whichever
//! steps read it. A call behind a condition stays behind it: its column is NULL for the rows that would not have reached it.

use crate::names::errors::to_datafusion;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result};
use datafusion_expr::expr::{Case, ScalarFunction};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{BinaryExpr, Expr, Operator, when};
use highwater_core::error::Error;
use highwater_functions::volatile::{calls_external, has_external_call, is_external_call};
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use std::sync::Arc;

/// Rewrites all filters, projections and aggregates of `plan` that have such calls.
pub(super) fn lift_external_calls(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !calls_external(&plan) {
        return Ok(Transformed::no(plan));
    }
    refuse_copies(&plan)?;
    rewrite_plan(plan, |node| match &node {
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => lifted(node),
        _ => Ok(Transformed::no(node)),
    })
}

/// A query of WITH is planned into each of its readers, which would get different results for a row.
fn refuse_copies(plan: &LogicalPlan) -> Result<()> {
    let mut seen = Vec::new();
    let check = |node: &LogicalPlan| match node {
        LogicalPlan::SubqueryAlias(alias) if calls_external(&alias.input) => {
            if !seen.contains(&alias.input) {
                seen.push(Arc::clone(&alias.input));
                return Ok(TreeNodeRecursion::Continue);
            }
            let error =
                Error::invalid(format!("'{}' calls a function in Python, and its query is read twice", alias.alias));
            Err(to_datafusion(error.help("make it a view, whose readers share its rows: CREATE VIEW name AS …")))
        }
        _ => Ok(TreeNodeRecursion::Continue),
    };
    plan.apply_with_subqueries(check).map(drop)
}

fn lifted(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let (names, mut calls) = (NamePreserver::new(&node), Calls::named("result"));
    let is_filter = matches!(node, LogicalPlan::Filter(_));
    let node = rewrite_expressions(node, |expr| {
        if !has_external_call(&expr) {
            return Ok(Transformed::no(expr));
        }
        let lifted = match expr {
            // each key of the sets has a name of its own
            Expr::GroupingSet(_) => {
                expr.map_children(|key| Ok(Transformed::yes(names.save(&key).restore(calls.lift(key, &[], false)?))))?
                    .data
            }
            expr => names.save(&expr).restore(calls.lift(expr, &[], is_filter)?),
        };
        Ok(Transformed::yes(lifted))
    })?;
    if calls.all.is_empty() {
        return Ok(node);
    }
    let output = columns_of(&node.data).map(Expr::Column).collect();
    let node = node.data.map_children(|input| calls.below(input).map(Transformed::yes))?.data;
    if is_filter { project(node, output).map(Transformed::yes) } else { Ok(Transformed::yes(node)) }
}

/// The calls of one node. A call may read the columns of earlier ones.
pub(crate) struct Calls {
    pub all: Vec<Call>,
    /// The first word of the names of their columns.
    prefix: &'static str,
}

/// A call that has become a column.
pub(crate) struct Call {
    pub expr: Expr,
    /// It is made for the rows that pass all these conditions, one after the other.
    pub guards: Vec<Expr>,
    pub name: String,
}

impl Call {
    /// `value` for the rows that reach the call, and NULL for the others.
    pub fn guarded(&self, value: Expr) -> Result<Expr> {
        self.guards.iter().rev().try_fold(value, |value, guard| when(guard.clone(), value).end())
    }
}

impl Calls {
    pub fn named(prefix: &'static str) -> Self {
        Calls { all: Vec::new(), prefix }
    }

    /// `input` with the columns of all calls.
    fn below(&self, input: LogicalPlan) -> Result<LogicalPlan> {
        self.all.iter().try_fold(input, |input, call| {
            let result = call.guarded(call.expr.clone())?.alias(&call.name);
            let columns = columns_of(&input).map(Expr::Column).chain([result]).collect();
            project(input, columns)
        })
    }

    /// `expr` with columns in place of its calls. It is evaluated for the rows that pass all `guards`, one after the other. If it
    /// `is_condition`, NULL counts as false.
    pub fn lift(&mut self, expr: Expr, guards: &[Expr], is_condition: bool) -> Result<Expr> {
        if !has_external_call(&expr) {
            return Ok(expr);
        }
        let and = |guard: Expr| [guards, &[guard]].concat();
        Ok(match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
                let left = self.lift(*left, guards, is_condition)?;
                let is_open = match op {
                    Operator::And if is_condition => left.clone(),
                    Operator::And => left.clone().is_not_false(),
                    _ => left.clone().is_not_true(),
                };
                let right = self.lift(*right, &and(is_open), is_condition)?;
                Expr::BinaryExpr(BinaryExpr::new(left.into(), op, right.into()))
            }
            Expr::Case(case) => Expr::Case(self.lift_case(case, guards.to_vec())?),
            Expr::ScalarFunction(call) if call.func.short_circuits() => {
                Expr::ScalarFunction(self.lift_conditional(call, guards.to_vec())?)
            }
            Expr::AggregateFunction(mut call) => {
                let filter = call.params.filter.take().map(|filter| self.lift(*filter, guards, true)).transpose()?;
                let guards = filter.clone().map_or_else(|| guards.to_vec(), and);
                let mut lifted = self.lift_operands(Expr::AggregateFunction(call), &guards)?;
                if let Expr::AggregateFunction(call) = &mut lifted {
                    call.params.filter = filter.map(Box::new);
                }
                lifted
            }
            expr if is_external_call(&expr) => {
                let call = self.lift_operands(expr, guards)?;
                self.column_of(call, guards)
            }
            expr => self.lift_operands(expr, guards)?,
        })
    }

    fn lift_operands(&mut self, expr: Expr, guards: &[Expr]) -> Result<Expr> {
        Ok(expr.map_children(|operand| self.lift(operand, guards, false).map(Transformed::yes))?.data)
    }

    fn lift_case(&mut self, case: Case, mut guards: Vec<Expr>) -> Result<Case> {
        let operand = case.expr.map(|operand| self.lift(*operand, &guards, false)).transpose()?;
        let mut branches = Vec::new();
        for (tested, value) in case.when_then_expr {
            let tested = self.lift(*tested, &guards, operand.is_none())?;
            let holds = operand.clone().map_or_else(|| tested.clone(), |operand| operand.eq(tested.clone()));
            let value = self.lift(*value, &[&guards[..], std::slice::from_ref(&holds)].concat(), false)?;
            guards.push(holds.is_not_true());
            branches.push((tested.into(), value.into()));
        }
        let otherwise = case.else_expr.map(|value| self.lift(*value, &guards, false)).transpose()?;
        Ok(Case::new(operand.map(Box::new), branches, otherwise.map(Box::new)))
    }

    /// For `if`, `nvl2`, and the functions that give their first argument that is not NULL.
    fn lift_conditional(&mut self, mut call: ScalarFunction, mut guards: Vec<Expr>) -> Result<ScalarFunction> {
        let mut lifted: Vec<Expr> = Vec::new();
        for argument in std::mem::take(&mut call.args) {
            let chooses_second =
                |first: &Expr| if call.name() == "if" { first.clone() } else { first.clone().is_not_null() };
            match (call.name(), lifted.as_slice()) {
                (_, []) => {}
                ("if" | "nvl2", [first]) => guards.push(chooses_second(first)),
                ("if" | "nvl2", [first, ..]) => {
                    guards.pop();
                    guards.push(chooses_second(first).is_not_true());
                }
                (_, [.., last]) => guards.push(last.clone().is_null()),
            }
            lifted.push(self.lift(argument, &guards, false)?);
        }
        Ok(ScalarFunction { args: lifted, ..call })
    }

    /// The column with the results of `call`. Equal calls share one, if the earlier has results for all rows of the later.
    fn column_of(&mut self, expr: Expr, guards: &[Expr]) -> Expr {
        if let Some(known) = self.all.iter().find(|known| known.expr == expr && guards.starts_with(&known.guards)) {
            return Expr::Column(Column::from_name(&known.name));
        }
        let written = expr.schema_name().to_string();
        let mut name = format!("{} of {written}", self.prefix);
        if self.all.iter().any(|known| known.name == name) {
            name = format!("{} {} of {written}", self.prefix, self.all.len());
        }
        self.all.push(Call { expr, guards: guards.to_vec(), name: name.clone() });
        Expr::Column(Column::from_name(name))
    }
}
