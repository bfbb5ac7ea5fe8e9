//! Decimals that stand for PostgreSQL's `numeric`, which has a scale for each value.
//!
//! A column here has one scale. With 38 digits it cannot hold both the quotient of a BIGINT and the places that PostgreSQL gives to
//! `2.0 / 3`. So such results have 256 bits: 38 digits before the point, and up to 38 after it. Each is PostgreSQL's value with zeros after it.

use crate::arguments::try_by_row;
use crate::numeric::decimals::digits_of;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array};
use arrow::compute::cast;
use arrow::datatypes::DataType::{self, Decimal128, Decimal256};
use arrow::datatypes::{DECIMAL256_MAX_PRECISION, Decimal256Type, i256};
use bigdecimal::num_bigint::BigInt;
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::Expr;
use datafusion_expr::Operator::{self, Divide, Multiply, Plus};
use highwater_pgtext::numbers::FRACTION_SCALE;
use highwater_plan::expr::decimal::{power, quotient, scaled};
use std::sync::Arc;

/// PostgreSQL gives a quotient at least this many significant digits.
pub const QUOTIENT_DIGITS: i8 = 16;

/// The most digits on each side of the point. So one type holds every decimal of a view.
pub const DIGITS_MAX: i8 = 38;

/// Up to this scale, 128 bits leave as many digits before the point as a pipeline's results have.
const NARROW_SCALE_MAX: i8 = 6;

/// The places that `avg` adds to those of its argument.
const MEAN_PLACES: i8 = 4;

const ROUND_MEAN: &str = "round_mean";

/// The decimal type with [`DIGITS_MAX`] digits before the point.
pub fn wide_type(scale: i8) -> DataType {
    let scale = scale.clamp(0, DIGITS_MAX);
    Decimal256((DIGITS_MAX + scale) as u8, scale)
}

/// The type of a result that has `scale`, and a size that types do not limit.
pub fn result_type(scale: i8) -> DataType {
    if scale <= NARROW_SCALE_MAX { Decimal128(DIGITS_MAX as u8, scale) } else { wide_type(scale) }
}

/// The decimal of 38 digits for the values of a wide one. It has at least 20 digits before the point, and at most the 30 places that every
/// database takes.
pub fn narrow_type(data_type: &DataType) -> Option<DataType> {
    let (whole, scale) = places_of(data_type).filter(|_| is_wide(data_type))?;
    Some(Decimal128(DIGITS_MAX as u8, scale.min((DIGITS_MAX - whole).clamp(18, 30))))
}

/// True for a decimal of 256 bits.
pub fn is_wide(data_type: &DataType) -> bool {
    matches!(data_type, Decimal256(..))
}

/// The digits of an integer or decimal type before the point, and those after it.
pub fn places_of(data_type: &DataType) -> Option<(i8, i8)> {
    let (precision, scale) =
        if let Decimal256(precision, scale) = *data_type { (precision, scale) } else { digits_of(data_type)? };
    Some((precision as i8 - scale, scale))
}

/// The decimal type that holds all values of an integer or decimal type.
pub fn decimal_type(data_type: &DataType) -> Option<DataType> {
    if is_wide(data_type) {
        return Some(data_type.clone());
    }
    digits_of(data_type).map(|(precision, scale)| Decimal128(precision, scale))
}

/// The types of the operands and the result of `op`.
pub(super) fn types(op: Operator, given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let (Some((whole, left)), Some((_, right))) = (places_of(&given[0]), places_of(&given[1])) else {
        return type_mismatch("arithmetic", given);
    };
    let scale = match op {
        Divide => DIGITS_MAX,
        Multiply => left.saturating_add(right),
        _ => left.max(right),
    };
    let result = match op {
        // The fewer digits it can have before the point, the more places it keeps when it is narrowed.
        Divide => Decimal256((whole.saturating_add(right).clamp(1, DIGITS_MAX) + scale) as u8, scale),
        _ if given.iter().any(is_wide) => wide_type(scale),
        _ => result_type(scale),
    };
    Ok((given.iter().filter_map(decimal_type).collect(), result))
}

/// Computes `op` for two columns of decimals. The `result` is a [`wide_type`].
pub(super) fn compute(columns: &[ArrayRef], result: &DataType, op: Operator) -> Result<ArrayRef> {
    let (left, right) = (numbers(&columns[0])?, numbers(&columns[1])?);
    map_rows(columns, result, &|row, scale| match op {
        Divide if right(row).unscaled == i256::ZERO => exec_err!("Divide by zero error"),
        Divide => Ok(left(row).divide(right(row), scale)),
        Multiply => Ok(left(row).multiply(right(row), scale)),
        _ => {
            let sides = left(row).at_scale(scale).zip(right(row).at_scale(scale));
            Ok(sides.and_then(|(a, b)| if op == Plus { a.checked_add(b) } else { a.checked_sub(b) }))
        }
    })
}

/// Rounds the `avg` of wide decimals to the places of a quotient. DataFusion truncates it, after more places than its argument has.
pub fn round_mean(mean: Expr) -> Expr {
    let types = |given: &[DataType]| match *given {
        [Decimal256(_, scale)] => Ok((given.to_vec(), wide_type(scale - MEAN_PLACES))),
        _ => type_mismatch(ROUND_MEAN, given),
    };
    let values = |columns: &[ArrayRef], result: &DataType| {
        let means = numbers(&columns[0])?;
        map_rows(columns, result, &|row, scale| {
            let mean = means(row);
            let places = quotient_scale(mean.leading_group().0).max(FRACTION_SCALE.into()).min(scale);
            Ok(mean.at_scale(places).and_then(|rounded| scaled(rounded, places, scale)))
        })
    };
    Rowwise::new(ROUND_MEAN, types, values).planned().call(vec![mean])
}

/// True for a result of [`round_mean`].
pub fn is_rounded_mean(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == ROUND_MEAN)
}

/// Builds a column of the wide type `result`. Given a row and the scale, `value` returns the unscaled result, or None if it is too large.
fn map_rows(
    columns: &[ArrayRef],
    result: &DataType,
    value: &dyn Fn(usize, i32) -> Result<Option<i256>>,
) -> Result<ArrayRef> {
    let Decimal256(precision, scale) = *result else {
        return type_mismatch("arithmetic", std::slice::from_ref(result));
    };
    let limit = power(precision.into()).unwrap_or(i256::MAX);
    let values = try_by_row(columns, &mut |row| {
        let value = value(row, scale.into())?.filter(|value| -limit < *value && *value < limit);
        value.ok_or_else(|| exec_datafusion_err!("the result has more than {DIGITS_MAX} digits before the point"))
    })?;
    Ok(Arc::new(Decimal256Array::from(values).with_data_type(result.clone())))
}

/// Reads the decimals in `column` by row.
fn numbers(column: &ArrayRef) -> Result<impl Fn(usize) -> Number> {
    let scale = places_of(column.data_type()).map_or(0, |(_, scale)| scale);
    let values = cast(column, &Decimal256(DECIMAL256_MAX_PRECISION, scale))?.as_primitive::<Decimal256Type>().clone();
    let is_padded = is_wide(column.data_type());
    Ok(move |row| {
        let number = Number { unscaled: values.value(row), scale: scale.into() };
        if is_padded { number.without_padding() } else { number }
    })
}

/// The scale that PostgreSQL gives to a quotient whose first digit to base 10,000 has the exponent `weight`.
fn quotient_scale(weight: i32) -> i32 {
    i32::from(QUOTIENT_DIGITS) - 4 * weight
}

#[derive(Clone, Copy)]
struct Number {
    unscaled: i256,
    scale: i32,
}

impl Number {
    /// This number with the places that the port shows of it.
    fn without_padding(mut self) -> Self {
        for zeros in [16, 8, 4, 2, 1] {
            if self.scale - zeros >= FRACTION_SCALE.into()
                && let Some(unit) = power(zeros).filter(|unit| self.unscaled % *unit == i256::ZERO)
            {
                self = Number { unscaled: self.unscaled / unit, scale: self.scale - zeros };
            }
        }
        self
    }

    fn at_scale(self, scale: i32) -> Option<i256> {
        scaled(self.unscaled, self.scale, scale)
    }

    fn multiply(self, other: Number, scale: i32) -> Option<i256> {
        let exact_scale = self.scale + other.scale;
        match self.unscaled.checked_mul(other.unscaled) {
            Some(product) => scaled(product, exact_scale, scale),
            None => big_quotient(self.big() * other.big(), BigInt::from(1), scale - exact_scale),
        }
    }

    fn divide(self, divisor: Number, scale: i32) -> Option<i256> {
        // PostgreSQL chooses the scale from an estimate of the quotient's size, in groups of four digits
        let (own_weight, own_group) = self.leading_group();
        let (divisor_weight, divisor_group) = divisor.leading_group();
        let weight = own_weight - divisor_weight - i32::from(own_group <= divisor_group);
        let places = quotient_scale(weight).max(self.scale).max(divisor.scale).clamp(0, scale);
        let rounded = quotient((self.unscaled, self.scale), (divisor.unscaled, divisor.scale), places)
            .or_else(|| big_quotient(self.big(), divisor.big(), places + divisor.scale - self.scale))?;
        scaled(rounded, places, scale)
    }

    /// The exponent and the value of its first digit to base 10,000.
    fn leading_group(self) -> (i32, Option<i256>) {
        let magnitude = self.unscaled.wrapping_abs();
        let exponent = match magnitude.to_i128() {
            Some(0) => return (0, None),
            Some(small) => small.ilog10() as i32,
            None => magnitude.to_string().len() as i32 - 1,
        };
        let weight = (exponent - self.scale).div_euclid(4);
        let shift = self.scale + 4 * weight;
        (weight, power(shift.abs()).map(|factor| if shift < 0 { magnitude * factor } else { magnitude / factor }))
    }

    fn big(self) -> BigInt {
        BigInt::from_signed_bytes_le(&self.unscaled.to_le_bytes())
    }
}

/// `dividend / divisor` times ten to the power of `shift`, rounded to an integer. It is slow, and for values in between that exceed 256 bits.
fn big_quotient(dividend: BigInt, divisor: BigInt, shift: i32) -> Option<i256> {
    let factor = BigInt::from(10).pow(shift.unsigned_abs());
    let (dividend, divisor) = if shift < 0 { (dividend, divisor * factor) } else { (dividend * factor, divisor) };
    let magnitude = (dividend.magnitude() * 2_u8 + divisor.magnitude()) / (divisor.magnitude() * 2_u8);
    i256::from_string(&BigInt::from_biguint(dividend.sign() * divisor.sign(), magnitude).to_string())
}
