//! Steps around [external](crate::expr::ScalarFunction::external) functions: those that keep their results, and keyed functions.

use crate::expr::Expr;
use crate::{Action, SortColumn, Stage};
use arrow::array::{ArrayRef, Int64Array, ListArray, UInt32Array};
use arrow::datatypes::{DataType, Field, Fields};
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Adds the result of a call over updating rows as their last column. The result is kept while rows have its arguments, so a retraction
/// gets the same one as its row.
#[derive(Debug, Clone)]
pub struct KeptResultsStep {
    /// The columns that decide the result, by which the input is partitioned.
    pub arguments: Vec<usize>,
    /// The call, over the input; or the column with the version that a temporal join has found for the arguments.
    pub call: Expr,
}

impl KeptResultsStep {
    /// True if the results are the versions of a temporal join.
    pub fn keeps_versions(&self) -> bool {
        self.call.as_column().is_some()
    }
}

/// A function with state and timers for each key, which gets the rows of a key in the order of their event time.
pub struct KeyedFunction {
    /// The name in SQL.
    pub name: String,
    /// The columns that it reads.
    pub arguments: Fields,
    /// The columns of a key's state.
    pub state: Fields,
    /// The columns of the rows that it emits.
    pub results: Fields,
    /// A hash of its code and declaration. Stored state does not depend on it.
    pub digest: [u8; 32],
    /// Handles the rows and the timers of some keys.
    pub call: Box<dyn Fn(KeyedInput) -> Result<KeyedOutput> + Send + Sync>,
}

/// The state of some keys, a row for each.
pub struct KeyStates {
    /// A ROW with the columns of [`KeyedFunction::state`]; NULL for a key without state.
    pub state: ArrayRef,
    /// The times of the timers, ascending.
    pub timers: ListArray,
    /// The time at which the state expires; NULL without a time to live.
    pub expires: Int64Array,
}

impl KeyStates {
    /// Its columns, in the order of its fields, for a function with these columns of `state`.
    pub fn fields(state: &Fields) -> [Field; 3] {
        [
            Field::new("state", DataType::Struct(state.clone()), true),
            Field::new("timers", DataType::new_list(DataType::Int64, true), true),
            Field::new("expires", DataType::Int64, true),
        ]
    }
}

/// Keys that have rows or timers before the watermark.
pub struct KeyedInput {
    /// The partition key columns, with one row for each key.
    pub keys: Vec<ArrayRef>,
    /// Their states.
    pub states: KeyStates,
    /// The number of rows of each key.
    pub counts: UInt32Array,
    /// The event times of the rows, key after key.
    pub times: ArrayRef,
    /// The columns of [`KeyedFunction::arguments`] for these rows.
    pub arguments: Vec<ArrayRef>,
    /// Timers before it fire.
    pub mark: Watermark,
    /// The time after a key's last row or timer at which its state is cleared.
    pub ttl: Option<Micros>,
}

/// The effect of a [`KeyedInput`].
pub struct KeyedOutput {
    /// The new states of its keys.
    pub states: KeyStates,
    /// For each emitted row the index of its key.
    pub keys: UInt32Array,
    /// For each emitted row the time of the row or timer that has caused it.
    pub times: Int64Array,
    /// The columns of [`KeyedFunction::results`].
    pub results: Vec<ArrayRef>,
}

/// A call of a keyed function. Its input has the key, then the event time; its output the key, the results, and `rowtime`.
#[derive(Clone)]
pub struct KeyedStep {
    /// The function.
    pub function: Arc<KeyedFunction>,
    /// The number of key columns, which is also the index of the event time.
    pub keys: usize,
    /// The order of a key's rows with the same time. Rows that are equal in it are ordered by all their columns.
    pub order: Vec<SortColumn>,
    /// The columns of the function's arguments.
    pub arguments: Vec<usize>,
}

impl Action {
    /// True if its stages call an external function, so that they cannot be tried beforehand.
    pub fn calls_external(&self) -> bool {
        matches!(self, Action::Transform(stages) if stages.iter().flat_map(Stage::expressions).any(Expr::calls_external))
    }

    /// True if it spends its time in an external function of any kind.
    pub fn runs_external_code(&self) -> bool {
        !self.external_functions().is_empty()
    }

    /// The names of the external functions of any kind that it calls.
    pub fn external_functions(&self) -> BTreeSet<String> {
        match self {
            Action::Transform(stages) => {
                stages.iter().flat_map(Stage::expressions).flat_map(Expr::external_functions).collect()
            }
            Action::KeptResults(spec) => spec.call.external_functions().into_iter().collect(),
            Action::Keyed(spec) => [spec.function.name.clone()].into(),
            Action::PreAggregate(spec) | Action::Aggregate(spec) => {
                spec.calls.iter().filter_map(|call| call.external_function()).collect()
            }
            _ => BTreeSet::new(),
        }
    }

    /// The number of calls that may be open at a time, if it calls an asynchronous function.
    pub fn concurrency(&self) -> Option<usize> {
        match self {
            Action::Transform(stages) => stages.iter().flat_map(Stage::expressions).find_map(Expr::concurrency),
            Action::KeptResults(spec) => spec.call.concurrency(),
            _ => None,
        }
    }
}
