//! Moves the filters before a temporal join of changing rows behind it (ADR 42).
//!
//! An update may make a row pass a filter long after its version is gone, so the join has to see the row from its start. Expressions that
//! the filter has guarded are NULL where they fail for a row that it excludes. No filter is moved past an external function, which
//! must not be called for such a row. Behind a filter that stays, the join [keeps a history](highwater_plan::Plan::version_history).

use super::temporal::{equal, in_scope_of, is_column_at, key_of, temporal};
use crate::names::from::hints::StateTtl;
use crate::names::from::temporal::{Newest, TemporalJoin};
use crate::names::values::fallible::{can_fail, lenient, lenient_condition};
use crate::planner::analytic::rank::split_bounds;
use crate::planner::extensions::external::external;
use crate::planner::{Planner, bare};
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result};
use datafusion_expr::logical_plan::{Extension, Filter, LogicalPlan, LogicalPlanBuilder, Projection, Union};
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Case, Expr, ident, lit, not, when};
use highwater_functions::volatile::has_part;
use highwater_plan::expr::tree::Tree;
use std::collections::HashMap;
use std::sync::Arc;

/// The name of the column that carries the lifted condition through a projection.
const PASSES: &str = "passes earlier filters";

/// Limit of the plan nodes of a shared view that is copied. Stacked views could double them with each level.
const COPIED_NODES_MAX: usize = 128;

/// A plan without some filters, and their condition. The plan may have a further column for that.
type Lifted = (LogicalPlan, Option<Expr>);

impl Planner<'_> {
    /// `join` without the filters on its left side, of which `keep` is the last. None if it stays as it is.
    pub(super) fn lift_from_left(
        &self,
        join: &TemporalJoin,
        keep: Option<&Expr>,
    ) -> Result<Option<(TemporalJoin, Option<Expr>)>> {
        let (pairs, mut rest) = equal(join);
        if pairs.iter().map(|([key, _], _)| key).chain(keep).any(calls_external) {
            return Ok(None);
        }
        let (left, passes) = self.lift(&join.left)?;
        let passes = conjunction(passes.into_iter().chain(keep.cloned()));
        if passes.is_none() && pairs.iter().all(|([key, _], _)| guard_of(key).is_none()) {
            return Ok(None);
        }
        let mut equalities = Vec::new();
        for ([key, of_table], _) in &pairs {
            let (guard, key) = guard_of(key).map_or((None, key), |(guard, key)| (Some(guard), key));
            rest.extend(guard.cloned());
            let key = match conjunction(passes.iter().chain(guard).cloned()) {
                Some(is_needed) => guarded(key.clone(), &is_needed, left.schema())?,
                None => key.clone(),
            };
            equalities.push(key.eq(of_table.clone()));
        }
        // the other conditions may rely on the filters, too
        let guard = passes.clone().filter(|_| !rest.is_empty());
        let condition = conjunction(equalities.into_iter().chain(guard).chain(rest));
        Ok(Some((join.with_left(left, condition)?, passes)))
    }

    fn lift(&self, plan: &LogicalPlan) -> Result<Lifted> {
        match plan {
            // a copy would draw other values than the other readers get
            _ if self.shares_random_values(plan) => Ok((plan.clone(), None)),
            LogicalPlan::Filter(filter) if !filter.predicate.is_volatile() && !calls_external(&filter.predicate) => {
                self.lift_filter(filter)
            }
            LogicalPlan::Projection(projection)
                if !projection.expr.iter().any(calls_external)
                    && let (input, Some(passes)) = self.lift(&projection.input)? =>
            {
                lift_through(projection, input, passes)
            }
            LogicalPlan::SubqueryAlias(alias) if let (input, Some(passes)) = self.lift(&alias.input)? => {
                let inner = Arc::clone(input.schema());
                let plan = LogicalPlanBuilder::from(input).alias(alias.alias.clone())?.build()?;
                let passes = in_scope_of(passes, &inner, plan.schema())?;
                Ok((plan, Some(passes)))
            }
            LogicalPlan::TableScan(scan)
                if let Some(view) = self.inline_view(scan)
                    && self.nodes_left_after(&view, COPIED_NODES_MAX).is_some()
                    && let lifted @ (_, Some(_)) = self.lift(&view)? =>
            {
                Ok(lifted)
            }
            LogicalPlan::Union(union) => self.lift_union(union),
            _ if let Some(hint) = StateTtl::of(plan) => {
                let (input, passes) = self.lift(&hint.input)?;
                Ok((hint.over(input), passes))
            }
            _ if let Some(join) = temporal(plan).filter(|join| join.newest != Newest::Lookup) => self.lift_join(join),
            _ => Ok((plan.clone(), None)),
        }
    }

    /// Subtracts the size of `plan`, with its views inlined, from the budget `nodes`. None if it exceeds the budget.
    fn nodes_left_after(&self, plan: &LogicalPlan, nodes: usize) -> Option<usize> {
        let nodes = nodes.checked_sub(1)?;
        match plan {
            LogicalPlan::TableScan(scan) if let Some((view, _)) = self.inlinable_view(scan) => {
                // inlining adds a projection
                self.nodes_left_after(view, nodes.checked_sub(1)?)
            }
            _ => plan.inputs().into_iter().try_fold(nodes, |nodes, input| self.nodes_left_after(input, nodes)),
        }
    }

    fn lift_filter(&self, filter: &Filter) -> Result<Lifted> {
        let (bounds, others) = split_bounds(filter);
        let (plan, passes) = match bounds {
            Some(bounds) => (LogicalPlan::Filter(Filter::try_new(bounds, Arc::clone(&filter.input))?), None),
            None => self.lift(&filter.input)?,
        };
        Ok((plan, conjunction(passes.into_iter().chain(others))))
    }

    /// Each part of `union` gives the result of its own filters as a column.
    fn lift_union(&self, union: &Union) -> Result<Lifted> {
        let lifted = union.inputs.iter().map(|part| self.lift(part)).collect::<Result<Vec<_>>>()?;
        if lifted.iter().all(|(_, passes)| passes.is_none()) {
            return Ok((LogicalPlan::Union(union.clone()), None));
        }
        let mut inputs = Vec::new();
        for (part, (plan, passes)) in union.inputs.iter().zip(lifted) {
            let own = part.schema().columns().into_iter().map(Expr::Column);
            let columns = own.chain([as_column(passes.unwrap_or(lit(true)))?]).collect();
            inputs.push(Arc::new(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(plan))?)));
        }
        let passes = Arc::new(Field::new(PASSES, DataType::Boolean, true));
        let fields = union.schema.iter().chain([(None, &passes)]).enumerate().map(|(n, (qualifier, field))| {
            let is_nullable = field.is_nullable() || inputs.iter().any(|part| part.schema().field(n).is_nullable());
            (qualifier.cloned(), Arc::new(field.as_ref().clone().with_nullable(is_nullable)))
        });
        let schema = Arc::new(DFSchema::new_with_metadata(fields.collect(), union.schema.metadata().clone())?);
        Ok((LogicalPlan::Union(Union { inputs, schema }), Some(ident(PASSES))))
    }

    /// In a chain of joins, the conditions of an inner one are filters for the next.
    fn lift_join(&self, join: &TemporalJoin) -> Result<Lifted> {
        let (mut join, mut passes) = self.lift_from_left(join, None)?.unwrap_or_else(|| (join.clone(), None));
        if !join.outer && !join.condition.as_ref().is_some_and(calls_external) {
            let (mut pairs, mut rest) = equal(&join);
            if let (Newest::At(_), Some(key)) = (&join.newest, key_of(&join.right)) {
                let is_key = |value: &Expr| key.iter().any(|(_, place)| is_column_at(value, &join.right, *place));
                rest.extend(pairs.extract_if(.., |([_, value], _)| !is_key(value)).map(|(_, equality)| equality));
            }
            join.condition = conjunction(pairs.into_iter().map(|(_, equality)| equality));
            passes = conjunction(passes.into_iter().chain(rest));
        }
        Ok((LogicalPlan::Extension(Extension { node: Arc::new(join) }), passes))
    }
}

/// `projection` over an `input` that also has the rows for which `passes` does not hold.
fn lift_through(projection: &Projection, input: LogicalPlan, passes: Expr) -> Result<Lifted> {
    let mut exprs = Vec::new();
    for (expr, (qualifier, field)) in projection.expr.iter().zip(projection.schema.iter()) {
        exprs.push(if can_fail(expr, input.schema()) {
            guarded(expr.clone().unalias(), &passes, input.schema())?.alias_qualified(qualifier.cloned(), field.name())
        } else {
            expr.clone()
        });
    }
    // no column where none is needed: the join then has the same state whether or not a view is shared
    let over_results = over_results_of(projection, &passes);
    if over_results.is_none() {
        exprs.push(as_column(passes)?);
    }
    let plan = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input))?);
    Ok((plan, Some(over_results.unwrap_or_else(|| ident(PASSES)))))
}

/// Rewrites `condition` from the input schema of `projection` to its output schema. None if it reads a column that is projected away.
fn over_results_of(projection: &Projection, condition: &Expr) -> Option<Expr> {
    let input = projection.input.schema();
    let result = |column: &Column| {
        let place = input.maybe_index_of_column(column)?;
        let copy = projection
            .expr
            .iter()
            .position(|expr| bare(expr).and_then(|of| input.maybe_index_of_column(of)) == Some(place))?;
        Some((column.clone(), Column::from(projection.schema.qualified_field(copy))))
    };
    let names: HashMap<Column, Column> = condition.column_refs().into_iter().map(result).collect::<Option<_>>()?;
    let renamed = condition.clone().transform_up(|part| match &part {
        Expr::Column(column) => Ok(Transformed::yes(Expr::Column(names[column].clone()))),
        _ => Ok(Transformed::no(part)),
    });
    renamed.ok().map(|renamed| renamed.data)
}

fn as_column(passes: Expr) -> Result<Expr> {
    // as in WHERE, a NULL decides an AND in WHEN
    let value = if passes.try_as_col().is_some() { passes } else { when(passes, lit(true)).otherwise(lit(false))? };
    Ok(value.alias(PASSES))
}

/// The condition and the value of a `key` that the optimiser has made NULL for the rows which the rest of ON excludes.
fn guard_of(key: &Expr) -> Option<(&Expr, &Expr)> {
    let Expr::Case(Case { expr: None, when_then_expr, else_expr: None }) = key else { return None };
    let [(guard, value)] = when_then_expr.as_slice() else { return None };
    let is_lifted = has_part(guard, |part| matches!(part, Expr::Not(test) if lenient_condition(test).is_some()));
    (!is_lifted).then_some((guard, value))
}

fn calls_external(expr: &Expr) -> bool {
    has_part(expr, |part| external(part).is_some())
}

/// `value`, or NULL where it fails for a row for which `passes` does not hold.
fn guarded(value: Expr, passes: &Expr, schema: &DFSchema) -> Result<Expr> {
    if !can_fail(&value, schema) {
        return Ok(value);
    }
    when(passes.clone().or(not(lenient(value.clone().is_null()))), value).end()
}
