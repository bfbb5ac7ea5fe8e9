//! `highwater run --ask`: SQL statements about the views of a pipeline, while it runs and after its input has ended.
//!
//! Statements come from the terminal, or from a script on standard input. After the last one the pipeline is stopped. On a terminal, Ctrl-C
//! ends the running statement, or the pipeline if there is none. A script ends at its first error.

use super::prompt::Prompt;
use super::stdin_lines::Lines;
use crate::cli::local::tables::{describe, function_table, matching, table};
use crate::cli::{print_error, print_line};
use highwater_builtin::extensions::Extensions;
use highwater_builtin::print::text_of;
use highwater_core::error::{Error, Result, nearest};
use highwater_plan::type_name;
use highwater_runtime::process::control::RunControl;
use highwater_runtime::views::{Event, ViewInfo, Views};
use highwater_sql::{self as sql, ColumnInfo, Relation, RelationKind, Request};
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Interval at which Ctrl-C and the end of the pipeline are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a subscription without changes reports its progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

const HELP: &str = "\
Statements end with a semicolon and may have several lines.

  SELECT …                        the rows of one epoch, the last that is complete
  SUBSCRIBE v                     the rows of a view and then its changes, until Ctrl-C
  SUBSCRIBE (SELECT a FROM v WHERE …)
  SHOW VIEWS    DESCRIBE v        what there is
  SHOW FUNCTIONS LIKE 'array%'    what can be called

  \\format [auto|json]             how rows are shown
  \\wait [5s]                      wait for the end of the pipeline's input, or so long
  \\?                              this
  \\q                              stop the pipeline and leave (or Ctrl-D)";

/// The thread that reads statements and runs them.
pub struct SessionThread {
    interactive: bool,
    control: SessionControl,
    thread: JoinHandle<Result<()>>,
}

/// State of the session that signal handling needs; clones share it.
#[derive(Clone, Default)]
pub struct SessionControl {
    /// True while a user watches the output of a statement.
    watching: Arc<AtomicBool>,
    /// True once the user has interrupted that output.
    interrupted: Arc<AtomicBool>,
    /// True once no more statements are read.
    closed: Arc<AtomicBool>,
}

impl SessionControl {
    /// Interrupts the statement whose output is watched; false if there is none.
    pub fn interrupt(&self) -> bool {
        let watching = self.watching.load(Ordering::SeqCst);
        self.interrupted.store(watching, Ordering::SeqCst);
        watching
    }

    /// Ends the session: no more statements are read.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }
}

impl SessionThread {
    /// Starts to read statements about `views`. They may call the functions of `extensions`.
    pub fn start(views: Views, run_control: &Arc<RunControl>, extensions: Extensions) -> Result<SessionThread> {
        let control = SessionControl::default();
        let views = views.knowing(Arc::new(extensions.clone()));
        let run_control = Arc::clone(run_control);
        let interactive = std::io::stdin().is_terminal();
        let mut session =
            Session { views, extensions, interactive, json: false, pending: String::new(), control: control.clone() };
        let serve_session = move || {
            let result = session.run();
            run_control.stop();
            result
        };
        let thread = std::thread::Builder::new().name("ask".into()).spawn(serve_session);
        let thread = thread.map_err(|error| Error::unavailable("no thread is left").caused_by(error))?;
        Ok(SessionThread { interactive, control, thread })
    }

    /// The state of the session, for signal handling.
    pub fn control(&self) -> SessionControl {
        self.control.clone()
    }

    /// Waits for the last statement, unless the session was ended. The pipeline has ended with `result`.
    ///
    /// # Errors
    /// The error that has ended a script.
    pub fn end(self, result: &Result<()>) -> Result<()> {
        if self.control.is_closed() && !self.thread.is_finished() {
            return Ok(());
        }
        if let (Err(error), true) = (result, self.interactive) {
            // report it now, not when the user exits
            print_error(error);
        }
        self.thread.join().unwrap_or_else(|_| Err(Error::internal("the thread that reads statements panicked")))
    }
}

struct Session {
    views: Views,
    extensions: Extensions,
    interactive: bool,
    json: bool,
    /// Input without a complete statement.
    pending: String,
    control: SessionControl,
}

impl Session {
    /// Reads statements and runs them until the last one.
    fn run(&mut self) -> Result<()> {
        if self.interactive {
            print_line("Statements end with a semicolon; \\? helps, \\q stops the pipeline.")?;
            let mut prompt = Prompt::new(&self.extensions)?;
            prompt.set_relations(&self.relations());
            while !self.control.is_closed() {
                let Some(typed) = prompt.read()? else { break };
                if let Err(error) = self.feed(&typed) {
                    self.pending.clear();
                    print_error(&error);
                }
            }
            return Ok(());
        }
        let mut lines = Lines::default();
        while !self.control.is_closed()
            && let Some(line) = lines.next()
        {
            self.feed(&line?)?;
        }
        // the last statement needs no semicolon
        let last = std::mem::take(&mut self.pending);
        if self.control.is_closed() { Ok(()) } else { self.statement(last.trim_start()) }
    }

    /// Appends input, and runs the statements that are complete.
    fn feed(&mut self, typed: &str) -> Result<()> {
        if self.pending.trim().is_empty() && typed.trim_start().starts_with('\\') {
            return self.command(typed.trim());
        }
        self.pending.push_str(typed);
        if !self.pending.ends_with('\n') {
            self.pending.push('\n');
        }
        while let Some(end) = sql::statement_end(&self.pending).filter(|_| !self.control.is_closed()) {
            let rest = self.pending.split_off(end);
            let statement = std::mem::replace(&mut self.pending, rest);
            self.statement(statement.trim_start())?;
        }
        let bare = self.pending.trim();
        if bare.eq_ignore_ascii_case("exit") || bare.eq_ignore_ascii_case("quit") {
            self.control.close();
        }
        Ok(())
    }

    /// Runs a backslash command.
    fn command(&mut self, line: &str) -> Result<()> {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["\\q"] => self.control.close(),
            ["\\?"] => print_line(HELP)?,
            ["\\format"] => print_line(if self.json { "json" } else { "auto" })?,
            ["\\format", "auto"] => self.json = false,
            ["\\format", "json"] => self.json = true,
            ["\\format", name] => {
                return Err(
                    Error::invalid(format!("there is no format '{name}' here")).help("the formats are auto, json")
                );
            }
            ["\\wait"] => self.wait(Duration::MAX),
            ["\\wait", time] => {
                let time = humantime::parse_duration(time);
                self.wait(time.map_err(|_| Error::invalid("how long?").help("write \\wait 5s, or \\wait alone"))?);
            }
            other => {
                let word = other.first().copied().unwrap_or_default();
                return Err(Error::invalid(format!("there is no command {word}")).help("\\? lists what there is"));
            }
        }
        Ok(())
    }

    /// Waits for the end of the pipeline's input, at most for `time`.
    fn wait(&self, time: Duration) {
        let mut waited = Duration::ZERO;
        self.watch(true);
        while waited < time && !self.views.ended() && !self.is_interrupted() {
            let pause = POLL_INTERVAL.min(time - waited);
            std::thread::sleep(pause);
            waited += pause;
        }
        self.watch(false);
    }

    /// Marks the begin or end of output that a user watches. In a script Ctrl-C always ends the whole script.
    fn watch(&self, watching: bool) {
        self.control.interrupted.store(false, Ordering::SeqCst);
        self.control.watching.store(watching && self.interactive, Ordering::SeqCst);
    }

    /// True once the output was interrupted or the session was ended.
    fn is_interrupted(&self) -> bool {
        self.control.interrupted.load(Ordering::SeqCst) || self.control.is_closed()
    }

    fn statement(&mut self, statement: &str) -> Result<()> {
        match sql::request(statement)? {
            Request::Nothing => Ok(()),
            Request::Leave => {
                self.control.close();
                Ok(())
            }
            Request::Select(_) => {
                // Ctrl-C ends this statement, not the pipeline
                self.watch(true);
                let printed = self.select(statement);
                self.watch(false);
                printed
            }
            Request::Subscribe(from) => {
                self.watch(true);
                let printed = self.subscribe(&statement[from..]);
                self.watch(false);
                printed
            }
            Request::ShowViews | Request::ShowTables => {
                let mut list = table(["view", "columns"]);
                for view in self.views.list() {
                    let columns: Vec<&str> = view.schema.fields().iter().map(|field| field.name().as_str()).collect();
                    list.add_row([&view.name, &columns.join(", ")]);
                }
                print_line(list.trim_fmt())
            }
            Request::Describe(name) => {
                let relations = self.relations();
                let names = || relations.iter().map(|relation| relation.name.as_str());
                let found = relations.iter().find(|relation| relation.name == name).ok_or_else(|| {
                    let error = Error::invalid(format!("unknown view '{name}'"));
                    match nearest(&name, names()) {
                        Some(near) => error.help(format!("did you mean '{near}'?")),
                        None => error.help("SHOW VIEWS lists what there is"),
                    }
                });
                print_line(describe(found?))
            }
            Request::ShowFunctions(pattern) => {
                print_line(function_table(&matching(pattern.as_deref(), Vec::new(), &self.extensions)?))
            }
            Request::Declare(_) | Request::Insert | Request::Explain | Request::Drop(_) => Err(Error::invalid(
                "a pipeline that runs can be asked, but not changed",
            )
            .help("SELECT, SUBSCRIBE, SHOW VIEWS and DESCRIBE are about its views; change its file, and run it again")),
        }
    }

    fn select(&self, statement: &str) -> Result<()> {
        let result = self.views.query(statement)?;
        let rows = result.rows();
        let last = format!("{rows} row{}, epoch {}, watermark {}", plural(rows), result.epoch, result.watermark);
        let batch = result.whole()?;
        let text = text_of(&batch, false, self.json)?;
        match self.json {
            true => {
                print_text(&text)?;
                eprintln!("{last}");
                Ok(())
            }
            false => print_line(format!("{text}{last}")),
        }
    }

    fn subscribe(&self, what: &str) -> Result<()> {
        let mut subscription = self.views.subscribe(what)?;
        if self.interactive {
            eprintln!("Ctrl-C ends this; the pipeline goes on");
        }
        let mut idle = Duration::ZERO;
        let mut changed = false;
        while !subscription.ended() && !self.is_interrupted() {
            match subscription.poll(POLL_INTERVAL)? {
                None => idle += POLL_INTERVAL,
                Some(Event::Changes { rows, .. }) => {
                    changed = true;
                    print_text(&text_of(&rows, true, self.json)?)?;
                }
                Some(Event::Progress { epoch, watermark }) => {
                    if changed || idle >= PROGRESS_EVERY || subscription.ended() {
                        let line = format!("-- epoch {epoch}, watermark {watermark}");
                        if self.json {
                            eprintln!("{line}")
                        } else {
                            print_line(line)?
                        }
                        (changed, idle) = (false, Duration::ZERO);
                    }
                }
            }
        }
        Ok(())
    }

    /// Descriptions of the views, as SHOW and DESCRIBE print them.
    fn relations(&self) -> Vec<Relation> {
        self.views.list().iter().map(relation).collect()
    }
}

fn relation(view: &ViewInfo) -> Relation {
    let columns = view.schema.fields().iter().map(|field| ColumnInfo {
        name: field.name().clone(),
        data_type: type_name(field.data_type()),
        nullable: field.is_nullable(),
        computed: None,
        metadata: None,
    });
    Relation {
        name: view.name.clone(),
        kind: RelationKind::Served,
        connector: None,
        columns: columns.collect(),
        watermark: None,
        primary_key: Vec::new(),
        read: false,
        written: false,
        place: "served".into(),
        declaration: None,
    }
}

/// Prints `text`, which ends with a line break or is empty.
fn print_text(text: &str) -> Result<()> {
    match text.strip_suffix('\n') {
        Some(text) => print_line(text),
        None => Ok(()),
    }
}

fn plural(rows: usize) -> &'static str {
    if rows == 1 { "" } else { "s" }
}
