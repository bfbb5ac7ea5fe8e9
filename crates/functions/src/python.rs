//! Functions in Python, which run in subprocesses of the user's interpreter. docs/guides/python.md describes them.
//!
//! ```text
//! columns ─ Arrow IPC over a socket ─▶ python/worker.py ─ the function ─ checked, converted ─▶ a column
//! ```
//! Types are declared in SQL, so planning runs no Python: a process starts with the first row. It remembers nothing that results depend
//! on, so checkpoints do not know of it.

mod pool;
mod process;

pub use pool::Pool;

use arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{filter, take};
use arrow::datatypes::DataType;
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use highwater_plan::expr::ScalarFunction;
use std::sync::Arc;
use std::time::Duration;

/// A function that CREATE FUNCTION has declared, with its code.
#[derive(Debug, Clone)]
pub struct PythonFunction {
    /// The name in SQL, in lower case.
    pub name: String,
    /// The names and types of its arguments.
    pub arguments: Vec<(String, DataType)>,
    /// The type of the result.
    pub returns: DataType,
    /// True if it is not called for a row with a NULL argument, whose result is NULL.
    pub strict: bool,
    /// The name of the file, as tracebacks show it.
    pub file: String,
    /// The content of the file.
    pub code: Vec<u8>,
    /// The name of the function or class in the file.
    pub entry: String,
    /// True if a call takes the arrays of a batch, false if the values of a row.
    pub takes_arrays: bool,
    /// Longest time for one call.
    pub timeout: Duration,
}

impl PythonFunction {
    /// A hash of the code and of its declaration. The timeout is left out, so that it can be raised without a change of the plan.
    pub fn digest(&self) -> [u8; 32] {
        let PythonFunction { arguments, returns, strict, entry, takes_arrays, code, .. } = self;
        let types: Vec<&DataType> = arguments.iter().map(|(_, data_type)| data_type).collect();
        let declared = format!("{types:?} {returns:?} {strict} {entry} {takes_arrays}\n");
        *blake3::Hasher::new().update(declared.as_bytes()).update(code).finalize().as_bytes()
    }

    /// The function of SQL, whose calls go to the processes of `pool`.
    pub fn into_scalar(self, pool: Arc<Pool>) -> ScalarFunction {
        let types: Vec<DataType> = self.arguments.iter().map(|(_, data_type)| data_type.clone()).collect();
        let (name, returns, digest) = (self.name.clone(), self.returns.clone(), self.digest());
        let compute = move |arguments: &[ArrayRef]| self.compute(&pool, arguments);
        ScalarFunction::new(name, types, returns, compute).with_digest(digest).external()
    }

    fn compute(&self, pool: &Pool, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let rows = arguments.first().map_or(0, |column| column.len());
        let nulls = arguments.iter().filter(|_| self.strict).map(|column| column.logical_nulls());
        let nulls = nulls.fold(None, |all, nulls| NullBuffer::union(all.as_ref(), nulls.as_ref()));
        match nulls {
            _ if nulls.as_ref().map_or(0, NullBuffer::null_count) == rows => Ok(new_null_array(&self.returns, rows)),
            None => pool.call(self, arguments),
            Some(nulls) => {
                let is_called = BooleanArray::new(nulls.inner().clone(), None);
                let called = arguments.iter().map(|column| filter(column, &is_called).map_err(from_arrow));
                let results = pool.call(self, &called.collect::<Result<Vec<_>>>()?)?;
                let mut numbers = 0..;
                let places: UInt32Array = nulls.iter().map(|is_called| is_called.then(|| numbers.next())?).collect();
                take(&results, &places, None).map_err(from_arrow)
            }
        }
    }
}
