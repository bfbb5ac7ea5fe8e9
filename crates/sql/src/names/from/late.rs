//! `LATE INTO`: the columns of a table of late rows.
//!
//! They are filled by name: with the columns of the window function's input, and with facts about the lateness. Views in such a query are
//! planned for it alone, so that the clause applies to the windows in them.

use super::windows::{LateColumn, LateInto, WINDOW_COLUMNS, WindowAssign};
use crate::names::tables::ViewRead;
use crate::text::types::assignable;
use arrow::datatypes::DataType;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_expr::logical_plan::{Extension, LogicalPlan, LogicalPlanBuilder};
use highwater_connector as connector;
use highwater_core::batch::event_time_type;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::tree::Tree;
use highwater_plan::type_name;
use std::sync::Arc;

/// `plan` with its views inlined, except non-deterministic ones without windows.
pub(crate) fn with_own_views(plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
    let own = plan.transform_down(|part| match &part {
        LogicalPlan::TableScan(scan) => match scan.source.downcast_ref::<ViewRead>() {
            Some(view) if view.0.keeps_values && !has_windows(&with_own_views(view.0.plan.clone())?) => {
                Ok(Transformed::no(part))
            }
            Some(view) => {
                let plan = LogicalPlanBuilder::from(view.0.plan.clone()).alias(scan.table_name.clone())?;
                Ok(Transformed::yes(plan.build()?))
            }
            None => Ok(Transformed::no(part)),
        },
        _ => Ok(Transformed::no(part)),
    });
    own.map(|own| own.data)
}

/// True if `plan` has windows, so that rows can come too late.
pub(crate) fn has_windows(plan: &LogicalPlan) -> bool {
    let mut found = false;
    let result = plan.apply(|part| {
        found |= WindowAssign::of(part).is_some();
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    result.is_ok() && found
}

/// `plan` with its windows set to write their late rows to `table`.
pub(crate) fn with_late_rows(plan: LogicalPlan, table: &connector::Table) -> Result<LogicalPlan> {
    let mut wrong = None;
    let changed = plan.transform_up(|part| {
        let Some(assign) = WindowAssign::of(&part) else { return Ok(Transformed::no(part)) };
        match late_into(assign, table) {
            Ok(late) => {
                let mut assign = assign.clone();
                assign.late = Some(late);
                Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(assign) })))
            }
            Err(error) => {
                wrong.get_or_insert(error);
                Ok(Transformed::no(part))
            }
        }
    });
    let changed = changed.map_err(highwater_plan::expr::from_datafusion)?;
    wrong.map_or(Ok(changed.data), Err)
}

fn late_into(assign: &WindowAssign, table: &connector::Table) -> Result<LateInto> {
    let mut columns = Vec::new();
    for field in table.schema.fields() {
        let name = field.name().as_str();
        let row = assign.input.schema().iter().find(|(_, row)| row.name() == name && !WINDOW_COLUMNS.contains(&name));
        let (column, given) = match (row, name) {
            (Some((qualifier, row)), _) => {
                (LateColumn::Row(Column::new(qualifier.cloned(), name)), row.data_type().clone())
            }
            (None, "reason") => (LateColumn::Reason, DataType::Utf8),
            (None, "place") => (LateColumn::Place, DataType::Utf8),
            (None, "watermark") => (LateColumn::Watermark, event_time_type()),
            (None, "window_start") => (LateColumn::WindowStart, event_time_type()),
            (None, "window_end") => (LateColumn::WindowEnd, event_time_type()),
            _ => (LateColumn::Nothing, DataType::Null),
        };
        if !assignable(&given, field.data_type()) {
            let (have, want) = (type_name(&given), type_name(field.data_type()));
            return Err(Error::invalid(format!(
                "column '{name}' of '{}' is {want}, but that of late rows is {have}",
                table.name
            ))
            .help(format!("declare it as {have}")));
        }
        if !field.is_nullable() && matches!(column, LateColumn::Nothing | LateColumn::Place) {
            let error = format!("column '{name}' of '{}' is NOT NULL, but it may be NULL in late rows", table.name);
            return Err(Error::invalid(error).help(
                "a table of late rows takes the columns of the window's input, and reason, watermark, window_start, window_end, place",
            ));
        }
        columns.push(column);
    }
    Ok(LateInto { table: table.name.clone(), schema: Arc::clone(&table.schema), columns })
}
