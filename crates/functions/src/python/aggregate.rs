//! Aggregate functions, as two functions of SQL: an aggregate whose result is its state, and a scalar function of that.
//!
//! An operator computes the result of a state again in order to retract it. That costs no call this way, and Python's result is
//! kept like that of any other call.

use super::message::{Message, columns_of};
use super::{Pool, PythonFunction};
use crate::groups::{Addition, Aggregator, Groups, Shape};
use arrow::array::{Array, ArrayRef};
use highwater_core::error::Result;
use highwater_plan::expr::{Accumulate, AggregateFunction, ScalarFunction};
use std::sync::Arc;

struct PythonAggregator {
    function: Arc<PythonFunction>,
    pool: Arc<Pool>,
}

impl PythonFunction {
    /// The aggregate that gives the states of groups, and the function that gives the results of states.
    pub fn into_aggregate(self, pool: Arc<Pool>) -> (AggregateFunction, ScalarFunction) {
        let (function, state) = (pool.adopt(self.clone()), self.state_field().data_type().clone());
        let shape = Arc::new(Shape {
            aggregator: Box::new(PythonAggregator { function: Arc::clone(&function), pool: Arc::clone(&pool) }),
            states: vec![state.clone()],
            returns: state.clone(),
            strict: self.strict,
        });
        let make = move || Box::new(Groups::new(Arc::clone(&shape))) as Box<dyn Accumulate>;
        let states = AggregateFunction::new(&self.name, self.argument_types(), [state.clone()], state.clone(), make);
        let outcomes = move |states: &[ArrayRef]| {
            let request = Message::new("result").table([("state", Arc::clone(&states[0]))])?;
            function.call_for_outcomes(&pool, &request)
        };
        let name = format!("{}.result", self.name);
        let result = ScalarFunction::external(name, [state], self.returns.clone(), None, outcomes);
        (states.external().with_digest(self.digest()), result.with_digest(self.digest()))
    }
}

impl Aggregator for PythonAggregator {
    fn add(
        &self,
        addition: Addition,
        states: &[ArrayRef],
        groups: ArrayRef,
        rows: &[ArrayRef],
    ) -> Result<Vec<ArrayRef>> {
        let state = &states[0];
        // operators copy states by merging each into a group without rows
        if addition == Addition::States && state.null_count() == state.len() && groups.len() == state.len() {
            return Ok(rows.to_vec());
        }
        let arguments = self.function.arguments.iter().map(|argument| argument.name().as_str());
        let (method, names) = match addition {
            Addition::Rows => ("accumulate", arguments.collect()),
            Addition::States => ("merge", vec!["other"]),
        };
        let request = Message::new(method)
            .table([("state", Arc::clone(state))])?
            .table([("group", groups)])?
            .table(names.into_iter().zip(rows.iter().cloned()))?;
        columns_of(&mut self.pool.call(&self.function, &request)?.as_slice(), vec![self.function.state_field()].into())
    }

    fn results(&self, states: &[ArrayRef]) -> Result<ArrayRef> {
        Ok(Arc::clone(&states[0]))
    }
}
