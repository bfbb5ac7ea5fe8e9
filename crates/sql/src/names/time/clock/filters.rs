//! Finds the conditions that depend on `now()` and are evaluated only when a row arrives. A materialized view must have none.

use super::temporal::has_temporal_filter;
use super::{Origin, PROCTIME, is_clock, value_of};
use crate::names::nodes::columns_of;
use crate::text::tokens::SYSTEM_TIME;
use crate::text::walk::has_expr;
use arrow::datatypes::DataType;
use datafusion_common::Column;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::expr::{InSubquery, SetComparison};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::utils::{split_binary, split_conjunction};
use datafusion_expr::{Expr, ExprSchemable, Operator};
use highwater_functions::volatile::has_part;
use sqlparser::ast::{self, Visit};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// True if `tree` calls `now()`, `current_date` or the like. `PROCTIME()` does not count: it always means the time of arrival.
pub(crate) fn calls_now(tree: &impl Visit) -> bool {
    has_expr(tree, &|expr| {
        matches!(expr, ast::Expr::Function(call)
            if value_of(call, PROCTIME).is_some() && !call.name.to_string().eq_ignore_ascii_case(PROCTIME))
    })
}

/// The parts of a query that depend on the value of `now()` at a row's arrival.
#[derive(Default)]
pub(crate) struct OnArrival {
    /// The positions of such result columns.
    pub columns: BTreeSet<usize>,
    /// The clauses with such conditions, as a message names them.
    pub clauses: BTreeSet<&'static str>,
}

impl OnArrival {
    /// Analyses `plan`, which must still have its calls of the clock. `views` has the `columns` of the views that it scans.
    pub fn of(plan: &LogicalPlan, views: &BTreeMap<String, BTreeSet<usize>>) -> Self {
        let (mut clauses, mut values, mut positions) = (BTreeSet::new(), Values::default(), BTreeSet::new());
        for input in plan.inputs() {
            let found = Self::of(input, views);
            let columns = columns_of(input).enumerate().filter(|(n, _)| found.columns.contains(n));
            values.columns.extend(columns.map(|(_, column)| column));
            positions.extend(found.columns);
            clauses.extend(found.clauses);
        }
        let _ = plan.apply_subqueries(|node| {
            if let LogicalPlan::Subquery(query) = node {
                let found = Self::of(&query.subquery, views);
                values.subqueries.extend((!found.columns.is_empty()).then(|| Arc::clone(&query.subquery)));
                clauses.extend(found.clauses);
            }
            Ok(TreeNodeRecursion::Continue)
        });
        clauses.extend(values.clause_of(plan));
        let columns = match plan {
            LogicalPlan::TableScan(scan) => views.get(scan.table_name.table()).cloned().unwrap_or_default(),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => positions,
            _ => values.results_of(plan),
        };
        OnArrival { columns, clauses }
    }
}

/// The input columns and the subqueries of one node that are computed from `now()`.
#[derive(Default)]
struct Values {
    columns: Vec<Column>,
    subqueries: Vec<Arc<LogicalPlan>>,
}

impl Values {
    fn depends_on_now(&self, expr: &Expr) -> bool {
        has_part(expr, |part| match part {
            Expr::Column(column) => self.columns.contains(column),
            Expr::ScalarSubquery(subquery)
            | Expr::InSubquery(InSubquery { subquery, .. })
            | Expr::SetComparison(SetComparison { subquery, .. }) => self.subqueries.contains(&subquery.subquery),
            _ => is_clock(part, Origin::LatestSource),
        })
    }

    /// The positions of the columns of `node` that depend on `now()`.
    fn results_of(&self, node: &LogicalPlan) -> BTreeSet<usize> {
        let computed = node.expressions().into_iter().filter(|expr| match expr {
            // the order of arrival does not change as time passes
            Expr::WindowFunction(call) => call.params.args.iter().any(|argument| self.depends_on_now(argument)),
            _ => self.depends_on_now(expr),
        });
        let mut found: Vec<Column> =
            computed.map(|expr| expr.qualified_name()).map(|(table, name)| Column::new(table, name)).collect();
        if !matches!(node, LogicalPlan::Projection(_)) {
            found.extend(self.columns.iter().cloned());
        }
        columns_of(node).enumerate().filter(|(_, column)| found.contains(column)).map(|(n, _)| n).collect()
    }

    /// The name of the clause that `node` stands for, if it has a condition on `now()` other than a temporal filter.
    fn clause_of(&self, node: &LogicalPlan) -> Option<&'static str> {
        let input = *node.inputs().first()?;
        let is_condition = |part: &Expr| match part {
            Expr::Case(case) if let Some(operand) = &case.expr => {
                self.depends_on_now(operand) || case.when_then_expr.iter().any(|(when, _)| self.depends_on_now(when))
            }
            // selecting the result of a condition does not evaluate it
            Expr::Column(_) | Expr::Alias(_) if matches!(node, LogicalPlan::Projection(_)) => false,
            _ => self.depends_on_now(part) && matches!(part.get_type(input.schema()), Ok(DataType::Boolean)),
        };
        let has_condition = |exprs: &[Expr]| {
            exprs.iter().any(|expr| expr.any_column_refs() && self.depends_on_now(expr) && has_part(expr, is_condition))
        };
        match node {
            LogicalPlan::Filter(filter) if self.filters_on_arrival(&filter.predicate) => Some(match input {
                LogicalPlan::Aggregate(_) => "HAVING",
                LogicalPlan::Window(_) => "QUALIFY",
                _ => "WHERE",
            }),
            LogicalPlan::Join(join) if join.filter.iter().any(|on| self.filters_on_arrival(on)) => Some("ON"),
            LogicalPlan::Aggregate(groups) if has_condition(&groups.aggr_expr) => {
                Some("an aggregate's FILTER or argument")
            }
            LogicalPlan::Aggregate(groups) if has_condition(&groups.group_expr) => Some("GROUP BY"),
            LogicalPlan::Window(window) if has_condition(&window.window_expr) => Some("a window function"),
            LogicalPlan::Projection(select) if has_condition(&select.expr) => Some("the select list"),
            _ => None,
        }
    }

    fn filters_on_arrival(&self, condition: &Expr) -> bool {
        let mut parts = split_conjunction(condition).into_iter().flat_map(|part| split_binary(part, Operator::Or));
        // FOR SYSTEM_TIME AS OF is still a call in the join's condition
        let is_as_of = |part: &Expr| matches!(part, Expr::ScalarFunction(call) if call.name() == SYSTEM_TIME);
        parts.any(|part| self.depends_on_now(part) && !has_temporal_filter(part) && !is_as_of(part))
    }
}
