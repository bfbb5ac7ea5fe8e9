//! Processing time as event time, where a query uses it so: `TUMBLE(TABLE t, DESCRIPTOR(read_at), …)` with a column `read_at` that is
//! `PROCTIME()`. The same holds in `OVER`, in joins of intervals, in `MATCH_RECOGNIZE` and in keyed functions.
//!
//! A source has one watermark, and such a query needs one that follows the clock. So its scans are replaced by scans of the table under
//! another name, for which the planner adds a source whose event time is the clock's column.

use super::clock;
use crate::names::from::keyed::KeyedCall;
use crate::names::from::match_rows::MatchRows;
use crate::names::from::windows::WindowAssign;
use crate::names::nodes::with_parts;
use crate::names::tables::{TableDef, TableRead, ViewRead, name_by_clock};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result, TableReference};
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, Projection, Union};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{Between, BinaryExpr, Expr, Operator};
use highwater_plan::expr::tree::rewrite_plan;
use std::sync::Arc;

/// Window functions whose results are the same by any event time: they need no watermark.
const NUMBERING: [&str; 3] = ["row_number", "rank", "dense_rank"];

/// `table` with processing time as its event time, and with the clock as its last column.
pub(crate) fn by_clock(table: &TableDef) -> TableDef {
    let table = clock::with_clock_column(table);
    let time = table.columns.iter().position(clock::is_clock_column).expect("the last column is the clock");
    let watermark = Expr::Column(Column::from_name(table.schema.field(time).name()));
    TableDef { time: Some((time, watermark)), by_clock: true, ..table }
}

/// Rewrites `plan` so that operators by processing time read their tables by processing time.
pub(crate) fn scan_tables_by_clock(plan: LogicalPlan) -> Result<LogicalPlan> {
    let read = rewrite_plan(plan, |node| {
        let all_times = times_of(&node);
        if all_times.is_empty() {
            return Ok(Transformed::no(node));
        }
        let mut inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        let mut changed = false;
        for times in all_times {
            let mut by_clock = inputs.clone();
            let all = times.iter().map(|time| read_by_clock(&mut by_clock, time)).collect::<Result<Vec<bool>>>()?;
            if all.iter().all(|found| *found) {
                inputs = by_clock;
                changed = true;
            }
        }
        match changed {
            true => with_parts(&node, node.expressions(), inputs).map(Transformed::yes),
            false => Ok(Transformed::no(node)),
        }
    });
    read.map(|read| read.data)
}

/// True if column `column` of `plan` is `PROCTIME()`.
pub(crate) fn is_clock(plan: &LogicalPlan, column: usize) -> bool {
    rows_by_clock(plan, column).is_ok_and(|rows| rows.is_some())
}

/// The time attributes that `node` uses. Each list has those that are compared with each other.
fn times_of(node: &LogicalPlan) -> Vec<Vec<Column>> {
    match node {
        LogicalPlan::Extension(extension) => {
            let node = extension.node.as_any();
            let of_windows = node.downcast_ref::<WindowAssign>().map(|assign| assign.time.clone());
            let of_patterns = || {
                let rows = node.downcast_ref::<MatchRows>()?;
                Some(Column::from(rows.input.schema().qualified_field(rows.spec.time)))
            };
            let of_function = || {
                let call = node.downcast_ref::<KeyedCall>()?;
                Some(Column::from(call.input.schema().qualified_field(call.keys)))
            };
            of_windows.or_else(of_patterns).or_else(of_function).into_iter().map(|time| vec![time]).collect()
        }
        LogicalPlan::Window(window) => window.window_expr.iter().filter_map(order_of).map(|time| vec![time]).collect(),
        LogicalPlan::Join(join) => join.filter.iter().flat_map(compared).collect(),
        // the conditions of a join in WHERE
        LogicalPlan::Filter(filter) if matches!(filter.input.as_ref(), LogicalPlan::Join(_)) => {
            compared(&filter.predicate)
        }
        _ => Vec::new(),
    }
}

/// The first column in the ORDER BY of a window function, if its results depend on event time.
fn order_of(expr: &Expr) -> Option<Column> {
    match expr.clone().unalias() {
        Expr::WindowFunction(call) if !NUMBERING.contains(&call.fun.name()) => {
            match call.params.order_by.first()?.expr.clone().unalias_nested().data {
                Expr::Column(column) => Some(column),
                _ => None,
            }
        }
        _ => None,
    }
}

/// The columns of each comparison in `condition` that has several.
fn compared(condition: &Expr) -> Vec<Vec<Column>> {
    let compares = |part: &&Expr| match part {
        Expr::Between(Between { negated, .. }) => !negated,
        Expr::BinaryExpr(BinaryExpr { op, .. }) => {
            matches!(op, Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq)
        }
        _ => false,
    };
    let columns = |part: &Expr| part.column_refs().into_iter().cloned().collect::<Vec<_>>();
    split_conjunction(condition).into_iter().filter(compares).map(columns).filter(|columns| columns.len() > 1).collect()
}

/// Rewrites the input that has column `time` to read its table by processing time. False if the column is not `PROCTIME()`.
fn read_by_clock(inputs: &mut [LogicalPlan], time: &Column) -> Result<bool> {
    for input in inputs {
        let Some(place) = input.schema().maybe_index_of_column(time) else { continue };
        let Some(rows) = rows_by_clock(input, place)? else { return Ok(false) };
        *input = rows;
        return Ok(true);
    }
    Ok(false)
}

/// Rewrites `plan` to read the table by processing time whose `PROCTIME()` is column `column`. None if the column is something else.
fn rows_by_clock(plan: &LogicalPlan, column: usize) -> Result<Option<LogicalPlan>> {
    match plan {
        LogicalPlan::TableScan(scan) if scan.projection.is_none() => {
            if let Some(view) = scan.source.downcast_ref::<ViewRead>() {
                // planned for this reader alone, as others may use the event time of its tables
                let Some(rows) = rows_by_clock(&view.0.plan, column)? else { return Ok(None) };
                return LogicalPlanBuilder::from(rows).alias(scan.table_name.clone())?.build().map(Some);
            }
            let Some(TableRead(table)) = scan.source.downcast_ref::<TableRead>() else { return Ok(None) };
            if !clock::is_clock_column(&table.columns[column]) || table.all_event_time {
                return Ok(None);
            }
            if table.by_clock {
                return Ok(Some(plan.clone()));
            }
            let name = TableReference::bare(name_by_clock(&table.name));
            let columns = table.schema.fields().iter();
            let columns: Vec<Expr> =
                columns.map(|field| Expr::Column(Column::new(Some(name.clone()), field.name()))).collect();
            let rows = LogicalPlanBuilder::scan(name, Arc::new(TableRead(Arc::new(by_clock(table)))), None)?;
            rows.project(columns)?.alias(scan.table_name.clone())?.build().map(Some)
        }
        LogicalPlan::SubqueryAlias(alias) => match rows_by_clock(&alias.input, column)? {
            Some(rows) => LogicalPlanBuilder::from(rows).alias(alias.alias.clone())?.build().map(Some),
            None => Ok(None),
        },
        LogicalPlan::Projection(projection) => {
            let mut values = projection.expr.clone();
            // a watermark covers only the time of one side of a join
            if let Some(left) = clock::left_time(&values[column]) {
                let (table, name) = values[column].qualified_name();
                values[column] = left.clone().alias_qualified(table, name);
            }
            let Expr::Column(from) = values[column].clone().unalias_nested().data else { return Ok(None) };
            let Some(from) = projection.input.schema().maybe_index_of_column(&from) else { return Ok(None) };
            let Some(rows) = rows_by_clock(&projection.input, from)? else { return Ok(None) };
            Projection::try_new(values, Arc::new(rows)).map(LogicalPlan::Projection).map(Some)
        }
        LogicalPlan::Union(union) => {
            let inputs = union.inputs.iter().map(|input| Ok(rows_by_clock(input, column)?.map(Arc::new)));
            let inputs: Option<Vec<Arc<LogicalPlan>>> = inputs.collect::<Result<_>>()?;
            Ok(inputs.map(|inputs| LogicalPlan::Union(Union { inputs, schema: Arc::clone(&union.schema) })))
        }
        LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Extension(_) => {
            let name = Column::from(plan.schema().qualified_field(column));
            let mut inputs: Vec<LogicalPlan> = plan.inputs().into_iter().cloned().collect();
            match read_by_clock(&mut inputs, &name)? {
                true => with_parts(plan, plan.expressions(), inputs).map(Some),
                false => Ok(None),
            }
        }
        _ => Ok(None),
    }
}
