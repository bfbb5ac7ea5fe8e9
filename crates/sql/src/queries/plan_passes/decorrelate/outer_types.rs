//! Gives outer references the types that their columns will have.
//!
//! DataFusion copies a column's type into the reference before types are coerced. A CASE or a UNION then still has the type of its first
//! part, and the subquery would cast the column to that.

use super::domain::outer_reference;
use super::outer_columns::{is_lateral, outer_columns, rebind_plan, rebind_subquery};
use super::refusals;
use crate::queries::plan_passes::optimizer::coerce_types;
use crate::queries::plan_passes::subquery_exprs::{has_subquery, subquery_mut};
use datafusion_common::config::ConfigOptions;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result};
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::{Expr, ExprSchemable};
use highwater_plan::expr::tree::{Tree, rewrite_expressions};
use std::sync::Arc;

/// Retypes the references in `plan`, from the outermost query inwards.
pub(crate) fn retype_outer_references(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    let retype = |plan: LogicalPlan| retype_outer_references(plan, options);
    if let LogicalPlan::Join(join) = &plan
        && is_lateral(join)?
    {
        let left = retype(LogicalPlan::clone(&join.left))?;
        let right = rebind_plan(&join.right, &coerced_columns(&[&left], &join.right, options)?)?;
        return Ok(LogicalPlan::Join(Join { left: Arc::new(left), right: Arc::new(retype(right)?), ..join.clone() }));
    }
    let plan = plan.map_children(|input| retype(input).map(Transformed::yes))?.data;
    if !plan.expressions().iter().any(has_subquery) {
        return Ok(plan);
    }
    let in_subquery = |mut part: Expr| {
        let Some(query) = subquery_mut(&mut part) else { return Ok(Transformed::no(part)) };
        *query = rebind_subquery(query, &coerced_columns(&plan.inputs(), &query.subquery, options)?)?;
        query.subquery = Arc::new(retype(LogicalPlan::clone(&query.subquery))?);
        Ok(Transformed::yes(part))
    };
    Ok(rewrite_expressions(plan.clone(), |expr| expr.transform_up(&in_subquery))?.data)
}

/// References to the columns of `inputs` that `query` reads, with their types after coercion.
fn coerced_columns(
    inputs: &[&LogicalPlan],
    query: &LogicalPlan,
    options: &ConfigOptions,
) -> Result<Vec<(Column, Expr)>> {
    let columns = outer_columns(query)?;
    let mut bindings = Vec::new();
    for input in inputs {
        let own: Vec<&Column> = columns.iter().filter(|column| input.schema().has_column(column)).collect();
        // an error is reported when the whole plan is coerced
        let Some(Ok(coerced)) = (!own.is_empty()).then(|| coerce_types((*input).clone(), options)) else { continue };
        for column in own.into_iter().filter(|column| coerced.schema().has_column(column)) {
            let value = Expr::Column(column.clone());
            if value.get_type(coerced.schema())? != value.get_type(input.schema())? && is_in_values(column, query)? {
                return Err(refusals::mixed_type_in_values(column));
            }
            bindings.push((column.clone(), outer_reference(&coerced, column)?));
        }
    }
    Ok(bindings)
}

/// True if a VALUES in `query` reads the outer `column`. DataFusion has cast its rows already, and those casts look like written ones.
fn is_in_values(column: &Column, query: &LogicalPlan) -> Result<bool> {
    let end = query.apply_with_subqueries(|node| {
        let is_found = matches!(node, LogicalPlan::Values(_)) && outer_columns(node)?.contains(column);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    Ok(end? == TreeNodeRecursion::Stop)
}
