//! Expressions that are rewritten by the types of their arguments: `typeof`, and casts of opaque types to texts.

use super::simplifier::map_expressions;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result};
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder};
use datafusion_expr::{Cast, Expr, ExprSchemable};
use highwater_functions as functions;
use highwater_functions::cast::type_of;
use highwater_functions::opaque::Opaque;
use highwater_plan::expr::tree::Tree;

/// Rewrites all such expressions in `plan`.
pub(crate) fn rewrite_by_type(plan: LogicalPlan) -> Result<LogicalPlan> {
    map_expressions(plan, rewrite_value_by_type)
}

/// Rewrites an expression over `schema`.
pub(crate) fn rewrite_value_by_type(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        let rewritten = match &part {
            Expr::Cast(Cast { expr, field }) if field.data_type().is_string() => {
                expr.get_type(schema).ok().and_then(|given| opaque_as_text(expr, &given))
            }
            other => type_of::evaluated(other, schema)?,
        };
        Ok(rewritten.map_or(Transformed::no(part), Transformed::yes))
    })
}

/// The text of `value`, if its type `given` has a BITMAP or a VARIANT in it.
pub(crate) fn opaque_as_text(value: &Expr, given: &DataType) -> Option<Expr> {
    Opaque::within(given)?;
    Some(functions::hidden("text_of_value")?.call(vec![value.clone()]))
}

/// `plan` with texts in place of its opaque columns.
pub(crate) fn printable(plan: LogicalPlan) -> Result<LogicalPlan> {
    map_columns(&plan, |index, column| opaque_as_text(column, plan.schema().field(index).data_type()))
}

/// Replaces the columns of `plan` for which `change`, given index and column, returns a value. They keep their names.
pub(crate) fn map_columns(plan: &LogicalPlan, change: impl Fn(usize, &Expr) -> Option<Expr>) -> Result<LogicalPlan> {
    let value = |(index, column): (usize, Column)| match change(index, &Expr::Column(column.clone())) {
        Some(value) => value.alias_qualified(column.relation, column.name),
        None => Expr::Column(column),
    };
    let values: Vec<Expr> = plan.schema().columns().into_iter().enumerate().map(value).collect();
    match values.iter().all(|value| matches!(value, Expr::Column(_))) {
        true => Ok(plan.clone()),
        false => LogicalPlanBuilder::from(plan.clone()).project(values)?.build(),
    }
}
