//! Functions in Python, which run in subprocesses of the user's interpreter. docs/guides/python-functions.md describes them.
//!
//! ```text
//! columns ─ Arrow IPC over a socket ─▶ python/worker/ ─ the function ─ checked, converted ─▶ columns
//! ```
//! Types are declared in SQL, so planning runs no Python: a process starts with the first row, or to [`preload`] the code. It remembers
//! nothing that results depend on: the states of aggregates and of keyed functions are sent with each call.
//! So checkpoints do not know of it.

mod aggregate;
mod code;
mod connector;
mod interpreter;
mod keyed;
mod logs;
mod message;
mod pool;
pub mod preload;
mod process;
mod scalar;

pub use code::Code;
pub use connector::PythonConnector;
pub use pool::Pool;
pub use preload::Preload;

use crate::type_text;
use arrow::datatypes::{DataType, Field, Fields};
use highwater_format::declared::DeclaredField;
use serde::Serialize;
use std::time::Duration;

/// A function that CREATE FUNCTION has declared, with its code.
#[derive(Debug, Clone)]
pub struct PythonFunction {
    /// The name in SQL, in lower case.
    pub name: String,
    /// The names and types of its arguments.
    pub arguments: Fields,
    /// The type of the result. A keyed function has a ROW with the columns of its table.
    pub returns: DataType,
    /// The columns of the state of an aggregate or a keyed function.
    pub state: Fields,
    /// The declaration of each argument, which has the names of the fields of ROWs as Python gets them.
    pub declared_arguments: Vec<DeclaredField>,
    /// The same for each column of the state.
    pub declared_state: Vec<DeclaredField>,
    /// True if it is not called for a row with a NULL argument.
    pub strict: bool,
    /// Its module.
    pub code: Code,
    /// The name of the function or class in the file.
    pub entry: String,
    /// The way in which it is called.
    pub kind: Kind,
    /// Longest time for one call.
    pub timeout: Duration,
    /// True if the calls for other rows go on after one has failed.
    pub is_tolerant: bool,
    /// True if connection errors, timeouts, 429 and 5xx count as outages. An exception that is marked as temporary always does.
    pub detects_outages: bool,
}

/// The way in which a function is called.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Kind {
    /// With the values of a row.
    Row,
    /// With the arrays of a batch.
    Arrow,
    /// With the values of a row, on an event loop that all workers of a process share.
    Async {
        /// The number of calls that may be open.
        concurrency: usize,
        /// How often a call that fails is repeated.
        retries: u32,
        /// The number of calls that may begin in a second.
        rate: Option<f64>,
    },
    /// With a group's state.
    Aggregate,
    /// With a key's state and timers.
    Keyed,
}

impl PythonFunction {
    /// A hash of the code and of its declaration. Limits are left out, so that they can be raised without a change of the plan.
    pub fn digest(&self) -> [u8; 32] {
        let PythonFunction { arguments, returns, state, strict, entry, kind, code, .. } = self;
        let (arguments, state) = (type_text::of_fields(arguments), type_text::of_fields(state));
        let returns = type_text::of_type(returns);
        let declared = format!("{arguments} {returns} {state} {strict} {entry} {}\n", *kind == Kind::Arrow);
        *blake3::Hasher::new().update(declared.as_bytes()).update(&code.source).finalize().as_bytes()
    }

    fn argument_types(&self) -> Vec<DataType> {
        self.arguments.iter().map(|argument| argument.data_type().clone()).collect()
    }

    fn state_field(&self) -> Field {
        Field::new("state", DataType::Struct(self.state.clone()), true)
    }
}
