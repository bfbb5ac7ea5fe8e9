//! Exact sums and averages, in place of DataFusion's sums that wrap and its averages of decimals that are truncated.

use super::decimal::{divide, narrow, quotient};
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::compute::cast;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Decimal256Type, DecimalType, i256};
use datafusion_common::{DataFusionError, Result, ScalarValue, exec_err};
use datafusion_expr::Accumulator;
use highwater_core::batch::type_name;
use highwater_core::error::Error;
use std::sync::Arc;

pub(super) fn overflow_error(what: &str, data_type: &DataType) -> DataFusionError {
    let error = Error::data(format!("the {what} is out of range for {}", type_name(data_type)));
    let help = match data_type {
        DataType::Decimal128(..DECIMAL128_MAX_PRECISION, _) => "aggregate a CAST to a DECIMAL with 38 digits",
        DataType::Decimal128(..) | DataType::Decimal256(..) => {
            "aggregate CAST(… AS DOUBLE), which has a larger range, but fewer exact digits"
        }
        _ => "aggregate CAST(… AS DECIMAL(38, 0)), which has more digits",
    };
    let or_null = if what == "sum" { "; or SET 'expression_errors' to 'null', which keeps the state" } else { "" };
    DataFusionError::External(Box::new(error.help(format!("{help}{or_null}"))))
}

/// Divides sums by counts. The results have type `given`.
pub(super) fn mean(state: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let [counts, sums] = state else { return exec_err!("a mean is kept as a count and a sum") };
    let counts = cast(counts, &DataType::Decimal128(20, 0))?;
    if let DataType::Decimal128(..) = sums.data_type() {
        return divide(sums, &counts, given);
    }
    let (DataType::Decimal256(_, behind), DataType::Decimal128(precision, scale)) = (sums.data_type(), given) else {
        return exec_err!("a mean of {} is no {given}", sums.data_type());
    };
    let behind = i32::from(*behind);
    let (counts, sums) = (counts.as_primitive::<Decimal128Type>(), sums.as_primitive::<Decimal256Type>());
    let mut means = Vec::with_capacity(sums.len());
    for (count, sum) in counts.iter().zip(sums) {
        means.push(match (count, sum) {
            (Some(count), Some(sum)) if count > 0 => {
                let count = (i256::from_i128(count), 0);
                let mean = quotient((sum, behind), count, (*scale).into()).and_then(narrow);
                Some(mean.ok_or_else(|| overflow_error("mean", given))?)
            }
            _ => None,
        });
    }
    Ok(Arc::new(Decimal128Array::from(means).with_precision_and_scale(*precision, *scale)?))
}

/// The accumulator for a frame of rows after OVER. `inner` makes DataFusion's, which is replaced if it can return wrong results.
pub fn of_frame(
    function: &str,
    data_type: &DataType,
    inner: impl FnOnce() -> Result<Box<dyn Accumulator>>,
) -> Result<Box<dyn Accumulator>> {
    match (function, data_type) {
        ("sum", DataType::Int64 | DataType::UInt64 | DataType::Decimal128(..)) => {
            Ok(Box::new(SumOfFrame { sum: i256::ZERO, rows: 0, data_type: data_type.clone() }))
        }
        ("avg", DataType::Decimal128(..)) => {
            Ok(Box::new(MeanOfFrame { inner: inner()?, data_type: data_type.clone() }))
        }
        _ => inner(),
    }
}

/// A sum with more digits than a column can have, so that it does not overflow in between.
#[derive(Debug)]
struct SumOfFrame {
    sum: i256,
    rows: usize,
    data_type: DataType,
}

impl SumOfFrame {
    fn total(&self, values: &ArrayRef) -> Result<(i256, usize)> {
        let digits = match &self.data_type {
            DataType::Decimal128(..) => Arc::clone(values),
            _ => cast(values, &DataType::Decimal128(20, 0))?,
        };
        let digits = digits.as_primitive::<Decimal128Type>();
        let sum = digits.iter().flatten().fold(i256::ZERO, |sum, value| sum.wrapping_add(i256::from_i128(value)));
        Ok((sum, digits.len() - digits.null_count()))
    }
}

impl Accumulator for SumOfFrame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let (sum, rows) = self.total(&values[0])?;
        self.sum = self.sum.wrapping_add(sum);
        self.rows += rows;
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let (sum, rows) = self.total(&values[0])?;
        self.sum = self.sum.wrapping_sub(sum);
        self.rows -= rows;
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if self.rows == 0 {
            return ScalarValue::try_from(&self.data_type);
        }
        let sum = narrow(self.sum);
        let sum = match &self.data_type {
            DataType::Int64 => sum.and_then(|sum| i64::try_from(sum).ok()).map(ScalarValue::from),
            DataType::UInt64 => sum.and_then(|sum| u64::try_from(sum).ok()).map(ScalarValue::from),
            DataType::Decimal128(precision, scale) => {
                let sum = sum.filter(|sum| Decimal128Type::is_valid_decimal_precision(*sum, *precision));
                sum.map(|sum| ScalarValue::Decimal128(Some(sum), *precision, *scale))
            }
            _ => None,
        };
        sum.ok_or_else(|| overflow_error("sum", &self.data_type))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

/// An average of decimals in one frame, computed from the count and the sum of DataFusion's accumulator.
#[derive(Debug)]
struct MeanOfFrame {
    inner: Box<dyn Accumulator>,
    data_type: DataType,
}

impl Accumulator for MeanOfFrame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let state = self.inner.state()?;
        if state.iter().any(|part| part.is_null() || *part == ScalarValue::from(0_u64)) {
            return ScalarValue::try_from(&self.data_type);
        }
        let state = state.iter().map(|part| part.to_array_of_size(1)).collect::<Result<Vec<_>>>()?;
        ScalarValue::try_from_array(&mean(&state, &self.data_type)?, 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}
