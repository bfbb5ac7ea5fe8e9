//! Functions in WebAssembly, which CREATE FUNCTION loads from a file. docs/guides/functions.md describes the protocol.
//!
//! ```text
//! columns ─ buffers (or one Arrow IPC message) ─▶ the guest's memory ─ call ─▶ its answer ─ checked ─▶ a column
//! ```
//! A guest has no access to anything outside: a module with imports is refused. Its memory and the number of instructions for each batch
//! are limited. It is called once for each batch, never for a row. Any failure becomes an error that names the function and its file. NaNs
//! are canonical and vector instructions deterministic, so results are the same on every machine.

#[cfg(feature = "wasm")]
mod aggregate;
#[cfg(feature = "wasm")]
mod buffers;
#[cfg(feature = "wasm")]
mod sandbox;

#[cfg(feature = "wasm")]
use crate::groups;
#[cfg(feature = "wasm")]
use crate::type_text;
use arrow::array::{Array, ArrayRef, make_array, new_empty_array};
#[cfg(feature = "wasm")]
use arrow::buffer::NullBuffer;
use arrow::datatypes::DataType;
#[cfg(feature = "wasm")]
use arrow::datatypes::Field;
use highwater_core::error::{Error, Result};
#[cfg(feature = "wasm")]
use highwater_plan::expr::Accumulate;
use highwater_plan::expr::{AggregateFunction, ScalarFunction};
#[cfg(feature = "wasm")]
use sandbox::{Entry, Guest};
#[cfg(feature = "wasm")]
use std::sync::Arc;

/// A function declared by CREATE FUNCTION, with its code.
#[derive(Debug, Clone)]
pub struct DeclaredFunction {
    /// The name in SQL, in lower case.
    pub name: String,
    /// The names and types of its arguments.
    pub arguments: Vec<(String, DataType)>,
    /// The types of an aggregate function's state; empty for a scalar function.
    pub states: Vec<DataType>,
    /// The type of the result.
    pub returns: DataType,
    /// True if the result is NULL for a NULL argument, whatever the code returns. An aggregate function leaves out rows with a NULL
    /// argument.
    pub strict: bool,
    /// The file's name, for messages.
    pub file: String,
    /// The file's content.
    pub code: Vec<u8>,
    /// Limits of the resources that it may use.
    pub limits: Limits,
}

/// Limits of the resources that a guest may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Instructions for each row of a batch, on average. Each batch has [`FUEL_OF_BATCH`] in addition.
    pub fuel: u64,
    /// Memory of each instance, in bytes.
    pub memory: u64,
}

/// Number of instructions that every batch may take, however few rows it has.
pub const FUEL_OF_BATCH: u64 = 100_000_000;

impl DeclaredFunction {
    /// A hash of all that determines the function's results. It is the same in every process with the same file and declaration. Limits are
    /// left out: they only decide whether there is a result, and may be raised while saved states are kept.
    pub fn digest(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        let types = type_text::of_types(self.arguments.iter().map(|(_, data_type)| data_type));
        let (states, returns) = (type_text::of_types(&self.states), type_text::of_type(&self.returns));
        let declared = format!("{types} {states} {returns} {}\n", self.strict);
        hasher.update(declared.as_bytes());
        hasher.update(&self.code);
        *hasher.finalize().as_bytes()
    }

    /// Loads the file as a scalar function.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if the file is not a module, imports anything, lacks an export that the
    /// protocol needs, or needs too much memory; and always in a build without the feature `wasm`.
    #[cfg(feature = "wasm")]
    pub fn scalar(&self) -> Result<ScalarFunction> {
        let types: Vec<DataType> = self.arguments.iter().map(|(_, data_type)| data_type.clone()).collect();
        let plain = types.iter().chain([&self.returns]).all(buffers::is_plain);
        let entry = Guest::entry(self, plain)?;
        let guest = Guest::load(self, &[entry])?;
        let (strict, returns) = (self.strict, self.returns.clone());
        let names: Vec<String> = self.arguments.iter().map(|(name, _)| name.clone()).collect();
        let compute = move |arguments: &[ArrayRef]| {
            let rows = arguments.first().map_or(0, |column| column.len());
            if rows == 0 {
                return Ok(new_empty_array(&returns));
            }
            let values = match entry {
                Entry::CallRaw => guest.with(rows, |instance| {
                    let columns = instance.copy_in(arguments)?;
                    let answer = instance.call(entry, &[columns.rows(rows)?, columns.address()])?;
                    instance.copy_out(answer, &[(&returns, rows)])
                }),
                _ => guest.with(rows, |instance| {
                    let columns = names.iter().zip(arguments).map(|(name, column)| {
                        (Arc::new(Field::new(name, column.data_type().clone(), true)), Arc::clone(column))
                    });
                    instance.exchange(columns.collect()).map(|column| vec![column])
                }),
            };
            let values = values?.pop().ok_or_else(|| Error::internal("a call gave no column"))?;
            if !strict {
                return Ok(values);
            }
            let nulls = arguments
                .iter()
                .fold(values.nulls().cloned(), |nulls, column| NullBuffer::union(nulls.as_ref(), column.nulls()));
            let data = values.to_data().into_builder().nulls(nulls).build();
            data.map(make_array).map_err(|error| Error::internal(error.to_string()))
        };
        Ok(ScalarFunction::new(&self.name, types, self.returns.clone(), compute).with_digest(self.digest()))
    }

    /// Loads the file as an aggregate function.
    ///
    /// # Errors
    /// As [`scalar`](Self::scalar).
    #[cfg(feature = "wasm")]
    pub fn aggregate(&self) -> Result<AggregateFunction> {
        let types: Vec<DataType> = self.arguments.iter().map(|(_, data_type)| data_type.clone()).collect();
        if !types.iter().chain(&self.states).chain([&self.returns]).all(buffers::is_plain) {
            return Err(self
                .wrong("an aggregate function in WebAssembly cannot have an ARRAY, MAP or ROW as argument, state or result")
                .help("the supported types are numbers, DECIMAL, BOOLEAN, STRING, BYTES, and date and time types"));
        }
        let guest = Guest::load(self, &[Entry::Accumulate, Entry::Merge, Entry::Result])?;
        let shape = Arc::new(groups::Shape {
            aggregator: Box::new(aggregate::GuestAggregator { guest, returns: self.returns.clone() }),
            states: self.states.clone(),
            returns: self.returns.clone(),
            strict: self.strict,
        });
        let make = move || Box::new(groups::Groups::new(Arc::clone(&shape))) as Box<dyn Accumulate>;
        let function = AggregateFunction::new(&self.name, types, self.states.clone(), self.returns.clone(), make);
        Ok(function.with_digest(self.digest()))
    }

    /// Not available: this build has no WebAssembly.
    ///
    /// # Errors
    /// Always.
    #[cfg(not(feature = "wasm"))]
    pub fn scalar(&self) -> Result<ScalarFunction> {
        Err(self.left_out())
    }

    /// Not available: this build has no WebAssembly.
    ///
    /// # Errors
    /// Always.
    #[cfg(not(feature = "wasm"))]
    pub fn aggregate(&self) -> Result<AggregateFunction> {
        Err(self.left_out())
    }

    #[cfg(not(feature = "wasm"))]
    fn left_out(&self) -> Error {
        Error::invalid(format!("{}() is WebAssembly, which this build of highwater leaves out", self.name))
            .help("build it with the cargo feature 'wasm', which is on unless --no-default-features is given")
    }

    /// An error about the function and its file.
    #[cfg(feature = "wasm")]
    fn wrong(&self, reason: impl std::fmt::Display) -> Error {
        Error::invalid(format!("{}() of '{}': {reason}", self.name, self.file))
    }
}
