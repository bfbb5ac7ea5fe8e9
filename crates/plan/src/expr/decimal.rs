//! Arithmetic on decimals with more digits than a result can have. Excess digits are rounded, halves away from zero, as in SQL; Arrow's
//! division truncates them.

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Decimal256Type, FieldRef, Schema, i256};
use arrow::record_batch::RecordBatch;
use datafusion_common::{Result, ScalarValue, exec_err};
use datafusion_expr::{ColumnarValue, Operator};
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::BinaryExpr;
use highwater_core::batch::type_name;
use std::fmt;
use std::sync::{Arc, LazyLock};

/// Ten to the power of `exponent`; None if it is negative or the result does not fit.
pub fn power(exponent: i32) -> Option<i256> {
    static POWERS: LazyLock<Vec<i256>> =
        LazyLock::new(|| (0..).map_while(|exponent| i256::from_i128(10).checked_pow(exponent)).collect());
    POWERS.get(usize::try_from(exponent).ok()?).copied()
}

/// `dividend / divisor`, rounded to an integer. None if the divisor is 0 or the result does not fit.
pub(crate) fn rounded(dividend: i256, divisor: i256) -> Option<i256> {
    let quotient = dividend.checked_div(divisor)?;
    let rest = dividend.checked_rem(divisor)?.wrapping_abs();
    let up = rest >= divisor.wrapping_abs().wrapping_sub(rest);
    let sign = if dividend.is_negative() == divisor.is_negative() { i256::ONE } else { i256::MINUS_ONE };
    if up { quotient.checked_add(sign) } else { Some(quotient) }
}

/// Converts the unscaled `value` of a decimal from scale `from` to scale `to`.
pub fn scaled(value: i256, from: i32, to: i32) -> Option<i256> {
    match to >= from {
        true => value.checked_mul(power(to - from)?),
        false => rounded(value, power(from - to)?),
    }
}

/// `dividend / divisor` as an unscaled value with scale `behind`. The arguments are unscaled values, each with its scale.
pub fn quotient(dividend: (i256, i32), divisor: (i256, i32), behind: i32) -> Option<i256> {
    // both are integers, so the difference in scale is multiplied into one of them
    let shift = behind + divisor.1 - dividend.1;
    match shift >= 0 {
        true => rounded(dividend.0.checked_mul(power(shift)?)?, divisor.0),
        false => rounded(dividend.0, divisor.0.checked_mul(power(-shift)?)?),
    }
}

/// Converts `value` to 128 bits; None if it has more digits than a decimal can have.
pub fn narrow(value: i256) -> Option<i128> {
    let limit = power(DECIMAL128_MAX_PRECISION.into()).expect("there is room for twice as many digits");
    (value.wrapping_abs() < limit).then(|| value.to_i128()).flatten()
}

/// True unless one of `values` is a decimal with more digits than its type has.
///
/// Arrow's arrays hold any number of their width, and its text of such a number lacks the last digits. So each operation whose type may
/// be too small for a result must ask this.
pub(crate) fn fits_precision(values: &dyn Array) -> bool {
    match *values.data_type() {
        DataType::Decimal128(precision, _) => {
            let limit = 10_u128.saturating_pow(precision.into());
            let mut unscaled = values.as_primitive::<Decimal128Type>().values().iter().enumerate();
            unscaled.all(|(row, value)| value.unsigned_abs() < limit || values.is_null(row))
        }
        DataType::Decimal256(precision, _) => {
            values.as_primitive::<Decimal256Type>().validate_decimal_precision(precision).is_ok()
        }
        _ => true,
    }
}

/// Returns the `results` of an operation, or an error if one has more digits than its type.
pub fn check_precision(results: ArrayRef) -> Result<ArrayRef> {
    if !fits_precision(&results) {
        return exec_err!("the result is out of range for {}", type_name(results.data_type()));
    }
    Ok(results)
}

/// A division that rounds if both sides are decimals.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Division(pub(super) BinaryExpr);

impl Division {
    /// Wraps `division`, an expression with the operator `/`.
    pub fn new(division: &BinaryExpr) -> Self {
        Division(division.clone())
    }
}

impl fmt::Display for Division {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl PhysicalExpr for Division {
    fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.0.data_type(schema)
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.0.nullable(schema)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.0.return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let schema = batch.schema_ref();
        for side in [self.0.left(), self.0.right()] {
            if !matches!(side.data_type(schema)?, DataType::Decimal128(..)) {
                return self.0.evaluate(batch);
            }
        }
        let (left, right) = (self.0.left().evaluate(batch)?, self.0.right().evaluate(batch)?);
        let constant = matches!((&left, &right), (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)));
        let rows = if constant { 1 } else { batch.num_rows() };
        let values = divide(&left.into_array(rows)?, &right.into_array(rows)?, &self.0.data_type(schema)?)?;
        Ok(match constant {
            true => ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?),
            false => ColumnarValue::Array(values),
        })
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.0.children()
    }

    fn with_new_children(self: Arc<Self>, sides: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let [left, right] = sides.try_into().expect("a division has two sides");
        Ok(Arc::new(Division(BinaryExpr::new(left, *self.0.op(), right))))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_sql(f)
    }
}

/// Divides two columns of decimals. The results have type `given`.
pub fn divide(left: &ArrayRef, right: &ArrayRef, given: &DataType) -> Result<ArrayRef> {
    let (left, right) = (left.as_primitive::<Decimal128Type>(), right.as_primitive::<Decimal128Type>());
    let DataType::Decimal128(precision, scale) = *given else { return exec_err!("{given} is no decimal") };
    let (behind_left, behind_right) = (i32::from(left.scale()), i32::from(right.scale()));
    let shift = i32::from(scale) + behind_right - behind_left;
    // most numbers fit 128-bit arithmetic, which is much faster
    let factor = u32::try_from(shift).ok().and_then(|shift| 10_i128.checked_pow(shift));
    let quick = |a: i128, b: i128| {
        let a = a.checked_mul(factor?)?;
        let (quotient, rest) = (a.checked_div(b)?, a.checked_rem(b)?.unsigned_abs());
        let up = rest >= b.unsigned_abs() - rest;
        Some(if !up { quotient } else { quotient + if (a < 0) == (b < 0) { 1 } else { -1 } })
    };
    let exact = |a: i128, b: i128| {
        let (a, b) = ((i256::from_i128(a), behind_left), (i256::from_i128(b), behind_right));
        quotient(a, b, scale.into()).and_then(narrow)
    };
    let most = 10_i128.pow(precision.into());
    combined([left, right], (precision, scale), Operator::Divide, |a, b| match b {
        0 => exec_err!("Divide by zero error"),
        _ => Ok(quick(a, b).or_else(|| exact(a, b)).filter(|value| value.abs() < most)),
    })
}

/// Computes `left op right` for each row of two columns of decimals by `compute`, which gives None for a result with too many digits. The
/// results have type `DECIMAL(precision, scale)`.
pub fn combined(
    [left, right]: [&Decimal128Array; 2],
    (precision, scale): (u8, i8),
    op: Operator,
    compute: impl Fn(i128, i128) -> Result<Option<i128>>,
) -> Result<ArrayRef> {
    let mut values = Vec::with_capacity(left.len());
    for (a, b) in left.iter().zip(right) {
        let (Some(a), Some(b)) = (a, b) else {
            values.push(None);
            continue;
        };
        let Some(value) = compute(a, b)? else {
            let (a, b) = (type_name(left.data_type()), type_name(right.data_type()));
            return exec_err!("{a} {op} {b} has a result of more than {precision} digits");
        };
        values.push(Some(value));
    }
    Ok(Arc::new(Decimal128Array::from(values).with_precision_and_scale(precision, scale)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::compute::kernels::numeric;

    fn decimal(value: i128, precision: u8, scale: i8) -> ArrayRef {
        Arc::new(Decimal128Array::from(vec![value]).with_precision_and_scale(precision, scale).unwrap())
    }

    #[test]
    fn halves_are_rounded_away_from_zero() {
        for (dividend, divisor, expected) in [(5, 2, 3), (-5, 2, -3), (5, -2, -3), (4, 3, 1), (1, 2, 1), (-1, 3, 0)] {
            let whole = |value| i256::from_i128(value);
            assert_eq!(rounded(whole(dividend), whole(divisor)), Some(whole(expected)), "{dividend} / {divisor}");
            let given = DataType::Decimal128(4, 0);
            let values = divide(&decimal(dividend, 4, 0), &decimal(divisor, 4, 0), &given).unwrap();
            assert_eq!(values.as_primitive::<Decimal128Type>().value(0), expected, "{dividend} / {divisor}");
        }
    }

    #[test]
    fn arrow_division_still_truncates() {
        let (two, three) = (decimal(200, 10, 2), decimal(300, 10, 2));
        let truncated = numeric::div(&two, &three).unwrap();
        let actual = divide(&two, &three, truncated.data_type()).unwrap();
        assert_eq!(actual.as_primitive::<Decimal128Type>().value(0), 666_667);
        assert_eq!(truncated.as_primitive::<Decimal128Type>().value(0), 666_666, "it rounds now: `Division` can go");
    }
}
