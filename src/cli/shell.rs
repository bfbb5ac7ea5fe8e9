//! `highwater sql`: an interactive shell for SQL statements.
//!
//! All input is kept as one text. Declarations stay in it; every other statement is replaced by blanks once it is done. So the next
//! statement is planned as the end of a definition, and line numbers in errors are those of the input or of the file.
//!
//! A shell is no run of the pipeline whose file it has read, so its queries ignore `pipeline.name` and
//! `checkpoint_store`. Otherwise a query of a table would be the pipeline's next generation, and resume from its last
//! checkpoint.

pub(super) mod ask;
pub(super) mod prompt;
mod sample;
pub(super) mod stdin_lines;

use super::local::explain::read_sql;
use super::local::run::progress::{Progress, REFRESH, count, duration};
use super::local::tables::{describe, function_table, matching, table};
use super::print_line;
use super::shell::stdin_lines::Lines;
use clap::Args;
use highwater_broker::{self as broker, Broker};
use highwater_builtin::extensions::Extensions;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Plan;
use highwater_runtime::metrics::Snapshot;
use highwater_runtime::{self as runtime, Environment, Maintenance, Workers};
use highwater_sql::{self as sql, Relation, Request, Text};
use prompt::Prompt;
use sample::Sample;
use signal_hook::consts::SIGINT;
use signal_hook::flag;
use std::io::IsTerminal;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tempfile::TempDir;

/// Pipeline name of a statement that needs checkpoints.
const NAME: &str = "shell";

/// Interval at which the end of a query is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Arguments of `sql`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// A pipeline whose tables, views and settings are there from the start; what it writes is not run
    file: Option<PathBuf>,
    /// Run this instead of reading statements from the terminal or standard input; may be given several times
    #[arg(long, short, value_name = "SQL")]
    command: Vec<String>,
    /// Format of the rows of a SELECT
    #[arg(long, value_enum, default_value_t = Format::Auto)]
    format: Format,
    /// Worker threads of a query
    #[arg(long, short, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: u16,
}

/// Output format of query results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// A table, or a changelog if rows are retracted
    Auto,
    /// Aligned columns
    Table,
    /// A change a line: +I[…] added, -U[…] and +U[…] replaced, -D[…] deleted
    Changelog,
    /// An object a line
    Json,
}

impl Format {
    const ALL: [Format; 4] = [Format::Auto, Format::Table, Format::Changelog, Format::Json];

    fn name(self) -> &'static str {
        match self {
            Format::Auto => "auto",
            Format::Table => "table",
            Format::Changelog => "changelog",
            Format::Json => "json",
        }
    }

    /// The value of `print.format`; none if the query decides.
    fn style(self) -> Option<&'static str> {
        (self != Format::Auto).then(|| self.name())
    }
}

const HELP: &str = "\
Statements end with a semicolon and may have several lines.

  CREATE TABLE …, CREATE VIEW …, SET …    stay in force; DROP TABLE t takes one back
  SELECT …                                shows rows as they come, until Ctrl-C
  SELECT … LIMIT 10                       stops after 10 rows
  INSERT INTO t SELECT …                  runs until its input ends, or Ctrl-C
  EXPLAIN SELECT …                        shows the plan
  SHOW TABLES    DESCRIBE t               what there is
  SHOW FUNCTIONS LIKE 'array%'            what can be called

  \\format [auto|table|changelog|json]     how rows are shown
  \\?                                      this
  \\q                                      leave (or Ctrl-D)";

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

fn interact(arguments: &Arguments, extensions: &Extensions) -> Result<ExitCode> {
    let interactive = arguments.command.is_empty() && std::io::stdin().is_terminal();
    let name = match arguments.command.is_empty() {
        false => "command",
        true if interactive => "shell",
        true => "stdin",
    };
    let mut shell = Shell::new(name, interactive, arguments, extensions)?;
    if let Some(file) = &arguments.file {
        shell.load(file)?;
    }
    if interactive {
        shell.prompt()?;
        return Ok(ExitCode::SUCCESS);
    }
    for command in &arguments.command {
        shell.feed(command);
        shell.finish();
        if shell.failed.is_some() {
            break;
        }
    }
    if arguments.command.is_empty() {
        let mut lines = Lines::default();
        while !shell.left
            && let Some(line) = lines.next()
        {
            shell.feed(&line?);
        }
        shell.finish();
    }
    Ok(shell.failed.unwrap_or(ExitCode::SUCCESS))
}

/// A declaration that is in force.
struct Declared {
    /// Name of the table or view; none for other declarations.
    name: Option<String>,
    /// Byte range of the statement in [`Shell::text`].
    at: Range<usize>,
}

struct Shell {
    /// Name of the text in errors.
    name: &'static str,
    interactive: bool,
    /// All input, with blanks in place of statements that are done.
    text: String,
    /// Start of the next statement.
    pending: usize,
    declared: Vec<Declared>,
    connectors: Extensions,
    format: Format,
    workers: usize,
    /// The embedded broker, started when a table first needs it. Its topics live as long as the shell.
    broker: Option<Broker>,
    clock: Arc<dyn Clock>,
    /// Set by Ctrl-C.
    interrupted: Arc<AtomicBool>,
    /// While true, Ctrl-C ends the process. It is false while a query runs.
    idle: Arc<AtomicBool>,
    /// True after `\q`, `exit` or an interrupted script.
    left: bool,
    /// Exit code of the first error.
    failed: Option<ExitCode>,
}

impl Shell {
    fn new(name: &'static str, interactive: bool, arguments: &Arguments, extensions: &Extensions) -> Result<Shell> {
        let interrupted = Arc::new(AtomicBool::new(false));
        let idle = Arc::new(AtomicBool::new(true));
        flag::register_conditional_default(SIGINT, Arc::clone(&idle))
            .and_then(|_| flag::register(SIGINT, Arc::clone(&interrupted)))
            .map_err(|error| Error::unavailable(format!("signals cannot be handled: {error}")))?;
        Ok(Shell {
            name,
            interactive,
            text: String::new(),
            pending: 0,
            declared: Vec::new(),
            connectors: extensions.clone(),
            format: arguments.format,
            workers: arguments.workers.into(),
            broker: None,
            clock: Arc::new(SystemClock::default()),
            interrupted,
            idle,
            left: false,
            failed: None,
        })
    }

    /// Loads the declarations of a file.
    fn load(&mut self, file: &std::path::Path) -> Result<()> {
        let text = read_sql(file)?;
        self.connectors = self.connectors.clone().in_folder(file.parent().unwrap_or(std::path::Path::new("")));
        // plan the whole file first, so that errors have their places in it
        sql::relations(Text { name: &file.display().to_string(), sql: &text }, &self.connectors)?;
        self.text = text;
        while self.pending < self.text.len() {
            let at = self.pending..self.statement_end().unwrap_or(self.text.len());
            match sql::request(&self.text[at.clone()])? {
                Request::Declare(name) => {
                    self.blank_materialized(&at);
                    self.declared.push(Declared { name, at: at.clone() });
                }
                _ => self.blank(at.clone()),
            }
            self.pending = at.end;
        }
        self.end_line();
        Ok(())
    }

    /// Reads statements from the terminal until the user leaves.
    fn prompt(&mut self) -> Result<()> {
        let version = env!("CARGO_PKG_VERSION");
        print_line(format!("Highwater {version}. Statements end with a semicolon; \\? helps, \\q leaves."))?;
        let mut prompt = Prompt::new(&self.connectors)?;
        while !self.left {
            prompt.set_relations(&self.relations(self.pending)?);
            let Some(typed) = prompt.read()? else { break };
            self.feed(&typed);
        }
        Ok(())
    }

    /// Appends input, and runs the statements that are complete.
    fn feed(&mut self, typed: &str) {
        if self.text[self.pending..].trim().is_empty() && typed.trim_start().starts_with('\\') {
            if let Err(error) = self.command(typed.trim()) {
                self.report_error(&error);
            }
            self.text.push('\n');
            self.pending = self.text.len();
            return;
        }
        self.text.push_str(typed);
        self.end_line();
        while let Some(end) = self.statement_end().filter(|_| !self.left) {
            self.statement(end);
        }
        let bare = self.text[self.pending..].trim();
        if bare.eq_ignore_ascii_case("exit") || bare.eq_ignore_ascii_case("quit") {
            self.left = true;
        }
    }

    /// Runs what is left at the end of the input: the last statement needs no semicolon.
    fn finish(&mut self) {
        if !self.left && !self.text[self.pending..].trim().is_empty() {
            self.statement(self.text.len());
            // close the declaration, which stays in the text: others may follow
            if let Some(last) = self.declared.last_mut().filter(|last| last.at.end == self.pending) {
                self.text.push_str(";\n");
                self.pending = self.text.len();
                last.at.end = self.pending;
            }
        }
    }

    fn end_line(&mut self) {
        if !self.text.ends_with('\n') {
            self.text.push('\n');
        }
    }

    /// End of the pending statement; none if it is incomplete.
    fn statement_end(&self) -> Option<usize> {
        Some(self.pending + sql::statement_end(&self.text[self.pending..])?)
    }

    /// Runs the pending statement, which ends at `end`.
    fn statement(&mut self, end: usize) {
        let at = self.pending..end;
        self.pending = end;
        if self.blank_materialized(&at) {
            eprintln!("a view like any other here; `highwater run FILE --ask` serves it while its pipeline runs");
        }
        let declaration = match sql::request(&self.text[at.clone()]) {
            Ok(Request::Declare(name)) => Some(name),
            _ => None,
        };
        let done = sql::request(&self.text[at.clone()]).and_then(|request| self.execute(request, at.clone()));
        match (done, declaration) {
            (Ok(()), Some(name)) => self.declared.push(Declared { name, at }),
            (Ok(()), None) => self.blank(at),
            (Err(error), _) => {
                self.report_error(&error);
                self.blank(at);
            }
        }
    }

    /// Blanks the word MATERIALIZED in a view's declaration: no pipeline runs here that could serve the view. False if the word is not
    /// there.
    fn blank_materialized(&mut self, at: &Range<usize>) -> bool {
        let Some(word) = sql::materialized(&self.text[at.clone()]) else { return false };
        self.blank(at.start + word.start..at.start + word.end);
        true
    }

    fn report_error(&mut self, error: &Error) {
        super::print_error(error);
        self.failed.get_or_insert(super::exit_code(error));
    }

    /// Replaces a range of the text with blanks, so that the rest keeps its position.
    fn blank(&mut self, at: Range<usize>) {
        let blank: String = self.text[at.clone()].bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect();
        self.text.replace_range(at, &blank);
    }

    /// Runs the statement at `at`.
    fn execute(&mut self, request: Request, at: Range<usize>) -> Result<()> {
        match request {
            Request::Nothing => {}
            Request::Leave => self.left = true,
            Request::Declare(_) => {
                sql::script(self.up_to(at.end), &[], &self.connectors)?;
            }
            Request::Insert => {
                let (plan, _folder) = self.insert(self.up_to(at.end))?;
                let printed = plan.sinks().any(|(_, sink)| sink.connector == "print");
                let live = self.interactive && !printed && std::io::stderr().is_terminal();
                self.run(plan, Some(Progress::new(live)))?;
            }
            Request::Select(limit) => {
                let mut text = self.text[..at.end].to_owned();
                if let Some(limit) = &limit {
                    let clause = at.start + limit.at.start..at.start + limit.at.end;
                    text.replace_range(clause.clone(), &" ".repeat(clause.len()));
                }
                self.select(&text, limit.map(|limit| limit.rows))?;
            }
            Request::Explain => {
                for plan in sql::script(self.up_to(at.end), &[], &self.connectors)?.explains {
                    print_line(plan.explain_text().trim_end())?;
                }
            }
            Request::Describe(name) => {
                let relation = self.relation(&name, at.start)?;
                print_line(describe(&relation))?;
            }
            Request::Subscribe(_) => {
                return Err(Error::invalid("SUBSCRIBE is for the views of a pipeline that runs")
                    .help("`highwater run FILE --ask` runs one and reads such statements; here a SELECT shows rows as they come"));
            }
            Request::ShowTables | Request::ShowViews => {
                let relations = self.relations(at.start)?;
                let mut list = table(["name", "kind", "connector", "columns"]);
                for relation in &relations {
                    let columns: Vec<&str> = relation.columns.iter().map(|column| column.name.as_str()).collect();
                    let kind = relation.kind.name();
                    let connector = relation.connector.as_deref().unwrap_or_default();
                    list.add_row([&relation.name, kind, connector, &columns.join(", ")]);
                }
                match relations.is_empty() {
                    true => print_line("no tables yet")?,
                    false => print_line(list.trim_fmt())?,
                }
            }
            Request::ShowFunctions(pattern) => {
                let declared = sql::declared_functions(self.up_to(at.start), &self.connectors)?;
                print_line(function_table(&matching(pattern.as_deref(), declared, &self.connectors)?))?;
            }
            Request::Drop(name) => self.drop_relation(&name, at.start)?,
        }
        Ok(())
    }

    /// Runs a backslash command.
    fn command(&mut self, line: &str) -> Result<()> {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["\\q"] => self.left = true,
            ["\\?"] => print_line(HELP)?,
            ["\\format"] => print_line(self.format.name())?,
            ["\\format", name] => match Format::ALL.into_iter().find(|format| format.name() == *name) {
                Some(format) => self.format = format,
                None => {
                    let names = Format::ALL.map(Format::name);
                    let error = Error::invalid(format!("there is no format '{name}'"));
                    return Err(match nearest(name, names) {
                        Some(near) => error.help(format!("did you mean '{near}'?")),
                        None => error.help(format!("the formats are {}", names.join(", "))),
                    });
                }
            },
            other => {
                let word = other.first().copied().unwrap_or_default();
                return Err(Error::invalid(format!("there is no command {word}")).help("\\? lists what there is"));
            }
        }
        Ok(())
    }

    fn up_to(&self, end: usize) -> Text<'_> {
        Text { name: self.name, sql: &self.text[..end] }
    }

    /// The tables and views declared before `end`.
    fn relations(&self, end: usize) -> Result<Vec<Relation>> {
        sql::relations(self.up_to(end), &self.connectors)
    }

    fn relation(&self, name: &str, end: usize) -> Result<Relation> {
        let relations = self.relations(end)?;
        let known = || relations.iter().map(|relation| relation.name.as_str());
        relations.iter().find(|relation| relation.name == name).cloned().ok_or_else(|| {
            let error = Error::invalid(format!("unknown table '{name}'"));
            match nearest(name, known()) {
                Some(near) => error.help(format!("did you mean '{near}'?")),
                None => error.help("SHOW TABLES lists what there is"),
            }
        })
    }

    /// Removes the declaration of `name`, which is before `end`.
    fn drop_relation(&mut self, name: &str, end: usize) -> Result<()> {
        self.relation(name, end)?;
        let place = self.declared.iter().rposition(|declared| declared.name.as_deref() == Some(name));
        let place = place.ok_or_else(|| Error::internal(format!("'{name}' is there, but was not declared")))?;
        let before = self.text.clone();
        self.blank(self.declared[place].at.clone());
        // the remaining declarations must be valid without it
        if let Err(error) = self.relations(end) {
            self.text = before;
            return Err(error.within(format!("'{name}' cannot be dropped")).help("drop what reads it first"));
        }
        self.declared.remove(place);
        Ok(())
    }

    /// Plans the INSERT at the end of `text`. If a sink needs checkpoints to be exactly-once, they go into a temporary folder, which the
    /// caller must keep until the statement is done.
    fn insert(&self, text: Text) -> Result<(Plan, Option<TempDir>)> {
        if let Ok(plan) = sql::plan(text, &without_store(), &self.connectors) {
            return Ok((plan, None));
        }
        let folder =
            tempfile::tempdir().map_err(|error| Error::unavailable(format!("no temporary directory: {error}")))?;
        let store = folder.path().display().to_string();
        let set = [("checkpoint_store".to_owned(), store), ("pipeline.name".to_owned(), NAME.to_owned())];
        Ok((sql::plan(text, &set, &self.connectors)?, Some(folder)))
    }

    /// Runs the query at the end of `text` and shows its rows.
    fn select(&mut self, text: &str, limit: Option<u64>) -> Result<()> {
        if limit == Some(0) {
            return Ok(());
        }
        let printed = Arc::new(AtomicU64::new(0));
        let sample = Sample {
            connectors: self.connectors.clone(),
            style: self.format.style(),
            limit,
            printed: Arc::clone(&printed),
        };
        let plan = sql::plan(Text { name: self.name, sql: text }, &without_store(), &sample)?;
        if self.interactive && limit.is_none() && plan.sources().any(|(_, source)| !source.source.bounded()) {
            eprintln!("this query does not end by itself; Ctrl-C stops it");
        }
        let start = self.clock.monotonic();
        let last = self.run(plan, None)?;
        if let bad @ 1.. = last.bad_records() {
            eprintln!("{} bad record{} left out", count(bad), if bad == 1 { "" } else { "s" });
        }
        if self.interactive {
            let elapsed = duration(self.clock.monotonic().saturating_sub(start));
            let rows = printed.load(Relaxed);
            eprintln!("{} row{} in {elapsed}", count(rows), if rows == 1 { "" } else { "s" });
        }
        Ok(())
    }

    /// Runs `plan` to its end. The first Ctrl-C stops it cleanly, the second one ends it at once. Returns the final metrics.
    fn run(&mut self, plan: Plan, mut progress: Option<Progress>) -> Result<Snapshot> {
        plan.check()?;
        if plan.needs_embedded_broker() && self.broker.is_none() {
            let config = broker::Config { listen: "127.0.0.1:0".into(), ..broker::Config::default() };
            self.broker = Some(Broker::start(config)?);
        }
        let address = self.broker.as_ref().map(Broker::address);
        let start = self.clock.monotonic();
        let clock = Arc::clone(&self.clock);
        let elapsed = || clock.monotonic().saturating_sub(start);
        self.interrupted.store(false, Relaxed);
        self.idle.store(false, Relaxed);
        // a consumer group records the progress of the pipeline, not that of this statement
        let maintenance = Maintenance { follow: false, ..Maintenance::default() };
        let environment =
            Environment { embedded_broker: address, maintenance, ..Environment::new(Arc::clone(&self.clock)) };
        let running = runtime::start_with(plan, Workers::Threads(self.workers), environment);
        let running = running.inspect_err(|_| self.idle.store(true, Relaxed))?;
        let run_control = running.control();
        let (mut last_refresh, mut stopped) = (Duration::ZERO, false);
        while !running.finished() {
            std::thread::sleep(POLL_INTERVAL);
            if self.interrupted.swap(false, Relaxed) {
                match stopped {
                    true => run_control.fail(Error::unavailable("interrupted")),
                    false => run_control.stop(),
                }
                stopped = true;
            }
            if let Some(progress) = progress.as_mut().filter(|_| elapsed().saturating_sub(last_refresh) >= REFRESH) {
                last_refresh = elapsed();
                progress.show(last_refresh, running.snapshot());
            }
        }
        let (last, result) = running.wait();
        self.idle.store(true, Relaxed);
        // Ctrl-C in a script ends the whole script
        self.left |= stopped && !self.interactive;
        if let Some(progress) = progress {
            let how = match &result {
                Err(_) => "failed",
                Ok(()) if stopped => "stopped",
                Ok(()) => "finished",
            };
            progress.finish(elapsed(), &last, how);
        }
        result.map(|()| last)
    }
}

/// Settings that turn checkpoints off for a query, whatever the pipeline's file says.
fn without_store() -> [(String, String); 1] {
    [("checkpoint_store".to_owned(), String::new())]
}
