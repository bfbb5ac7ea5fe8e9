//! The back end of `highwater sql`: each query is planned and run by itself.
//!
//! All input is kept as one text. Declarations stay in it; every other statement is replaced by blanks once it is done. So the next
//! statement is planned as the end of a definition. Line directives give errors the line numbers of the file, of the script on standard
//! input, or of the statement that was typed.
//!
//! A shell is no run of the pipeline whose file it has read, so its queries ignore `pipeline.name` and
//! `checkpoint_store`. Otherwise a query of a table would be the pipeline's next generation, and resume from its last
//! checkpoint.

use super::format::Format;
use super::repl::Backend;
use super::sample::Sample;
use crate::cli::local::definition::read_sql;
use crate::cli::local::run::progress::{Progress, REFRESH, count, duration};
use crate::cli::local::tables::{describe, function_table, matching, table};
use crate::cli::print_line;
use highwater_broker::{self as broker, Broker};
use highwater_builtin::extensions::Extensions;
use highwater_builtin::print::Style;
use highwater_core::access::WithoutAcknowledgements;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::private;
use highwater_core::terminal::visible;
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::{Emit, Plan};
use highwater_runtime::metrics::Snapshot;
use highwater_runtime::{self as runtime, Environment, Maintenance, Workers};
use highwater_sql::{self as sql, Relation, Request, Text};
use signal_hook::consts::SIGINT;
use signal_hook::flag;
use std::io::IsTerminal;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// Pipeline name of a statement that needs checkpoints.
const NAME: &str = "shell";

/// Interval at which the end of a query is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A declaration from earlier input that later queries are planned with.
struct Declared {
    /// Name of the table or view; none for other declarations.
    name: Option<String>,
    /// Byte range of the statement in [`Standalone::text`].
    at: Range<usize>,
}

/// Where a shell's statements come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// A user types them.
    Terminal,
    /// The arguments of `-c`.
    Commands,
    /// A file or a pipe on standard input.
    Script,
}

impl Input {
    /// Its name in errors.
    fn name(self) -> &'static str {
        match self {
            Input::Terminal => "shell",
            Input::Commands => "command",
            Input::Script => "stdin",
        }
    }
}

/// The declarations of a shell, and the means to run its queries.
pub struct Standalone {
    input: Input,
    /// All input, with blanks in place of statements that are done.
    text: String,
    declared: Vec<Declared>,
    connectors: Extensions,
    workers: usize,
    /// The embedded broker, started when a table first needs it. Its topics live as long as the shell.
    broker: Option<Broker>,
    clock: Arc<dyn Clock>,
    /// Set by Ctrl-C.
    interrupted: Arc<AtomicBool>,
    /// While true, Ctrl-C ends the process. It is false while a query runs.
    idle: Arc<AtomicBool>,
    /// True after Ctrl-C has stopped a query of a script.
    closed: bool,
}

impl Backend for Standalone {
    const GREETING: &'static str =
        concat!("Highwater ", env!("CARGO_PKG_VERSION"), ". Statements end with a semicolon; \\? helps, \\q leaves.");
    const HELP: &'static str = "
  CREATE TABLE …, CREATE VIEW …, SET … stay in force; DROP TABLE t removes one
  CREATE CATALOG …, USE …              name the tables of a lake
  SELECT …                             shows rows as they come, until Ctrl-C
  SELECT … LIMIT 10                    stops after 10 rows
  INSERT INTO t SELECT …               runs until its input ends, or Ctrl-C
  EXPLAIN SELECT …                     shows the plan
  SHOW TABLES    DESCRIBE t            what there is
  SHOW FUNCTIONS LIKE 'array%'         what can be called
";
    const LEAVING: &'static str = "leave";
    const STOPS_AT_ERROR: bool = false;

    fn execute(&mut self, mut statement: &str, format: Format) -> Result<()> {
        if self.input != Input::Script {
            statement = statement.trim_start();
            self.count_lines_of(self.input.name());
        }
        let at = self.text.len()..self.text.len() + statement.len();
        self.text.push_str(statement);
        if self.blank_materialized(&at) {
            eprintln!("a view like any other here; `highwater run FILE --ask` serves it while its pipeline runs");
        }
        let request = sql::request(&self.text[at.clone()]);
        let declaration = match &request {
            Ok(Request::Declare(name)) => Some(name.clone()),
            _ => None,
        };
        let result = request.and_then(|request| self.run_request(request, at.clone(), format));
        match declaration.filter(|_| result.is_ok()) {
            Some(name) => self.keep_declaration(name, at.start),
            None => self.blank(at),
        }
        result
    }

    fn wait(&mut self, _limit: Duration) -> Result<()> {
        Err(Error::invalid("\\wait is for a pipeline that runs").help("use this command in `highwater run FILE --ask`"))
    }

    fn relations(&self) -> Result<Vec<Relation>> {
        self.relations_before(self.text.len())
    }

    fn extensions(&self) -> &Extensions {
        &self.connectors
    }

    fn is_closed(&self) -> bool {
        self.closed
    }
}

impl Standalone {
    /// Takes over Ctrl-C.
    pub fn new(input: Input, workers: usize, extensions: &Extensions) -> Result<Standalone> {
        let interrupted = Arc::new(AtomicBool::new(false));
        let idle = Arc::new(AtomicBool::new(true));
        flag::register_conditional_default(SIGINT, Arc::clone(&idle))
            .and_then(|_| flag::register(SIGINT, Arc::clone(&interrupted)))
            .map_err(|error| Error::unavailable(format!("signals cannot be handled: {error}")))?;
        Ok(Standalone {
            input,
            text: String::new(),
            declared: Vec::new(),
            connectors: extensions.clone(),
            workers,
            broker: None,
            clock: Arc::new(SystemClock::default()),
            interrupted,
            idle,
            closed: false,
        })
    }

    /// Loads the declarations of a file.
    pub fn load(&mut self, file: &std::path::Path) -> Result<()> {
        let text = read_sql(file)?;
        self.connectors = self.connectors.clone().in_folder(file.parent().unwrap_or(std::path::Path::new("")));
        // plan the whole file first, so that errors have their places in it
        sql::relations(Text { name: &file.display().to_string(), sql: &text }, &self.connectors)?;
        self.count_lines_of(&file.display().to_string());
        let mut rest = text.as_str();
        while !rest.is_empty() {
            let (statement, after) = rest.split_at(sql::statement_end(rest).unwrap_or(rest.len()));
            let at = self.text.len()..self.text.len() + statement.len();
            self.text.push_str(statement);
            if let Request::Declare(name) = sql::request(statement)? {
                self.blank_materialized(&at);
                self.keep_declaration(name, at.start);
            } else {
                self.blank(at);
            }
            rest = after;
        }
        self.count_lines_of(self.input.name());
        Ok(())
    }

    /// Makes the text that follows line 1 of `name`.
    fn count_lines_of(&mut self, name: &str) {
        self.text.push('\n');
        self.text.push_str(&sql::origin_line(name, 1));
    }

    fn is_interactive(&self) -> bool {
        self.input == Input::Terminal
    }

    /// Keeps the declaration from `start` to the end of the text in force.
    fn keep_declaration(&mut self, name: Option<String>, start: usize) {
        if sql::statement_end(&self.text[start..]).is_none() {
            // other statements will follow; the last line may be a comment
            self.text.push_str(if self.text.ends_with('\n') { ";\n" } else { "\n;\n" });
        }
        let name = name.map(|name| self.resolve(name, self.text.len(), start).0);
        self.declared.push(Declared { name, at: start..self.text.len() });
    }

    /// Blanks the word MATERIALIZED in a view's declaration: no pipeline runs here that could serve the view. False if the word is not
    /// there.
    fn blank_materialized(&mut self, at: &Range<usize>) -> bool {
        let Some(word) = sql::materialized(&self.text[at.clone()]) else { return false };
        self.blank(at.start + word.start..at.start + word.end);
        true
    }

    /// Replaces a range of the text with blanks, so that the rest keeps its position.
    fn blank(&mut self, at: Range<usize>) {
        let blank: String = self.text[at.clone()].bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect();
        self.text.replace_range(at, &blank);
    }

    /// Runs the statement at `at`.
    fn run_request(&mut self, request: Request, at: Range<usize>, format: Format) -> Result<()> {
        match request {
            Request::Nothing | Request::Leave => {}
            Request::Declare(_) if !sql::fills_table(&self.text[at.clone()]) => {
                sql::script(self.up_to(at.end), &[], &self.connectors)?;
            }
            Request::Declare(_) | Request::Insert => {
                let (plan, _folder) = self.insert(self.up_to(at.end))?;
                let printed = plan.sinks().any(|(_, sink)| sink.connector == "print");
                let live = self.is_interactive() && !printed && std::io::stderr().is_terminal();
                self.run(plan, Some(Progress::new(live)))?;
            }
            Request::Select(limit) => {
                let mut text = self.text[..at.end].to_owned();
                if let Some(limit) = &limit {
                    let clause = at.start + limit.at.start..at.start + limit.at.end;
                    text.replace_range(clause.clone(), &" ".repeat(clause.len()));
                }
                self.select(&text, limit.map(|limit| limit.rows), format)?;
            }
            Request::Explain => {
                for plan in sql::script(self.up_to(at.end), &[], &self.connectors)?.explains {
                    print_line(plan.explain_text().trim_end())?;
                }
            }
            Request::Describe(name) => {
                let (name, sql) = self.resolve(name, at.start, at.start);
                let relation = self.relation(&name, Text { name: self.input.name(), sql: &sql })?;
                print_line(describe(&relation))?;
            }
            Request::Subscribe(_) => {
                return Err(Error::invalid("SUBSCRIBE is for the views of a pipeline that runs").help(
                    "use this statement in `highwater run FILE --ask`; in this shell, a SELECT streams its rows",
                ));
            }
            Request::ShowTables | Request::ShowViews => {
                let relations = self.relations_before(at.start)?;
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
            Request::Drop(name) => self.drop_relation(&self.resolve(name, at.start, at.start).0, at.start)?,
        }
        Ok(())
    }

    fn up_to(&self, end: usize) -> Text<'_> {
        Text { name: self.input.name(), sql: &self.text[..end] }
    }

    /// The tables and views declared before `end`.
    fn relations_before(&self, end: usize) -> Result<Vec<Relation>> {
        sql::relations(self.up_to(end), &self.connectors)
    }

    /// The full name of the relation in the statement at `start`, and a text that declares it, as of the input before `end`.
    fn resolve(&self, name: String, end: usize, start: usize) -> (String, String) {
        sql::resolve_subject(self.up_to(end), &self.text[start..])
            .unwrap_or_else(|| (name, self.text[..end].to_owned()))
    }

    fn relation(&self, name: &str, text: Text) -> Result<Relation> {
        let relations = sql::relations(text, &self.connectors)?;
        let known = || relations.iter().map(|relation| relation.name.as_str());
        relations.iter().find(|relation| relation.name == name).cloned().ok_or_else(|| {
            let error = Error::invalid(format!("unknown table '{name}'"));
            match nearest(name, known()) {
                Some(near) => error.help(format!("did you mean '{near}'?")),
                None => error.help("SHOW TABLES lists the tables"),
            }
        })
    }

    /// Removes the declaration of `name`, which is before `end`.
    fn drop_relation(&mut self, name: &str, end: usize) -> Result<()> {
        self.relation(name, self.up_to(end))?;
        let place = self.declared.iter().rposition(|declared| declared.name.as_deref() == Some(name));
        let place = place.ok_or_else(|| Error::invalid(format!("'{name}' has no declaration of its own to drop")))?;
        let before = self.text.clone();
        self.blank(self.declared[place].at.clone());
        // the remaining declarations must be valid without it
        if let Err(error) = self.relations_before(end) {
            self.text = before;
            return Err(error.within(format!("'{name}' cannot be dropped")).help("drop what reads it first"));
        }
        self.declared.remove(place);
        Ok(())
    }

    /// Plans the INSERT at the end of `text`. If a sink needs checkpoints to be exactly-once, they go into a temporary folder, which the
    /// caller must keep until the statement is done.
    fn insert(&self, text: Text) -> Result<(Plan, Option<TempDir>)> {
        if let Ok(plan) = sql::plan_last_statement(text, &without_store(), &self.connectors) {
            return Ok((plan, None));
        }
        let folder = private::temporary_folder()
            .map_err(|error| Error::unavailable(format!("no temporary directory: {error}")))?;
        let store = folder.path().display().to_string();
        let set = [("checkpoint_store".to_owned(), store), ("pipeline.name".to_owned(), NAME.to_owned())];
        Ok((sql::plan_last_statement(text, &set, &self.connectors)?, Some(folder)))
    }

    /// Runs the query at the end of `text` and shows its rows.
    fn select(&mut self, text: &str, limit: Option<u64>, format: Format) -> Result<()> {
        if limit == Some(0) {
            return Ok(());
        }
        let _query = WithoutAcknowledgements::begin();
        let printed = Arc::new(AtomicU64::new(0));
        let sample = Sample {
            connectors: self.connectors.clone(),
            style: (format != Format::Auto).then(|| format.name()),
            limit,
            printed: Arc::clone(&printed),
            names: Mutex::default(),
        };
        let plan = sql::plan_shell_input(
            Text { name: self.input.name(), sql: text },
            &without_store(),
            format == Format::Json,
            &sample,
        )?;
        if self.is_interactive() && limit.is_none() && plan.sources().any(|(_, source)| !source.source.bounded()) {
            eprintln!("this query does not end by itself; Ctrl-C stops it");
        }
        if self.is_interactive()
            && let Some(sink) = plan.sinks().map(|(id, _)| &plan.steps[id]).next()
            && format.style(sink.emit == Emit::Updating) == Style::Changelog
        {
            eprintln!("+I inserts a row, -U and +U update one, -D deletes one");
            if plan.sources().all(|(_, source)| source.source.bounded()) {
                eprintln!("end the query with EMIT FINAL to see only its final rows");
            }
            eprintln!("  [{}]", visible(&lock(&sample.names).join(", ")));
        }
        let start = self.clock.monotonic();
        let last = self.run(plan, None)?;
        if let bad @ 1.. = last.bad_records() {
            eprintln!("{} bad record{} left out", count(bad), if bad == 1 { "" } else { "s" });
        }
        if self.is_interactive() {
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
            let config = broker::Config::embedded();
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
        self.closed |= stopped && !self.is_interactive();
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
