//! Protects expressions whose meaning DataFusion's simplifier would change: they are wrapped before it runs and unwrapped after.
//!
//! - `CAST(price AS BIGINT) = 12` would become `price = 12.00`, which leaves out other prices that are cast to 12.
//! - `c IN (1, 2) AND c IN (3, 4)` would become false, and its NOT true, even where `c` is NULL. So would other pairs of lists.
//!
//! Constant arithmetic is evaluated here first, with the same checks for overflow as in rows. Constant patterns and paths are checked.
//!
//! Arrow compares intervals part by part, so `INTERVAL '48' HOUR` does not equal `INTERVAL '2' DAY`. Both sides are therefore normalised
//! first.

use super::compile::compile;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Schema};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, plan_err};
use datafusion_expr::expr::{Between, InList, ScalarFunction};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, ScalarUDF, TryCast};
use highwater_core::error::ErrorKind;
use highwater_functions::numeric::decimals::within_precision;
use highwater_functions::temporal::times;
use highwater_functions::{Rowwise, check_constants};
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use highwater_plan::type_name;
use std::sync::{Arc, LazyLock};

/// A function that returns its argument. The simplifier does not look through it, so it protects what is inside.
static KEPT: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Rowwise::identity("kept").planned());

/// Protects the expressions in `plan`, whose types must be coerced.
pub(crate) fn guard_expressions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = map_expressions(plan, guard_value)?;
    // GROUP BY and ORDER BY compare intervals, too
    let keyed = rewrite_plan(plan, |node| match &node {
        LogicalPlan::Aggregate(_) | LogicalPlan::Sort(_) => changed(node, |expr, schema| {
            let aggregates = |part: &Expr| Ok(matches!(part, Expr::AggregateFunction(_)));
            Ok(match is_interval(&expr, schema) && !expr.exists(aggregates)? {
                true => Transformed::yes(justified(expr)),
                false => Transformed::no(expr),
            })
        }),
        _ => Ok(Transformed::no(node)),
    });
    keyed.map(|keyed| keyed.data)
}

/// Removes the protection that [`guard_expressions`] has added.
pub(crate) fn unguard_expressions(plan: LogicalPlan) -> Result<LogicalPlan> {
    map_expressions(plan, |expr, _| unguard_value(expr))
}

/// Applies `change` to each expression in `plan`, together with the schema of the columns that it can read.
pub(crate) fn map_expressions(
    plan: LogicalPlan,
    change: impl Fn(Expr, &DFSchema) -> Result<Transformed<Expr>>,
) -> Result<LogicalPlan> {
    rewrite_plan(plan, |node| changed(node, &change)).map(|changed| changed.data)
}

/// Applies `change` to the expressions of one node, which keep their names.
pub(crate) fn changed(
    node: LogicalPlan,
    change: impl Fn(Expr, &DFSchema) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&node);
    let schema = match &node {
        LogicalPlan::TableScan(scan) => Arc::clone(&scan.projected_schema),
        _ => Arc::new(merge_schema(&node.inputs())),
    };
    rewrite_expressions(node, |expr| {
        let name = names.save(&expr);
        let changed = change(expr, &schema)?;
        Ok(if changed.transformed { changed.update_data(|expr| name.restore(expr)) } else { changed })
    })
}

/// Protects an expression over `schema`, whose types must be coerced.
pub(crate) fn guard_value(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        Ok(match part {
            Expr::BinaryExpr(binary)
                if is_arithmetic(binary.op) && is_constant(&binary.left) && is_constant(&binary.right) =>
            {
                computed(binary)?
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(op) => {
                match (is_interval(&left, schema), is_constant(&left), is_constant(&right)) {
                    (true, ..) => Transformed::yes(compared(*left, op, *right, justified)),
                    (_, false, true) if loses_precision(&left, schema) => {
                        Transformed::yes(compared(keep(*left), op, *right, |side| side))
                    }
                    (_, true, false) if loses_precision(&right, schema) => {
                        Transformed::yes(compared(*left, op, keep(*right), |side| side))
                    }
                    _ => Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right })),
                }
            }
            Expr::BinaryExpr(binary @ BinaryExpr { op: Operator::And | Operator::Or, .. }) => {
                guard_lists(binary, schema)?
            }
            // DataFusion cannot compare intervals in `min` and `max`
            Expr::AggregateFunction(mut call)
                if matches!(call.func.name(), "min" | "max") && is_interval(&call.params.args[0], schema) =>
            {
                call.params.args = call.params.args.into_iter().map(justified).collect();
                Transformed::yes(Expr::AggregateFunction(call))
            }
            // these functions compare their arguments
            Expr::ScalarFunction(mut call)
                if matches!(call.func.name(), "greatest" | "least" | "nullif")
                    && call.args.iter().any(|argument| is_interval(argument, schema)) =>
            {
                call.args = call.args.into_iter().map(justified).collect();
                Transformed::yes(Expr::ScalarFunction(call))
            }
            Expr::ScalarFunction(call) => {
                check_constants(&call)?;
                Transformed::no(Expr::ScalarFunction(call))
            }
            Expr::Case(mut case) if case.expr.as_ref().is_some_and(|expr| is_interval(expr, schema)) => {
                case.expr = case.expr.map(|expr| Box::new(justified(*expr)));
                let branches = case.when_then_expr.into_iter();
                case.when_then_expr = branches.map(|(when, then)| (Box::new(justified(*when)), then)).collect();
                Transformed::yes(Expr::Case(case))
            }
            Expr::Between(Between { expr, negated, low, high }) if is_interval(&expr, schema) => {
                let [expr, low, high] = [expr, low, high].map(|side| Box::new(justified(*side)));
                Transformed::yes(Expr::Between(Between { expr, negated, low, high }))
            }
            Expr::Between(Between { expr, negated, low, high }) if loses_precision(&expr, schema) => {
                Transformed::yes(Expr::Between(Between { expr: Box::new(keep(*expr)), negated, low, high }))
            }
            Expr::InList(InList { expr, list, negated }) if is_interval(&expr, schema) => {
                let list = list.into_iter().map(justified).collect();
                Transformed::yes(Expr::InList(InList { expr: Box::new(justified(*expr)), list, negated }))
            }
            Expr::InList(InList { expr, list, negated }) if loses_precision(&expr, schema) => {
                Transformed::yes(Expr::InList(InList { expr: Box::new(keep(*expr)), list, negated }))
            }
            other => Transformed::no(other),
        })
    })
}

/// Removes the protection that [`guard_value`] has added.
pub(crate) fn unguard_value(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| match part {
        Expr::ScalarFunction(mut call) if call.func == *KEPT => Ok(Transformed::yes(call.args.remove(0))),
        other => Ok(Transformed::no(other)),
    })
}

/// Protects `expr` until [`unguard_expressions`] runs.
pub(crate) fn keep(expr: Expr) -> Expr {
    Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(&KEPT), vec![expr]))
}

/// The expression that [`keep`] has wrapped in `expr`.
pub(crate) fn kept_value(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.func == *KEPT => call.args.first(),
        _ => None,
    }
}

fn justified(interval: Expr) -> Expr {
    Expr::ScalarFunction(ScalarFunction::new_udf(times::justified(), vec![interval]))
}

fn compared(left: Expr, op: Operator, right: Expr, side: fn(Expr) -> Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr::new(Box::new(side(left)), op, Box::new(side(right))))
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// True for `+`, `-` or `*` of decimals whose type has the maximum precision. Any other such type holds all results.
pub(super) fn may_exceed_precision(expr: &Expr, schema: &DFSchema) -> bool {
    let Expr::BinaryExpr(BinaryExpr { op: Operator::Plus | Operator::Minus | Operator::Multiply, right, .. }) = expr
    else {
        return false;
    };
    // in a long chain the right side is short, and its type alone rules out most cases
    right.get_type(schema).is_ok_and(|of| of.is_decimal())
        && matches!(expr.get_type(schema), Ok(DataType::Decimal128(DECIMAL128_MAX_PRECISION, _)))
}

fn is_arithmetic(op: Operator) -> bool {
    matches!(op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide)
}

/// Evaluates `binary`, whose sides are constants, as it would be in a row. The simplifier's own result would wrap around or be truncated.
///
/// # Errors
/// If the result does not fit into its type.
fn computed(binary: BinaryExpr) -> Result<Transformed<Expr>> {
    let sides = (literal_text(&binary.left), binary.op, literal_text(&binary.right));
    let expr = Expr::BinaryExpr(binary);
    let needs_check = may_exceed_precision(&expr, &DFSchema::empty());
    let checked = if needs_check { within_precision().call(vec![expr.clone()]) } else { expr.clone() };
    let value = compile(&checked, &DFSchema::empty(), &Schema::empty()).and_then(|compiled| compiled.constant());
    match value {
        Ok(value) => Ok(Transformed::yes(Expr::Literal(value, None))),
        // a division by zero may be in a branch that no row reaches
        Err(error) if error.kind() == ErrorKind::Data && sides.1 != Operator::Divide => {
            let (left, op, right) = sides;
            plan_err!("{left} {op} {right} is out of range for {}", type_name(&expr.get_type(&DFSchema::empty())?))
        }
        Err(_) => Ok(Transformed::no(expr)),
    }
}

fn literal_text(constant: &Expr) -> String {
    match constant {
        Expr::Literal(value, _) => value.to_string(),
        Expr::Cast(Cast { expr, .. }) => literal_text(expr),
        Expr::Negative(expr) => format!("-{}", literal_text(expr)),
        other => other.schema_name().to_string(),
    }
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(..) => true,
        Expr::Cast(Cast { expr, .. }) | Expr::Negative(expr) => is_constant(expr),
        _ => false,
    }
}

fn is_interval(expr: &Expr, schema: &DFSchema) -> bool {
    expr.get_type(schema).is_ok_and(|data_type| matches!(data_type, DataType::Interval(_)))
}

/// True for a cast after which two different decimals may be equal, also if it is inside other casts.
fn loses_precision(expr: &Expr, schema: &DFSchema) -> bool {
    let (Expr::Cast(Cast { expr: inner, field, .. }) | Expr::TryCast(TryCast { expr: inner, field, .. })) = expr else {
        return false;
    };
    let own = match (inner.get_type(schema), field.data_type()) {
        (Ok(DataType::Decimal128(_, from)), DataType::Decimal128(_, to)) => to < &from,
        (Ok(DataType::Decimal128(_, from)), to) => from > 0 && to.is_integer(),
        _ => false,
    };
    own || loses_precision(inner, schema)
}

/// Protects AND or OR of two lists that are searched for the same expression, if merging the lists would lose a NULL.
fn guard_lists(binary: BinaryExpr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let op = binary.op;
    let may_be_null = |(value, _): &(&Expr, bool)| value.nullable(schema).unwrap_or(true);
    let merges = match (listed(&binary.left).filter(may_be_null), listed(&binary.right).filter(may_be_null)) {
        // `x IN (…) OR x IN (…)` and `x NOT IN (…) AND x NOT IN (…)` may be merged: the result is the same
        (Some((left, negated)), Some((right, other))) if left == right => {
            !(negated == other && negated == (op == Operator::And))
        }
        _ => false,
    };
    Ok(match merges {
        true => Transformed::yes(compared(*binary.left, op, *binary.right, keep)),
        false => Transformed::no(Expr::BinaryExpr(binary)),
    })
}

/// The expression that `expr` searches for in a list, and whether that is negated. Includes forms that the simplifier turns into a list.
fn listed(expr: &Expr) -> Option<(&Expr, bool)> {
    match expr {
        Expr::InList(list) => Some((&list.expr, list.negated)),
        Expr::Not(inner) => listed(inner).map(|(value, negated)| (value, !negated)),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let (left, right) = (listed_or_equal(left)?, listed_or_equal(right)?);
            (left == right && !left.1).then_some(left)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            let (left, right) = (listed(left)?, listed(right)?);
            (left == right && left.1).then_some(left)
        }
        _ => None,
    }
}

fn listed_or_equal(expr: &Expr) -> Option<(&Expr, bool)> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => match (left.as_ref(), right.as_ref()) {
            (column @ Expr::Column(_), value) | (value, column @ Expr::Column(_)) if is_constant(value) => {
                Some((column, false))
            }
            _ => None,
        },
        other => listed(other),
    }
}
