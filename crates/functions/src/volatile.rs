//! Functions whose values do not follow from their arguments: random ones, external ones, and `current_watermark`.
//!
//! They are volatile, so the optimiser does not fold them. Only filters, projections and computed columns can call them.

use crate::arguments::coerce_arguments;
use crate::rowwise::Rowwise;
use arrow::array::{ArrayRef, AsArray, Int32Array};
use arrow::compute::try_binary;
use arrow::datatypes::{DataType, FieldRef, Float64Type, Int64Type};
use arrow::error::ArrowError;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Result, internal_err, plan_err};
use datafusion_expr::{
    ColumnarValue, Expr, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use highwater_core::error::Error;
use highwater_plan::expr::ScalarFunction;
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const RANDOM: [&str; 2] = ["random", "uuid"];
const WATERMARK: &str = "current_watermark";

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let types = |arguments: &[DataType]| match arguments {
        [time @ DataType::Timestamp(..)] => Ok((arguments.to_vec(), time.clone())),
        _ => plan_err!("current_watermark takes the column that WATERMARK FOR names"),
    };
    let watermark = Rowwise::new(WATERMARK, types, |_, _| internal_err!("the watermark is added by a step"))
        .documented(
            "current_watermark(event_time)",
            "The watermark that the row meets; NULL until there is one.",
            "ts > current_watermark(ts)",
        );
    vec![watermark.partial().volatile().planned()]
}

/// The hidden function `rand_integer(bound, fraction)`, which scales the result of `random()`.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    let types = |given: &[DataType]| {
        coerce_arguments("rand_integer", given, &[DataType::Int64, DataType::Float64], 0, DataType::Int32)
    };
    (name == "rand_integer").then(|| Rowwise::new("rand_integer", types, scaled).planned())
}

fn scaled(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let scale = |bound: i64, fraction: f64| match i32::try_from(bound) {
        Ok(bound @ 1..) => Ok((f64::from(bound) * fraction) as i32),
        _ => Err(ArrowError::ComputeError(format!("the bound of rand_integer is 1 to {}, not {bound}", i32::MAX))),
    };
    let numbers: Int32Array =
        try_binary(columns[0].as_primitive::<Int64Type>(), columns[1].as_primitive::<Float64Type>(), scale)?;
    Ok(Arc::new(numbers))
}

/// True for `random` and `uuid`.
pub fn is_random(function: &ScalarUDF) -> bool {
    RANDOM.contains(&function.name()) && function.signature().volatility == Volatility::Volatile
}

/// If `function` is random, an instance of it that equals no other. Equal plans are computed once, and two calls that were written
/// separately must not share their values; copies of one call, as in a view with two readers, stay equal.
pub fn for_new_call(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    if !is_random(&function) {
        return function;
    }
    Arc::new(RandomCall { function, number: CALLS.fetch_add(1, Relaxed) }.into())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RandomCall {
    function: Arc<ScalarUDF>,
    number: u64,
}

impl ScalarUDFImpl for RandomCall {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.function.return_type(arguments)
    }

    fn return_field_from_args(&self, arguments: ReturnFieldArgs) -> Result<FieldRef> {
        self.function.return_field_from_args(arguments)
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.function.invoke_with_args(arguments)
    }
}

/// A user-defined function may have one of these names, but is not volatile then.
fn is_call(expr: &Expr, name: &str) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == name && call.func.signature().volatility == Volatility::Volatile)
}

/// True if `expr` or a part of it `is_wanted`.
pub fn has_part(expr: &Expr, is_wanted: impl Fn(&Expr) -> bool) -> bool {
    expr.exists(|part| Ok(is_wanted(part))).unwrap_or_default()
}

/// True if `expr` itself is a call of one of these functions.
pub fn is_volatile_call(expr: &Expr) -> bool {
    RANDOM.into_iter().chain([WATERMARK]).any(|name| is_call(expr, name))
}

/// True if `expr` itself is a call of an [external](ScalarFunction::external) function.
pub fn is_external_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if ScalarFunction::as_external(&call.func).is_some())
}

/// True if `expr` calls an external function.
pub fn has_external_call(expr: &Expr) -> bool {
    has_part(expr, is_external_call)
}

/// True if `plan` or one of its subqueries calls an external function.
pub fn calls_external(plan: &LogicalPlan) -> bool {
    has_expression(plan, has_external_call)
}

/// True if `plan` or one of its subqueries calls `random` or `uuid`.
pub fn has_random_values(plan: &LogicalPlan) -> bool {
    has_expression(plan, calls_random)
}

fn is_random_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if is_random(&call.func))
}

/// True if `plan` or one of its subqueries has an expression that `is_wanted`.
pub fn has_expression(plan: &LogicalPlan, is_wanted: fn(&Expr) -> bool) -> bool {
    let stop_if = |is_found| if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue };
    let calls = |expr: &Expr| Ok(stop_if(is_wanted(expr)));
    plan.apply_with_subqueries(|node| node.apply_expressions(calls)).is_ok_and(|end| end == TreeNodeRecursion::Stop)
}

/// The name of a random or external function that `expr` calls.
pub fn nondeterministic_function(expr: &Expr) -> Option<String> {
    let mut name = None;
    let _ = expr.exists(|part| {
        if let Expr::ScalarFunction(call) = part
            && (is_external_call(part) || is_random_call(part))
        {
            name = Some(call.name().to_owned());
        }
        Ok(name.is_some())
    });
    name
}

/// True if `expr` calls `random` or `uuid`.
pub fn calls_random(expr: &Expr) -> bool {
    has_part(expr, is_random_call)
}

/// True if `expr` calls `current_watermark`.
pub fn reads_watermark(expr: &Expr) -> bool {
    has_part(expr, |part| is_call(part, WATERMARK))
}

/// The argument of `expr`, if that is a call of `current_watermark`.
pub fn watermark_argument(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if is_call(expr, WATERMARK) => call.args.first(),
        _ => None,
    }
}

/// The error for a call of `function` outside of filters and projections.
pub fn unsupported_context(function: &str) -> Error {
    Error::invalid(format!("{function}() cannot be called here: it is not deterministic")).help(
        "call it in the SELECT list or the WHERE of a pipeline's query, such as a subquery in FROM, and use that column here",
    )
}

/// The error for a call of `function` over a changelog.
pub fn over_changelog(function: &str) -> Error {
    Error::invalid(format!(
        "{function}() cannot be called over updating rows: a retraction would get a different value than the row that it retracts"
    ))
    .help("call it while the rows are append-only, before they are grouped or ranked; for an id, hash the key: md5(…)")
}
