//! `VAR_*` and `STDDEV_*` of integers as in Flink: the result is truncated to the argument's type.
//!
//! The sums are exact. In floating point the order of rows would decide whether a variance of 2 is truncated to 1.

use super::integers::coerced_by;
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::{cast, sum};
use arrow::datatypes::{DataType, Decimal256Type, Field, FieldRef, Int64Type, i256};
use datafusion_common::{Result, ScalarValue, exec_datafusion_err};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::utils::format_state_name;
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility};
use datafusion_functions_aggregate::stddev::{stddev_pop_udaf, stddev_udaf};
use datafusion_functions_aggregate::variance::{var_pop_udaf, var_samp_udaf};
use std::collections::BTreeMap;
use std::sync::Arc;

const SUM_DIGITS: u8 = 76;

/// Functions that replace those of DataFusion.
pub(crate) fn aggregates_of_flink() -> Vec<Arc<AggregateUDF>> {
    let variance = Arc::new(var_samp_udaf().as_ref().clone().with_aliases(["variance"]));
    let functions = [
        (variance, Statistic { sample: true, root: false }),
        (var_pop_udaf(), Statistic { sample: false, root: false }),
        (stddev_udaf(), Statistic { sample: true, root: true }),
        (stddev_pop_udaf(), Statistic { sample: false, root: true }),
    ];
    let signature = || Signature::user_defined(Volatility::Immutable);
    functions.map(|(inner, statistic)| Arc::new(Variance { inner, statistic, signature: signature() }.into())).into()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Statistic {
    /// True for the sample variance (divisor n - 1), false for the population variance (divisor n).
    sample: bool,
    /// True for the standard deviation.
    root: bool,
}

/// Computed here for integers, by `inner` for others.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Variance {
    inner: Arc<AggregateUDF>,
    statistic: Statistic,
    signature: Signature,
}

impl AggregateUDFImpl for Variance {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        if matches!(given, [argument] if argument.is_signed_integer()) {
            return Ok(given.to_vec());
        }
        coerced_by(&self.inner, given)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        if arguments[0].is_signed_integer() { Ok(arguments[0].clone()) } else { self.inner.return_type(arguments) }
    }

    fn state_fields(&self, call: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let field = |part, of| Arc::new(Field::new(format_state_name(call.name, part), of, true));
        match (call.return_type().is_integer(), call.is_distinct) {
            (true, true) => Ok(vec![field("distinct", DataType::new_list(DataType::Int64, true))]),
            (true, false) => {
                Ok(["count", "sum", "squares"].map(|part| field(part, DataType::Decimal256(SUM_DIGITS, 0))).into())
            }
            (false, _) => self.inner.state_fields(call),
        }
    }

    fn accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if !call.return_type().is_integer() {
            return self.inner.accumulator(call);
        }
        let (seen, result) = (call.is_distinct.then(BTreeMap::new), call.return_type().clone());
        Ok(Box::new(PowerSums { sums: [i256::ZERO; 3], seen, statistic: self.statistic, result }))
    }

    fn groups_accumulator_supported(&self, call: AccumulatorArgs) -> bool {
        !call.return_type().is_integer() && self.inner.groups_accumulator_supported(call)
    }

    fn create_groups_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        self.inner.create_groups_accumulator(call)
    }
}

#[derive(Debug)]
struct PowerSums {
    /// The count of the values, their sum, and the sum of their squares.
    sums: [i256; 3],
    /// With DISTINCT: the number of rows with each value.
    seen: Option<BTreeMap<i64, i64>>,
    statistic: Statistic,
    result: DataType,
}

impl PowerSums {
    /// Adds `values` with a `weight` of 1, or retracts them with -1.
    fn add(&mut self, values: &ArrayRef, weight: i64) -> Result<()> {
        for value in cast(values, &DataType::Int64)?.as_primitive::<Int64Type>().iter().flatten() {
            if self.changes_sums(value, weight) {
                let value = i128::from(value);
                for (sum, power) in self.sums.iter_mut().zip([1, value, value * value]) {
                    *sum = sum.wrapping_add(i256::from_i128(power * i128::from(weight)));
                }
            }
        }
        Ok(())
    }

    /// Counts a row for DISTINCT, where only the first and the last row of a value change the sums.
    fn changes_sums(&mut self, value: i64, weight: i64) -> bool {
        let Some(seen) = &mut self.seen else { return true };
        let rows = seen.entry(value).or_default();
        *rows += weight;
        *rows == weight || *rows == 0 && seen.remove(&value).is_some()
    }
}

impl Accumulator for PowerSums {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        self.add(&arguments[0], 1)
    }

    fn retract_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        self.add(&arguments[0], -1)
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        if self.seen.is_some() {
            return states[0].as_list::<i32>().iter().flatten().try_for_each(|values| self.add(&values, 1));
        }
        for (total, parts) in self.sums.iter_mut().zip(states) {
            *total = total.wrapping_add(sum(parts.as_primitive::<Decimal256Type>()).unwrap_or_default());
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Some(seen) = &self.seen else {
            return Ok(self.sums.map(|sum| ScalarValue::Decimal256(Some(sum), SUM_DIGITS, 0)).into());
        };
        let values: Vec<ScalarValue> = seen.keys().copied().map(ScalarValue::from).collect();
        Ok(vec![ScalarValue::List(ScalarValue::new_list_nullable(&values, &DataType::Int64))])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let [count, sum, squares] = self.sums;
        let divisor = count * (count - i256::from_i128(self.statistic.sample.into()));
        let Some(variance) = (count * squares - sum * sum).checked_div(divisor) else {
            return ScalarValue::try_from(&self.result);
        };
        let value = variance.to_i128().map(|variance| if self.statistic.root { variance.isqrt() } else { variance });
        let value = value.and_then(|value| ScalarValue::from(i64::try_from(value).ok()?).cast_to(&self.result).ok());
        value.ok_or_else(|| {
            exec_datafusion_err!("the variance is out of range for its type: use the variance of CAST(… AS DOUBLE)")
        })
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.seen.as_ref().map_or(0, |seen| seen.len() * size_of::<(i64, i64)>())
    }
}
