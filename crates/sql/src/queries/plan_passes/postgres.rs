//! The default dialect in the logical plan: operators, casts and calls get the values that they have there.
//!
//! An expression whose value is right keeps its type, so `sum` of BIGINT stays a BIGINT. Its type in PostgreSQL still decides how it is
//! divided and rounded. The pass therefore derives a [`PostgresType`] for each expression and column, from the leaves of the plan up.

mod aggregates;

use super::subquery_exprs::subquery_mut;
use crate::names::catalog::Catalog;
use crate::names::from::windows::WindowAssign;
use crate::names::tables::{ColumnDef, TableRead};
use crate::names::values::by_type::map_columns;
use crate::names::values::postgres::calls;
use crate::names::values::postgres::derived_types::PostgresType;
use crate::names::values::postgres::expressions::{localize_value, rewrite_operation};
use crate::names::values::postgres::types::{Context, common_type};
use arrow::datatypes::{DataType, FieldRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, Union};
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, cast};
use highwater_functions::postgres::numeric::narrow_type;
use highwater_pgtext::Zone;
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use std::collections::HashSet;
use std::sync::Arc;

/// Rewrites `plan`, which comes from DataFusion's planner.
pub(crate) fn rewrite_values(plan: LogicalPlan, catalog: &Catalog) -> Result<LogicalPlan> {
    let session_zone = catalog.session_zone();
    // In a pipeline, a wider sum would be another state.
    let divided = if session_zone.is_some() { aggregates::divided_columns(&plan)? } else { HashSet::new() };
    Ok(Pass { catalog: Some(catalog), session_zone, divided, ..Pass::default() }.rewrite_node(plan)?.data)
}

/// As [`rewrite_values`] for a part of a query, whose reader needs its final types while it is bound. Rewriting it again changes no value.
pub(crate) fn rewrite_part(plan: LogicalPlan) -> Result<LogicalPlan> {
    Ok(Pass::default().rewrite_node(plan)?.data)
}

/// The types that the columns of `plan`, which is rewritten already, have in PostgreSQL.
pub(crate) fn derive_types(plan: &LogicalPlan, catalog: &Catalog) -> Result<Vec<PostgresType>> {
    let mut pass = Pass { catalog: Some(catalog), ..Pass::default() };
    pass.rewrite_node(plan.clone())?;
    Ok(pass.scopes.pop().map(|scope| scope.types).unwrap_or_default())
}

/// Makes the casts of times in `plan` use the session's zone. It must run after type coercion, which makes implicit casts explicit.
pub(super) fn localize_casts(plan: LogicalPlan, zone: Option<Zone>) -> Result<LogicalPlan> {
    let localize = |node| map_roots(node, &mut |expr, schema| localize_value(expr, Context::new(schema, zone)));
    Ok(rewrite_plan(plan, localize)?.data)
}

type Change<'a> = &'a mut dyn FnMut(Expr, &DFSchema) -> Result<Transformed<Expr>>;

/// Applies `change` to the expressions of `node`, and to each key in those that [have some](has_keys). They keep their names.
pub(super) fn map_roots(node: LogicalPlan, change: Change) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&node);
    let schema = merge_schema(&node.inputs());
    let mut root = |expr: Expr| -> Result<Transformed<Expr>> {
        let name = names.save(&expr);
        let changed = change(expr, &schema)?;
        Ok(if changed.transformed { changed.update_data(|expr| name.restore(expr)) } else { changed })
    };
    rewrite_expressions(node, |expr| if has_keys(&expr) { expr.map_children(&mut root) } else { root(expr) })
}

/// True for a grouping set, and for a call of `grouping`, whose arguments must stay equal to its keys.
fn has_keys(expr: &Expr) -> bool {
    matches!(expr, Expr::GroupingSet(_))
        || matches!(expr, Expr::AggregateFunction(call) if call.func.name() == "grouping")
}

/// The columns of a node that is rewritten.
struct Scope {
    schema: DFSchemaRef,
    types: Vec<PostgresType>,
    /// The [aggregates] that its readers must convert.
    widened: Vec<Column>,
}

/// The innermost of `scopes` that has `column`, and its index there.
fn find<'a>(scopes: &'a [Scope], column: &Column) -> Option<(&'a Scope, usize)> {
    scopes.iter().rev().find_map(|scope| Some((scope, scope.schema.maybe_index_of_column(column)?)))
}

#[derive(Default)]
struct Pass<'a> {
    catalog: Option<&'a Catalog>,
    session_zone: Option<Zone>,
    /// The inputs of the nodes around the present one, and then its own.
    scopes: Vec<Scope>,
    /// See [`aggregates::divided_columns`].
    divided: HashSet<Column>,
}

impl Pass<'_> {
    /// The types of the columns of `node`, if it is a table, or a view that has been rewritten when it was declared.
    fn types_of_relation(&self, node: &LogicalPlan) -> Option<Vec<PostgresType>> {
        let name = match node {
            LogicalPlan::SubqueryAlias(alias) if self.catalog?.is_plan_of_view(alias.alias.table(), &alias.input) => {
                alias.alias.table()
            }
            LogicalPlan::TableScan(scan) => scan.table_name.table(),
            _ => return None,
        };
        let table =
            if let LogicalPlan::TableScan(scan) = node { scan.source.downcast_ref::<TableRead>() } else { None };
        let known = self.catalog.and_then(|catalog| catalog.postgres_types.get(name));
        let of_column = |(index, field): (usize, &FieldRef)| match table.and_then(|table| table.0.columns.get(index)) {
            Some(ColumnDef::Computed(value)) => PostgresType::of_computed(value, field.data_type()),
            _ => known.and_then(|known| known.get(index)).copied().unwrap_or(PostgresType::of(field.data_type())),
        };
        Some(node.schema().fields().iter().enumerate().map(of_column).collect())
    }

    /// Rewrites `node` with its inputs, and pushes its scope.
    fn rewrite_node(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if let Some(types) = self.types_of_relation(&node) {
            self.scopes.push(Scope { schema: Arc::clone(node.schema()), types, widened: Vec::new() });
            return Ok(Transformed::no(node));
        }
        let outer = self.scopes.len();
        let node = node.map_children(|input| self.rewrite_node(input))?;
        let mut computed = Vec::new();
        let given: Vec<Column> = self.scopes[outer..].iter().flat_map(|input| input.widened.clone()).collect();
        let keeps_columns = matches!(node.data, LogicalPlan::Filter(_) | LogicalPlan::Window(_) | LogicalPlan::Sort(_));
        let mut widened = if keeps_columns { given.clone() } else { Vec::new() };
        let mut node = node.transform_data(|node| {
            map_roots(node, &mut |expr, schema| {
                let context = Context::new(schema, self.session_zone);
                let (relation, name) = expr.qualified_name();
                let column = Column::new(relation, name);
                let converted = aggregates::convert_columns(expr, &given, context)?;
                let (mut expr, derived_type) = self.rewrite_expr(converted.data, context, outer, &given)?;
                expr.transformed |= converted.transformed;
                if aggregates::widen(&mut expr.data, derived_type, self.divided.contains(&column), context) {
                    expr.transformed = true;
                    widened.push(column.clone());
                }
                if !matches!(expr.data, Expr::AggregateFunction(_) | Expr::WindowFunction(_) | Expr::Column(_)) {
                    expr.transformed |= context.narrow(&mut expr.data);
                }
                computed.push((column, derived_type));
                Ok(expr)
            })
        })?;
        node = match node.data {
            LogicalPlan::Union(union) => unify_inputs(union, node.transformed, self.session_zone.is_some())?,
            LogicalPlan::Values(rows) if node.transformed => {
                let rows = rows.values.into_iter().map(|row| row.into_iter().map(Expr::unalias).collect());
                Transformed::yes(LogicalPlanBuilder::values(rows.collect())?.build()?)
            }
            other if node.transformed => Transformed::yes(other.recompute_schema()?),
            other => Transformed::no(other),
        };
        let types = column_types(&node.data, &self.scopes.split_off(outer), &computed);
        self.scopes.push(Scope { schema: Arc::clone(node.data.schema()), types, widened });
        Ok(node)
    }

    /// Rewrites `expr` from its leaves up. The first `outer` scopes are those of the queries around it, and `widened` is that of its inputs.
    fn rewrite_expr(
        &mut self,
        expr: Expr,
        context: Context,
        outer: usize,
        widened: &[Column],
    ) -> Result<(Transformed<Expr>, PostgresType)> {
        if aggregates::wide_sum(&expr, widened).is_some() {
            return Ok((Transformed::no(expr), PostgresType::Numeric));
        }
        let kept_type = calls::type_to_keep(&expr, context);
        let mut operands = Vec::new();
        let mut expr = expr.map_children(|operand| {
            let (operand, derived_type) = self.rewrite_expr(operand, context, outer, widened)?;
            operands.push(derived_type);
            Ok(operand)
        })?;
        expr = expr.transform_data(|expr| aggregates::keep_sums_wide(expr, widened))?;
        if let Some(query) = subquery_mut(&mut expr.data) {
            let plan = self.rewrite_node(LogicalPlan::clone(&query.subquery))?;
            query.subquery = Arc::new(plan.data);
            expr.transformed |= plan.transformed;
            operands.extend(self.scopes.pop().and_then(|scope| scope.types.first().copied()));
        }
        match &mut expr.data {
            Expr::Column(column) => {
                operands.extend(find(&self.scopes[outer..], column).map(|(scope, index)| scope.types[index]))
            }
            Expr::OuterReferenceColumn(field, column) => {
                if let Some((scope, index)) = find(&self.scopes[..outer], column) {
                    operands.push(scope.types[index]);
                    if field.data_type() != scope.schema.field(index).data_type() {
                        *field = Arc::clone(&scope.schema.fields()[index]);
                        expr.transformed = true;
                    }
                }
            }
            _ => {}
        }
        rewrite_operation(expr, &operands, kept_type, context)
    }
}

/// The types of the columns of `node`, given those of its `inputs` and of the expressions that it has `computed`.
fn column_types(node: &LogicalPlan, inputs: &[Scope], computed: &[(Column, PostgresType)]) -> Vec<PostgresType> {
    let width = node.schema().fields().len();
    let windowed_time = match node {
        LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref::<WindowAssign>().map(|it| &it.time),
        _ => None,
    };
    let of_column = |index: usize| {
        let mut by_position = inputs.iter().filter(|input| input.types.len() == width).map(|input| input.types[index]);
        let derived = match node {
            LogicalPlan::Union(_) => by_position.max(),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::RecursiveQuery(_) | LogicalPlan::Unnest(_) => {
                by_position.next()
            }
            LogicalPlan::Values(_) | LogicalPlan::Projection(_) => {
                computed.iter().skip(index).step_by(width).map(|(_, found)| *found).max()
            }
            _ => {
                let column = Column::from(node.schema().qualified_field(index));
                let own = computed.iter().find(|(name, _)| *name == column).map(|(_, found)| *found);
                let is_time = matches!(node.schema().field(index).data_type(), DataType::Timestamp(_, None));
                let read = [Some(&column), windowed_time.filter(|_| is_time && column.name.starts_with("window_"))];
                let read = read.into_iter().flatten().find_map(|column| find(inputs, column));
                read.map(|(scope, index)| scope.types[index]).or(own)
            }
        };
        derived.unwrap_or_else(|| PostgresType::of(node.schema().field(index).data_type()))
    };
    (0..width).map(of_column).collect()
}

/// Casts numbers and times to their common types. Until types are coerced, a UNION would report those of its first input.
fn unify_inputs(union: Union, has_new_inputs: bool, keeps_wide: bool) -> Result<Transformed<LogicalPlan>> {
    let types_at = |index: usize| {
        union
            .inputs
            .iter()
            .filter_map(|input| Some(input.schema().fields().get(index)?.data_type().clone()))
            .collect::<Vec<_>>()
    };
    let narrowed = |common: DataType| narrow_type(&common).filter(|_| !keeps_wide).unwrap_or(common);
    let common =
        Vec::from_iter((0..union.schema.fields().len()).map(|index| common_type(&types_at(index)).map(narrowed)));
    if !has_new_inputs && common.iter().all(Option::is_none) {
        return Ok(Transformed::no(LogicalPlan::Union(union)));
    }
    let inputs = union.inputs.iter().map(|input| {
        let wanted =
            |index: usize| common.get(index)?.clone().filter(|it| it != input.schema().field(index).data_type());
        map_columns(input, |index, column| Some(cast(column.clone(), wanted(index)?))).map(Arc::new)
    });
    Ok(Transformed::yes(LogicalPlan::Union(Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)?)))
}
