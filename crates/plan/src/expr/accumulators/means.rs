//! The state of `avg`, and of Flink's `sum` of narrow integers: a count and a sum.

use super::column::{StateColumn, selected_rows};
use super::general::evaluate;
use super::values::{self, Operation};
use crate::expr::exact::mean;
use crate::expr::{AggregateCall, from_datafusion};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, UInt64Array};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, UInt64Type};
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use std::sync::Arc;

/// The count and the sum of each group. Both are NULL until it has a value.
pub struct Means {
    call: AggregateCall,
    counts: Box<dyn StateColumn>,
    sums: Box<dyn StateColumn>,
}

impl Means {
    /// The column of `call`, if the type of its `sum` has a fixed width.
    pub fn column(call: &AggregateCall, sum: &DataType) -> Option<Box<dyn StateColumn>> {
        let counts = values::column(Operation::UncheckedSum, &DataType::UInt64, &DataType::UInt64)?;
        let sums = values::column(Operation::UncheckedSum, sum, sum)?;
        Some(Box::new(Means { call: call.clone(), counts, sums }))
    }

    fn finish(&self, states: &[ArrayRef]) -> Result<ArrayRef> {
        let field = self.call.field();
        if self.call.overflow_is_null {
            // This cast gives NULL for a sum that does not fit.
            let sums = cast(&states[1], field.data_type()).map_err(from_arrow)?;
            let is_empty = BooleanArray::from_unary(states[0].as_primitive::<UInt64Type>(), |count| count == 0);
            return nullif(&sums, &is_empty).map_err(from_arrow);
        }
        match field.data_type() {
            // DataFusion would truncate the quotient.
            decimal @ DataType::Decimal128(..) => mean(states, decimal).map_err(from_datafusion),
            _ => evaluate(&self.call.function, states, states[0].len()),
        }
    }
}

/// A 1 for each row that has a value, and NULL for the others.
fn ones(arguments: &[ArrayRef]) -> [ArrayRef; 1] {
    [Arc::new(UInt64Array::new(vec![1; arguments[0].len()].into(), selected_rows(&arguments[..1], None)))]
}

impl StateColumn for Means {
    fn update(
        &mut self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        numbers: &[usize],
        groups: usize,
    ) -> Result<()> {
        self.counts.update(&ones(arguments), filter, numbers, groups)?;
        self.sums.update(arguments, filter, numbers, groups)
    }

    fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.counts.merge(&states[..1], numbers, groups)?;
        self.sums.merge(&states[1..], numbers, groups)
    }

    fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.counts.replace(&states[..1], numbers, groups)?;
        self.sums.replace(&states[1..], numbers, groups)
    }

    fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        self.counts.clear(numbers)?;
        self.sums.clear(numbers)
    }

    fn states(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        Ok([self.counts.states(numbers)?, self.sums.states(numbers)?].concat())
    }

    fn results(&mut self, numbers: &[usize]) -> Result<ArrayRef> {
        self.states(numbers).and_then(|states| self.finish(&states))
    }

    fn take_states(&mut self) -> Result<Vec<ArrayRef>> {
        Ok([self.counts.take_states()?, self.sums.take_states()?].concat())
    }

    fn take_results(&mut self) -> Result<ArrayRef> {
        self.take_states().and_then(|states| self.finish(&states))
    }

    fn states_of_rows(
        &self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        rows: usize,
    ) -> Result<Vec<ArrayRef>> {
        let counts = self.counts.states_of_rows(&ones(arguments), filter, rows)?;
        Ok([counts, self.sums.states_of_rows(arguments, filter, rows)?].concat())
    }

    fn bytes(&self) -> usize {
        self.counts.bytes() + self.sums.bytes()
    }
}
