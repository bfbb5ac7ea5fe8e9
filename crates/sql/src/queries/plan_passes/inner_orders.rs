//! Follows the ORDER BY of a subquery, a CTE or a view.
//!
//! Steps keep no order of rows. So each node whose result depends on that order, and that has none of its own, gets the keys of the inner one.

use crate::names::nodes::{columns_of, project};
use crate::names::tables::ViewRead;
use datafusion_common::Result;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::Expr;
use datafusion_expr::expr::Sort;
use datafusion_expr::logical_plan::{self, Aggregate, Distinct, DistinctOn, LogicalPlan, SubqueryAlias, Window};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// The aggregates and window functions whose results depend on the order of rows, also without an ORDER BY.
const ORDERED: &str = "array_agg first_value lag last_value lead nth_value ntile row_number string_agg";

/// Rewrites these nodes of `plan`. If it `sorts_results`, these have the inner order, too.
pub(super) fn follow_inner_orders(plan: LogicalPlan, sorts_results: bool) -> Result<LogicalPlan> {
    let plan =
        rewrite_plan(plan, |node| Ok(with_inner_order(&node)?.map_or(Transformed::no(node), Transformed::yes)))?.data;
    if !sorts_results || is_sorted(if let LogicalPlan::Limit(limit) = &plan { &limit.input } else { &plan }) {
        return Ok(plan);
    }
    match Ordered::of(&plan)? {
        Some(ordered) => with_columns_of(ordered.sorted(), &plan),
        None => Ok(plan),
    }
}

fn with_inner_order(node: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let has_unordered = |calls: &[Expr]| calls.iter().any(|call| missing_order(&mut call.clone()).is_some());
    let input = match node {
        LogicalPlan::Limit(limit) if !is_sorted(&limit.input) => &limit.input,
        LogicalPlan::Aggregate(aggregate) if has_unordered(&aggregate.aggr_expr) => &aggregate.input,
        LogicalPlan::Window(window) if has_unordered(&window.window_expr) => &window.input,
        LogicalPlan::Distinct(Distinct::On(distinct)) if distinct.sort_expr.is_none() => &distinct.input,
        _ => return Ok(None),
    };
    let Some(ordered) = Ordered::of(input)? else { return Ok(None) };
    let in_order = |call: &Expr| {
        let mut ordered_call = call.clone();
        missing_order(&mut ordered_call).into_iter().for_each(|order| *order = ordered.order());
        ordered_call.alias_if_changed(call.schema_name().to_string())
    };
    let rows = Arc::new(ordered.rows.clone());
    Ok(Some(match node {
        LogicalPlan::Aggregate(aggregate) => {
            let calls = aggregate.aggr_expr.iter().map(in_order).collect::<Result<_>>()?;
            let (keys, schema) = (aggregate.group_expr.clone(), Arc::clone(&aggregate.schema));
            LogicalPlan::Aggregate(Aggregate::try_new_with_schema(rows, keys, calls, schema)?)
        }
        LogicalPlan::Window(window) => {
            let calls = window.window_expr.iter().map(in_order).collect::<Result<_>>()?;
            with_columns_of(LogicalPlan::Window(Window::try_new(calls, rows)?), node)?
        }
        LogicalPlan::Distinct(Distinct::On(DistinctOn { on_expr, select_expr, .. })) => {
            let order = on_expr.iter().map(|key| key.clone().sort(true, false)).chain(ordered.order()).collect();
            LogicalPlan::Distinct(Distinct::On(DistinctOn::try_new(
                on_expr.clone(),
                select_expr.clone(),
                Some(order),
                rows,
            )?))
        }
        limit => with_columns_of(limit.with_new_exprs(limit.expressions(), vec![ordered.sorted()])?, node)?,
    }))
}

/// The empty ORDER BY of `call`, if its result depends on one.
fn missing_order(call: &mut Expr) -> Option<&mut Vec<Sort>> {
    let is_ordered = |name: &str| ORDERED.split(' ').any(|known| known == name);
    let order = match call {
        Expr::Alias(alias) => return missing_order(&mut alias.expr),
        Expr::AggregateFunction(call) if is_ordered(call.func.name()) && !call.params.distinct => {
            &mut call.params.order_by
        }
        Expr::WindowFunction(call) if is_ordered(call.fun.name()) => &mut call.params.order_by,
        _ => return None,
    };
    order.is_empty().then_some(order)
}

fn is_sorted(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => is_sorted(&projection.input),
        LogicalPlan::Sort(_) => true,
        _ => false,
    }
}

fn with_columns_of(rows: LogicalPlan, original: &LogicalPlan) -> Result<LogicalPlan> {
    project(rows, columns_of(original).map(Expr::Column).collect())
}

/// Sorted rows, with the keys of their order as their last columns.
struct Ordered {
    rows: LogicalPlan,
    /// The ORDER BY as it is written.
    written: Vec<Sort>,
}

impl Ordered {
    /// The rows of `plan`, if they come from an ORDER BY through nodes that keep their order.
    fn of(plan: &LogicalPlan) -> Result<Option<Ordered>> {
        let input = match plan {
            LogicalPlan::Sort(sort) => {
                let keys = sort.expr.iter().enumerate().map(|(n, key)| key.expr.clone().alias(format!("sort key {n}")));
                let rows = project(plan.clone(), columns_of(plan).map(Expr::Column).chain(keys).collect())?;
                return Ok(Some(Ordered { rows, written: sort.expr.clone() }));
            }
            LogicalPlan::TableScan(scan) if let Some(view) = scan.source.downcast_ref::<ViewRead>() => &view.0.plan,
            LogicalPlan::Filter(_)
            | LogicalPlan::Limit(_)
            | LogicalPlan::Projection(_)
            | LogicalPlan::SubqueryAlias(_) => plan.inputs()[0],
            _ => return Ok(None),
        };
        let Some(inner) = Ordered::of(input)? else { return Ok(None) };
        let keys = inner.order().into_iter().map(|key| key.expr);
        let aliased = |rows, alias| SubqueryAlias::try_new(Arc::new(rows), alias).map(LogicalPlan::SubqueryAlias);
        let rows = match plan {
            LogicalPlan::Projection(projection) => {
                project(inner.rows, projection.expr.iter().cloned().chain(keys).collect())?
            }
            LogicalPlan::SubqueryAlias(alias) => aliased(inner.rows, alias.alias.clone())?,
            LogicalPlan::TableScan(scan) => aliased(inner.rows, scan.table_name.clone())?,
            other => other.with_new_exprs(other.expressions(), vec![inner.rows])?,
        };
        Ok(Some(Ordered { rows, written: inner.written }))
    }

    /// The order, over the columns of the rows.
    fn order(&self) -> Vec<Sort> {
        let keys = columns_of(&self.rows).skip(self.rows.schema().fields().len() - self.written.len());
        keys.zip(&self.written).map(|(key, written)| written.with_expr(Expr::Column(key))).collect()
    }

    fn sorted(&self) -> LogicalPlan {
        LogicalPlan::Sort(logical_plan::Sort { expr: self.order(), input: Arc::new(self.rows.clone()), fetch: None })
    }
}

/// Removes each ORDER BY from `plan` that is neither that of a whole query nor that of a LIMIT.
pub(super) fn drop_unused_orders(plan: LogicalPlan) -> Result<LogicalPlan> {
    Ok(drop_orders(plan, true)?.data)
}

fn drop_orders(node: LogicalPlan, is_used: bool) -> Result<Transformed<LogicalPlan>> {
    let uses_order = match node {
        LogicalPlan::Sort(sort) if !is_used && sort.fetch.is_none() => {
            return drop_orders(Arc::unwrap_or_clone(sort.input), false).map(|input| Transformed::yes(input.data));
        }
        LogicalPlan::Limit(_) => true,
        LogicalPlan::Projection(_) => is_used,
        _ => false,
    };
    node.map_children(|input| drop_orders(input, uses_order))
}
