//! Gives calls over inferred columns the meaning that they have with the columns' [other types](InferredTypes).

use super::postgres::map_roots;
use crate::names::values::other_types::{InferredTypes, OtherTypes, Row, local_conversion, with_texts};
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Result, plan_err};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::{Cast, Expr, LogicalPlan, TryCast, Union, lit};
use highwater_core::batch::variant::{has_variant, is_variant};
use highwater_format::declared::parts;
use highwater_functions::json::casts::convert_variants;
use highwater_plan::expr::ScalarFunction as UserFunction;
use highwater_plan::expr::row_query::RowQuery;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Rewrites these calls in `plan`, which comes from DataFusion's planner.
pub(super) fn rewrite_calls(plan: LogicalPlan, types: &InferredTypes) -> Result<LogicalPlan> {
    let converts_times = |node: &LogicalPlan| has_call(node, |call| local_conversion(call).is_some());
    let plan = rewrite_with(plan, &types.kept, converts_times, keep_local_times)?;
    let plan = rewrite_with(plan, &types.kept, reads_variants, pass_untyped_as_text)?;
    rewrite_with(plan, &types.served, |node| has_call(node, reads_json), parse_served_texts)
}

fn has_call(node: &LogicalPlan, is_wanted: fn(&Expr) -> bool) -> bool {
    node.expressions().iter().any(|value| value.exists(|part| Ok(is_wanted(part))).unwrap_or(false))
}

fn reads_variants(node: &LogicalPlan) -> bool {
    node.inputs().iter().flat_map(|input| input.schema().fields()).any(|field| has_variant(field.data_type()))
}

/// Applies `rewrite` to the expressions of each node that `is_relevant`.
fn rewrite_with(
    plan: LogicalPlan,
    types: &OtherTypes,
    is_relevant: fn(&LogicalPlan) -> bool,
    rewrite: fn(Expr, &Row) -> Result<Transformed<Expr>>,
) -> Result<LogicalPlan> {
    if types.is_empty() {
        return Ok(plan);
    }
    let mut has_changed = false;
    let rewritten = rewrite_plan(plan, |node| {
        let node = if is_relevant(&node) {
            let row = types.of_inputs(&node);
            map_roots(node, &mut |value, _| rewrite(value, &row))?
        } else {
            Transformed::no(node)
        };

        // A rewritten call may have another type, which reaches all nodes above it.
        has_changed |= node.transformed;
        Ok(match node.data {
            node if !has_changed => Transformed::no(node),
            LogicalPlan::Union(union) => {
                Transformed::yes(LogicalPlan::Union(Union::try_new_with_loose_types(union.inputs)?))
            }
            node => Transformed::yes(node.recompute_schema()?),
        })
    });
    Ok(rewritten?.data)
}

/// Makes `t AT TIME ZONE 'UTC' AT TIME ZONE zone` the local time of an inferred instant `t`, as if `t` were a TIMESTAMP.
///
/// The first conversion is undone instead of removed, because it may be in another view.
pub(crate) fn keep_local_times(value: Expr, row: &Row) -> Result<Transformed<Expr>> {
    value.transform_up(|part| {
        let converts_twice = local_conversion(&part).is_some_and(|time| row.is_converted_to_utc(time));
        Ok(match part {
            Expr::ScalarFunction(ScalarFunction { func, mut args }) if converts_twice => {
                args[0] = func.call(vec![std::mem::take(&mut args[0]), lit("UTC")]);
                Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(&func), args)))
            }
            other => Transformed::no(other),
        })
    })
}

/// Gives an untyped field as text to each call that neither reads JSON nor returns the field. Many signatures accept any type, such as that of
/// `to_timestamp`, and the call would then fail for its first row.
pub(crate) fn pass_untyped_as_text(value: Expr, row: &Row) -> Result<Transformed<Expr>> {
    let as_text = |operand: Expr| match row.difference(&operand) {
        Some((own, other)) if has_variant(&own) => {
            let (text, converted) = convert_variants(operand, &own, &with_texts(&own, &other), false)?;
            Ok(Transformed::new_transformed(text, converted != own))
        }
        _ => Ok(Transformed::no(operand)),
    };
    value.transform_up(|part| {
        let takes_texts = match &part {
            Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => field.data_type().is_string(),
            Expr::ScalarFunction(call) => {
                let keeps_json = ["json", "variant", "get_field"].iter().any(|word| call.name().contains(word));
                // The row queries of views are compiled already.
                !keeps_json && !call.func.inner().is::<UserFunction>() && !call.func.inner().is::<RowQuery>()
            }
            Expr::AggregateFunction(_) => false,
            _ => return Ok(Transformed::no(part)),
        };
        match row.own_type(&part).filter(has_variant) {
            None if takes_texts => part.map_children(as_text),
            // Another result type would not fit the calls around this one, so the field has to be read as a STRING.
            Some(result) if compares_variants(&part, &result) && row.difference(&part).is_some() => {
                plan_err!("an untyped field cannot be the key of a MAP, or be searched for in an array")
            }
            _ => Ok(Transformed::no(part)),
        }
    })
}

/// True if `call`, which has this `result` type, needs the equality of variants.
fn compares_variants(call: &Expr, result: &DataType) -> bool {
    let searches = |name: &str| ["array_remove", "array_replace"].iter().any(|start| name.starts_with(start));
    matches!(call, Expr::ScalarFunction(call) if searches(call.name()))
        || matches!(result, DataType::Map(..)) && has_variant(parts(result)[0].data_type())
}

/// True for the operators that read a part of JSON, such as `->`, `@>` and `?`.
fn reads_json(call: &Expr) -> bool {
    let is_operator =
        |name: &str| ["json_get", "json_has_", "json_contains"].iter().any(|start| name.starts_with(start));
    matches!(call, Expr::ScalarFunction(call) if is_operator(call.name()))
}

/// Lets these operators read the objects in an untyped field of a materialized view, without failing for its plain texts.
fn parse_served_texts(value: Expr, row: &Row) -> Result<Transformed<Expr>> {
    value.transform_up(|mut part| {
        if reads_json(&part)
            && let Expr::ScalarFunction(call) = &mut part
            && let Some(document) = call.args.first_mut()
            && let Some((DataType::Utf8, other)) = row.difference(document)
            && is_variant(&other)
        {
            *document = convert_variants(std::mem::take(document), &DataType::Utf8, &other, true)?.0;
            return Ok(Transformed::yes(part));
        }
        Ok(Transformed::no(part))
    })
}
