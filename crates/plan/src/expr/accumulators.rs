//! The states of aggregate calls by group number, which are updated in place and can be read for any groups.
//!
//! Each call has a [`StateColumn`] of its own, so a costly call does not slow the others. Partial results have the columns that DataFusion
//! declares for the call, whichever kind of column holds them.

mod column;
mod counts;
mod distinct;
mod extremes;
mod general;
mod means;
mod sorted_lists;
mod values;

use super::{AggregateCall, AggregateFunction, Expr, from_datafusion, wide_sums};
use arrow::array::{ArrayRef, BooleanArray, new_null_array};
use arrow::datatypes::{DataType, Schema};
use column::StateColumn;
use counts::Counts;
use distinct::Distinct;
use extremes::Extremes;
use general::General;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use means::Means;
use std::sync::Arc;
use values::Operation;

/// The accumulators of all aggregates of a GROUP BY, over the same groups.
///
/// A group can be read once it has had a row or a partial result. Where a method takes the number of `groups`, that includes the new ones.
pub struct Accumulators {
    calls: Arc<[AggregateCall]>,
    inner: Vec<Accumulator>,
}

struct Accumulator {
    column: Box<dyn StateColumn>,
    /// The part of the state that is in no later increment, unless the column is idempotent. `column` then has only the rest.
    saved: Option<Box<dyn StateColumn>>,
    /// The number of columns of its state.
    width: usize,
    /// For each argument that is a literal its column, with as many rows as the longest batch so far.
    constants: Vec<Option<ArrayRef>>,
}

impl Accumulator {
    fn new(call: &AggregateCall) -> Result<Self> {
        let fields = call.function.state_fields().map_err(from_datafusion)?;
        let fields = if call.overflow_is_null { wide_sums::state_fields(fields) } else { fields };
        let states: Vec<DataType> = fields.iter().map(|field| field.data_type().clone()).collect();
        let width = states.len();
        let column = match specialized_column(call, &states) {
            Some(column) => column,
            None => Box::new(General::new(Arc::clone(&call.function), states)?),
        };
        Ok(Accumulator { column, saved: None, width, constants: vec![None; call.arguments.len()] })
    }

    /// The arguments and the filter of `call` for the rows of `batch`. An argument fails only for rows that pass the filter.
    fn evaluate(&mut self, call: &AggregateCall, batch: &Batch) -> Result<(Vec<ArrayRef>, Option<BooleanArray>)> {
        let filter = call.filter.as_ref().map(|filter| filter.truth(batch)).transpose()?;
        let mut arguments = Vec::with_capacity(call.arguments.len());
        for (argument, constant) in call.arguments.iter().zip(&mut self.constants) {
            arguments.push(match (argument.evaluate_cached(batch, constant), &filter) {
                (Err(_), Some(filter)) => argument.evaluate_selected(batch, filter)?,
                (values, _) => values?,
            });
        }
        Ok((arguments, filter))
    }

    fn take_increments(&mut self, changed: &[usize], groups: usize) -> Result<Vec<ArrayRef>> {
        let increments = self.column.take_increments(changed)?;
        if let Some(saved) = &mut self.saved {
            saved.merge(&increments, changed, groups)?;
        }
        Ok(increments)
    }
}

/// The column for `call`, whose partial results have the types `states`. None if it needs DataFusion's accumulator.
fn specialized_column(call: &AggregateCall, states: &[DataType]) -> Option<Box<dyn StateColumn>> {
    let function = &call.function;
    if function.fun().inner().is::<AggregateFunction>() {
        return None;
    }
    let field = function.field();
    let result = field.data_type();
    let arity = function.expressions().len();
    match (function.fun().name(), function.is_distinct(), states) {
        ("count", false, [DataType::Int64]) => Some(Box::new(Counts::new(arity))),
        ("count", true, [DataType::List(item)]) if arity == 1 => Distinct::column(item, Box::new(Counts::new(1))),
        ("sum", false, [sum]) if sum.is_floating() => values::column(Operation::UncheckedSum, sum, result),
        ("sum", false, [sum]) => values::column(Operation::Sum, sum, result),
        ("sum", true, [DataType::List(item)]) if call.overflow_is_null => {
            Distinct::column(item, values::column(Operation::Sum, &wide_sums::wide_type(item.data_type())?, result)?)
        }
        ("sum", true, [DataType::List(item)]) if wide_sums::wide_type(result).is_some() => {
            Distinct::column(item, values::column(Operation::Sum, result, result)?)
        }
        ("sum" | "avg", false, [DataType::UInt64, sum]) => Means::column(call, sum),
        ("min", _, [value]) if value == result => values::column(Operation::Min, value, result),
        ("max", _, [value]) if value == result => values::column(Operation::Max, value, result),
        ("first_value" | "last_value", false, _) => Extremes::column(function, states),
        _ => None,
    }
}

impl Accumulators {
    /// Makes accumulators for `calls`, without groups.
    pub fn new(calls: &Arc<[AggregateCall]>) -> Result<Self> {
        let inner = calls.iter().map(Accumulator::new).collect::<Result<_>>()?;
        Ok(Accumulators { calls: Arc::clone(calls), inner })
    }

    /// Adds input rows: row r of `batch` to group `numbers[r]`.
    pub fn update(&mut self, batch: &Batch, numbers: &[usize], groups: usize) -> Result<()> {
        for (call, accumulator) in self.calls.iter().zip(&mut self.inner) {
            let (arguments, filter) = accumulator.evaluate(call, batch)?;
            within(call, accumulator.column.update(&arguments, filter.as_ref(), numbers, groups))?;
        }
        Ok(())
    }

    /// Returns the states that the rows of `batch` would have as groups of one row each. Use it if all calls have
    /// [such states](AggregateCall::has_states_of_rows). The groups stay as they are.
    pub fn states_of_rows(&mut self, batch: &Batch) -> Result<Vec<ArrayRef>> {
        let mut states = Vec::new();
        for (call, accumulator) in self.calls.iter().zip(&mut self.inner) {
            let (arguments, filter) = accumulator.evaluate(call, batch)?;
            states.extend(within(
                call,
                accumulator.column.states_of_rows(&arguments, filter.as_ref(), batch.num_rows()),
            )?);
        }
        Ok(states)
    }

    /// Adds a first group without rows. `schema` has the columns of input rows.
    pub fn add_empty_group(&mut self, schema: &Schema) -> Result<()> {
        for (call, accumulator) in self.calls.iter().zip(&mut self.inner) {
            let null = |argument: &Expr| Ok(new_null_array(&argument.data_type(schema)?, 1));
            let arguments = call.arguments.iter().map(null).collect::<Result<Vec<_>>>()?;
            // Every group needs a row, so this one gets a row that is filtered out.
            accumulator.column.update(&arguments, Some(&BooleanArray::from(vec![false])), &[0], 1)?;
        }
        Ok(())
    }

    /// Adds partial results: row r of `states`, which has the state columns of all calls in order, to group `numbers[r]`.
    pub fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.with_own_states(states, |column, own| column.merge(own, numbers, groups))
    }

    /// As [`Accumulators::merge`], but each partial result replaces the state of its group.
    pub fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.with_own_states(states, |column, own| column.replace(own, numbers, groups))
    }

    /// Drops the states of the groups `numbers`, which can then be used again.
    pub fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        self.map(|accumulator| accumulator.column.clear(numbers)).map(drop)
    }

    /// The results of the groups `numbers`, with one column for each call. They are the same each time, until the group changes.
    pub fn results_of(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        self.map(|accumulator| accumulator.column.results(numbers))
    }

    /// The partial results of the groups `numbers`, with the columns of [`AggregateCall::state_fields`].
    pub fn states_of(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        Ok(self.map(|accumulator| accumulator.column.states(numbers))?.concat())
    }

    /// Takes the results of all groups, in order. There are no groups afterwards.
    pub fn results(&mut self) -> Result<Vec<ArrayRef>> {
        self.map(|accumulator| accumulator.column.take_results())
    }

    /// Takes the partial results of all groups, in order. There are no groups afterwards.
    pub fn states(&mut self) -> Result<Vec<ArrayRef>> {
        Ok(self.map(|accumulator| accumulator.column.take_states())?.concat())
    }

    /// Begins the first increment, which the present states are no part of. Until [`Accumulators::end_increments`], groups can only be
    /// added to.
    pub fn begin_increments(&mut self) -> Result<()> {
        for (call, accumulator) in self.calls.iter().zip(&mut self.inner) {
            if accumulator.column.is_idempotent() {
                accumulator.column.take_increments(&[])?;
            } else {
                accumulator.saved = Some(std::mem::replace(&mut accumulator.column, Accumulator::new(call)?.column));
            }
        }
        Ok(())
    }

    /// Returns partial results that bring a copy of the states as of the last call up to date if they are merged into it. `changed` has
    /// each group that has been added to since then.
    pub fn take_increments(&mut self, changed: &[usize], groups: usize) -> Result<Vec<ArrayRef>> {
        Ok(self.map(|accumulator| accumulator.take_increments(changed, groups))?.concat())
    }

    /// Makes the groups readable again. The arguments are those of [`Accumulators::take_increments`].
    pub fn end_increments(&mut self, changed: &[usize], groups: usize) -> Result<()> {
        let end = |accumulator: &mut Accumulator| {
            if accumulator.saved.is_some() && !changed.is_empty() {
                accumulator.take_increments(changed, groups)?;
            }
            if let Some(saved) = accumulator.saved.take() {
                accumulator.column = saved;
            }
            Ok(())
        };
        self.map(end).map(drop)
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let columns = self.inner.iter().flat_map(|accumulator| accumulator.saved.iter().chain([&accumulator.column]));
        columns.map(|column| column.bytes()).sum()
    }

    fn map<T>(&mut self, apply: impl Fn(&mut Accumulator) -> Result<T>) -> Result<Vec<T>> {
        self.calls.iter().zip(&mut self.inner).map(|(call, accumulator)| within(call, apply(accumulator))).collect()
    }

    /// Calls `apply` with the column of each call, and its share of `states`.
    fn with_own_states(
        &mut self,
        mut states: &[ArrayRef],
        apply: impl Fn(&mut dyn StateColumn, &[ArrayRef]) -> Result<()>,
    ) -> Result<()> {
        for accumulator in &mut self.inner {
            let (own, others) = states.split_at(accumulator.width);
            apply(accumulator.column.as_mut(), own)?;
            states = others;
        }
        Ok(())
    }
}

fn within<T>(call: &AggregateCall, result: Result<T>) -> Result<T> {
    result.map_err(|error| error.within(format!("aggregate {call}")))
}
