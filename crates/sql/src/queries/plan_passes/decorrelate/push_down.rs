//! Dependent join push-down: moves the join with the domain towards the leaves of a subquery, until no outer reference is left.
//!
//! The domain's columns replace the outer references. Each operation on a set of rows gets the domain's key as a further key, and so
//! sees the rows of one outer row at a time.

use super::barrier::{behind_barrier, with_barrier};
use super::domain::{Domain, outer_reference};
use super::outer_columns::{is_lateral, outer_columns, rebind, rebind_input};
use super::pull_up::partitioned;
use super::refusals::unsupported;
use crate::queries::multiset::Multiset;
use crate::queries::plan_passes::grouping_sets::{as_union, has_grouping_sets, union_of};
use crate::queries::{columns_of, filtered, numbered, project};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, JoinConstraint, JoinType, Result};
use datafusion_expr::expr::Sort;
use datafusion_expr::logical_plan::{
    Aggregate, Distinct, Extension, FetchType, Join, Limit, LogicalPlan, SkipType, Unnest, Window,
};
use datafusion_expr::{Expr, ExprFunctionExt, ExprSchemable, LogicalPlanBuilder, lit, when};
use datafusion_functions_window::expr_fn::row_number;
use highwater_functions::volatile::has_random_values;
use highwater_plan::expr::tree::Tree;
use std::slice;
use std::sync::Arc;

/// The results of a plan for each row of a domain.
pub(super) struct Results<'a> {
    pub rows: LogicalPlan,
    /// The number of the plan's columns. Those of the domain follow.
    width: usize,
    domain: &'a Domain<'a>,
}

/// The results of `plan` for each row of `domain`.
pub(super) fn push_down<'a>(plan: &LogicalPlan, domain: &'a Domain<'a>) -> Result<Results<'a>> {
    let push = |input: &LogicalPlan| push_down(input, domain);
    let rows = match plan {
        LogicalPlan::EmptyRelation(row) if row.produce_one_row && row.schema.fields().is_empty() => domain.copy()?,
        LogicalPlan::Subquery(lateral) => push(&lateral.subquery)?.rows,
        _ if is_shared(plan)? => LogicalPlanBuilder::from(plan.clone()).cross_join(domain.copy()?)?.build()?,
        LogicalPlan::Filter(filter) => {
            let input = push(&filter.input)?;
            let condition = input.bind(slice::from_ref(&filter.predicate), plan)?;
            filtered(input.rows, condition)?
        }
        LogicalPlan::Projection(projection) => push(&projection.input)?.select(&projection.expr, plan)?,
        LogicalPlan::SubqueryAlias(named) => {
            LogicalPlanBuilder::from(push(&named.input)?.rows).alias(named.alias.clone())?.build()?
        }
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => push(&sort.input)?.rows,
        LogicalPlan::Limit(limit) => first_rows(limit, &limit.input, domain)?.rows,
        LogicalPlan::Distinct(Distinct::All(input)) => {
            LogicalPlanBuilder::from(push(input)?.rows).distinct()?.build()?
        }
        LogicalPlan::Distinct(Distinct::On(on)) => {
            let order = on.sort_expr.clone().unwrap_or_default();
            push(&on.input)?.rank(on.on_expr.clone(), order, 0, Some(1), plan)?.select(&on.select_expr, plan)?
        }
        LogicalPlan::Aggregate(aggregate) if has_grouping_sets(aggregate) => push(&as_union(aggregate)?)?.rows,
        LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => {
            push(&aggregate.input)?.scalar_aggregate(aggregate, plan)?
        }
        LogicalPlan::Aggregate(aggregate) => push(&aggregate.input)?.grouped_aggregate(aggregate, plan)?,
        LogicalPlan::Window(window) => push(&window.input)?.over(window, plan)?,
        LogicalPlan::Unnest(Unnest { input, exec_columns, options, .. }) => {
            LogicalPlan::Unnest(Unnest::try_new(Arc::new(push(input)?.rows), exec_columns.clone(), options.clone())?)
        }
        LogicalPlan::Join(join) => join_sides(join, plan, domain)?,
        LogicalPlan::Union(union) => unite(union.inputs.iter().map(|input| Ok(push(input)?.rows)), plan, domain)?,
        LogicalPlan::Values(values) => {
            let one_row = LogicalPlanBuilder::empty(true).build()?;
            unite(values.values.iter().map(|row| push(&one_row)?.select(row, plan)), plan, domain)?
        }
        _ if let Some(Multiset { operation, left, right }) = Multiset::of(plan) => {
            let left = Arc::new(push(left)?.rows);
            let node = Multiset { operation: *operation, left, right: Arc::new(push(right)?.rows) };
            LogicalPlan::Extension(Extension { node: Arc::new(node) })
        }
        _ if let Some(rows) = behind_barrier(plan) => with_barrier(push(rows)?.rows)?,
        LogicalPlan::RecursiveQuery(_) => return Err(unsupported("in WITH RECURSIVE")),
        _ => return Err(unsupported("in a temporal join, or in the input of a table function or MATCH_RECOGNIZE")),
    };
    Ok(Results { rows, width: plan.schema().fields().len(), domain })
}

/// True if `plan` is computed once, and joined with the domain. One without FROM is computed over the domain instead.
fn is_shared(plan: &LogicalPlan) -> Result<bool> {
    Ok(outer_columns(plan)?.is_empty() && !lacks_from(plan))
}

fn lacks_from(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(row) => row.produce_one_row && row.schema.fields().is_empty(),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            plan.inputs().into_iter().all(lacks_from)
        }
        _ => false,
    }
}

/// The number of copies of a domain that [`push_down`] reads for `plan`. None if it needs the domain's key.
pub(super) fn copies_of_rows(plan: &LogicalPlan) -> Result<Option<usize>> {
    use LogicalPlan as P;
    match plan {
        _ if lacks_from(plan) => Ok(Some(1)),
        // all outer rows would get the same random values
        _ if is_shared(plan)? => Ok((!has_random_values(plan)).then_some(1)),
        P::Values(values) => Ok(Some(values.values.len())),
        P::Subquery(_) | P::Projection(_) | P::Filter(_) | P::SubqueryAlias(_) | P::Unnest(_) | P::Union(_) => {
            plan.inputs().into_iter().map(copies_of_rows).sum()
        }
        P::Join(join @ Join { join_type: JoinType::Inner | JoinType::Left, right, .. })
            if is_lateral(join)? || (outer_columns(right)?.is_empty() && !has_random_values(right)) =>
        {
            copies_of_rows(&join.left)
        }
        _ => Ok(None),
    }
}

impl Results<'_> {
    /// The plan's columns.
    pub fn own(&self) -> impl Iterator<Item = Expr> {
        columns_of(&self.rows).take(self.width).map(Expr::Column)
    }

    /// The domain's key.
    pub fn key(&self) -> Expr {
        Expr::Column(self.rows.schema().qualified_field(self.width).into())
    }

    /// The domain's key, followed by the columns that replace the outer references.
    pub fn of_domain(&self) -> Vec<Expr> {
        columns_of(&self.rows).skip(self.width).map(Expr::Column).collect()
    }

    /// Maps each outer column to an outer reference to the domain column that replaces it.
    fn bindings(&self) -> Result<Vec<(Column, Expr)>> {
        let pairs = self.domain.columns.iter().zip(columns_of(&self.rows).skip(self.width + 1));
        pairs.map(|(outer, own)| Ok((outer.clone(), outer_reference(&self.rows, &own)?))).collect()
    }

    /// `exprs` of `node` with the domain's columns in place of the outer ones.
    fn bind(&self, exprs: &[Expr], node: &LogicalPlan) -> Result<Vec<Expr>> {
        let bindings = self.bindings()?;
        let as_column = |part| match part {
            Expr::OuterReferenceColumn(_, column) => Ok(Transformed::yes(Expr::Column(column))),
            part => Ok(Transformed::no(part)),
        };
        exprs.iter().map(|expr| Ok(rebind(expr.clone(), node, &bindings)?.transform_up(as_column)?.data)).collect()
    }

    /// As [`Results::bind`], under new names.
    fn bind_renamed(&self, exprs: &[Expr], node: &LogicalPlan) -> Result<Vec<Expr>> {
        Ok(self.bind(exprs, node)?.into_iter().map(|expr| self.domain.names.alias(expr)).collect())
    }

    /// Computes `values`, the columns of `node`.
    fn select(self, values: &[Expr], node: &LogicalPlan) -> Result<LogicalPlan> {
        let columns = [named_as(node, self.bind(values, node)?), self.of_domain()].concat();
        project(self.rows, columns)
    }

    /// These rows with a further column for each of the window functions `calls`, and those columns.
    fn with_windows(&self, calls: &[Expr], node: &LogicalPlan) -> Result<(LogicalPlan, Vec<Expr>)> {
        let calls = self.bind_renamed(calls, node)?.into_iter().map(|call| partitioned(&call, &[self.key()]));
        let rows = LogicalPlan::Window(Window::try_new(calls.collect::<Result<_>>()?, Arc::new(self.rows.clone()))?);
        let results = all_columns(&rows).split_off(self.width + self.domain.width());
        Ok((rows, results))
    }

    fn over(self, window: &Window, node: &LogicalPlan) -> Result<LogicalPlan> {
        let (rows, results) = self.with_windows(&window.window_expr, node)?;
        project(rows, [named_as(node, self.own().chain(results)), self.of_domain()].concat())
    }

    /// Keeps `fetch` rows of each partition by `keys`, after the first `skip` ones in `order`.
    fn rank(
        self,
        keys: Vec<Expr>,
        order: Vec<Sort>,
        skip: usize,
        fetch: Option<usize>,
        node: &LogicalPlan,
    ) -> Result<Self> {
        let (rows, numbers) = self.with_windows(&[row_number().partition_by(keys).order_by(order).build()?], node)?;
        let upper = fetch.map(|fetch| numbers[0].clone().lt_eq(lit(skip.saturating_add(fetch) as u64)));
        let lower = (skip > 0).then(|| numbers[0].clone().gt(lit(skip as u64)));
        let rows = project(filtered(rows, upper.into_iter().chain(lower))?, all_columns(&self.rows))?;
        Ok(Results { rows, ..self })
    }

    /// Adds the domain's columns to the GROUP BY of `aggregate`.
    fn grouped_aggregate(self, aggregate: &Aggregate, node: &LogicalPlan) -> Result<LogicalPlan> {
        let keys = self.bind_renamed(&aggregate.group_expr, node)?;
        let input = project(self.rows.clone(), [all_columns(&self.rows), keys].concat())?;
        let keys = all_columns(&input).split_off(self.width);
        let calls = self.bind_renamed(&aggregate.aggr_expr, node)?;
        let rows = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), keys, calls)?);
        let own = all_columns(&rows).split_off(self.domain.width());
        project(rows, [named_as(node, own), self.of_domain()].concat())
    }

    /// Groups a scalar aggregate by the domain's key. A left join from the domain restores its row for empty input (the count bug).
    fn scalar_aggregate(self, aggregate: &Aggregate, node: &LogicalPlan) -> Result<LogicalPlan> {
        let key = self.key();
        let calls = self.bind_renamed(&aggregate.aggr_expr, node)?;
        let totals = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(self.rows), vec![key.clone()], calls)?);
        let mut results = all_columns(&totals).split_off(1);
        for (result, call) in results.iter_mut().zip(&aggregate.aggr_expr) {
            let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else { continue };
            let of_no_rows = call.func.default_value(&result.get_type(totals.schema())?)?;
            if !of_no_rows.is_null() {
                *result = when(result.clone().is_not_null(), result.clone()).otherwise(lit(of_no_rows))?;
            }
        }
        let domain = self.domain.copy()?;
        let of_domain = all_columns(&domain);
        let rows = LogicalPlanBuilder::from(domain).join_on(totals, JoinType::Left, [of_domain[0].clone().eq(key)])?;
        project(rows.build()?, [named_as(node, results), of_domain].concat())
    }
}

/// Applies `limit` to the results of `plan`. Projections may lie between it and its ORDER BY.
fn first_rows<'a>(limit: &Limit, plan: &LogicalPlan, domain: &'a Domain<'a>) -> Result<Results<'a>> {
    let (SkipType::Literal(skip), FetchType::Literal(fetch)) = (limit.get_skip_type()?, limit.get_fetch_type()?) else {
        return Err(unsupported("and has a LIMIT or OFFSET that is not a number"));
    };
    match plan {
        LogicalPlan::Projection(projection) => {
            let rows = first_rows(limit, &projection.input, domain)?.select(&projection.expr, plan)?;
            Ok(Results { rows, width: projection.expr.len(), domain })
        }
        LogicalPlan::Sort(sort) => {
            push_down(&sort.input, domain)?.rank(Vec::new(), sort.expr.clone(), skip, fetch, plan)
        }
        _ => push_down(plan, domain)?.rank(Vec::new(), Vec::new(), skip, fetch, plan),
    }
}

/// The left side gets the domain. So does the right side if it reads outer columns, or if its unmatched rows are emitted.
fn join_sides(join: &Join, node: &LogicalPlan, domain: &Domain) -> Result<LogicalPlan> {
    let left = push_down(&join.left, domain)?;
    let mut on = join.on.clone();
    let mut of_domain = left.of_domain();
    let preserves_right = matches!(join.join_type, JoinType::Right | JoinType::Full);
    let right = if is_lateral(join)? {
        rebind_input(node, 1, &left.bindings()?)?
    } else if preserves_right || !outer_columns(&join.right)?.is_empty() {
        let right = push_down(&join.right, domain)?;
        on.push((left.key(), right.key()));
        if preserves_right {
            let either = |(of_left, of_right)| when(right.key().is_null(), of_left).otherwise(of_right);
            let values = of_domain.into_iter().zip(right.of_domain()).map(either).collect::<Result<Vec<_>>>()?;
            of_domain = domain.names.of_domain(values);
        }
        right.rows
    } else {
        LogicalPlan::clone(&join.right)
    };
    let filter = left.bind(join.filter.as_slice(), node)?.pop();
    let [left, right] = [left.rows, right].map(Arc::new);
    let rows = Join::try_new(left, right, on, filter, join.join_type, JoinConstraint::On, join.null_equality, false)?;
    project(LogicalPlan::Join(rows), [all_columns(node), of_domain].concat())
}

/// The UNION ALL of `parts`, which have the columns of `node` and those of `domain`.
fn unite(parts: impl Iterator<Item = Result<LogicalPlan>>, node: &LogicalPlan, domain: &Domain) -> Result<LogicalPlan> {
    let rows = union_of(parts.map(|part| part.and_then(|part| numbered(part.clone(), all_columns(&part), "__u"))))?;
    let mut own = all_columns(&rows);
    let of_domain = domain.names.of_domain(own.split_off(node.schema().fields().len()));
    project(rows, [named_as(node, own), of_domain].concat())
}

fn all_columns(plan: &LogicalPlan) -> Vec<Expr> {
    columns_of(plan).map(Expr::Column).collect()
}

/// `values` under the names of the columns of `plan`.
pub(super) fn named_as(plan: &LogicalPlan, values: impl IntoIterator<Item = Expr>) -> Vec<Expr> {
    let named = |(value, column): (Expr, Column)| match value.unalias() {
        Expr::Column(same) if same == column => Expr::Column(same),
        value => value.alias_qualified(column.relation, column.name),
    };
    values.into_iter().zip(columns_of(plan)).map(named).collect()
}
