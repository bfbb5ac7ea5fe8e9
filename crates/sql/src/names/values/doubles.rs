//! Casts a DECIMAL to DOUBLE where it is combined with a DOUBLE, as in Flink and PostgreSQL: `temperature > 36.6`,
//! `coalesce(temperature, 0.0)`. DataFusion would cast both to DECIMAL(30, 15), which cannot hold large numbers and NaN.

use super::flink_casts;
use super::simplifier::map_expressions;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::expr::{Between, Case, InList};
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, Union};
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, lit};
use highwater_functions::json::constructors::is_constructor;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Adds these casts to `plan`, which comes from DataFusion's planner.
pub(crate) fn cast_decimals_to_double(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = map_expressions(plan, cast_decimals_in_value)?;
    let coerced = rewrite_plan(plan, |node| match node {
        LogicalPlan::Union(union) => coerce_union(union),
        other => Ok(Transformed::no(other)),
    });
    coerced.map(|coerced| coerced.data)
}

/// Adds these casts to an expression over `schema`.
pub(crate) fn cast_decimals_in_value(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        Ok(match part {
            // its decimal argument only stands for the type of the result
            cast if flink_casts::operand(&cast).is_some() => Transformed::no(cast),
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.supports_propagation() => {
                let [left, right] = one_kind([*left, *right], schema);
                Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right))))
            }
            Expr::Between(Between { expr, negated, low, high }) => {
                let [expr, low, high] = one_kind([*expr, *low, *high], schema).map(Box::new);
                Transformed::yes(Expr::Between(Between { expr, negated, low, high }))
            }
            Expr::InList(InList { expr, mut list, negated }) => {
                list.push(*expr);
                let mut list = all_of_one_kind(list, schema);
                let expr = Box::new(list.pop().expect("it was pushed just now"));
                Transformed::yes(Expr::InList(InList { expr, list, negated }))
            }
            Expr::Case(case) => Transformed::yes(Expr::Case(branches(case, schema))),
            Expr::ScalarFunction(mut call) if call.args.len() > 1 && !is_constructor(&call.func) => {
                call.args = all_of_one_kind(call.args, schema);
                Transformed::yes(Expr::ScalarFunction(call))
            }
            other => Transformed::no(other),
        })
    })
}

fn is_floating(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(element) => element.data_type().is_floating(),
        other => other.is_floating(),
    }
}

fn one_kind<const N: usize>(exprs: [Expr; N], schema: &DFSchema) -> [Expr; N] {
    all_of_one_kind(exprs.into(), schema).try_into().expect("they are as many")
}

/// Casts the decimals among `exprs` to DOUBLE if another one is a DOUBLE.
fn all_of_one_kind(exprs: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    let is_decimal = |expr: &Expr| {
        // checked first, as most expressions are literals
        matches!(expr, Expr::Literal(value, _) if value.data_type().is_decimal())
            || !matches!(expr, Expr::Literal(..)) && expr.get_type(schema).is_ok_and(|given| given.is_decimal())
    };
    let floating = |expr: &Expr| expr.get_type(schema).is_ok_and(|given| is_floating(&given));
    let decimals: Vec<bool> = exprs.iter().map(is_decimal).collect();
    if !decimals.contains(&true) || !exprs.iter().any(floating) {
        return exprs;
    }
    let made = exprs.into_iter().zip(decimals).map(|(expr, decimal)| if decimal { double(expr) } else { expr });
    made.collect()
}

fn double(expr: Expr) -> Expr {
    match &expr {
        // parsed from the text: a division by a power of ten would round differently
        Expr::Literal(value, _) if !value.is_null() => match value.to_string().parse::<f64>() {
            Ok(number) => lit(number),
            Err(_) => Expr::Cast(Cast::new(Box::new(expr), DataType::Float64)),
        },
        _ => Expr::Cast(Cast::new(Box::new(expr), DataType::Float64)),
    }
}

/// Gives the values that a CASE compares a common type, and those that it returns.
fn branches(case: Case, schema: &DFSchema) -> Case {
    let (mut whens, mut thens): (Vec<Expr>, Vec<Expr>) =
        case.when_then_expr.into_iter().map(|(when, then)| (*when, *then)).unzip();
    let compared = case.expr.map(|expr| whens.push(*expr));
    let otherwise = case.else_expr.map(|expr| thens.push(*expr));
    if compared.is_some() {
        whens = all_of_one_kind(whens, schema);
    }
    thens = all_of_one_kind(thens, schema);
    let expr = compared.and_then(|()| whens.pop()).map(Box::new);
    let else_expr = otherwise.and_then(|()| thens.pop()).map(Box::new);
    let when_then_expr = whens.into_iter().map(Box::new).zip(thens.into_iter().map(Box::new)).collect();
    Case { expr, when_then_expr, else_expr }
}

/// Casts the DECIMAL columns of a UNION to DOUBLE where another input has a DOUBLE.
fn coerce_union(union: Union) -> Result<Transformed<LogicalPlan>> {
    let kind = |input: &Arc<LogicalPlan>, column: usize| input.schema().field(column).data_type().clone();
    let width = union.schema.fields().len();
    let mixed = |column: &usize| {
        union.inputs.iter().any(|input| kind(input, *column).is_floating())
            && union.inputs.iter().any(|input| kind(input, *column).is_decimal())
    };
    if union.inputs.iter().any(|input| input.schema().fields().len() != width) {
        return Ok(Transformed::no(LogicalPlan::Union(union)));
    }
    let mixed: Vec<usize> = (0..width).filter(mixed).collect();
    if mixed.is_empty() {
        return Ok(Transformed::no(LogicalPlan::Union(union)));
    }
    let inputs = union.inputs.into_iter().map(|input| {
        let columns = input.schema().columns().into_iter().enumerate().map(|(place, column)| {
            let decimal = mixed.contains(&place) && kind(&input, place).is_decimal();
            let name = column.name.clone();
            if decimal { double(Expr::Column(column)).alias(name) } else { Expr::Column(column) }
        });
        let columns: Vec<Expr> = columns.collect();
        LogicalPlanBuilder::from(Arc::unwrap_or_clone(input)).project(columns)?.build().map(Arc::new)
    });
    let inputs = inputs.collect::<Result<_>>()?;
    Ok(Transformed::yes(LogicalPlan::Union(Union::try_new_with_loose_types(inputs)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use datafusion_common::ScalarValue;
    use datafusion_expr::binary::comparison_coercion;

    #[test]
    fn datafusion_still_compares_doubles_as_decimals() {
        let common = comparison_coercion(&DataType::Float64, &DataType::Decimal128(3, 1));
        assert!(common.is_some_and(|common| common.is_decimal()), "they are compared as DOUBLE now: `doubles` can go");
    }

    #[test]
    fn literals_are_parsed_from_their_text() {
        let number = ScalarValue::Decimal128(Some(12_345_678_901_234_567), 17, 17);
        assert_eq!(double(lit(number)), lit(0.12345678901234567_f64));
    }
}
