//! Keeps nested calls of `coalesce` as calls.
//!
//! DataFusion turns `coalesce(a, b)` into `CASE WHEN a IS NOT NULL THEN a ELSE b END`, which has `a` twice. If `a` has such a call itself,
//! the expression doubles with each level.

use crate::names::values::simplifier::map_expressions;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Result, internal_err};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{COALESCE, fill_nulls};
use std::sync::{Arc, LazyLock};

/// The number of calls within an argument from which it is not copied.
const NESTED_CALLS: usize = 2;

static FUNCTION: LazyLock<Arc<ScalarUDF>> =
    LazyLock::new(|| Arc::new(ScalarUDF::from(Coalesce(Signature::variadic_any(Volatility::Immutable)))));

/// Replaces the calls in `plan` that would copy several others. Its types must be coerced.
pub(super) fn keep_nested_calls(plan: LogicalPlan) -> Result<LogicalPlan> {
    map_expressions(plan, |expr, _| {
        expr.transform_up(|part| {
            let copied = arguments_of(&part).and_then(<[Expr]>::split_last).map(|(_, copied)| copied);
            let is_nested = copied.is_some_and(|copied| copied.iter().any(has_nested_calls));
            Ok(match part {
                Expr::ScalarFunction(mut call) if is_nested => {
                    call.func = Arc::clone(&FUNCTION);
                    Transformed::yes(Expr::ScalarFunction(call))
                }
                other => Transformed::no(other),
            })
        })
    })
}

/// The arguments of `expr`, if it calls `coalesce` under any of its names.
fn arguments_of(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::ScalarFunction(call) if matches!(call.name(), COALESCE | "nvl") => Some(&call.args),
        _ => None,
    }
}

fn has_nested_calls(expr: &Expr) -> bool {
    let mut calls = 0;
    let _ = expr.apply(|part| {
        calls += usize::from(arguments_of(part).is_some());
        Ok(if calls < NESTED_CALLS { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    calls >= NESTED_CALLS
}

/// `coalesce` of arguments that have one type.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Coalesce(Signature);

impl ScalarUDFImpl for Coalesce {
    fn name(&self) -> &str {
        COALESCE
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("the field of coalesce depends on those of its arguments")
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        let is_nullable = call.arg_fields.iter().all(|field| field.is_nullable());
        Ok(Arc::new(Field::new(COALESCE, call.arg_fields[0].data_type().clone(), is_nullable)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut values = call.args[0].to_array(call.number_rows)?;
        for argument in &call.args[1..] {
            values = fill_nulls(values, |_| argument.to_array(call.number_rows))?;
        }
        Ok(ColumnarValue::Array(values))
    }

    fn short_circuits(&self) -> bool {
        true
    }

    fn conditional_arguments<'a>(&self, arguments: &'a [Expr]) -> Option<(Vec<&'a Expr>, Vec<&'a Expr>)> {
        Some((vec![&arguments[0]], arguments[1..].iter().collect()))
    }
}
