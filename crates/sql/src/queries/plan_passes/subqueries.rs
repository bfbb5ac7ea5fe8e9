//! Subqueries in expressions: `IN`, `EXISTS`, and scalar subqueries.
//!
//! A subquery that is itself a condition of WHERE is left as it is: the optimiser turns it into a join. Inside other expressions, and in
//! the columns of a SELECT, each becomes a *mark*: a column that is true for rows for which the subquery has a row. `x IN (query)` is NULL,
//! not false, if x or a row of the subquery is NULL, and so is NOT IN. Where the difference matters, further marks detect it.
//!
//! The optimiser also makes joins of scalar subqueries, in WHERE and in the columns of a SELECT. Elsewhere, in an aggregate or in ON, they
//! are computed first, as further columns of the input.

use super::guarded_subqueries::{Role, map_subqueries, query_can_fail};
use super::guards::{reads_only, reads_other_query};
use super::subquery_exprs::subquery_of;
use crate::names::from::join_conditions::{is_correlated_with, move_above_join};
use crate::names::nodes::with_parts;
use crate::names::values::fallible::without_failure;
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result, ScalarValue, internal_err, plan_err};
use datafusion_expr::expr::{Exists, InSubquery};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Filter, Join, LogicalPlan, LogicalPlanBuilder, Subquery};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{BinaryExpr, Expr, ExprSchemable, Operator, lit, when};
use datafusion_optimizer::decorrelate_predicate_subquery::DecorrelatePredicateSubquery;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};
use highwater_functions::volatile::has_part;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Replaces subqueries in `plan` by marks where the optimiser would leave them, or give another result.
pub(super) fn mark_subqueries(plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<LogicalPlan> {
    let rewritten = rewrite_plan(plan, |node| {
        if !node.expressions().iter().any(has_search) {
            return Ok(Transformed::no(node));
        }
        match node {
            LogicalPlan::Filter(filter) => filtered(filter, config).map(Transformed::yes),
            LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => {
                valued(node, config).map(Transformed::yes)
            }
            LogicalPlan::Join(_) => {
                plan_err!(
                    "an IN or EXISTS subquery is not yet supported in ON: move it to WHERE, or into a subquery in FROM"
                )
            }
            _ => {
                plan_err!("an IN or EXISTS subquery is not yet supported here: make it a column of a subquery in FROM")
            }
        }
    });
    rewritten.map(|rewritten| rewritten.data)
}

/// Computes scalar subqueries before the nodes in which the optimiser would leave them.
pub(super) fn lift_scalar_subqueries(plan: LogicalPlan) -> Result<LogicalPlan> {
    let computed = rewrite_plan(rewrite_plan(plan, with_filter_for_both_sides)?.data, |node| {
        let is_value = |part: &Expr| Ok(matches!(part, Expr::ScalarSubquery(_)));
        let here = matches!(
            node,
            LogicalPlan::Aggregate(_)
                | LogicalPlan::Window(_)
                | LogicalPlan::Sort(_)
                | LogicalPlan::Join(_)
                | LogicalPlan::Distinct(_)
        );
        if !here || !node.expressions().iter().any(|expr| expr.exists(is_value).unwrap_or_default()) {
            return Ok(Transformed::no(node));
        }
        let names = NamePreserver::new(&node);
        let mut values = [Vec::new(), Vec::new()];
        let mut lift = |part: Expr, guards: &[Expr]| {
            if !matches!(part, Expr::ScalarSubquery(_)) {
                return Ok(part);
            }
            let column = format!("value {}", values[0].len() + values[1].len() + 1);
            let side = usize::from(node.inputs().get(1).is_some_and(|right| is_correlated_with(&part, right)));
            values[side].push(under_guards(part, guards, node.inputs()[side])?.alias(&column));
            Ok(Expr::Column(Column::from_name(column)))
        };
        let role = if matches!(node, LogicalPlan::Join(_)) { Role::Condition } else { Role::Value };
        let exprs = node.expressions().into_iter().map(|expr| {
            let name = names.save(&expr);
            Ok(name.restore(map_subqueries(expr, role, &mut lift)?.data))
        });
        let exprs = exprs.collect::<Result<Vec<_>>>()?;
        let mut inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        for (input, values) in inputs.iter_mut().zip(values).filter(|(_, values)| !values.is_empty()) {
            *input = project(input.clone(), columns_of(input).map(Expr::Column).chain(values).collect())?;
        }
        let wanted = node.schema().columns().into_iter().map(Expr::Column).collect::<Vec<_>>();
        let node = with_parts(&node, exprs, inputs)?.recompute_schema()?;
        match node.schema().fields().len() == wanted.len() {
            true => Ok(Transformed::yes(node)),
            false => LogicalPlanBuilder::from(node).project(wanted)?.build().map(Transformed::yes),
        }
    });
    computed.map(|computed| computed.data)
}

/// Wraps the scalar subquery `value` in a CASE on those `guards` that read only `rows`, if it is correlated with them and can fail.
fn under_guards(value: Expr, guards: &[Expr], rows: &LogicalPlan) -> Result<Expr> {
    let schema = rows.schema();
    let usable = guards.iter().filter(|guard| reads_only(guard, schema) && !reads_other_query(guard));
    let fails =
        is_correlated_with(&value, rows) && subquery_of(&value).is_some_and(|query| query_can_fail(&query.subquery));
    match conjunction(usable.map(|guard| without_failure(guard.clone(), schema))) {
        Some(guard) if fails => when(guard, value).end(),
        _ => Ok(value),
    }
}

/// Moves the conditions of an inner join that have a scalar subquery over both sides to a filter above it.
fn with_filter_for_both_sides(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(Join { left, right, .. }) = &node else { return Ok(Transformed::no(node)) };
    let sides = [Arc::clone(left), Arc::clone(right)];
    move_above_join(node, |condition| {
        has_part(condition, |part| sides.iter().all(|side| is_correlated_with(part, side)))
    })
}

/// True if `expr` contains IN or EXISTS with a subquery.
fn has_search(expr: &Expr) -> bool {
    has_part(expr, |part| matches!(part, Expr::InSubquery(_) | Expr::Exists(_)))
}

/// Replaces the subqueries in a WHERE.
fn filtered(filter: Filter, config: &dyn OptimizerConfig) -> Result<LogicalPlan> {
    let columns = filter.input.schema().columns();
    let mut marks = Marks { rows: Arc::unwrap_or_clone(filter.input), config };
    let mut all = Vec::new();
    for part in split_conjunction_owned(filter.predicate).into_iter().map(plain) {
        let part = match part {
            Expr::InSubquery(predicate) if needs_name(&predicate.subquery, marks.rows.schema())? => {
                Expr::InSubquery(with_renamed_column(predicate)?)
            }
            part => part,
        };
        match part {
            Expr::InSubquery(predicate) if predicate.negated => {
                let (value, nulls) = (predicate.expr.as_ref(), null_rows(&predicate.subquery)?);
                all.extend(nulls.map(|nulls| exists(nulls, true)));
                if value.nullable(marks.rows.schema())? {
                    let any = marks.mark(exists(predicate.subquery.clone(), false))?;
                    all.push(value.clone().is_not_null().or(!any));
                }
                all.push(Expr::InSubquery(predicate));
            }
            Expr::InSubquery(_) | Expr::Exists(_) => all.push(part),
            part if has_search(&part) => all.push(marks.value(part, true)?),
            part => all.push(part),
        }
    }
    let Some(all) = conjunction(all) else { return internal_err!("a condition without parts") };
    let wider = marks.rows.schema().fields().len() > columns.len();
    let rows = LogicalPlanBuilder::from(marks.rows).filter(all)?;
    match wider {
        true => rows.project(columns.into_iter().map(Expr::Column))?.build(),
        false => rows.build(),
    }
}

/// Replaces the subqueries in a node that computes values from its input's rows.
fn valued(node: LogicalPlan, config: &dyn OptimizerConfig) -> Result<LogicalPlan> {
    let names = NamePreserver::new(&node);
    let inputs = node.inputs();
    let [input] = inputs.as_slice() else { return internal_err!("values of several inputs") };
    let mut marks = Marks { rows: (*input).clone(), config };
    let exprs = node.expressions().into_iter().map(|expr| {
        let name = names.save(&expr);
        Ok(name.restore(marks.value(expr, false)?))
    });
    let exprs = exprs.collect::<Result<Vec<_>>>()?;
    node.with_new_exprs(exprs, vec![marks.rows])?.recompute_schema()
}

/// Moves a NOT around `EXISTS` or `IN` into it.
fn plain(expr: Expr) -> Expr {
    match expr {
        Expr::Not(inner) => match *inner {
            Expr::InSubquery(predicate) => Expr::InSubquery(InSubquery { negated: !predicate.negated, ..predicate }),
            Expr::Exists(predicate) => Expr::Exists(Exists { negated: !predicate.negated, ..predicate }),
            other => Expr::Not(Box::new(other)),
        },
        other => other,
    }
}

fn exists(subquery: Subquery, negated: bool) -> Expr {
    Expr::Exists(Exists { subquery, negated })
}

/// The rows of an IN's subquery that are NULL; None if its column is not nullable.
fn null_rows(query: &Subquery) -> Result<Option<Subquery>> {
    let schema = query.subquery.schema();
    if schema.fields().first().is_none_or(|field| !field.is_nullable()) {
        return Ok(None);
    }
    let value = Expr::Column(Column::from(schema.qualified_field(0)));
    let rows = LogicalPlanBuilder::new_from_arc(Arc::clone(&query.subquery)).filter(value.is_null())?.build()?;
    Ok(Some(query.with_plan(Arc::new(rows))))
}

/// True if the optimiser would not find the column of `query`: it is one of VALUES, or `outer` has one of that name without a table's.
fn needs_name(query: &Subquery, outer: &DFSchema) -> Result<bool> {
    let name = query.subquery.schema().field(0).name();
    let is_taken = outer.iter().any(|(table, field)| table.is_none() && field.name() == name);
    Ok(is_taken || query.subquery.head_output_expr()?.is_none())
}

/// True if the column of `query` is one of its input without a table's name, such as an aggregate. For a mark the optimiser would select both.
fn is_selected_twice(query: &Subquery) -> Result<bool> {
    let own = Expr::Column(Column::from_name(query.subquery.schema().field(0).name()));
    Ok(query.subquery.head_output_expr()?.is_some_and(|head| head.unalias() == own))
}

/// `predicate` with another name for the column of its query.
fn with_renamed_column(predicate: InSubquery) -> Result<InSubquery> {
    let rows = Arc::clone(&predicate.subquery.subquery);
    let value = Expr::Column(Column::from(rows.schema().qualified_field(0))).alias("searched value");
    let renamed = LogicalPlanBuilder::new_from_arc(rows).project([value])?.build()?;
    Ok(InSubquery { subquery: predicate.subquery.with_plan(Arc::new(renamed)), ..predicate })
}

/// A plan whose rows get marks.
struct Marks<'a> {
    rows: LogicalPlan,
    config: &'a dyn OptimizerConfig,
}

impl Marks<'_> {
    /// Replaces the subqueries in `expr` by marks. `null_as_false` is true if NULL and false have the same effect there.
    fn value(&mut self, expr: Expr, null_as_false: bool) -> Result<Expr> {
        match plain(expr) {
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
                let (left, right) = (self.value(*left, null_as_false)?, self.value(*right, null_as_false)?);
                Ok(Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right))))
            }
            Expr::Exists(predicate) => {
                let mark = self.mark(exists(predicate.subquery, false))?;
                Ok(if predicate.negated { !mark } else { mark })
            }
            Expr::InSubquery(predicate) => {
                let negated = predicate.negated;
                let found = self.contains(InSubquery { negated: false, ..predicate }, null_as_false && !negated)?;
                Ok(if negated { !found } else { found })
            }
            other => Ok(other.map_children(|part| self.value(part, false).map(Transformed::yes))?.data),
        }
    }

    /// The value of `x IN (query)`, from marks.
    fn contains(&mut self, predicate: InSubquery, null_as_false: bool) -> Result<Expr> {
        let query = &predicate.subquery;
        let is_renamed = is_selected_twice(query)? || needs_name(query, self.rows.schema())?;
        let predicate = if is_renamed { with_renamed_column(predicate)? } else { predicate };
        let found = self.mark(Expr::InSubquery(predicate.clone()))?;
        if null_as_false {
            return Ok(found);
        }
        let null = || Expr::Literal(ScalarValue::Boolean(None), None);
        let mut unknown = Vec::new();
        if predicate.expr.nullable(self.rows.schema())? {
            let any = self.mark(exists(predicate.subquery.clone(), false))?;
            unknown.push(predicate.expr.as_ref().clone().is_null().and(any));
        }
        if let Some(nulls) = null_rows(&predicate.subquery)? {
            unknown.push(self.mark(exists(nulls, false))?);
        }
        match unknown.into_iter().reduce(Expr::or) {
            None => Ok(found),
            Some(unknown) => when(found, lit(true)).when(unknown, null()).otherwise(lit(false)),
        }
    }

    /// Adds a mark: a column that is true for rows for which `predicate`, an IN or EXISTS that is not negated, holds. Returns the column.
    fn mark(&mut self, predicate: Expr) -> Result<Expr> {
        let rows = std::mem::replace(&mut self.rows, LogicalPlanBuilder::empty(false).build()?);
        // the optimiser's rule turns a subquery into a mark if it is inside of another condition
        let filter = LogicalPlan::Filter(Filter::try_new(predicate.is_not_null(), Arc::new(rows))?);
        let made = DecorrelatePredicateSubquery::new().rewrite(filter, self.config)?.data;
        if let LogicalPlan::Projection(projection) = &made
            && let LogicalPlan::Filter(filter) = projection.input.as_ref()
            && let Expr::IsNotNull(mark) = &filter.predicate
            && matches!(mark.as_ref(), Expr::Column(_))
        {
            self.rows = filter.input.as_ref().clone();
            return Ok(mark.as_ref().clone());
        }
        plan_err!("this form of correlated subquery in IN or EXISTS is not yet supported")
    }
}
