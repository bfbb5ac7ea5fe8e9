//! The state of `count`.

use super::column::{StateColumn, grow, selected_rows};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::datatypes::Int64Type;
use highwater_core::error::Result;
use std::sync::Arc;

/// For each group, the number of rows in which no argument is NULL.
pub struct Counts {
    /// The number of arguments, without the expressions of an ORDER BY that follow them.
    arity: usize,
    counts: Vec<i64>,
}

impl Counts {
    pub fn new(arity: usize) -> Self {
        Counts { arity, counts: Vec::new() }
    }

    fn grown(&mut self, groups: usize) -> &mut [i64] {
        grow(&mut self.counts, groups);
        &mut self.counts
    }
}

impl StateColumn for Counts {
    fn update(
        &mut self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        numbers: &[usize],
        groups: usize,
    ) -> Result<()> {
        let selected = selected_rows(&arguments[..self.arity], filter);
        let counts = self.grown(groups);
        match selected {
            None => numbers.iter().for_each(|number| counts[*number] += 1),
            Some(rows) => rows.valid_indices().for_each(|row| counts[numbers[row]] += 1),
        }
        Ok(())
    }

    fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        let counts = self.grown(groups);
        for (number, count) in numbers.iter().zip(states[0].as_primitive::<Int64Type>().values()) {
            counts[*number] = counts[*number].wrapping_add(*count);
        }
        Ok(())
    }

    fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        let counts = self.grown(groups);
        for (number, count) in numbers.iter().zip(states[0].as_primitive::<Int64Type>().values()) {
            counts[*number] = *count;
        }
        Ok(())
    }

    fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        numbers.iter().for_each(|number| self.counts[*number] = 0);
        Ok(())
    }

    fn states(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.results(numbers)?])
    }

    fn results(&mut self, numbers: &[usize]) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(numbers.iter().map(|number| self.counts[*number]).collect::<Vec<_>>())))
    }

    fn take_states(&mut self) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.take_results()?])
    }

    fn take_results(&mut self) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(std::mem::take(&mut self.counts))))
    }

    fn states_of_rows(
        &self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        rows: usize,
    ) -> Result<Vec<ArrayRef>> {
        let counts: Vec<i64> = match selected_rows(&arguments[..self.arity], filter) {
            None => vec![1; rows],
            Some(selected) => selected.iter().map(i64::from).collect(),
        };
        Ok(vec![Arc::new(Int64Array::from(counts))])
    }

    fn bytes(&self) -> usize {
        self.counts.capacity() * size_of::<i64>()
    }
}
