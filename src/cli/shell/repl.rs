//! The loop of `highwater sql` and `highwater run --ask`: it splits input into statements, and runs backslash commands.
//!
//! What a statement does is up to a [`Backend`].

use super::format::Format;
use super::prompt::Prompt;
use crate::cli::{print_error, print_line};
use highwater_builtin::extensions::Extensions;
use highwater_core::error::{Error, Result};
use highwater_core::text::{SAVE_AS_UTF_8, TextEncoding};
use highwater_sql::{self as sql, Relation, Request};
use std::io::{BufRead, BufReader, stdin};
use std::time::Duration;

/// Runs the statements of a shell.
pub trait Backend {
    /// The first line on a terminal.
    const GREETING: &'static str;
    /// The lines of `\?` about statements, and about `\wait` if it applies.
    const HELP: &'static str;
    /// The effect of `\q`, for `\?`.
    const LEAVING: &'static str;
    /// True if an error discards the rest of the input: of a script, or of what was typed at one prompt.
    const STOPS_AT_ERROR: bool;

    /// Runs `statement`, which begins with the white space since the statement before. The last one may lack its semicolon.
    fn execute(&mut self, statement: &str, format: Format) -> Result<()>;

    /// Waits for the end of the pipeline's input, at most for `limit`.
    fn wait(&mut self, limit: Duration) -> Result<()>;

    /// The tables and views that statements may name.
    fn relations(&self) -> Result<Vec<Relation>>;

    /// The connectors and functions that statements may name.
    fn extensions(&self) -> &Extensions;

    /// True once a signal has ended the shell.
    fn is_closed(&self) -> bool;
}

/// A shell.
pub struct Repl<B> {
    backend: B,
    format: Format,
    /// Input without a complete statement.
    pending: String,
    /// True after `\q` or `exit`.
    left: bool,
    /// The first of the errors that were shown and passed over.
    first_error: Option<Error>,
}

impl<B: Backend> Repl<B> {
    /// A shell that has read nothing yet.
    pub fn new(backend: B, format: Format) -> Self {
        Repl { backend, format, pending: String::new(), left: false, first_error: None }
    }

    /// The first error after which the shell went on. It has been shown.
    pub fn first_error(&self) -> Option<&Error> {
        self.first_error.as_ref()
    }

    /// Reads statements from the terminal until the user leaves.
    pub fn read_terminal(&mut self) -> Result<()> {
        print_line(B::GREETING)?;
        let mut prompt = Prompt::new(self.backend.extensions())?;
        while self.is_open() {
            prompt.set_relations(&self.backend.relations()?);
            let Some(typed) = prompt.read()? else { break };
            if let Err(error) = self.feed(&typed) {
                self.pending.clear();
                print_error(&error);
            }
        }
        Ok(())
    }

    /// Runs the script on standard input, each statement as soon as it arrives.
    pub fn read_script(&mut self) -> Result<()> {
        let mut input = BufReader::new(TextEncoding::default().to_utf8(stdin()));
        let mut number = 0;
        while self.is_open() {
            number += 1;
            let mut line = Vec::new();
            let length = input.read_until(b'\n', &mut line);
            if length.map_err(|error| Error::unavailable(format!("standard input: {error}")))? == 0 {
                break;
            }
            let invalid =
                |_| Error::invalid(format!("standard input: line {number} is not valid text")).help(SAVE_AS_UTF_8);
            self.feed(str::from_utf8(&line).map_err(invalid)?)?;
        }
        self.finish()
    }

    /// Runs the arguments of `-c`, up to the first one that fails.
    pub fn run_commands(&mut self, commands: &[String]) -> Result<()> {
        for command in commands {
            if !self.is_open() || self.first_error.is_some() {
                break;
            }
            self.feed(command)?;
            self.finish()?;
        }
        Ok(())
    }

    fn is_open(&self) -> bool {
        !self.left && !self.backend.is_closed()
    }

    /// Appends input, and runs the statements that are complete.
    fn feed(&mut self, typed: &str) -> Result<()> {
        if self.pending.trim().is_empty() && typed.trim_start().starts_with('\\') {
            // the line counts for the places of later errors
            self.pending.push('\n');
            let result = self.run_backslash_command(typed);
            return self.handle(result);
        }
        self.pending.push_str(typed);
        if !self.pending.ends_with('\n') {
            self.pending.push('\n');
        }
        while self.is_open()
            && let Some(end) = sql::statement_end(&self.pending)
        {
            self.run_statement(end)?;
        }
        let bare = self.pending.trim();
        self.left |= bare.eq_ignore_ascii_case("exit") || bare.eq_ignore_ascii_case("quit");
        Ok(())
    }

    /// Runs what is left at the end of the input: the last statement needs no semicolon.
    fn finish(&mut self) -> Result<()> {
        if self.is_open() && !self.pending.trim().is_empty() {
            self.run_statement(self.pending.len())?;
        }
        Ok(())
    }

    /// Runs the pending input up to `end`.
    fn run_statement(&mut self, end: usize) -> Result<()> {
        let statement: String = self.pending.drain(..end).collect();
        if matches!(sql::request(&statement), Ok(Request::Leave)) {
            self.left = true;
            return Ok(());
        }
        let result = self.backend.execute(&statement, self.format);
        self.handle(result)
    }

    /// Passes an error on if it stops the shell, and otherwise shows it.
    fn handle(&mut self, result: Result<()>) -> Result<()> {
        match result {
            Err(error) if !B::STOPS_AT_ERROR => {
                print_error(&error);
                self.first_error.get_or_insert(error);
                Ok(())
            }
            result => result,
        }
    }

    fn run_backslash_command(&mut self, line: &str) -> Result<()> {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["\\q"] => self.left = true,
            ["\\?"] => print_line(help::<B>())?,
            ["\\format"] => print_line(self.format.name())?,
            ["\\format", name] => self.format = Format::parse(name)?,
            ["\\wait"] => self.backend.wait(Duration::MAX)?,
            ["\\wait", limit] => {
                let wrong =
                    |_| Error::invalid(format!("'{limit}' is not a duration")).help("write \\wait 5s, or \\wait alone");
                self.backend.wait(humantime::parse_duration(limit).map_err(wrong)?)?;
            }
            [name @ ("\\q" | "\\?" | "\\format" | "\\wait"), ..] => {
                return Err(
                    Error::invalid(format!("{name} has too many arguments")).help("\\? shows how it is written")
                );
            }
            _ => {
                let name = line.split_whitespace().next().unwrap_or_default();
                return Err(Error::invalid(format!("there is no command {name}")).help("\\? lists the commands"));
            }
        }
        Ok(())
    }
}

/// The text of `\?`.
fn help<B: Backend>() -> String {
    format!(
        "\
Statements end with a semicolon and may have several lines.
{}
  \\format [auto|table|changelog|json]  how rows are shown
  \\?                                   this help
  \\q                                   {} (or Ctrl-D)",
        B::HELP,
        B::LEAVING
    )
}
