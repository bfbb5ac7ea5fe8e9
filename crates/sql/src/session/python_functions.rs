//! `CREATE FUNCTION … LANGUAGE python`: its options and its code. Nothing of it is run here.

use super::Session;
use crate::text::create_function::{Body, CreateFunction};
use crate::text::dialect::normal;
use highwater_connector::{OptionSpec, Options, Preset, Takes};
use highwater_core::error::{Error, Result};
use highwater_functions::python::{Pool, PythonFunction};
use highwater_plan::Connectors;
use highwater_plan::expr::ScalarFunction;
use std::sync::Arc;
use std::time::Duration;

const CALL: OptionSpec = OptionSpec::both(
    "call",
    Takes::Choice(&["row", "arrow"]),
    Preset::Is("row"),
    "what a call takes and returns: the values of a row, or Arrow arrays of many rows",
);
const TIMEOUT: OptionSpec =
    OptionSpec::both("timeout", Takes::Duration, Preset::Is("1 min"), "longest time for one call");
const MEMORY: OptionSpec =
    OptionSpec::both("memory", Takes::Bytes, Preset::Is("2 GiB"), "memory that Python may have, on each worker");

/// The options of a function in Python.
pub(super) const OPTIONS: [&OptionSpec; 3] = [&CALL, &TIMEOUT, &MEMORY];

/// Python reports its progress several times within this.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Limit for the size of a function's file, which is sent to each process.
const CODE_BYTES_MAX: usize = 16 << 20;

impl Session<'_> {
    /// The function that `function` declares, and a description of its code.
    pub(super) fn python_function(
        &mut self,
        function: CreateFunction,
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<(ScalarFunction, String)> {
        let (name, at, text) = (normal(&function.name), function.body.1, self.text);
        if function.aggregate {
            let error = Error::invalid("aggregate functions in Python are not supported");
            let help = "write it in WebAssembly, or give the result of array_agg in a window to a scalar function";
            return Err(text.error_at(error.help(help), function.name.span.start));
        }
        let timeout = options.duration(&TIMEOUT)?;
        if timeout < TIMEOUT_MIN {
            return Err(options.wrong(&TIMEOUT, "it must be at least 1 s"));
        }
        let pool = match &self.python {
            Some(pool) => Arc::clone(pool),
            None => Arc::clone(self.python.insert(Arc::new(Pool::new().map_err(|error| text.error_at(error, at))?))),
        };
        pool.allow_memory(options.bytes(&MEMORY)?);
        let file = function.file().map_or_else(|| format!("<{name}>"), str::to_owned);
        let code = match &function.body.0 {
            Body::Inline(code) => dedented(code).into_bytes(),
            Body::File(_) if file.contains('\n') => {
                let error = Error::invalid("this is no name of a file");
                return Err(text.error_at(error.help("write AS 'file.py:function', or the code between $$ and $$"), at));
            }
            Body::File(_) => self.code_in(&file, at, connectors)?,
        };
        let entry = function.entry().to_owned();
        if code.len() > CODE_BYTES_MAX {
            let error = Error::invalid(format!("the code of {name}() has more than {} MiB", CODE_BYTES_MAX >> 20));
            return Err(text.error_at(error.help("let it read its data from a file"), at));
        }
        let CreateFunction { arguments, returns, strict, .. } = function;
        let takes_arrays = options.choice(&CALL)? == "arrow";
        let declared = PythonFunction { name, arguments, returns, strict, file, code, entry, takes_arrays, timeout };
        let about = format!("Python of {}, {}", declared.file, &blake3::Hash::from(declared.digest()).to_hex()[..12]);
        Ok((declared.into_scalar(pool), about))
    }
}

/// `code` without the indentation of its first line, which comes from the SQL around it. The lines of a string may have less.
fn dedented(code: &str) -> String {
    let indentation = |line: &str| line.len() - line.trim_start_matches([' ', '\t']).len();
    let common = code.lines().find(|line| !line.trim().is_empty()).map_or(0, indentation);
    code.lines().flat_map(|line| [&line[common.min(indentation(line))..], "\n"]).collect()
}
