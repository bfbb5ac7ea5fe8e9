//! Keyed functions: a call carries the states, timers and rows of many keys.

use super::message::{Message, columns_of};
use super::{Pool, PythonFunction};
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Field, Fields};
use highwater_core::error::Result;
use highwater_plan::{KeyStates, KeyedFunction, KeyedInput, KeyedOutput};
use std::sync::Arc;

impl PythonFunction {
    /// The function of SQL, whose calls go to the processes of `pool`. `results` are the columns of its table.
    pub fn into_keyed(self, results: Fields, pool: Arc<Pool>) -> KeyedFunction {
        let function = pool.adopt(self.clone());
        KeyedFunction {
            name: self.name.clone(),
            arguments: self.arguments.clone(),
            state: self.state.clone(),
            results,
            digest: self.digest(),
            call: Box::new(move |input| function.call_keyed(&pool, input)),
        }
    }

    fn call_keyed(&self, pool: &Pool, input: KeyedInput) -> Result<KeyedOutput> {
        let KeyedInput { keys, states: KeyStates { state, timers, expires }, counts, times, arguments, mark, ttl } =
            input;
        let number = |value: Option<i64>| Arc::new(Int64Array::from(vec![value])) as ArrayRef;
        let of_keys: [(&str, ArrayRef); 4] = [
            ("state", state),
            ("timers", Arc::new(timers)),
            ("expires", Arc::new(expires)),
            ("rows", Arc::new(counts)),
        ];
        let names = self.arguments.iter().map(|argument| argument.name().as_str());
        let request = Message::new("call")
            .table([("watermark", number(Some(mark.micros()))), ("ttl", number(ttl))])?
            .table(of_keys.into_iter().chain(keys.into_iter().map(|key| ("key", key))))?
            .table([("time", times)].into_iter().chain(names.zip(arguments)))?;
        let answer = pool.call(self, &request)?;
        let mut tables = answer.as_slice();
        let states = columns_of(&mut tables, KeyStates::fields(&self.state).into_iter().collect())?;
        let emitted = [("key", DataType::UInt32), ("time", DataType::Int64), ("row", self.returns.clone())];
        let emitted =
            columns_of(&mut tables, emitted.into_iter().map(|(name, of)| Field::new(name, of, true)).collect())?;
        Ok(KeyedOutput {
            states: KeyStates {
                state: Arc::clone(&states[0]),
                timers: states[1].as_list().clone(),
                expires: states[2].as_primitive().clone(),
            },
            keys: emitted[0].as_primitive().clone(),
            times: emitted[1].as_primitive().clone(),
            results: emitted[2].as_struct().columns().to_vec(),
        })
    }
}
