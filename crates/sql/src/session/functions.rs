//! `CREATE FUNCTION`: declares a function, and compiles those in WebAssembly. The code is in a file next to the definition.
//!
//! Every process reads and checks the file itself when it plans the definition. The plan's fingerprint contains the file's digest.

use super::{Session, python_functions};
use crate::names::spelling::spelled_type;
use crate::queries::refuse;
use crate::text::create_function::{Body, CreateFunction, Language};
use crate::text::dialect::normal;
use crate::text::place::Text;
use crate::text::{Kind, include, nesting, statements};
use highwater_connector::{NamedOption, OptionSpec, Options, Preset, Takes};
use highwater_core::bundle;
use highwater_core::error::{Error, Result};
use highwater_functions::wasm::{DeclaredFunction, Limits};
use highwater_plan::Connectors;
use highwater_plan::expr::{AggregateFunction, ScalarFunction};
use highwater_plan::type_name;
use sqlparser::tokenizer::Location;
use std::path::Path;

const FUEL: OptionSpec = OptionSpec::both(
    "fuel",
    Takes::Whole(1, 1 << 40),
    Preset::Is("100000"),
    "instructions that the function may take for each row, on average over a batch",
);
const MEMORY: OptionSpec =
    OptionSpec::both("memory", Takes::Bytes, Preset::Is("64 MiB"), "memory that the function may have, on each worker");

/// The options of a function in WebAssembly.
const OPTIONS: [&OptionSpec; 2] = [&FUEL, &MEMORY];

/// Limit of the option `memory`: the address space of 32 bits.
const MEMORY_MAX: u64 = 1 << 32;

/// A declared function, for descriptions.
#[derive(Debug, Clone)]
pub(crate) struct FunctionDef {
    pub name: String,
    pub aggregate: bool,
    pub keyed: bool,
    /// Name, arguments and result: `score(price DOUBLE, n BIGINT) DOUBLE`.
    pub signature: String,
    /// The file and the start of its digest: `WebAssembly of score.wasm, 3f2a…`.
    pub about: String,
}

/// Declared functions, compiled.
#[derive(Default)]
pub struct CompiledFunctions {
    /// Scalar functions.
    pub scalars: Vec<ScalarFunction>,
    /// Aggregate functions.
    pub aggregates: Vec<AggregateFunction>,
}

/// Compiles the functions that `text` declares, for callers outside of its queries.
///
/// # Errors
/// As [`plan`](crate::plan), for the statements that declare functions.
pub fn compile_functions(text: Text, connectors: &dyn Connectors) -> Result<CompiledFunctions> {
    let sql = include::expanded(text, connectors.folder())?;
    let text = Text { sql: &sql, ..text };
    let statements = nesting::with_stack(|| statements::parse(text));
    let mut session = Session::new(text, &statements, connectors);
    // a function in SQL depends on the dialect
    session.set(&statements, &[]);
    for statement in statements {
        if let Kind::CreateFunction(function) = statement.kind {
            nesting::with_stack(|| session.create_function(*function, connectors))?;
        }
    }
    Ok(session.loaded)
}

impl Session<'_> {
    /// Compiles a function and adds it to the catalog.
    pub fn create_function(&mut self, mut function: CreateFunction, connectors: &dyn Connectors) -> Result<()> {
        let parts = [&mut function.arguments, &mut function.states, &mut function.table].into_iter().flatten();
        for data_type in parts.map(|(_, data_type)| data_type).chain([&mut function.returns]) {
            *data_type = self.catalog.with_digits(data_type);
        }
        let name = normal(&function.name);
        let at = function.name.span.start;
        let options = Options::new(std::mem::take(&mut function.options));
        let specs: &[&OptionSpec] = match function.language {
            Language::Wasm => &OPTIONS,
            Language::Python => &python_functions::OPTIONS,
            Language::Sql => &[],
        };
        let declared: Vec<NamedOption> = specs.iter().map(|spec| NamedOption::from(*spec)).collect();
        let mut wrong = std::mem::take(&mut function.wrong);
        let text = self.text;
        let located = |error: Error| match error.excerpt() {
            Some(_) => error,
            None => text.error_at(error, at),
        };
        wrong.extend(options.check(&declared).into_iter().map(located));
        if let Some(error) = Error::join(wrong) {
            return Err(error);
        }
        if self.functions.iter().any(|known| known.name == name) {
            if function.if_not_exists {
                return Ok(());
            }
            let error = Error::invalid(format!("{name}() is declared twice"));
            return Err(self.text.error_at(error.help("give it another name, or write IF NOT EXISTS"), at));
        }
        if self.catalog.is_function_name_taken(&name) || refuse::is_reserved(&name) {
            let error = Error::invalid(format!("{name}() is there already"));
            return Err(self.text.error_at(
                error.help("give it another name; `highwater show functions` lists those that are taken"),
                at,
            ));
        }
        let arguments = function.arguments.iter().map(|(name, data_type)| format!("{name} {}", type_name(data_type)));
        let signature =
            format!("{name}({}) {}", arguments.collect::<Vec<_>>().join(", "), type_name(&function.returns));
        if let Some(returns) = &function.declared.returns {
            let arguments = function.arguments.iter().zip(&function.declared.arguments);
            let arguments =
                arguments.map(|((name, of), declared)| (name.clone(), spelled_type(declared, of))).collect();
            self.casing.note_result(returns);
            self.catalog.spellings.note_function(name.clone(), arguments, spelled_type(returns, &function.returns));
        }
        let (aggregate, keyed) = (function.aggregate, function.is_keyed());
        let about = match (&function.body.0, function.language) {
            (Body::Expression(body), _) => self.add_sql_function(&function, body).map_err(located)?,
            (_, Language::Wasm) => self.add_wasm_function(function, &options, connectors).map_err(located)?,
            _ => self.add_python_function(function, &options, connectors).map_err(located)?,
        };
        self.functions.push(FunctionDef { name, aggregate, keyed, signature, about });
        Ok(())
    }

    pub(super) fn add_scalar(&mut self, function: ScalarFunction) {
        self.catalog.add_function(&function);
        self.loaded.scalars.push(function);
    }

    /// Returns a description of the code.
    fn add_wasm_function(
        &mut self,
        function: CreateFunction,
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<String> {
        let memory = options.bytes(&MEMORY)?;
        if !(1 << 16..=MEMORY_MAX).contains(&memory) {
            return Err(options.wrong(&MEMORY, "a function's memory must be from 64 KiB to 4 GiB"));
        }
        let limits = Limits { fuel: options.whole(&FUEL)?, memory };
        let (text, at) = (self.text, function.body.1);
        let Body::File(file) = function.body.0 else {
            let error = Error::invalid("the code of a function in WebAssembly is in a file");
            return Err(text.error_at(error.help("write AS 'f.wasm'"), at));
        };
        let declared = DeclaredFunction {
            name: normal(&function.name),
            arguments: function.arguments,
            states: function.states.into_iter().map(|(_, data_type)| data_type).collect(),
            returns: function.returns,
            strict: function.strict,
            code: self.code_in(&file, at, connectors)?,
            file,
            limits,
        };
        let located = |error: Error| text.error_at(error, at);
        if function.aggregate {
            let loaded = declared.aggregate().map_err(located)?;
            self.catalog.add_aggregate(&loaded);
            self.loaded.aggregates.push(loaded);
        } else {
            self.add_scalar(declared.scalar().map_err(located)?);
        }
        Ok(format!("WebAssembly of {}, {}", declared.file, &blake3::Hash::from(declared.digest()).to_hex()[..12]))
    }

    /// The folder to which the paths of code are relative.
    pub(super) fn code_folder<'f>(&'f self, connectors: &'f dyn Connectors) -> &'f Path {
        connectors.folder().or(Path::new(self.text.name).parent()).unwrap_or(Path::new(""))
    }

    /// The content of a function's `file`, which the definition names `at` that place.
    fn code_in(&self, file: &str, at: Location, connectors: &dyn Connectors) -> Result<Vec<u8>> {
        let path = self.code_folder(connectors).join(file);
        let code = bundle::read(Path::new(file), &path).map_err(|error| self.text.error_at(error, at))?;
        code.map_err(|error| {
            let error = Error::invalid(format!("'{}' cannot be read: {error}", path.display()));
            let help = "the path of a function's file is relative to the folder of the definition";
            self.text.error_at(error.help(help), at)
        })
    }
}
