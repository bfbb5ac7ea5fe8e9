//! Tells expressions that can fail for some row from those that cannot, and wraps the former for the optimiser and the planner.

use arrow::datatypes::DataType;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::utils::conjunction;
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, ScalarUDF, when};
use highwater_functions::Rowwise;
use highwater_functions::cast::narrowing::{always_fits, integer_digits};
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{NULLABLE, ScalarFunction as UserFunction, TIME_BOUND, TRUE_OR_FAILING};
use std::sync::{Arc, LazyLock};

/// Functions that have a result for all arguments. A function that is missing here only loses some rewrites.
const TOTAL: &str = "array_contains array_element array_has array_length btrim cardinality char character_length coalesce concat \
    concat_ws contains current_watermark date_format date_of_text date_part date_trunc decode_value encode_value ends_with endswith floor_time get_field greatest hash_code \
    hour if interval_times is_alpha is_decimal is_digit is_json item json_subscript justified kept least left length locate lower ltrim md5 minute \
    nan_high nan_low now null_if_any_null nullable nullif nvl nvl2 padded_time right row_key rtrim split_index starts_with startswith strpos substr \
    text_of_value time_digits timestampadd timestampdiff to_decimal to_integer upper varchar variant_json variant_text without_exponent without_fraction \
    as_interval elements_to_text replacement round_as_numeric round_half_even round_time significant_digits to_text try_read_interval \
    try_read_timestamp try_read_timestamptz";

/// Functions that have a result for each first argument if the others are constants.
const TOTAL_WITH_CONSTANTS: &str =
    "json_exists json_query json_value like_pattern regexp regexp_extract regexp_like regexp_replace similar_to";

/// True if evaluating `expr`, over `schema` and with coerced types, may end in an error. Times are taken to stay within their range.
pub(crate) fn can_fail(expr: &Expr, schema: &DFSchema) -> bool {
    let mut found = false;
    let _ = expr.apply(|part| {
        if lenient_condition(part).is_some() {
            return Ok(TreeNodeRecursion::Jump);
        }
        found = operation_can_fail(part, schema).unwrap_or(true);
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    found
}

/// As [`can_fail`], without regard to the operands of `expr`.
pub(crate) fn operation_can_fail(expr: &Expr, schema: &DFSchema) -> Result<bool> {
    use Operator::{Divide, Minus, Modulo, Multiply, Plus};
    Ok(match expr {
        Expr::BinaryExpr(BinaryExpr { op: Divide | Modulo, right, .. }) if is_positive_integer(right) => false,
        Expr::BinaryExpr(BinaryExpr { op: Plus | Minus | Multiply | Divide | Modulo, left, .. }) => {
            let operand = left.get_type(schema)?;
            operand.is_integer() || operand.is_decimal()
        }
        Expr::Cast(Cast { expr, field }) => {
            expr.as_literal().is_none() && !is_total_cast(&expr.get_type(schema)?, field.data_type())
        }
        Expr::ScalarFunction(call) if call.func.name() == TIME_BOUND => false,
        Expr::ScalarFunction(ScalarFunction { func, args }) => {
            let is_in = |names: &str| names.split(' ').any(|name| name == func.name());
            // the further arguments of the JSON functions are options such as ERROR ON EMPTY
            let constants = args.len() <= 3 && args.iter().skip(1).all(|argument| argument.as_literal().is_some());
            func.inner().is::<UserFunction>() || !(is_in(TOTAL) || constants && is_in(TOTAL_WITH_CONSTANTS))
        }
        _ => false,
    })
}

/// The dividend and the divisor, if `expr` is a division or a remainder. Some of those of decimals are calls.
pub(crate) fn division(expr: &Expr) -> Option<[&Expr; 2]> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Divide | Operator::Modulo, right }) => Some([left, right]),
        Expr::ScalarFunction(ScalarFunction { func, args })
            if func.name() == "divide" && func.inner().is::<Rowwise>() =>
        {
            Some([args.first()?, args.get(1)?])
        }
        _ => None,
    }
}

fn is_positive_integer(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => value.to_string().parse::<u64>().is_ok_and(|value| value > 0),
        Expr::Cast(Cast { expr, field }) => field.data_type().is_integer() && is_positive_integer(expr),
        _ => false,
    }
}

fn is_total_cast(from: &DataType, to: &DataType) -> bool {
    from == to
        || from.is_null()
        || to.is_string() && !from.is_binary()
        || from.is_numeric() && to.is_floating()
        || from.is_temporal() && to.is_temporal()
        || integer_digits(to).is_some() && always_fits(from, to)
}

static LENIENT: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Rowwise::identity(TRUE_OR_FAILING).strict().planned());

/// A condition that cannot fail: it holds for the rows for which `condition` holds or fails. It may run ahead of the steps that guard
/// `condition`, which must still be checked behind them.
pub(crate) fn lenient(condition: Expr) -> Expr {
    LENIENT.call(vec![condition])
}

/// `condition`, which is over `schema`, or its [`lenient`] form if it can fail.
pub(crate) fn without_failure(condition: Expr, schema: &DFSchema) -> Expr {
    if can_fail(&condition, schema) { lenient(condition) } else { condition }
}

/// The condition of which `expr` is the [`lenient`] form.
pub(crate) fn lenient_condition(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.func == *LENIENT => call.args.first(),
        _ => None,
    }
}

static AS_NULLABLE: LazyLock<Arc<ScalarUDF>> =
    LazyLock::new(|| Rowwise::identity(NULLABLE).strict().partial().planned());

/// `operation` with a result that is nullable, even if its operands are not.
pub(crate) fn nullable(operation: Expr) -> Expr {
    AS_NULLABLE.call(vec![operation])
}

/// The operation of which `expr` is the [`nullable`] form.
pub(crate) fn nullable_operation(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.func == *AS_NULLABLE => call.args.first(),
        _ => None,
    }
}

/// `value`, if it cannot fail; else an expression that has that value where all `conditions` hold, and NULL elsewhere.
pub(crate) fn only_where(conditions: &[Expr], value: Expr, schema: &DFSchema) -> Result<Expr> {
    match conjunction(conditions.iter().cloned()) {
        Some(condition) if can_fail(&value, schema) => when(condition, value).end(),
        _ => Ok(value),
    }
}
