//! Accumulators whose results can be read again and again while they grow.

use super::{AggregateCall, from_datafusion};
use arrow::array::ArrayRef;
use datafusion_common::ScalarValue;
use datafusion_expr::{Accumulator, EmitTo, GroupsAccumulator};
use highwater_core::error::Result;
use std::sync::Arc;

/// The accumulators of all aggregates of a GROUP BY, over the same groups. Every group has had a partial result.
pub struct RunningAccumulators {
    calls: Arc<[AggregateCall]>,
    /// For each call: its accumulator and the number of columns of its state.
    inner: Vec<(Running, usize)>,
    groups: usize,
}

enum Running {
    /// Reading its results empties it, so its states are taken out before and put back afterwards.
    Columns(Box<dyn GroupsAccumulator>),
    /// `count(DISTINCT …)`, with a set for each group: its size is known without a copy of its values.
    Sets(Vec<Box<dyn Accumulator>>),
}

impl RunningAccumulators {
    /// Makes accumulators for `calls`, without groups.
    pub fn new(calls: &Arc<[AggregateCall]>) -> Result<Self> {
        let running = |call: &AggregateCall| {
            let has_sets = call.function.is_distinct() && call.function.fun().name() == "count";
            let running = if has_sets { Running::Sets(Vec::new()) } else { Running::Columns(call.accumulator()?) };
            Ok((running, call.state_fields()?.len()))
        };
        let inner = calls.iter().map(running).collect::<Result<_>>()?;
        Ok(RunningAccumulators { calls: Arc::clone(calls), inner, groups: 0 })
    }

    /// As [`Accumulators::merge`](super::Accumulators::merge).
    pub fn merge(&mut self, mut states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.groups = groups;
        for (call, (running, width)) in self.calls.iter().zip(&mut self.inner) {
            let (own, others) = states.split_at(*width);
            running.merge(call, own, numbers, groups).map_err(from_datafusion)?;
            states = others;
        }
        Ok(())
    }

    /// The results of all groups, in order, with one column for each call. There must be a group. The groups stay as they are.
    pub fn results(&mut self) -> Result<Vec<ArrayRef>> {
        let numbers: Vec<usize> = (0..self.groups).collect();
        let results = self.calls.iter().zip(&mut self.inner).map(|(call, (running, _))| {
            running.results(&numbers).map_err(|error| from_datafusion(error).within(format!("aggregate {call}")))
        });
        results.collect()
    }

    /// The partial results of all groups, as [`Accumulators::states`](super::Accumulators::states) has them. There must be a group.
    pub fn into_states(self) -> Result<Vec<ArrayRef>> {
        let mut states = Vec::new();
        for (call, (running, _)) in self.calls.iter().zip(self.inner) {
            let of_call = running.into_states();
            states.extend(of_call.map_err(|error| from_datafusion(error).within(format!("aggregate {call}")))?);
        }
        Ok(states)
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let bytes = |(running, _): &(Running, usize)| match running {
            Running::Columns(columns) => columns.size(),
            Running::Sets(sets) => sets.iter().map(|set| set.size()).sum(),
        };
        self.inner.iter().map(bytes).sum()
    }
}

impl Running {
    fn merge(
        &mut self,
        call: &AggregateCall,
        states: &[ArrayRef],
        numbers: &[usize],
        groups: usize,
    ) -> datafusion_common::Result<()> {
        let sets = match self {
            Running::Columns(columns) => return columns.merge_batch(states, numbers, groups),
            Running::Sets(sets) => sets,
        };
        while sets.len() < groups {
            sets.push(call.function.create_accumulator()?);
        }
        numbers.iter().enumerate().try_for_each(|(row, number)| {
            sets[*number].merge_batch(&states.iter().map(|state| state.slice(row, 1)).collect::<Vec<_>>())
        })
    }

    /// The results of the groups, all of whose `numbers` are given in order.
    fn results(&mut self, numbers: &[usize]) -> datafusion_common::Result<ArrayRef> {
        match self {
            Running::Columns(columns) => {
                let states = columns.state(EmitTo::All)?;
                columns.merge_batch(&states, numbers, numbers.len())?;
                let results = columns.evaluate(EmitTo::All)?;
                columns.merge_batch(&states, numbers, numbers.len())?;
                Ok(results)
            }
            Running::Sets(sets) => {
                ScalarValue::iter_to_array(sets.iter_mut().map(|set| set.evaluate()).collect::<Result<Vec<_>, _>>()?)
            }
        }
    }

    fn into_states(self) -> datafusion_common::Result<Vec<ArrayRef>> {
        match self {
            Running::Columns(mut columns) => columns.state(EmitTo::All),
            Running::Sets(mut sets) => {
                let states = sets.iter_mut().map(|set| set.state()).collect::<Result<Vec<_>, _>>()?;
                let column = |n: usize| ScalarValue::iter_to_array(states.iter().map(|state| state[n].clone()));
                (0..states.first().map_or(0, Vec::len)).map(column).collect()
            }
        }
    }
}
