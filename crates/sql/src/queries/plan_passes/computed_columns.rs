//! Computes the columns of CREATE TABLE that can fail behind the filter that reads the table, rather than in its source for all rows.

use crate::names::catalog::Catalog;
use crate::names::tables::{ColumnDef, TableDef, TableRead};
use crate::names::values::fallible::can_fail;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result};
use datafusion_expr::Expr;
use datafusion_expr::expr_rewriter::normalize_col;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, TableScan};
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;

/// Puts a projection with such columns over each scan that a filter reads. The optimiser then has to push the filter through it.
pub(super) fn lift_computed_columns(plan: LogicalPlan, catalog: &Catalog) -> Result<Transformed<LogicalPlan>> {
    plan.transform_down(|node| match node {
        LogicalPlan::Filter(_) => lift_below(node, catalog),
        other => Ok(Transformed::no(other)),
    })
}

fn lift_below(node: LogicalPlan, catalog: &Catalog) -> Result<Transformed<LogicalPlan>> {
    node.map_children(|input| match &input {
        LogicalPlan::Projection(_) => lift_below(input, catalog),
        LogicalPlan::TableScan(scan) => Ok(lift(scan, catalog)?.map_or(Transformed::no(input), Transformed::yes)),
        _ => Ok(Transformed::no(input)),
    })
}

/// The rows of `scan` from a scan without the columns that can fail. None if it reads no such column.
fn lift(scan: &TableScan, catalog: &Catalog) -> Result<Option<LogicalPlan>> {
    let Some(TableRead(table)) = scan.source.downcast_ref::<TableRead>() else { return Ok(None) };
    // with 'on_error', a row whose column fails is a bad record; the newest rows of keys are stored with their computed columns
    if !catalog.failing_tables.contains(&table.name) || !table.primary_key.is_empty() {
        return Ok(None);
    }
    let physical = DFSchema::try_from(Arc::clone(&table.physical))?;
    let columns = scan.projected_schema.columns();
    let values: Vec<Option<&Expr>> = columns.iter().map(|column| movable_value(table, column, &physical)).collect();
    if values.iter().all(Option::is_none) {
        return Ok(None);
    }
    let rows = LogicalPlanBuilder::scan(scan.table_name.clone(), Arc::clone(&scan.source), None)?.build()?;
    let exprs = columns.into_iter().zip(values).map(|(column, value)| match value {
        Some(value) => Ok(normalize_col(value.clone(), &rows)?.alias_qualified(column.relation, column.name)),
        None => Ok(Expr::Column(column)),
    });
    let exprs = exprs.collect::<Result<Vec<_>>>()?;
    LogicalPlanBuilder::from(rows).project(exprs)?.build().map(Some)
}

/// The expression of `column`, if it can fail and neither the watermark nor anything but the `physical` columns is involved.
fn movable_value<'a>(table: &'a TableDef, column: &Column, physical: &DFSchema) -> Option<&'a Expr> {
    let index = table.schema.index_of(&column.name).ok()?;
    let ColumnDef::Computed(value) = &table.columns[index] else { return None };
    let in_watermark = table.time.as_ref().is_some_and(|(time, watermark)| {
        *time == index || watermark.column_refs().iter().any(|read| read.name == column.name)
    });
    let is_plain = !value.is_volatile() && value.column_refs().iter().all(|read| physical.has_column(read));
    (!in_watermark && is_plain && can_fail(value, physical)).then_some(value)
}
