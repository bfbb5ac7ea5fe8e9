//! `CREATE FUNCTION … LANGUAGE python`: its options and its code. Nothing of it is run here.

use super::Session;
use crate::text::create_function::{Body, CreateFunction};
use crate::text::dialect::normal;
use arrow::datatypes::{DataType, Field, Fields};
use highwater_connector::{OptionSpec, Options, Preset, Takes};
use highwater_core::error::{Error, Result};
use highwater_functions::python::{Code, Kind, Pool, PythonFunction};
use highwater_plan::{Connectors, ExpressionErrors};
use std::sync::Arc;
use std::time::Duration;

const CALL: OptionSpec = OptionSpec::both(
    "call",
    Takes::Choice(&["row", "arrow", "async"]),
    Preset::Is("row"),
    "what a call takes and returns: the values of a row, Arrow arrays of many rows, or the values of a row while other calls wait",
);
const TIMEOUT: OptionSpec =
    OptionSpec::both("timeout", Takes::Duration, Preset::Is("1 min"), "longest time for one call");
const MEMORY: OptionSpec =
    OptionSpec::both("memory", Takes::Bytes, Preset::Is("2 GiB"), "memory that Python may have, on each worker");
const CONCURRENCY: OptionSpec =
    OptionSpec::both("concurrency", Takes::Whole(1, 10_000), Preset::Is("10"), "open calls in each process");
const RETRIES: OptionSpec =
    OptionSpec::both("retries", Takes::Whole(0, 1000), Preset::Is("0"), "how often a call that fails is repeated");
const RATE: OptionSpec =
    OptionSpec::both("rate", Takes::Real, Preset::None("no limit"), "calls that each process begins in a second");

/// The options of a function in Python.
pub(super) const OPTIONS: [&OptionSpec; 6] = [&CALL, &TIMEOUT, &MEMORY, &CONCURRENCY, &RETRIES, &RATE];

/// Python reports its progress several times within this.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Limit for the size of a function's file, which is sent to each process.
const CODE_BYTES_MAX: usize = 16 << 20;

impl Session<'_> {
    /// Adds the function that `function` declares to the catalog, and returns a description of its code.
    pub(super) fn add_python_function(
        &mut self,
        function: CreateFunction,
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<String> {
        let (kind, timeout) = (kind_of(&function, options)?, options.duration(&TIMEOUT)?);
        if timeout < TIMEOUT_MIN {
            return Err(options.wrong(&TIMEOUT, "it must be at least 1 s"));
        }
        let pool = match &self.python {
            Some(pool) => Arc::clone(pool),
            None => {
                let pool = Pool::new().map_err(|error| self.text.error_at(error, function.body.1))?;
                Arc::clone(self.python.insert(Arc::new(pool)))
            }
        };
        pool.allow_memory(options.bytes(&MEMORY)?);
        let name = normal(&function.name);
        let table = fields(&function.table);
        let declared = PythonFunction {
            arguments: fields(&function.arguments),
            returns: if kind == Kind::Keyed { DataType::Struct(table.clone()) } else { function.returns.clone() },
            state: fields(&function.states),
            declared_arguments: function.declared.arguments.clone(),
            declared_state: function.declared.states.clone(),
            strict: function.strict,
            code: self.python_code(&function, connectors)?,
            entry: function.entry().to_owned(),
            is_tolerant: self.settings.expression_errors != ExpressionErrors::Fail,
            detects_outages: self.given_setting("expression_errors").is_none(),
            name,
            kind,
            timeout,
        };
        let about =
            format!("Python of {}, {}", declared.code.file, &blake3::Hash::from(declared.digest()).to_hex()[..12]);
        match kind {
            Kind::Keyed => self.catalog.add_keyed(declared.into_keyed(table, pool)),
            Kind::Aggregate => {
                let (states, result) = declared.into_aggregate(pool);
                self.catalog.add_external_aggregate(&states, &result);
            }
            Kind::Row | Kind::Arrow | Kind::Async { .. } => self.add_scalar(declared.into_scalar(pool)),
        }
        Ok(about)
    }

    fn python_code(&self, function: &CreateFunction, connectors: &dyn Connectors) -> Result<Code> {
        let file = function.file().unwrap_or_default();
        let folder = self.code_folder(connectors);
        let refuse = |message: String, help| self.text.error_at(Error::invalid(message).help(help), function.body.1);
        let code = match &function.body.0 {
            Body::Inline(code) => Code::inline(&normal(&function.name), dedented(code), folder),
            Body::File(_) if file.contains('\n') => {
                return Err(refuse(
                    "this is no name of a file".into(),
                    "write AS 'file.py:function', or the code between $$ and $$",
                ));
            }
            _ => Code::read(file, folder).map_err(|error| self.text.error_at(error, function.body.1))?,
        };
        if code.source.len() > CODE_BYTES_MAX {
            let message = format!("the code of {}() has more than {} MiB", function.name, CODE_BYTES_MAX >> 20);
            return Err(refuse(message, "let it read its data from a file"));
        }
        Ok(code.of_function())
    }
}

fn kind_of(function: &CreateFunction, options: &Options) -> Result<Kind> {
    let call = options.choice(&CALL)?;
    if let Some(option) =
        [&CONCURRENCY, &RETRIES, &RATE].into_iter().find(|option| call != "async" && options.is_given(*option))
    {
        return Err(options
            .wrong(option, "it is for async functions")
            .help("add 'call' = 'async', and define it with `async def`"));
    }
    let rate = options.if_given(&RATE, Options::real)?;
    Ok(match call {
        _ if rate.is_some_and(|rate| rate <= 0.0) => return Err(options.wrong(&RATE, "it must be above 0")),
        "row" if function.aggregate => Kind::Aggregate,
        "row" if function.is_keyed() => Kind::Keyed,
        "row" => Kind::Row,
        _ if !function.states.is_empty() => {
            return Err(options.wrong(&CALL, "a function with STATE is called row by row"));
        }
        "arrow" => Kind::Arrow,
        _ => Kind::Async { concurrency: options.whole(&CONCURRENCY)?, retries: options.whole(&RETRIES)?, rate },
    })
}

fn fields(columns: &[(String, DataType)]) -> Fields {
    columns.iter().map(|(name, data_type)| Field::new(name, data_type.clone(), true)).collect()
}

/// `code` without the indentation of its first line, which comes from the SQL around it. The lines of a string may have less.
fn dedented(code: &str) -> String {
    let indentation = |line: &str| line.len() - line.trim_start_matches([' ', '\t']).len();
    let common = code.lines().find(|line| !line.trim().is_empty()).map_or(0, indentation);
    code.lines().flat_map(|line| [&line[common.min(indentation(line))..], "\n"]).collect()
}
