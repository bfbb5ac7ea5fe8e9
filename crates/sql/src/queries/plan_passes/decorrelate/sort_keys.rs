//! Lets a subquery in ORDER BY read columns that the query does not select. DataFusion adds only those that the key reads itself.

use super::domain::{Names, outer_reference};
use super::outer_columns::{of_nested_subqueries, outer_columns, rebind};
use crate::queries::{columns_of, project};
use datafusion_common::Result;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{LogicalPlan, Sort};
use highwater_plan::expr::tree::rewrite_plan;
use std::sync::Arc;

/// Selects such columns below each sort in `plan`, and drops them above it.
pub(crate) fn select_columns_of_sort_keys(plan: LogicalPlan) -> Result<LogicalPlan> {
    let names = Names::default();
    let widened = rewrite_plan(plan, |node| {
        let LogicalPlan::Sort(sort) = &node else { return Ok(Transformed::no(node)) };
        let LogicalPlan::Projection(selected) = sort.input.as_ref() else { return Ok(Transformed::no(node)) };
        let mut missing = of_nested_subqueries(&node)?;
        missing.retain(|column| selected.input.schema().has_column(column));
        // a correlated query is sorted by a ranking, which sees all columns of its input
        if missing.is_empty() || !outer_columns(&sort.input)?.is_empty() {
            return Ok(Transformed::no(node));
        }
        let added = missing.iter().map(|column| Expr::Column(column.clone()).alias(names.unique("sort value")));
        let rows = project(selected.input.as_ref().clone(), selected.expr.iter().cloned().chain(added).collect())?;
        let pairs = missing.into_iter().zip(columns_of(&rows).skip(selected.expr.len()));
        let bindings = pairs.map(|(column, own)| Ok((column, outer_reference(&rows, &own)?)));
        let bindings = bindings.collect::<Result<Vec<_>>>()?;
        let keys = sort.expr.iter().map(|key| Ok(key.with_expr(rebind(key.expr.clone(), &node, &bindings)?)));
        let sorted = Sort { expr: keys.collect::<Result<_>>()?, input: Arc::new(rows), fetch: sort.fetch };
        project(LogicalPlan::Sort(sorted), columns_of(&node).map(Expr::Column).collect()).map(Transformed::yes)
    });
    Ok(widened?.data)
}
