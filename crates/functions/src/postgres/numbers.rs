//! Arithmetic with PostgreSQL's digits, rounding and errors.

use super::numeric;
use crate::arguments::try_by_row;
use crate::numeric::decimals::computed;
use crate::rowwise::Rowwise;
use arrow::array::{Array, ArrayRef, AsArray, Float64Array, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType::{self, Decimal128, Decimal256, Float32, Float64, Utf8};
use arrow::datatypes::{Float64Type, Int64Type};
use datafusion_common::{Result, exec_err};
use datafusion_expr::Operator::{self, Divide, Minus, Multiply, Plus};
use datafusion_expr::{Expr, ScalarUDF};
use std::sync::Arc;

/// The function for `+`, `-`, `*` or `/` of decimals and integers. It also divides floating-point numbers, with an error for zero.
///
/// The names are those that Flink's dialect uses for decimals, by which the planner's guards find divisions. No query has both kinds.
pub fn arithmetic(op: Operator) -> Arc<ScalarUDF> {
    let function = match op {
        Plus => Rowwise::new("add", |given| types(Plus, given), |sides, result| compute(sides, result, Plus)),
        Minus => Rowwise::new("subtract", |given| types(Minus, given), |sides, result| compute(sides, result, Minus)),
        Multiply => {
            Rowwise::new("multiply", |given| types(Multiply, given), |sides, result| compute(sides, result, Multiply))
        }
        _ => Rowwise::new("divide", |given| types(Divide, given), |sides, result| compute(sides, result, Divide)),
    };
    function.planned()
}

fn types(op: Operator, given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    if op == Divide && given.iter().any(DataType::is_floating) {
        let common = if given == [Float32, Float32] { Float32 } else { Float64 };
        return Ok((vec![common.clone(); 2], common));
    }
    numeric::types(op, given)
}

fn compute(columns: &[ArrayRef], result: &DataType, op: Operator) -> Result<ArrayRef> {
    match result {
        Decimal128(..) => computed(columns, result, op),
        Decimal256(..) => numeric::compute(columns, result, op),
        _ => map_floats(columns, result, &|a, b| {
            if b == 0.0 && !a.is_nan() { exec_err!("Divide by zero error") } else { Ok(a / b) }
        }),
    }
}

/// The function that replaces the mathematical function `name`. It fails where the original gives NaN or infinity for finite numbers.
pub fn checked(name: &str, arguments: usize) -> Option<Arc<ScalarUDF>> {
    let function = match (name, arguments) {
        ("ln", 1) => Rowwise::new("ln", doubles, |columns, _| finite(columns, |x, _| x.ln())),
        ("log" | "log10", 1) => Rowwise::new("log10", doubles, |columns, _| finite(columns, |x, _| x.log10())),
        ("log", 2) => Rowwise::new("log", doubles, |columns, _| finite(columns, |base, x| snap(x.log(base), 1.0))),
        ("exp", 1) => Rowwise::new("exp", doubles, |columns, _| finite(columns, |x, _| x.exp())),
        ("power", 2) => Rowwise::new("power", doubles, |columns, _| finite(columns, f64::powf)),
        ("acos", 1) => Rowwise::new("acos", doubles, |columns, _| finite(columns, |x, _| x.acos())),
        ("asin", 1) => Rowwise::new("asin", doubles, |columns, _| finite(columns, |x, _| x.asin())),
        _ => return None,
    };
    Some(function.planned())
}

/// `length`, or 0 if it is negative.
pub fn at_least_zero(length: Expr) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        Ok(Arc::new(columns[0].as_primitive::<Int64Type>().unary::<_, Int64Type>(|length| length.max(0))))
    };
    Rowwise::new("at_least_zero", |_| Ok((vec![DataType::Int64], DataType::Int64)), values).planned().call(vec![length])
}

/// Rounds a floating-point number to an integer, and a half to the even one.
pub fn round_half_even(value: Expr) -> Expr {
    let function = Rowwise::new(
        "round_half_even",
        |given| Ok((given.to_vec(), given[0].clone())),
        |columns, result| map_floats(columns, result, &|x, _| Ok(x.round_ties_even())),
    );
    function.planned().call(vec![value])
}

/// Rounds a DOUBLE that stands for a `numeric`, such as a mean of integers: 1.005 is a tie, although the nearest DOUBLE is below it.
pub fn round_as_numeric(value: Expr, digits: Expr) -> Expr {
    let values = |columns: &[ArrayRef], result: &DataType| {
        map_floats(columns, result, &|x, digits| {
            let factor = 10_f64.powf(digits.abs());
            let rounded = if digits < 0.0 {
                snap(x / factor, 0.5).round() * factor
            } else {
                snap(x * factor, 0.5).round() / factor
            };
            Ok(if rounded.is_finite() { rounded } else { x })
        })
    };
    Rowwise::new("round_as_numeric", doubles, values).planned().call(vec![value, digits])
}

/// The text of a floating-point number with those digits that a cast to `numeric` keeps: 15, or 6 of a FLOAT.
pub fn significant_digits(value: Expr) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let digits = if *columns[0].data_type() == Float32 { f32::DIGITS } else { f64::DIGITS };
        let numbers = cast(&columns[0], &Float64)?;
        let numbers = numbers.as_primitive::<Float64Type>();
        let texts = try_by_row(columns, &mut |row| Ok(format!("{:.*e}", digits as usize - 1, numbers.value(row))))?;
        Ok(Arc::new(StringArray::from(texts)))
    };
    Rowwise::new("significant_digits", |given| Ok((given.to_vec(), Utf8)), values).planned().call(vec![value])
}

/// The nearest multiple of `step` if only a rounding error separates `value` from it, else `value`.
fn snap(value: f64, step: f64) -> f64 {
    let nearest = (value / step).round() * step;
    if (value - nearest).abs() <= value.abs() * f64::EPSILON { nearest } else { value }
}

fn doubles(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    Ok((vec![Float64; given.len()], Float64))
}

fn finite(columns: &[ArrayRef], compute: fn(f64, f64) -> f64) -> Result<ArrayRef> {
    map_floats(columns, &Float64, &|first, last| match compute(first, last) {
        result if result.is_finite() || !first.is_finite() || !last.is_finite() => Ok(result),
        _ => exec_err!("the result is undefined or out of range: leave such rows out with CASE or nullif"),
    })
}

/// Calls `compute` with the first and the last argument of each row.
fn map_floats(columns: &[ArrayRef], result: &DataType, compute: &dyn Fn(f64, f64) -> Result<f64>) -> Result<ArrayRef> {
    let first = cast(&columns[0], &Float64)?;
    let last = cast(&columns[columns.len() - 1], &Float64)?;
    let [first, last] = [&first, &last].map(|column| column.as_primitive::<Float64Type>());
    let values = try_by_row(columns, &mut |row| compute(first.value(row), last.value(row)))?;
    Ok(cast(&Float64Array::from(values), result)?)
}
