//! The clock where a query meets its subqueries. These become joins, so what compares the two needs the later of their times.

use super::columns::{
    JoinTime, can_have_step, has_scalar_subquery, inputs_of, own_columns, rebuilt, widened, with_step_clock,
};
use super::later::later;
use super::{has_written_call, is_written_call, with_written_calls_replaced};
use crate::names::from::join_conditions::{is_correlated_with, move_above_join};
use crate::names::nodes::{is_lateral, project};
use crate::names::values::simplifier::changed;
use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::Field;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, Result};
use datafusion_expr::expr::InSubquery;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Filter, LogicalPlan};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{Expr, exists, lit, not_exists, when};
use highwater_functions::volatile::{has_part, nondeterministic_function};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Rewrites the calls of the clock in correlated conditions, before IN, and beside scalar subqueries.
pub(super) fn include_subqueries(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut count = 0;
    let plan = rewrite_plan(rewrite_plan(plan, with_filter_above_join)?.data, |node| {
        let rewritten = with_outer_time(node, &format!("time of outer row {}", count + 1))?;
        count += usize::from(rewritten.transformed);
        Ok(rewritten)
    })?;
    rewrite_plan(plan.data, after_scalar_subqueries).map(|plan| plan.data)
}

/// Moves the conditions of an inner join that have both the clock and an outer row or a scalar subquery to a filter, where the passes
/// below find them.
fn with_filter_above_join(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    move_above_join(node, |part| has_written_call(part) && (part.contains_outer() || has_scalar_subquery(part)))
}

/// Gives correlated predicates that call the clock the processing time of the outer row, as the outer reference `name`.
fn with_outer_time(node: LogicalPlan, name: &str) -> Result<Transformed<LogicalPlan>> {
    let field = Arc::new(Field::new(name, timestamp_ltz_type(), true));
    let outer = Expr::OuterReferenceColumn(field, Column::from_name(name));
    let correlate = |subquery| correlated_with(subquery, &outer);
    let rewritten = match &node {
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => {
            node.clone().map_subqueries(correlate)?.transform_data(|node| with_operands_inside(node, &outer))?
        }
        LogicalPlan::Join(join) if is_lateral(&join.right) => correlate(join.right.as_ref().clone())?
            .map_data(|right| node.with_new_exprs(node.expressions(), vec![join.left.as_ref().clone(), right]))?,
        _ => return Ok(Transformed::no(node)),
    };
    let mut inputs = inputs_of(&rewritten.data);
    let Some(Ok((rows, time))) = rewritten.transformed.then(|| widened(&inputs[0], JoinTime::Later)) else {
        return Ok(Transformed::no(node));
    };
    inputs[0] = project(rows, own_columns(&inputs[0]).chain([time.alias(name)]).collect())?;
    rebuilt(&node, rewritten.data.expressions(), inputs).map(Transformed::yes)
}

/// `subquery`, in whose correlated conditions the clock is at least the `outer` time.
fn correlated_with(subquery: LogicalPlan, outer: &Expr) -> Result<Transformed<LogicalPlan>> {
    let is_meant = |part: &Expr| part.contains_outer() && has_written_call(part);
    let in_filter = |node: LogicalPlan| match node {
        // it is correlated with rows of its own
        LogicalPlan::Subquery(_) => Ok(Transformed::new(node, false, TreeNodeRecursion::Jump)),
        LogicalPlan::Filter(Filter { predicate, input, .. }) => {
            let predicate = map_conjuncts(predicate, is_meant, |part| with_calls_at_least(part, outer))?;
            predicate.map_data(|predicate| Filter::try_new(predicate, input).map(LogicalPlan::Filter))
        }
        _ => Ok(Transformed::no(node)),
    };
    let LogicalPlan::Subquery(mut subquery) = subquery else {
        return subquery.map_children(|aliased| correlated_with(aliased, outer));
    };
    let rows = Arc::unwrap_or_clone(subquery.subquery).transform_down(in_filter)?;
    subquery.subquery = Arc::new(rows.data);
    subquery.outer_ref_columns.extend(rows.transformed.then(|| outer.clone()));
    Ok(Transformed::new_transformed(LogicalPlan::Subquery(subquery), rows.transformed))
}

/// Turns each `x IN (query)` of `node` whose `x` calls the clock into a correlated EXISTS, in which the clock is at least the `outer` time.
fn with_operands_inside(node: LogicalPlan, outer: &Expr) -> Result<Transformed<LogicalPlan>> {
    let is_meant = |search: &InSubquery| {
        has_written_call(&search.expr)
            && !has_scalar_subquery(&search.expr)
            && nondeterministic_function(&search.expr).is_none()
            && widened(&search.subquery.subquery, JoinTime::Later).is_ok()
    };
    let conditions = match &node {
        LogicalPlan::Filter(filter) => split_conjunction_owned(filter.predicate.clone()),
        _ => Vec::new(),
    };
    changed(node, |expr, schema| {
        expr.transform_up(|part| match &part {
            Expr::InSubquery(search) if is_meant(search) => {
                as_exists(search, schema, outer, conditions.contains(&part)).map(Transformed::yes)
            }
            _ => Ok(Transformed::no(part)),
        })
    })
}

/// The value of `search`, whose operand reads `schema`. `null_as_false` is true if NULL and false have the same effect.
fn as_exists(search: &InSubquery, schema: &DFSchema, outer: &Expr, null_as_false: bool) -> Result<Expr> {
    const NAME: &str = "compared value";
    let operand = search.expr.as_ref().clone().transform_up(|part| {
        let Expr::Column(column) = part else { return Ok(Transformed::no(part)) };
        let field = Arc::clone(schema.qualified_field_from_column(&column)?.1);
        Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
    })?;
    let query = search.subquery.subquery.as_ref();
    let rows = Arc::new(project(query.clone(), own_columns(query).map(|column| column.alias(NAME)).collect())?);
    let equal = with_calls_at_least(operand.data, outer)?.eq(Expr::Column(Column::from_name(NAME)));
    let rows_where = |condition| Filter::try_new(condition, Arc::clone(&rows)).map(LogicalPlan::Filter).map(Arc::new);
    match (null_as_false, search.negated) {
        (true, false) => rows_where(equal).map(exists),
        (true, true) => rows_where(equal.is_not_false()).map(not_exists),
        (false, negated) => when(exists(rows_where(equal.clone())?), lit(!negated))
            .when(not_exists(rows_where(equal.is_null())?), lit(negated))
            .end(),
    }
}

/// Evaluates the clock above the join of a scalar subquery, in the expressions of `node` that contain both.
fn after_scalar_subqueries(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_meant = |expr: &Expr| has_written_call(expr) && has_scalar_subquery(expr);
    let applies = match &node {
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => {
            true
        }
        // the subqueries move to the left side
        LogicalPlan::Join(join) => {
            !join.filter.iter().any(|on| has_part(on, |part| is_correlated_with(part, &join.right)))
        }
        _ => false,
    };
    if !applies || !node.expressions().iter().any(is_meant) || !can_have_step(&node) {
        return Ok(Transformed::no(node));
    }
    let (input, names, mut values) = (node.inputs()[0], NamePreserver::new(&node), Vec::new());
    let time = Column::from_name("time of subqueries");
    let mut lifted = |expr: Expr| {
        let with_columns = expr.transform_up(|part| {
            if !matches!(part, Expr::ScalarSubquery(_)) {
                return Ok(Transformed::no(part));
            }
            let name = format!("subquery {}", values.len() + 1);
            values.push(part.alias(&name));
            Ok(Transformed::yes(Expr::Column(Column::from_name(name))))
        });
        match node {
            LogicalPlan::Join(_) => with_calls_at_least(with_columns?.data, &Expr::Column(time.clone())),
            _ => with_written_calls_replaced(with_columns?.data, &Expr::Column(time.clone())),
        }
    };
    let rewritten = |expr: Expr| Ok(names.save(&expr).restore(map_conjuncts(expr, is_meant, &mut lifted)?.data));
    let exprs = node.expressions().into_iter().map(rewritten).collect::<Result<Vec<_>>>()?;
    if values.is_empty() {
        return Ok(Transformed::no(node));
    }
    let (rows, _) = with_step_clock(&project(input.clone(), own_columns(input).chain(values).collect())?, &time.name)?;
    let mut inputs = inputs_of(&node);
    inputs[0] = rows;
    rebuilt(&node, exprs, inputs).map(Transformed::yes)
}

/// Replaces each clock call in `expr` by the later of it and `time`.
fn with_calls_at_least(expr: Expr, time: &Expr) -> Result<Expr> {
    let rewritten = expr.transform_up(|part| match is_written_call(&part) {
        true => Ok(Transformed::yes(later(part, time.clone()))),
        false => Ok(Transformed::no(part)),
    });
    rewritten.map(|rewritten| rewritten.data)
}

/// `condition` with `rewrite` applied to those of its conjuncts that are `chosen`.
pub(super) fn map_conjuncts(
    condition: Expr,
    chosen: impl Fn(&Expr) -> bool,
    mut rewrite: impl FnMut(Expr) -> Result<Expr>,
) -> Result<Transformed<Expr>> {
    let parts = split_conjunction_owned(condition.clone());
    if !parts.iter().any(&chosen) {
        return Ok(Transformed::no(condition));
    }
    let parts = parts.into_iter().map(|part| if chosen(&part) { rewrite(part) } else { Ok(part) });
    Ok(Transformed::yes(conjunction(parts.collect::<Result<Vec<_>>>()?).unwrap_or(condition)))
}
