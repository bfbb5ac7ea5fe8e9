//! The state of `sum`, `min` and `max` over a type of fixed width.

use super::column::{StateColumn, grow, selected_rows};
use crate::expr::decimal::fits_precision;
use crate::expr::exact::overflow_error;
use crate::expr::from_datafusion;
use arrow::array::{Array, ArrayData, ArrayRef, ArrowNativeTypeOp, AsArray, BooleanArray, make_array};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Int64Type, i256};
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use std::collections::BTreeMap;
use std::hint::select_unpredictable;
use std::mem::{discriminant, replace, take};

/// The way in which two values are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// An exact sum. Reading it while it is out of range is an error.
    Sum,
    /// A sum of floating-point numbers, or one whose type is wide enough for any input.
    UncheckedSum,
    /// The minimum. A NaN is greater than any number, as in ORDER BY.
    Min,
    /// The maximum, in the same order.
    Max,
}

/// A column of values of type `state`, if that has a fixed width. A value that does not fit the type `result` gives NULL.
pub fn column(operation: Operation, state: &DataType, result: &DataType) -> Option<Box<dyn StateColumn>> {
    use DataType::*;
    // Types with the same representation share their code, which keeps the build short.
    let make = match state {
        Int8 => Values::<i8>::column,
        Int16 => Values::<i16>::column,
        Int32 | Date32 | Time32(_) => Values::<i32>::column,
        Int64 | Date64 | Time64(_) | Timestamp(..) | Duration(_) => Values::<i64>::column,
        UInt64 => Values::<u64>::column,
        Decimal128(..) => Values::<i128>::column,
        Decimal256(..) => Values::<i256>::column,
        Float32 => Values::<f32>::column,
        Float64 => Values::<f64>::column,
        _ => return None,
    };
    Some(make(Kind { operation, state: state.clone(), result: result.clone() }))
}

/// The part of a column that does not depend on the representation of its values.
struct Kind {
    operation: Operation,
    state: DataType,
    result: DataType,
}

impl Kind {
    /// `values` in the representation of the state. A sum may be wider than its argument.
    fn widen(&self, values: &ArrayRef) -> Result<ArrayData> {
        if discriminant(values.data_type()) == discriminant(&self.state) {
            return Ok(values.to_data());
        }
        if values.data_type().is_signed_integer() && matches!(self.state, DataType::Decimal128(_, 0)) {
            // Arrow's cast to a decimal would scale and check each value.
            let integers = cast(values, &DataType::Int64).map_err(from_arrow)?;
            return Ok(integers.as_primitive::<Int64Type>().unary::<_, Decimal128Type>(i128::from).into_data());
        }
        Ok(cast(values, &self.state).map_err(from_arrow)?.to_data())
    }

    fn states(&self, values: Buffer, has_value: BooleanBuffer, has_wrapped: bool) -> Result<Vec<ArrayRef>> {
        let data = ArrayData::builder(self.state.clone()).len(has_value.len()).nulls(Some(has_value.into()));
        let states = make_array(data.add_buffer(values).build().map_err(from_arrow)?);
        if has_wrapped || self.operation == Operation::Sum && !fits_precision(&states) {
            return Err(from_datafusion(overflow_error("sum", &self.state)));
        }
        Ok(vec![states])
    }

    fn results(&self, states: &[ArrayRef]) -> Result<ArrayRef> {
        cast(&states[0], &self.result).map_err(from_arrow)
    }

    fn states_of_rows(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let data = self.widen(&arguments[0])?.into_builder().data_type(self.state.clone());
        Ok(vec![make_array(data.nulls(selected_rows(&arguments[..1], filter)).build().map_err(from_arrow)?)])
    }
}

struct Values<N> {
    kind: Kind,
    /// A group without a value has 0.
    values: Vec<N>,
    has_value: Vec<bool>,
    wraps: Wraps,
}

/// For each group whose sum is out of range, how often it has wrapped around. The sum is right again when its wraps cancel out.
#[derive(Default)]
struct Wraps(BTreeMap<usize, i64>);

impl Wraps {
    #[cold]
    fn add(&mut self, number: usize, is_downwards: bool) {
        let wraps = self.0.entry(number).or_default();
        *wraps += if is_downwards { -1 } else { 1 };
        if *wraps == 0 {
            self.0.remove(&number);
        }
    }

    fn has_any(&self, numbers: &[usize]) -> bool {
        !self.0.is_empty() && numbers.iter().any(|number| self.0.contains_key(number))
    }

    fn clear(&mut self, numbers: &[usize]) {
        if self.has_any(numbers) {
            for number in numbers {
                self.0.remove(number);
            }
        }
    }
}

impl<N: ArrowNativeTypeOp> Values<N> {
    fn column(kind: Kind) -> Box<dyn StateColumn> {
        Box::new(Self { kind, values: Vec::new(), has_value: Vec::new(), wraps: Wraps::default() })
    }

    fn grow(&mut self, groups: usize) {
        grow(&mut self.values, groups);
        grow(&mut self.has_value, groups);
    }
}

/// Calls `add` with the group number and the value of each row that is `selected`.
#[inline]
fn for_each_row<N: Copy>(numbers: &[usize], input: &[N], selected: Option<NullBuffer>, mut add: impl FnMut(usize, N)) {
    match selected {
        None => numbers.iter().zip(input).for_each(|(number, value)| add(*number, *value)),
        Some(rows) => rows.valid_indices().for_each(|row| add(numbers[row], input[row])),
    }
}

#[inline]
fn is_less<N: ArrowNativeTypeOp>(one: N, other: N) -> bool {
    let is_nan = |value: N| value.partial_cmp(&value).is_none();
    (one < other) | (is_nan(other) & !is_nan(one))
}

impl<N: ArrowNativeTypeOp> StateColumn for Values<N> {
    fn update(
        &mut self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        numbers: &[usize],
        groups: usize,
    ) -> Result<()> {
        self.grow(groups);
        let data = self.kind.widen(&arguments[0])?;
        let input = data.buffer::<N>(0);
        let selected = selected_rows(&arguments[..1], filter);
        let values = self.values.as_mut_slice();
        let has_value = self.has_value.as_mut_slice();
        match self.kind.operation {
            Operation::Sum => for_each_row(numbers, input, selected, |number, value| {
                let before = values[number];
                let sum = before.add_wrapping(value);
                values[number] = sum;
                has_value[number] = true;
                if (sum < before) != (value < N::ZERO) {
                    self.wraps.add(number, value < N::ZERO);
                }
            }),
            Operation::UncheckedSum => for_each_row(numbers, input, selected, |number, value| {
                values[number] = values[number].add_wrapping(value);
                has_value[number] = true;
            }),
            Operation::Min => for_each_row(numbers, input, selected, |number, value| {
                let wins = !replace(&mut has_value[number], true) | is_less(value, values[number]);
                values[number] = select_unpredictable(wins, value, values[number]);
            }),
            Operation::Max => for_each_row(numbers, input, selected, |number, value| {
                let wins = !replace(&mut has_value[number], true) | is_less(values[number], value);
                values[number] = select_unpredictable(wins, value, values[number]);
            }),
        }
        Ok(())
    }

    fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.update(states, None, numbers, groups)
    }

    fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.grow(groups);
        self.wraps.clear(numbers);
        let data = states[0].to_data();
        for (row, (number, value)) in numbers.iter().zip(data.buffer::<N>(0)).enumerate() {
            let is_valid = data.is_valid(row);
            self.values[*number] = if is_valid { *value } else { N::ZERO };
            self.has_value[*number] = is_valid;
        }
        Ok(())
    }

    fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        self.wraps.clear(numbers);
        for number in numbers {
            self.values[*number] = N::ZERO;
            self.has_value[*number] = false;
        }
        Ok(())
    }

    fn states(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        let values: Vec<N> = numbers.iter().map(|number| self.values[*number]).collect();
        let has_value = BooleanBuffer::collect_bool(numbers.len(), |row| self.has_value[numbers[row]]);
        self.kind.states(Buffer::from_vec(values), has_value, self.wraps.has_any(numbers))
    }

    fn results(&mut self, numbers: &[usize]) -> Result<ArrayRef> {
        self.states(numbers).and_then(|states| self.kind.results(&states))
    }

    fn take_states(&mut self) -> Result<Vec<ArrayRef>> {
        let has_value = take(&mut self.has_value);
        let has_value = BooleanBuffer::collect_bool(has_value.len(), |number| has_value[number]);
        self.kind.states(Buffer::from_vec(take(&mut self.values)), has_value, !take(&mut self.wraps).0.is_empty())
    }

    fn take_results(&mut self) -> Result<ArrayRef> {
        self.take_states().and_then(|states| self.kind.results(&states))
    }

    fn is_idempotent(&self) -> bool {
        matches!(self.kind.operation, Operation::Min | Operation::Max)
    }

    fn states_of_rows(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>, _: usize) -> Result<Vec<ArrayRef>> {
        self.kind.states_of_rows(arguments, filter)
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<N>() + self.has_value.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrowPrimitiveType, Float64Array, Int64Array};
    use arrow::datatypes::Float64Type;
    use std::sync::Arc;

    /// The results of `operation` for two groups, to which `rows` belong in turns. The state is taken and merged once in between.
    fn results<T: ArrowPrimitiveType>(operation: Operation, rows: ArrayRef) -> Result<Vec<Option<T::Native>>> {
        let mut column = column(operation, &T::DATA_TYPE, &T::DATA_TYPE).unwrap();
        let numbers: Vec<usize> = (0..rows.len()).map(|row| row % 2).collect();
        column.update(&[rows], None, &numbers, 2)?;
        let states = column.take_states()?;
        column.merge(&states, &[0, 1], 2)?;
        Ok(column.results(&[0, 1])?.as_primitive::<T>().iter().collect())
    }

    #[test]
    fn sum_allows_only_intermediate_overflow() {
        let sum = |rows: Vec<Option<i64>>| results::<Int64Type>(Operation::Sum, Arc::new(Int64Array::from(rows)));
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
                let least = results::<Float64Type>(Operation::Min, Arc::clone(&rows));
                assert_eq!(least.unwrap(), [Some(3.0), Some(f64::INFINITY)]);
                assert!(results::<Float64Type>(Operation::Max, rows).unwrap()[0].unwrap().is_nan());
            }
        }
    }
}
