//! `CREATE FUNCTION`: compiles functions whose code is in a WebAssembly file next to the definition.
//!
//! Every process reads and checks the file itself when it plans the definition. The plan's fingerprint contains the file's digest.

use super::Session;
use crate::queries::refuse;
use crate::text::create_function::CreateFunction;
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
use std::path::Path;

const FUEL: OptionSpec = OptionSpec::both(
    "fuel",
    Takes::Whole(1, 1 << 40),
    Preset::Is("100000"),
    "instructions that the function may take for each row, on average over a batch",
);
const MEMORY: OptionSpec =
    OptionSpec::both("memory", Takes::Bytes, Preset::Is("64 MiB"), "memory that the function may have, on each worker");

/// The options of CREATE FUNCTION.
const OPTIONS: [&OptionSpec; 2] = [&FUEL, &MEMORY];

/// Limit of the option `memory`: the address space of 32 bits.
const MEMORY_MAX: u64 = 1 << 32;

/// A declared function, for descriptions.
#[derive(Debug, Clone)]
pub(crate) struct FunctionDef {
    pub name: String,
    pub aggregate: bool,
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
    for statement in statements {
        if let Kind::CreateFunction(function) = statement.kind {
            session.create_function(*function, connectors)?;
        }
    }
    Ok(session.loaded)
}

impl Session<'_> {
    /// Compiles a function and adds it to the catalog.
    pub fn create_function(&mut self, mut function: CreateFunction, connectors: &dyn Connectors) -> Result<()> {
        let name = normal(&function.name);
        let at = function.name.span.start;
        let options = Options::new(std::mem::take(&mut function.options));
        let declared: Vec<NamedOption> = OPTIONS.iter().map(|spec| NamedOption::from(*spec)).collect();
        let mut wrong = std::mem::take(&mut function.wrong);
        let located = |error: Error| match error.excerpt() {
            Some(_) => error,
            None => self.text.error_at(error, at),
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
            return Err(self
                .text
                .error_at(error.help("give it another name; `highwater functions` lists those that are taken"), at));
        }
        let memory = options.bytes(&MEMORY)?;
        if !(1 << 16..=MEMORY_MAX).contains(&memory) {
            return Err(located(options.wrong(&MEMORY, "a function's memory must be from 64 KiB to 4 GiB")));
        }
        let limits = Limits { fuel: options.whole(&FUEL)?, memory };
        let (file, file_at) = &function.file;
        let directory = Path::new(self.text.name).parent().unwrap_or(Path::new(""));
        let path = connectors.folder().unwrap_or(directory).join(file);
        let code = bundle::read(Path::new(file), &path).map_err(|error| self.text.error_at(error, *file_at))?;
        let code = code.map_err(|error| {
            let error = Error::invalid(format!("'{}' cannot be read: {error}", path.display()));
            let help = "the path of a function's file is relative to the folder of the definition";
            self.text.error_at(error.help(help), *file_at)
        })?;
        let signature = {
            let arguments =
                function.arguments.iter().map(|(name, data_type)| format!("{name} {}", type_name(data_type)));
            let arguments = arguments.collect::<Vec<_>>().join(", ");
            format!("{name}({arguments}) {}", type_name(&function.returns))
        };
        let declared = DeclaredFunction {
            name: name.clone(),
            arguments: function.arguments,
            states: function.states.into_iter().map(|(_, data_type)| data_type).collect(),
            returns: function.returns,
            strict: function.strict,
            file: file.clone(),
            code,
            limits,
        };
        let located = |error: Error| self.text.error_at(error, *file_at);
        match function.aggregate {
            true => {
                let loaded = declared.aggregate().map_err(located)?;
                self.catalog.add_aggregate(&loaded);
                self.loaded.aggregates.push(loaded);
            }
            false => {
                let loaded = declared.scalar().map_err(located)?;
                self.catalog.add_function(&loaded);
                self.loaded.scalars.push(loaded);
            }
        }
        let digest = blake3::Hash::from(declared.digest()).to_hex();
        let about = format!("WebAssembly of {file}, {}", &digest[..12]);
        self.functions.push(FunctionDef { name, aggregate: function.aggregate, signature, about });
        Ok(())
    }
}
