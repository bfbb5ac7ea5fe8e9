//! Products, quotients and sums of decimals whose exact type would have more than 38 digits. Digits after the point are dropped in favour
//! of those before it, as in Flink. Arrow's operators keep the digits after the point, and fail for rows that then do not fit.

use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, i256};
use datafusion_common::Result;
use datafusion_expr::{Operator, ScalarUDF};
use highwater_plan::expr::WITHIN_PRECISION;
use highwater_plan::expr::decimal::{check_precision, combined, divide, narrow, scaled};
use std::sync::Arc;

const MOST: i32 = DECIMAL128_MAX_PRECISION as i32;

/// Digits after the point that are always kept, unless the exact result has fewer.
const LEAST_SCALE: i32 = 6;

/// The precision and scale of a decimal.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Digits {
    all: i32,
    behind: i32,
}

impl Digits {
    fn of(data_type: &DataType) -> Option<Self> {
        let (all, behind) = match data_type {
            DataType::Decimal128(precision, scale) => (i32::from(*precision), i32::from(*scale)),
            DataType::Int8 | DataType::UInt8 => (3, 0),
            DataType::Int16 | DataType::UInt16 => (5, 0),
            DataType::Int32 | DataType::UInt32 => (10, 0),
            DataType::Int64 => (19, 0),
            DataType::UInt64 => (20, 0),
            _ => return None,
        };
        Some(Digits { all, behind })
    }

    fn before(self) -> i32 {
        self.all - self.behind
    }

    /// Reduces the precision to the possible maximum. Digits before the point are kept first.
    fn narrow(self) -> Self {
        match self.all <= MOST {
            true => self,
            false => Digits { all: MOST, behind: (MOST - self.before()).max(self.behind.min(LEAST_SCALE)) },
        }
    }

    fn data_type(self) -> DataType {
        DataType::Decimal128(self.all as u8, self.behind as i8)
    }
}

/// The exact precision and scale of `left op right` by Flink's rules, without a limit.
fn exact(op: Operator, left: Digits, right: Digits) -> Digits {
    match op {
        Operator::Multiply => Digits { all: left.all + right.all + 1, behind: left.behind + right.behind },
        Operator::Divide => {
            let behind = LEAST_SCALE.max(left.behind + right.all + 1);
            Digits { all: left.before() + right.behind + behind, behind }
        }
        _ => {
            let behind = left.behind.max(right.behind);
            Digits { all: left.before().max(right.before()) + behind, behind }
        }
    }
}

/// True if Arrow's operator would leave the result fewer digits before the point than a side has, or could not shift the dividend, or would
/// give a quotient fewer than six digits after the point.
fn needs_rescaling(op: Operator, left: Digits, right: Digits) -> bool {
    match op {
        // Arrow's quotient has four more digits after the point than the dividend
        Operator::Divide => left.behind + 4 < LEAST_SCALE || left.all + right.behind + 4 > MOST,
        _ => MOST - exact(op, left, right).behind < left.before().max(right.before()),
    }
}

/// The function to call for `left op right` if Arrow's operator has too few digits, or if `exactly` the type of Flink's result is
/// wanted. None if the operator will do.
pub fn instead_of(op: Operator, left: &DataType, right: &DataType, exactly: bool) -> Option<Arc<ScalarUDF>> {
    let decimal = |t: &DataType| matches!(t, DataType::Decimal128(..));
    if !decimal(left) && !decimal(right) {
        return None;
    }
    let (left, right) = (Digits::of(left)?, Digits::of(right)?);
    (exactly || needs_rescaling(op, left, right)).then(|| function(op)).flatten()
}

/// Returns its argument, and fails if that has more digits than its type. Arrow's operators check only the range of 128 bits.
pub fn within_precision() -> Arc<ScalarUDF> {
    let types = |given: &[DataType]| Ok((given.to_vec(), given[0].clone()));
    let values = |columns: &[ArrayRef], _: &DataType| check_precision(Arc::clone(&columns[0]));
    Rowwise::new(WITHIN_PRECISION, types, values).transparent().strict().planned()
}

/// The decimal type that holds all values of an integer or decimal type, as its precision and scale.
pub fn digits_of(data_type: &DataType) -> Option<(u8, i8)> {
    Digits::of(data_type).map(|digits| (digits.all as u8, digits.behind as i8))
}

fn function(op: Operator) -> Option<Arc<ScalarUDF>> {
    let function = match op {
        Operator::Plus => {
            Rowwise::new("add", |a| types("add", Operator::Plus, a), |c, t| computed(c, t, Operator::Plus))
        }
        Operator::Minus => {
            Rowwise::new("subtract", |a| types("subtract", Operator::Minus, a), |c, t| computed(c, t, Operator::Minus))
        }
        Operator::Multiply => Rowwise::new(
            "multiply",
            |a| types("multiply", Operator::Multiply, a),
            |c, t| computed(c, t, Operator::Multiply),
        ),
        Operator::Divide => {
            Rowwise::new("divide", |a| types("divide", Operator::Divide, a), |c, t| computed(c, t, Operator::Divide))
        }
        _ => return None,
    };
    Some(function.planned())
}

fn types(name: &str, op: Operator, arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let digits: Option<Vec<Digits>> = arguments.iter().map(Digits::of).collect();
    match digits.as_deref() {
        Some([left, right]) => {
            let given = exact(op, *left, *right).narrow().data_type();
            Ok((vec![left.data_type(), right.data_type()], given))
        }
        _ => type_mismatch(name, arguments),
    }
}

pub(crate) fn computed(columns: &[ArrayRef], given: &DataType, op: Operator) -> Result<ArrayRef> {
    if op == Operator::Divide {
        return divide(&columns[0], &columns[1], given);
    }
    let (left, right) = (columns[0].as_primitive::<Decimal128Type>(), columns[1].as_primitive::<Decimal128Type>());
    let (behind_left, behind_right) = (i32::from(left.scale()), i32::from(right.scale()));
    let DataType::Decimal128(precision, scale) = *given else {
        return type_mismatch("decimals", std::slice::from_ref(given));
    };
    let behind = i32::from(scale);
    if let Some(values) = compute_small(left, right, op, behind) {
        let nulls = NullBuffer::union(left.nulls(), right.nulls());
        return Ok(Arc::new(Decimal128Array::new(values.into(), nulls).with_data_type(given.clone())));
    }
    let value = |a: i256, b: i256| match op {
        Operator::Multiply => scaled(a.checked_mul(b)?, behind_left + behind_right, behind),
        _ => {
            let most = behind_left.max(behind_right);
            let (a, b) = (scaled(a, behind_left, most)?, scaled(b, behind_right, most)?);
            let sum = if op == Operator::Plus { a.checked_add(b)? } else { a.checked_sub(b)? };
            scaled(sum, most, behind)
        }
    };
    combined([left, right], (precision, scale), op, |a, b| {
        Ok(value(i256::from_i128(a), i256::from_i128(b)).and_then(narrow))
    })
}

/// The unscaled values of `left op right` at `scale`, if no digit is dropped and all operands fit 64 bits. Then no result has more than
/// 38 digits, so no row needs a check.
fn compute_small(left: &Decimal128Array, right: &Decimal128Array, op: Operator, scale: i32) -> Option<Vec<i128>> {
    let is_small = |side: &Decimal128Array| side.values().iter().all(|value| i64::try_from(*value).is_ok());
    if !is_small(left) || !is_small(right) {
        return None;
    }
    let product = |a: i64, b: i64| i128::from(a) * i128::from(b);
    let pairs = left.values().iter().zip(right.values().iter()).map(|(a, b)| (*a as i64, *b as i64));
    if op == Operator::Multiply {
        return (scale == i32::from(left.scale()) + i32::from(right.scale()))
            .then(|| pairs.map(|(a, b)| product(a, b)).collect());
    }
    let factor = |side: &Decimal128Array| 10_i64.checked_pow(u32::try_from(scale - i32::from(side.scale())).ok()?);
    let of_left = factor(left)?;
    let of_right = if op == Operator::Plus { factor(right)? } else { -factor(right)? };
    Some(pairs.map(|(a, b)| product(a, of_left) + product(b, of_right)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::compute::kernels::numeric;

    fn decimal(value: i128, precision: u8, scale: i8) -> ArrayRef {
        Arc::new(Decimal128Array::from(vec![value]).with_precision_and_scale(precision, scale).unwrap())
    }

    #[test]
    fn arrow_still_overflows() {
        let large = decimal(1_000 * 10_i128.pow(18), 38, 18);
        let words = "Arrow gives up digits now: `decimals` can go";
        assert!(numeric::mul(&large.clone(), &large.clone()).is_err(), "{words}");
    }

    #[test]
    fn a_large_operand_does_not_change_the_results_of_other_rows() {
        let column = |values: &[i128], scale| -> ArrayRef {
            Arc::new(Decimal128Array::from(values.to_vec()).with_precision_and_scale(30, scale).unwrap())
        };
        let [min, max] = [i64::MIN, i64::MAX].map(i128::from);
        let all = [column(&[min, max, -15, max + 1], 1), column(&[min, min, 1005, 1], 3)];
        let small = all.each_ref().map(|column| column.slice(0, 3));
        for op in [Operator::Plus, Operator::Minus, Operator::Multiply] {
            for given in [2, 3, 4].map(|scale| DataType::Decimal128(38, scale)) {
                assert_eq!(&computed(&small, &given, op).unwrap(), &computed(&all, &given, op).unwrap().slice(0, 3));
            }
        }
    }

    #[test]
    fn scale_is_reduced_first() {
        let (wide, price) = (DataType::Decimal128(38, 18), DataType::Decimal128(10, 2));
        let given = |op, a: &DataType, b: &DataType| {
            exact(op, Digits::of(a).unwrap(), Digits::of(b).unwrap()).narrow().data_type()
        };
        assert_eq!(given(Operator::Multiply, &wide, &wide), DataType::Decimal128(38, 6));
        assert_eq!(given(Operator::Divide, &wide, &DataType::Int32), DataType::Decimal128(38, 18));
        assert_eq!(
            given(Operator::Divide, &DataType::Decimal128(2, 1), &DataType::Int32),
            DataType::Decimal128(13, 12)
        );
        assert!(instead_of(Operator::Multiply, &price, &price, false).is_none());
        assert!(instead_of(Operator::Divide, &price, &DataType::Int64, false).is_none());
    }
}
