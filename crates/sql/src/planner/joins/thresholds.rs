//! Comparisons with the result of a one-row query, as in `WHERE amount > (SELECT avg(amount) FROM orders)`.
//!
//! The optimiser pairs each row with that threshold, so all pairs change when it moves. If only conditions read the threshold, each
//! comparison becomes a semi join instead, or a mark join under OR. These run as [`highwater_plan::JoinAlgorithm::Range`].

use crate::names::tables::ViewRead;
use crate::names::values::fallible::{can_fail, division, lenient_condition, nullable_operation};
use crate::names::values::operands::wrapped_operand;
use crate::planner::collect::one_row;
use crate::planner::requirements::Carry;
use crate::planner::{Planner, unaliased};
use crate::queries::{columns_of, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, JoinConstraint, JoinType, NullEquality};
use datafusion_expr::logical_plan::{Filter, Join, LogicalPlan, Projection};
use datafusion_expr::utils::{conjunction, merge_schema, split_conjunction};
use datafusion_expr::{BinaryExpr, Expr, Operator, binary_expr, ident, lit};
use highwater_functions::volatile::{calls_external, has_external_call, has_random_values};
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{Comparison, SINGLE_VALUE};
use highwater_plan::{ExpressionErrors, Old};
use std::sync::Arc;

/// Rows that are joined with thresholds and filtered.
#[derive(Clone)]
struct Compared<'p> {
    rows: &'p LogicalPlan,
    /// The queries with at most one row, each with its kind of join: inner or left.
    thresholds: Vec<(&'p LogicalPlan, JoinType)>,
    conditions: Vec<Expr>,
}

impl Planner<'_> {
    /// The input of `projection` with semi joins in place of its joins with thresholds. None if it has none, or needs the pairs.
    pub(in crate::planner) fn with_indexed_thresholds(
        &mut self,
        projection: &Projection,
        emit_final: bool,
    ) -> Option<LogicalPlan> {
        let settings = self.env.settings;
        let can_move = !emit_final && !self.query.context.append_only;
        let has_index = self.query.rounds.is_empty() && settings.forget_after.is_none();
        if self.rules.has(Old::PairedThresholds) || !can_move || !has_index {
            return None;
        }
        let is_valid = |compared: &Compared| {
            let schema = compared.schema();
            // another reader of the joins must get the same values
            let is_impure = has_random_values(&projection.input) || calls_external(&projection.input);
            // two joined thresholds are no table any more, for which append-only rows could wait without state
            let loses_table = compared.thresholds.iter().any(|(threshold, _)| self.is_table(threshold, false))
                && compared.conditions.iter().any(|part| compared.combines_thresholds(part));
            // only filters and projections can leave a failing row out
            let needs_filter = settings.expression_errors == ExpressionErrors::BadRecord
                && compared.conditions.iter().any(|part| can_fail(part, &schema));
            projection.expr.iter().all(|expr| reads_only(expr, compared.rows))
                && !(is_threshold(compared.rows) || is_impure || loses_table || needs_filter)
        };
        let candidates = candidates(&projection.input, self.query.context.carry == Carry::Nothing);
        let plan = candidates.into_iter().rev().filter(is_valid).find_map(|compared| compared.as_semi_joins())?;
        // a threshold with two comparisons is computed once
        self.shared.add_reader(&plan);
        Some(plan)
    }
}

/// `plan` taken apart down to each of the joins with a threshold at its top, the deepest last.
fn candidates(plan: &LogicalPlan, may_swap_sides: bool) -> Vec<Compared<'_>> {
    let mut found = Vec::new();
    let mut compared = Compared { rows: plan, thresholds: Vec::new(), conditions: Vec::new() };
    loop {
        match compared.rows {
            LogicalPlan::Filter(filter) => {
                compared.add_conditions(&filter.predicate);
                compared.rows = &filter.input;
            }
            LogicalPlan::Projection(projection) if projection.expr.iter().all(is_column_or_shared) => {
                let inlined = compared.conditions.iter().map(|condition| inline_columns(condition, projection));
                let Some(inlined) = inlined.collect() else { return found };
                compared.conditions = inlined;
                compared.rows = &projection.input;
            }
            LogicalPlan::Join(join) if join.on.is_empty() => {
                let filter = join.filter.as_ref().filter(|filter| **filter != lit(true));
                let (rows, threshold) = match join.join_type {
                    JoinType::Inner if is_threshold(&join.right) => (&join.left, &join.right),
                    JoinType::Inner if is_threshold(&join.left) && may_swap_sides => (&join.right, &join.left),
                    JoinType::Left if is_threshold(&join.right) && filter.is_none() => (&join.left, &join.right),
                    _ => return found,
                };
                filter.into_iter().for_each(|filter| compared.add_conditions(filter));
                compared.thresholds.push((threshold.as_ref(), join.join_type));
                compared.rows = rows;
                found.push(compared.clone());
            }
            _ => return found,
        }
    }
}

/// As [`one_row`], also through shared views.
fn is_threshold(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => {
            scan.source.downcast_ref::<ViewRead>().is_some_and(|view| is_threshold(&view.0.plan))
        }
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => {
            plan.inputs().into_iter().all(is_threshold)
        }
        _ => one_row(plan),
    }
}

/// True for a column, and for a subexpression that the optimiser has taken out of the node above.
fn is_column_or_shared(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => alias.name.starts_with("__common_expr"),
        _ => matches!(expr, Expr::Column(_)),
    }
}

/// `condition`, which is over `projection`, over the input of that.
fn inline_columns(condition: &Expr, projection: &Projection) -> Option<Expr> {
    let inlined = condition.clone().transform_up(|part| {
        let index = part.try_as_col().and_then(|column| projection.schema.maybe_index_of_column(column));
        Ok(Transformed::yes(index.map_or(part, |index| unaliased(&projection.expr[index]).clone())))
    });
    Some(inlined.ok()?.data)
}

impl Compared<'_> {
    fn add_conditions(&mut self, predicate: &Expr) {
        for part in split_conjunction(predicate) {
            // a lenient copy only anticipates its original
            if !self.conditions.contains(lenient_condition(part).unwrap_or(part)) {
                self.conditions.push(part.clone());
            }
        }
    }

    fn schema(&self) -> DFSchema {
        merge_schema(&Vec::from_iter(self.thresholds.iter().map(|(threshold, _)| *threshold).chain([self.rows])))
    }

    /// True if one comparison in `condition` reads several thresholds.
    fn combines_thresholds(&self, condition: &Expr) -> bool {
        match connective(condition) {
            Some((left, _, right)) => self.combines_thresholds(left) || self.combines_thresholds(right),
            None => self.thresholds.iter().filter(|(threshold, _)| reads(condition, threshold)).count() > 1,
        }
    }

    fn as_semi_joins(&self) -> Option<LogicalPlan> {
        // an inner join has no result without its threshold
        let is_implied = |(threshold, kind): &(&LogicalPlan, JoinType)| {
            *kind == JoinType::Left || self.conditions.iter().any(|condition| requires(condition, threshold))
        };
        let is_impure = |condition: &Expr| condition.is_volatile() || has_external_call(condition);
        if !self.thresholds.iter().all(is_implied) || self.conditions.iter().any(is_impure) {
            return None;
        }
        let schema = self.schema();
        let mut plan = self.rows.clone();
        // a condition that can fail must not see the rows that the others exclude
        for may_fail in [false, true] {
            let parts = self.conditions.iter().filter(|part| can_fail(part, &schema) == may_fail);
            let (plain, moving): (Vec<&Expr>, Vec<&Expr>) = parts.partition(|part| reads_only(part, self.rows));
            if let Some(plain) = conjunction(plain.into_iter().cloned()) {
                plan = filtered(plan, plain)?;
            }
            for condition in moving {
                plan = if connective(condition).is_some() {
                    let marks = self.mark_comparisons(&mut plan, condition)?;
                    project(filtered(plan, marks)?, columns_of(self.rows).map(Expr::Column).collect()).ok()?
                } else {
                    join(plan, self.split(condition)?.1, JoinType::LeftSemi, Some(condition))?
                };
            }
        }
        Some(plan)
    }

    /// Adds a column to `plan` for each comparison in `condition`, and returns the condition over these. A mark is false where its
    /// comparison is NULL, which makes no difference under AND and OR.
    fn mark_comparisons(&self, plan: &mut LogicalPlan, condition: &Expr) -> Option<Expr> {
        if reads_only(condition, self.rows) {
            return Some(condition.clone());
        }
        if let Some((left, op, right)) = connective(condition) {
            return Some(binary_expr(self.mark_comparisons(plan, left)?, op, self.mark_comparisons(plan, right)?));
        }
        // the other operands may guard a value that can fail
        let (_, threshold) = self.split(condition).filter(|(value, _)| !can_fail(value, self.rows.schema()))?;
        let marked = join(plan.clone(), threshold, JoinType::LeftMark, Some(condition))?;
        let mut columns: Vec<Expr> = columns_of(&marked).map(Expr::Column).collect();
        let name = format!("comparison {}", columns.len() - self.rows.schema().fields().len());
        let mark = columns.pop()?.alias(&name);
        columns.push(mark);
        *plan = project(marked, columns).ok()?;
        Some(ident(name))
    }

    /// If `condition` compares a value of the rows with thresholds: that value, and the join of these thresholds.
    fn split<'e>(&self, condition: &'e Expr) -> Option<(&'e Expr, LogicalPlan)> {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
        Comparison::of(*op)?;
        let (value, bound) = if reads(left, self.rows) { (left, right) } else { (right, left) };
        if !reads(value, self.rows) || !reads_only(value, self.rows) || reads(bound, self.rows) {
            return None;
        }
        let read = self.thresholds.iter().rev().filter(|(threshold, _)| reads(bound, threshold));
        // a left join gives NULL for a missing threshold, which must not let any row pass
        if read.clone().any(|(_, kind)| *kind == JoinType::Left) && !propagates_null(bound) {
            return None;
        }
        let mut read = read.map(|(threshold, _)| LogicalPlan::clone(threshold));
        let first = read.next()?;
        Some((value.as_ref(), read.try_fold(first, |all, next| join(all, next, JoinType::Inner, None))?))
    }
}

/// The parts of an AND or an OR.
fn connective(condition: &Expr) -> Option<(&Expr, Operator, &Expr)> {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            Some((left, *op, right))
        }
        _ => None,
    }
}

/// True if `condition` can only hold by a comparison with `threshold`.
fn requires(condition: &Expr, threshold: &LogicalPlan) -> bool {
    match connective(condition) {
        Some((left, Operator::Or, right)) => requires(left, threshold) && requires(right, threshold),
        Some((left, _, right)) => requires(left, threshold) || requires(right, threshold),
        None => reads(condition, threshold),
    }
}

/// True if `expr` is NULL as soon as one of its columns is.
fn propagates_null(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) | Expr::Literal(..) => true,
        Expr::Cast(cast) => propagates_null(&cast.expr),
        Expr::Negative(inner) => propagates_null(inner),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus | Operator::Minus | Operator::Multiply, right }) => {
            propagates_null(left) && propagates_null(right)
        }
        Expr::ScalarFunction(call) if [SINGLE_VALUE, "decode_value"].contains(&call.func.name()) => {
            call.args.iter().all(propagates_null)
        }
        _ if let Some(operands) = division(expr) => operands.into_iter().all(propagates_null),
        _ => wrapped_operand(expr).or_else(|| nullable_operation(expr)).is_some_and(propagates_null),
    }
}

fn reads(expr: &Expr, plan: &LogicalPlan) -> bool {
    expr.column_refs().into_iter().any(|column| plan.schema().has_column(column))
}

fn reads_only(expr: &Expr, plan: &LogicalPlan) -> bool {
    expr.column_refs().into_iter().all(|column| plan.schema().has_column(column))
}

fn filtered(plan: LogicalPlan, condition: Expr) -> Option<LogicalPlan> {
    Filter::try_new(condition, Arc::new(plan)).ok().map(LogicalPlan::Filter)
}

fn join(left: LogicalPlan, right: LogicalPlan, kind: JoinType, filter: Option<&Expr>) -> Option<LogicalPlan> {
    let [left, right] = [left, right].map(Arc::new);
    let nulls = NullEquality::NullEqualsNothing;
    Join::try_new(left, right, Vec::new(), filter.cloned(), kind, JoinConstraint::On, nulls, false)
        .ok()
        .map(LogicalPlan::Join)
}
