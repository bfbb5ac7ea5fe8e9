//! Products, quotients and sums of decimals whose exact type would have more than 38 digits. Digits after the point are dropped in favour
//! of those before it, as in Flink. Arrow's operators keep the digits after the point, and fail for rows that then do not fit.

use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, i256};
use datafusion_common::Result;
use datafusion_expr::{Operator, ScalarUDF};
use highwater_plan::expr::decimal::{combined, divide, narrow, scaled};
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

fn computed(columns: &[ArrayRef], given: &DataType, op: Operator) -> Result<ArrayRef> {
    if op == Operator::Divide {
        return divide(&columns[0], &columns[1], given);
    }
    let (left, right) = (columns[0].as_primitive::<Decimal128Type>(), columns[1].as_primitive::<Decimal128Type>());
    let (behind_left, behind_right) = (i32::from(left.scale()), i32::from(right.scale()));
    let DataType::Decimal128(precision, scale) = *given else {
        return type_mismatch("decimals", std::slice::from_ref(given));
    };
    let behind = i32::from(scale);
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

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::Decimal128Array;
    use arrow::compute::kernels::numeric;

    fn decimal(value: i128, precision: u8, scale: i8) -> ArrayRef {
        Arc::new(Decimal128Array::from(vec![value]).with_precision_and_scale(precision, scale).unwrap())
    }

    #[test]
    fn arrow_still_overflows() {
        let one = decimal(10_i128.pow(18), 38, 18);
        let large = decimal(1_000 * 10_i128.pow(18), 38, 18);
        let words = "Arrow gives up digits now: `decimals` can go";
        assert!(numeric::mul(&large.clone(), &large.clone()).is_err(), "{words}");
        assert!(numeric::div(&large, &one).is_err(), "{words}");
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
