//! PostgreSQL's dialect in the logical plan: operators, casts and calls get the values that they have there.
//!
//! An expression whose value is right keeps its type, so `sum` of BIGINT stays a BIGINT. Its type in PostgreSQL still decides how it is
//! divided and rounded. The pass therefore derives a [`NumberType`] for each expression and column, from the leaves of the plan up.

mod aggregates;
mod calls;
mod casts;
mod number_types;
mod operators;
mod types;

use super::subquery_exprs::subquery_mut;
use crate::names::values::by_type::map_columns;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, Union};
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, cast};
use highwater_pgtext::Zone;
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use number_types::NumberType;
use std::collections::HashSet;
use std::sync::Arc;
use types::{Context, common_type};

/// Rewrites `plan`, which comes from DataFusion's planner.
pub(super) fn rewrite_values(plan: LogicalPlan, zone: Zone) -> Result<LogicalPlan> {
    let divided = aggregates::divided_columns(&plan)?;
    Ok(Pass { zone, scopes: Vec::new(), divided }.rewrite_node(plan)?.data)
}

/// Makes the casts of times in `plan` use the session's zone. Its types must be coerced, so that implicit casts are among them.
pub(super) fn localize_casts(plan: LogicalPlan, zone: Zone) -> Result<LogicalPlan> {
    Ok(rewrite_plan(plan, |node| map_roots(node, &mut |expr, schema| localize_value(expr, schema, zone)))?.data)
}

/// As [`localize_casts`], for an expression over `schema`.
pub(super) fn localize_value(expr: Expr, schema: &DFSchema, zone: Zone) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| Ok(casts::localize(part, Context { schema, zone })))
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
    types: Vec<NumberType>,
    /// The [aggregates] that its readers must convert.
    widened: Vec<Column>,
}

/// The innermost of `scopes` that has `column`, and its index there.
fn find<'a>(scopes: &'a [Scope], column: &Column) -> Option<(&'a Scope, usize)> {
    scopes.iter().rev().find_map(|scope| Some((scope, scope.schema.maybe_index_of_column(column)?)))
}

struct Pass {
    zone: Zone,
    /// The inputs of the nodes around the present one, and then its own.
    scopes: Vec<Scope>,
    /// See [`aggregates::divided_columns`].
    divided: HashSet<Column>,
}

impl Pass {
    /// Rewrites `node` with its inputs, and pushes its scope.
    fn rewrite_node(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let outer = self.scopes.len();
        let node = node.map_children(|input| self.rewrite_node(input))?;
        let mut computed = Vec::new();
        let given: Vec<Column> = self.scopes[outer..].iter().flat_map(|input| input.widened.clone()).collect();
        let keeps_columns = matches!(node.data, LogicalPlan::Filter(_) | LogicalPlan::Window(_) | LogicalPlan::Sort(_));
        let mut widened = if keeps_columns { given.clone() } else { Vec::new() };
        let mut node = node.transform_data(|node| {
            map_roots(node, &mut |expr, schema| {
                let context = Context { schema, zone: self.zone };
                let (relation, name) = expr.qualified_name();
                let column = Column::new(relation, name);
                let converted = aggregates::convert_columns(expr, &given, context)?;
                let (mut expr, number_type) = self.rewrite_expr(converted.data, context, outer, &given)?;
                expr.transformed |= converted.transformed;
                if aggregates::widen(&mut expr.data, number_type, self.divided.contains(&column), context) {
                    expr.transformed = true;
                    widened.push(column.clone());
                }
                computed.push((column, number_type));
                Ok(expr)
            })
        })?;
        node = match node.data {
            LogicalPlan::Union(union) => Transformed::yes(unify_inputs(union)?),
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
    ) -> Result<(Transformed<Expr>, NumberType)> {
        if aggregates::wide_sum(&expr, widened).is_some() {
            return Ok((Transformed::no(expr), NumberType::Numeric));
        }
        let kept_type = calls::type_to_keep(&expr, context);
        let mut operands = Vec::new();
        let mut expr = expr.map_children(|operand| {
            let (operand, number_type) = self.rewrite_expr(operand, context, outer, widened)?;
            operands.push(number_type);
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
        expr.transformed |= operators::coerce_operands(&mut expr.data, context);
        let number_type = NumberType::of_expr(&expr.data, &context.type_of(&expr.data), &operands);
        let replacement = match &expr.data {
            Expr::Cast(written) => casts::rewrite(written, operands[0], context),
            other if let Some((left, op, right)) = operators::as_binary(other) => {
                operators::rewrite(left, op, right, number_type, context)
            }
            Expr::ScalarFunction(call) => calls::rewrite(call, number_type, context),
            _ => None,
        };
        if let Some(replacement) = replacement {
            expr = Transformed::yes(replacement);
        }
        if let Some(kept) = kept_type {
            expr.transformed |= context.convert(&mut expr.data, &kept);
        }
        Ok((expr, number_type))
    }
}

/// The types of the columns of `node`, given those of its `inputs` and of the expressions that it has `computed`.
fn column_types(node: &LogicalPlan, inputs: &[Scope], computed: &[(Column, NumberType)]) -> Vec<NumberType> {
    let width = node.schema().fields().len();
    let of_column = |index: usize| {
        let mut by_position = inputs.iter().filter(|input| input.types.len() == width).map(|input| input.types[index]);
        let derived = match node {
            LogicalPlan::TableScan(_) => None,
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
                find(inputs, &column).map(|(scope, index)| scope.types[index]).or(own)
            }
        };
        derived.unwrap_or_else(|| NumberType::of(node.schema().field(index).data_type()))
    };
    (0..width).map(of_column).collect()
}

/// Casts numbers and times to their common types. Until types are coerced, a UNION would report those of its first input.
fn unify_inputs(union: Union) -> Result<LogicalPlan> {
    let types_at = |index: usize| {
        union
            .inputs
            .iter()
            .filter_map(|input| Some(input.schema().fields().get(index)?.data_type().clone()))
            .collect::<Vec<_>>()
    };
    let common: Vec<_> = (0..union.schema.fields().len()).map(|index| common_type(&types_at(index))).collect();
    let inputs = union.inputs.iter().map(|input| {
        map_columns(input, |index, column| Some(cast(column.clone(), common.get(index)?.clone()?))).map(Arc::new)
    });
    Ok(LogicalPlan::Union(Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)?))
}
