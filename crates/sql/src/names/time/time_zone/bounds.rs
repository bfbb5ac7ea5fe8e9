//! Bounds of windows that are in UTC, while queries see them as local times: `window_time` of windows over instants, and the start and the
//! end of sessions.
//!
//! Operators compare such a bound with the watermark. So it stays in UTC while it is passed on as a column, and is converted where an
//! expression reads it or the query ends. The start and the end of [local](WindowAssign::local) windows need no conversion.

use super::is_instant;
use crate::names::errors::to_datafusion;
use crate::names::from::changelog::ChangelogCall;
use crate::names::from::custom::CustomCall;
use crate::names::from::keyed::KeyedCall;
use crate::names::from::match_rows::MatchRows;
use crate::names::from::windows::{WindowAssign, WindowKind};
use crate::names::legacy::align_to_zone;
use crate::names::tables::ViewRead;
use crate::names::values::by_type::map_columns;
use arrow::array::timezone::Tz;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Column, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Extension, LogicalPlan, Union};
use highwater_core::error::Error;
use highwater_functions::temporal::zones::to_local;
use std::sync::Arc;

/// The bounds in UTC that the expressions of `node` can read.
pub(super) fn of_inputs(node: &LogicalPlan) -> Vec<Column> {
    let of = |input: &LogicalPlan| -> Vec<Column> {
        let columns = input.schema().columns().into_iter().enumerate();
        columns.filter(|(index, _)| is_bound(input, *index)).map(|(_, column)| column).collect()
    };
    node.inputs().into_iter().flat_map(of).collect()
}

/// The bounds in UTC that correlated subqueries in `plan` can read.
pub(super) fn visible_to_subqueries(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let mut bounds = Vec::new();
    plan.apply_with_subqueries(|node| {
        bounds.extend(of_inputs(node));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(bounds)
}

/// `plan` with local times in place of its bounds in UTC.
pub(super) fn as_local_times(plan: &LogicalPlan, zone: Tz) -> Result<LogicalPlan> {
    map_columns(plan, |index, column| is_bound(plan, index).then(|| to_local(column.clone(), zone)))
}

/// Aligns the windows of `node`, or converts the bounds that it mixes with local times.
pub(super) fn localize_node(node: LogicalPlan, zone: Tz) -> Result<LogicalPlan> {
    match &node {
        LogicalPlan::Union(Union { inputs, schema }) => {
            let convert = |input: &Arc<LogicalPlan>| {
                let is_mixed = |index| is_bound(input, index) && !is_bound(&node, index);
                map_columns(input, |index, column| is_mixed(index).then(|| to_local(column.clone(), zone)))
                    .map(Arc::new)
            };
            Ok(LogicalPlan::Union(Union {
                inputs: inputs.iter().map(convert).collect::<Result<_>>()?,
                schema: Arc::clone(schema),
            }))
        }
        _ if let Some(assign) = WindowAssign::of(&node).filter(|assign| !assign.local && is_over_instants(assign))
            && let WindowKind::Fixed(windows) = assign.windows =>
        {
            let mut assign = assign.clone();
            assign.windows = WindowKind::Fixed(align_to_zone(windows, zone)?);
            Ok(LogicalPlan::Extension(Extension { node: Arc::new(assign) }))
        }
        // the expressions of these nodes cannot be rewritten
        LogicalPlan::Extension(Extension { node: inner })
            if (inner.as_any().is::<MatchRows>()
                || inner.as_any().is::<ChangelogCall>()
                || inner.as_any().is::<CustomCall>()
                || inner.as_any().is::<KeyedCall>())
                && !of_inputs(&node).is_empty() =>
        {
            let reason = format!(
                "MATCH_RECOGNIZE and operators cannot read window_time or the bounds of sessions in time zone {zone}"
            );
            let help = "use local time for the windows: declare local_ts AS CAST(ts AS TIMESTAMP(3)) and the WATERMARK \
                        FOR it, with an hour more of delay if clocks are set back there";
            Err(to_datafusion(Error::invalid(reason).help(help)))
        }
        _ => Ok(node),
    }
}

/// True if the time of `assign` is an instant, or a bound of windows over one.
pub(super) fn is_over_instants(assign: &WindowAssign) -> bool {
    let schema = assign.input.schema();
    schema.maybe_index_of_column(&assign.time).is_some_and(|time| {
        is_instant(schema.field(time).data_type()) || is_window_column(&assign.input, time, |_, _| true)
    })
}

/// True if column `index` of `plan` is a bound in UTC.
fn is_bound(plan: &LogicalPlan, index: usize) -> bool {
    is_window_column(plan, index, |assign, name| !assign.local || name == "window_time")
}

/// True if column `index` of `plan` was added by windows over instants, and `test` holds for them and its name.
fn is_window_column(plan: &LogicalPlan, index: usize, test: fn(&WindowAssign, &str) -> bool) -> bool {
    let in_input = |column: &Column| {
        let has = |input: &LogicalPlan| {
            input.schema().maybe_index_of_column(column).is_some_and(|at| is_window_column(input, at, test))
        };
        plan.inputs().into_iter().any(has)
    };
    match plan {
        LogicalPlan::TableScan(scan) => {
            let index = scan.projection.as_ref().map_or(index, |columns| columns[index]);
            scan.source.downcast_ref::<ViewRead>().is_some_and(|view| is_window_column(&view.0.plan, index, test))
        }
        LogicalPlan::Projection(projection) => {
            matches!(projection.expr[index].clone().unalias_nested().data, Expr::Column(column) if in_input(&column))
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
            plan.inputs().into_iter().all(|input| is_window_column(input, index, test))
        }
        _ if let Some(assign) = WindowAssign::of(plan).filter(|assign| index >= assign.kept.len()) => {
            is_over_instants(assign) && test(assign, plan.schema().field(index).name())
        }
        _ => in_input(&Column::from(plan.schema().qualified_field(index))),
    }
}
