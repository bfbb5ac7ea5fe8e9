//! Accumulators that replace those of DataFusion which silently return wrong results: sums that wrap, averages of decimals that are
//! truncated, and minima and maxima of values with a NaN. Their states have the same form as DataFusion's, so either can read what the
//! other has saved.

use super::decimal::{divide, narrow, quotient};
use arrow::array::{Array, ArrayRef, ArrowNativeTypeOp, AsArray, BooleanArray, Decimal128Array, PrimitiveArray};
use arrow::buffer::NullBuffer;
use arrow::compute::cast;
use arrow::datatypes::{
    ArrowPrimitiveType, DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Decimal256Type, Float32Type, Float64Type,
    Int64Type, UInt64Type, i256,
};
use datafusion_common::{DataFusionError, Result, ScalarValue, exec_err};
use datafusion_expr::{Accumulator, EmitTo, GroupsAccumulator};
use datafusion_physical_expr::GroupsAccumulatorAdapter;
use datafusion_physical_expr::aggregate::AggregateFunctionExpr;
use highwater_core::batch::type_name;
use highwater_core::error::Error;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

/// The accumulator that replaces DataFusion's for `call`; None if that one is correct.
pub(super) fn accumulator(call: &AggregateFunctionExpr) -> Result<Option<Box<dyn GroupsAccumulator>>> {
    let field = call.field();
    let data_type = field.data_type();
    let sums: Option<fn(&DataType) -> _> = match (call.fun().name(), data_type) {
        ("sum", DataType::Int64) => Some(sums_of::<Int64Type>),
        ("sum", DataType::UInt64) => Some(sums_of::<UInt64Type>),
        ("sum", DataType::Decimal128(..)) => Some(sums_of::<Decimal128Type>),
        _ => None,
    };
    if let Some(sums) = sums {
        let of = data_type.clone();
        return Ok(Some(if call.is_distinct() { distinct_sums(call, move || sums(&of)) } else { sums(&of) }));
    }
    if call.is_distinct() && !matches!(call.fun().name(), "min" | "max") {
        return Ok(None);
    }
    Ok(Some(match (call.fun().name(), data_type) {
        ("avg", DataType::Decimal128(..)) => {
            let data_type = data_type.clone();
            let finish: Finish = Box::new(move |state| mean(state, &data_type));
            Box::new(FromStates { inner: call.create_groups_accumulator()?, finish })
        }
        ("min", DataType::Float32) => Box::new(Values::<Float32Type, Least>::new(data_type)),
        ("min", DataType::Float64) => Box::new(Values::<Float64Type, Least>::new(data_type)),
        ("max", DataType::Float32) => Box::new(Values::<Float32Type, Greatest>::new(data_type)),
        ("max", DataType::Float64) => Box::new(Values::<Float64Type, Greatest>::new(data_type)),
        _ => return Ok(None),
    }))
}

/// Sums of values of `data_type`, in that type.
pub(super) fn sums_of<T: ArrowPrimitiveType>(data_type: &DataType) -> Box<dyn GroupsAccumulator> {
    Box::new(Values::<T, Total>::new(data_type))
}

/// A function that combines two values into one.
trait Merge<N>: Default + Send + Sync {
    /// Combines `new` into `kept`, which is the value of group `group`.
    fn merge(&mut self, kept: &mut N, new: N, group: usize);

    /// Called when the first `groups` groups are taken. True if the result of one of them does not fit its type.
    fn overflows(&mut self, _groups: usize) -> bool {
        false
    }
}

/// An accumulator with one value for each group, combined from those of its rows by `M`.
struct Values<T: ArrowPrimitiveType, M> {
    values: Vec<T::Native>,
    /// True for groups that have had a value.
    seen: Vec<bool>,
    merge: M,
    data_type: DataType,
}

impl<T: ArrowPrimitiveType, M: Merge<T::Native>> Values<T, M> {
    fn new(data_type: &DataType) -> Self {
        Values { values: Vec::new(), seen: Vec::new(), merge: M::default(), data_type: data_type.clone() }
    }

    fn add(&mut self, group: usize, value: T::Native) {
        let kept = &mut self.values[group];
        match std::mem::replace(&mut self.seen[group], true) {
            true => self.merge.merge(kept, value, group),
            false => *kept = value,
        }
    }
}

impl<T: ArrowPrimitiveType, M: Merge<T::Native> + 'static> GroupsAccumulator for Values<T, M> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.values.resize(count, T::default_value());
        self.seen.resize(count, false);
        let values = values[0].as_primitive::<T>();
        let chosen = |row: usize| filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
        if values.null_count() == 0 && filter.is_none() {
            groups.iter().zip(values.values()).for_each(|(group, value)| self.add(*group, *value));
            return Ok(());
        }
        for (row, group) in groups.iter().enumerate() {
            if values.is_valid(row) && chosen(row) {
                self.add(*group, values.value(row));
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let (values, seen) = (emit_to.take_needed(&mut self.values), emit_to.take_needed(&mut self.seen));
        let overflows = self.merge.overflows(values.len());
        let nulls = Some(NullBuffer::from(seen)).filter(|nulls| nulls.null_count() > 0);
        let values = PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(self.data_type.clone());
        let digits = values.as_any().downcast_ref::<Decimal128Array>();
        if overflows || digits.is_some_and(|sums| sums.validate_decimal_precision(DECIMAL128_MAX_PRECISION).is_err()) {
            return Err(overflow_error("sum", &self.data_type));
        }
        Ok(Arc::new(values))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit_to)?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.update_batch(states, groups, None, count)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let values = values[0].as_primitive::<T>().clone();
        let chosen = filter.map(|filter| NullBuffer::new(filter.values().clone()));
        let filter_nulls = filter.and_then(|filter| filter.nulls());
        let nulls = NullBuffer::union(NullBuffer::union(values.nulls(), chosen.as_ref()).as_ref(), filter_nulls);
        let (_, values, _) = values.into_parts();
        Ok(vec![Arc::new(PrimitiveArray::<T>::new(values, nulls).with_data_type(self.data_type.clone()))])
    }

    fn size(&self) -> usize {
        self.values.capacity() * size_of::<T::Native>() + self.seen.capacity()
    }
}

/// Adds values, and counts how often each group's sum has wrapped. The result is right if the wraps cancel each other out.
#[derive(Default)]
struct Total {
    wraps: HashMap<usize, i64>,
}

impl<N: ArrowNativeTypeOp> Merge<N> for Total {
    #[inline]
    fn merge(&mut self, kept: &mut N, new: N, group: usize) {
        let sum = kept.add_wrapping(new);
        let negative = new.is_lt(N::ZERO);
        if sum.is_lt(*kept) != negative {
            *self.wraps.entry(group).or_default() += if negative { -1 } else { 1 };
        }
        *kept = sum;
    }

    fn overflows(&mut self, groups: usize) -> bool {
        let wraps = std::mem::take(&mut self.wraps);
        let mut overflows = false;
        for (group, wraps) in wraps {
            match group.checked_sub(groups) {
                Some(group) => drop(self.wraps.insert(group, wraps)),
                None => overflows |= wraps != 0,
            }
        }
        overflows
    }
}

pub(super) fn overflow_error(what: &str, data_type: &DataType) -> DataFusionError {
    let error = Error::data(format!("the {what} is out of range for {}", type_name(data_type)));
    let help = match data_type {
        DataType::Decimal128(..) => "aggregate CAST(… AS DOUBLE), which has a larger range, but fewer exact digits",
        _ => "aggregate CAST(… AS DECIMAL(38, 0)), which has more digits",
    };
    let or_null = if what == "sum" { "; or SET 'expression_errors' to 'null', which keeps the state" } else { "" };
    DataFusionError::External(Box::new(error.help(format!("{help}{or_null}"))))
}

/// Sums of the distinct values that DataFusion's accumulator for `call` collects. `make` makes the accumulator that adds them up.
pub(super) fn distinct_sums(
    call: &AggregateFunctionExpr,
    make: impl Fn() -> Box<dyn GroupsAccumulator> + Send + Sync + 'static,
) -> Box<dyn GroupsAccumulator> {
    let finish = move |state: &[ArrayRef]| {
        let mut sums = make();
        // without groups there are no columns
        let Some(lists) = state.first().map(|lists| lists.as_list::<i32>()) else { return sums.evaluate(EmitTo::All) };
        for (group, values) in lists.iter().enumerate() {
            let values = values.unwrap_or_else(|| lists.values().slice(0, 0));
            let groups = vec![group; values.len()];
            sums.update_batch(&[values], &groups, None, lists.len())?;
        }
        sums.evaluate(EmitTo::All)
    };
    let call = call.clone();
    let inner = Box::new(GroupsAccumulatorAdapter::new(move || call.create_accumulator()));
    Box::new(FromStates { inner, finish: Box::new(finish) })
}

/// Makes the results of all groups of their states.
type Finish = Box<dyn Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync>;

/// An accumulator with the states of another one, and results of its own.
struct FromStates {
    inner: Box<dyn GroupsAccumulator>,
    finish: Finish,
}

impl GroupsAccumulator for FromStates {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.inner.update_batch(values, groups, filter, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let state = self.inner.state(emit_to)?;
        (self.finish)(&state)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(emit_to)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.inner.merge_batch(states, groups, count)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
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

/// The minimum. A NaN is greater than any number, as in ORDER BY.
#[derive(Default)]
struct Least;

/// The maximum. A NaN is greater than any number, as in ORDER BY.
#[derive(Default)]
struct Greatest;

fn order<N: ArrowNativeTypeOp>(one: N, other: N) -> Ordering {
    let nan = |value: N| value.partial_cmp(&value).is_none();
    one.partial_cmp(&other).unwrap_or_else(|| nan(one).cmp(&nan(other)))
}

impl<N: ArrowNativeTypeOp> Merge<N> for Least {
    #[inline]
    fn merge(&mut self, kept: &mut N, new: N, _: usize) {
        if order(new, *kept) == Ordering::Less {
            *kept = new;
        }
    }
}

impl<N: ArrowNativeTypeOp> Merge<N> for Greatest {
    #[inline]
    fn merge(&mut self, kept: &mut N, new: N, _: usize) {
        if order(new, *kept) == Ordering::Greater {
            *kept = new;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Float64Array, Int64Array};

    /// The results of `accumulator` for two groups, to which `rows` belong in turns. Its state is taken and merged once in between.
    fn of<T: ArrowPrimitiveType>(
        accumulator: &mut dyn GroupsAccumulator,
        rows: ArrayRef,
    ) -> Result<Vec<Option<T::Native>>> {
        let groups: Vec<usize> = (0..rows.len()).map(|row| row % 2).collect();
        accumulator.update_batch(&[rows], &groups, None, 2)?;
        let state = accumulator.state(EmitTo::All)?;
        accumulator.merge_batch(&state, &[0, 1], 2)?;
        Ok(accumulator.evaluate(EmitTo::All)?.as_primitive::<T>().iter().collect())
    }

    #[test]
    fn sum_allows_only_intermediate_overflow() {
        let sum = |rows: Vec<Option<i64>>| {
            of::<Int64Type>(&mut Values::<Int64Type, Total>::new(&DataType::Int64), Arc::new(Int64Array::from(rows)))
        };
        let (most, least) = (Some(i64::MAX), Some(i64::MIN));
        assert_eq!(sum(vec![most, Some(1), most, None, least, Some(2)]).unwrap(), [Some(i64::MAX - 1), Some(3)]);
        assert_eq!(sum(vec![None, least]).unwrap(), [None, least]);
        assert!(sum(vec![most, Some(0), Some(1)]).unwrap_err().to_string().contains("out of range for BIGINT"));
        assert!(sum(vec![least, Some(0), Some(-1)]).is_err());
    }

    #[test]
    fn nan_is_greatest_in_any_position() {
        // the NaN that processors make has a sign
        for nan in [f64::NAN, -f64::NAN] {
            for rows in [[nan, 3.0, 5.0], [3.0, nan, 5.0], [5.0, 3.0, nan]] {
                let twice: Vec<f64> = rows.iter().flat_map(|value| [*value, f64::INFINITY]).collect();
                let rows: ArrayRef = Arc::new(Float64Array::from(twice));
                let least =
                    of::<Float64Type>(&mut Values::<Float64Type, Least>::new(&DataType::Float64), Arc::clone(&rows));
                assert_eq!(least.unwrap(), [Some(3.0), Some(f64::INFINITY)]);
                let greatest = of::<Float64Type>(&mut Values::<Float64Type, Greatest>::new(&DataType::Float64), rows);
                assert!(greatest.unwrap()[0].unwrap().is_nan());
            }
        }
    }
}
