//! `highwater sql`: an interactive shell for SQL statements.
//!
//! One loop, [`repl`], reads the input of this command and of `highwater run --ask`. They differ in the back end that runs a statement.

pub(super) mod ask;
pub(super) mod format;
mod prompt;
pub(super) mod repl;
mod sample;
mod standalone;

use clap::Args;
use clap::error::{ContextKind, ContextValue};
use format::Format;
use highwater_builtin::extensions::Extensions;
use highwater_core::error::Result;
use repl::Repl;
use standalone::{Input, Standalone};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `sql`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Pipeline file from which to load tables, views and settings; its INSERT statements are not run
    file: Option<PathBuf>,
    /// Run this statement instead of reading from the terminal or standard input; may be repeated
    #[arg(long, short, value_name = "SQL")]
    command: Vec<String>,
    /// Format of the rows of a SELECT
    #[arg(long, value_enum, default_value_t = Format::Auto)]
    format: Format,
    /// Worker threads of a query
    #[arg(long, short, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: u16,
}

/// Reads statements and runs them. If the shell is not interactive, the exit code is that of the first error.
pub fn run(arguments: &Arguments, extensions: &Extensions) -> ExitCode {
    match interact(arguments, extensions) {
        Ok(code) => code,
        Err(error) => {
            super::print_error(&error);
            super::exit_code(&error)
        }
    }
}

/// Makes `error` suggest `sql` if the unknown command is another word for a shell. clap itself compares only spellings.
pub fn suggest_sql(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand)
        && ["shell", "repl", "psql", "sql-client"].contains(&typed.as_str())
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec!["sql".to_owned()]));
    }
    error
}

fn interact(arguments: &Arguments, extensions: &Extensions) -> Result<ExitCode> {
    let input = if !arguments.command.is_empty() {
        Input::Commands
    } else if std::io::stdin().is_terminal() {
        Input::Terminal
    } else {
        Input::Script
    };
    let mut backend = Standalone::new(input, arguments.workers.into(), extensions)?;
    if let Some(file) = &arguments.file {
        backend.load(file)?;
    }
    let mut repl = Repl::new(backend, arguments.format);
    if input == Input::Terminal {
        repl.read_terminal()?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.command.is_empty() {
        repl.read_script()?;
    } else {
        repl.run_commands(&arguments.command)?;
    }
    Ok(repl.first_error().map_or(ExitCode::SUCCESS, super::exit_code))
}
