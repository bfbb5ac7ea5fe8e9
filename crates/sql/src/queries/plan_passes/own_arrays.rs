//! Finds the places in a plan where a [row query](RowQueries) takes the place of a lambda, a subquery or a LATERAL join.

use super::optimizer::coerce_types;
use super::postgres;
use super::subquery_exprs::{subquery_mut, subquery_of};
use crate::names::catalog::Catalog;
use crate::names::nodes::{LIST, columns_of, is_lateral, project, unnest};
use crate::names::values::postgres::expressions::localize_value;
use crate::names::values::postgres::types::Context;
use crate::names::values::row_queries::{RowQueries, reads_own_arrays};
use crate::names::values::value_passes::{coerce_value, finish_value, simplify_value};
use crate::queries::filtered;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, JoinType, Result};
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::{Expr, ident, lit};
use datafusion_functions::core::expr_fn::get_field;
use highwater_functions::volatile::has_part;
use highwater_plan::Old;
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;

/// Compiles the row queries in `plan`, whose types are not yet coerced.
pub(super) fn compile_row_queries(plan: LogicalPlan, catalog: &Catalog) -> Result<LogicalPlan> {
    let queries = RowQueries {
        coerce: &|value, schema| coerce_value(value, schema, catalog),
        finish: &|value, schema| match catalog.session_zone() {
            None => finish_value(value, schema, catalog),
            zone => simplify_value(localize_value(value, Context::new(schema, zone))?.data, schema, catalog),
        },
        failures_are_null: catalog.failures_are_null,
        takes_subqueries: !catalog.rules.has(Old::JoinedRowQueries),
    };
    Ok(Pass { queries, catalog }.rewrite(plan)?.data)
}

struct Pass<'a> {
    queries: RowQueries<'a>,
    catalog: &'a Catalog,
}

impl Pass<'_> {
    fn rewrite(&self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::Join(join) = &node
            && let Some(unnested) = self.unnest_lateral(join)?
        {
            return Ok(Transformed::yes(unnested));
        }
        node.map_children(|input| self.rewrite(input))?.transform_data(|node| self.rewrite_expressions(node))
    }

    fn rewrite_expressions(&self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let expressions = node.expressions();
        let has = |is_wanted: &dyn Fn(&Expr) -> bool| expressions.iter().any(|expr| has_part(expr, is_wanted));
        let has_row_query = has(&|part| {
            matches!(part, Expr::HigherOrderFunction(_))
                || self.queries.takes_subqueries
                    && subquery_of(part).is_some_and(|query| reads_own_arrays(&query.subquery))
        });
        if !has_row_query && !has(&|part| subquery_of(part).is_some()) {
            return Ok(Transformed::no(node));
        }
        let columns = if has_row_query { self.final_columns(&node.inputs())? } else { DFSchema::empty() };
        let in_other_subquery = |mut part: Expr| {
            let Some(query) = subquery_mut(&mut part) else { return Ok(Transformed::no(part)) };
            let rows = self.rewrite(LogicalPlan::clone(&query.subquery))?;
            query.subquery = Arc::new(rows.data);
            Ok(Transformed::new_transformed(part, rows.transformed))
        };
        postgres::map_roots(node, &mut |expr, _| {
            self.queries.compile_in(expr, &columns)?.transform_data(|expr| expr.transform_up(&in_other_subquery))
        })
    }

    /// The columns of `inputs`, with the types that coercion will give them.
    fn final_columns(&self, inputs: &[&LogicalPlan]) -> Result<DFSchema> {
        let mut columns = DFSchema::empty();
        for input in inputs {
            columns.merge(coerce_types(LogicalPlan::clone(input), self.catalog.options())?.schema());
        }
        Ok(columns)
    }

    /// If the right side of `join` reads only arrays of the left row: the left side, unnested by an array of the right side's rows.
    fn unnest_lateral(&self, join: &Join) -> Result<Option<LogicalPlan>> {
        let condition = join.filter.clone().filter(|condition| *condition != lit(true));
        let is_outer = join.join_type == JoinType::Left && condition.is_none();
        let is_plain = (is_outer || join.join_type == JoinType::Inner) && join.on.is_empty();
        if !(self.queries.takes_subqueries && is_plain && is_lateral(&join.right) && reads_own_arrays(&join.right)) {
            return Ok(None);
        }
        let left = self.rewrite(LogicalPlan::clone(&join.left))?.data;
        let array = self.queries.array_of_rows(&join.right, &self.final_columns(&[&left])?)?;
        if array.contains_outer() {
            return Ok(None);
        }
        let field = |(index, column): (usize, Column)| {
            get_field(ident(LIST), format!("c{index}")).alias_qualified(column.relation, column.name)
        };
        let columns = columns_of(&left).map(Expr::Column).chain(columns_of(&join.right).enumerate().map(field));
        let rows = project(unnest(left, array, is_outer)?, columns.collect())?;
        Ok(Some(self.rewrite_expressions(filtered(rows, condition)?)?.data))
    }
}
