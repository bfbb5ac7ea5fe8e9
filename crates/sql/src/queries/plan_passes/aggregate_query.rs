//! A subquery that is an aggregate with projections and filters above it, as expressions over the aggregate's columns.
//!
//! A query without FROM counts as an aggregate without columns: both have one row, whatever the outer row is.

use super::subquery_exprs::subquery_of;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{
    Distinct, EmptyRelation, FetchType, Filter, LogicalPlan, Projection, SkipType, SubqueryAlias,
};
use highwater_functions::volatile::{has_expression, has_part, is_external_call, is_volatile_call};
use highwater_plan::expr::tree::Tree;

/// Such a query.
pub(super) struct AggregateQuery<'a> {
    /// The aggregate, or the one row of a query without FROM.
    pub base: &'a LogicalPlan,
    /// The query's columns.
    pub values: Vec<Expr>,
    /// HAVING and the other filters, the innermost first.
    pub conditions: Vec<Expr>,
}

impl<'a> AggregateQuery<'a> {
    /// None if `plan` does anything else with the rows of an aggregate.
    pub fn of(plan: &'a LogicalPlan) -> Result<Option<Self>> {
        let (input, needs_single_row) = match plan {
            LogicalPlan::Aggregate(_) | LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: true, .. }) => {
                let values = plan.schema().columns().into_iter().map(Expr::Column).collect();
                return Ok(Some(AggregateQuery { base: plan, values, conditions: Vec::new() }));
            }
            LogicalPlan::Sort(sort) if sort.fetch != Some(0) => (&sort.input, sort.fetch.is_some()),
            LogicalPlan::Limit(limit) => match (limit.get_skip_type()?, limit.get_fetch_type()?) {
                (SkipType::Literal(0), FetchType::Literal(None | Some(1..))) => (&limit.input, true),
                _ => return Ok(None),
            },
            LogicalPlan::Distinct(Distinct::All(input)) => (input, true),
            LogicalPlan::Subquery(lateral) => (&lateral.subquery, false),
            LogicalPlan::SubqueryAlias(SubqueryAlias { input, .. })
            | LogicalPlan::Projection(Projection { input, .. })
            | LogicalPlan::Filter(Filter { input, .. }) => (input, false),
            _ => return Ok(None),
        };
        let Some(mut query) = Self::of(input)?.filter(|query| !needs_single_row || query.has_single_row()) else {
            return Ok(None);
        };
        let over_aggregate = |expr: &Expr| substituted(expr, input, &query.values);
        match plan {
            LogicalPlan::Projection(projection) => {
                query.values = projection.expr.iter().map(over_aggregate).collect::<Result<_>>()?;
            }
            LogicalPlan::Filter(filter) => query.conditions.push(over_aggregate(&filter.predicate)?),
            _ => {}
        }
        Ok(Some(query))
    }

    /// True without GROUP BY.
    pub fn has_single_row(&self) -> bool {
        !matches!(self.base, LogicalPlan::Aggregate(aggregate) if !aggregate.group_expr.is_empty())
    }

    /// False for a query without FROM.
    pub fn has_aggregate(&self) -> bool {
        matches!(self.base, LogicalPlan::Aggregate(_))
    }

    /// True if the query is correlated, and its expressions can be computed in the query around it, whose columns are `outer`.
    pub fn can_move_to(&self, outer: &DFSchema) -> bool {
        if self.has_aggregate() {
            return is_correlated(self.base);
        }
        // a reference to a query further out has to stay in a subquery, which marks it as such
        let stays = |part: &Expr| match part {
            Expr::OuterReferenceColumn(_, column) => !outer.has_column(column),
            part => is_volatile_call(part) || is_external_call(part),
        };
        let mut exprs = self.values.iter().chain(&self.conditions);
        exprs.clone().any(Expr::contains_outer) && !exprs.any(|expr| has_part(expr, stays))
    }

    /// True if a subquery above the aggregate reads columns of a query around it.
    pub fn has_correlated_subquery(&self) -> bool {
        let is_correlated =
            |part: &Expr| subquery_of(part).is_some_and(|query| has_expression(&query.subquery, Expr::contains_outer));
        self.values.iter().chain(&self.conditions).any(|expr| has_part(expr, is_correlated))
    }

    /// The query with other expressions in place of the aggregate's `columns`.
    pub fn over(&self, columns: &[Expr]) -> Result<Self> {
        let all =
            |exprs: &[Expr]| exprs.iter().map(|expr| substituted(expr, self.base, columns)).collect::<Result<_>>();
        Ok(AggregateQuery { base: self.base, values: all(&self.values)?, conditions: all(&self.conditions)? })
    }
}

/// `expr` with `values` in place of the columns of `plan`.
fn substituted(expr: &Expr, plan: &LogicalPlan, values: &[Expr]) -> Result<Expr> {
    let replace = |part: Expr| match &part {
        Expr::Column(column) => Ok(Transformed::yes(values[plan.schema().index_of_column(column)?].clone())),
        _ => Ok(Transformed::no(part)),
    };
    expr.clone().unalias().transform_up(replace).map(|replaced| replaced.data)
}

/// True if `plan` reads columns of a query around it. Those that its own subqueries read do not count.
pub(crate) fn is_correlated(plan: &LogicalPlan) -> bool {
    plan.contains_outer_reference()
        || (!matches!(plan, LogicalPlan::Subquery(_)) && plan.inputs().into_iter().any(is_correlated))
}
