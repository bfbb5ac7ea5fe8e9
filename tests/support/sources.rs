//! Ways to run a source: inside the whole program, or split by split from the test.

use crate::support::waiting::back_off;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater::connector::builtin::Builtin;
use highwater::connector::{Context, Polled, Source, Split, SplitStart};
use highwater::error::{Error, Result};
use highwater::sql::{self, Text};
use highwater::time::SystemClock;
use highwater_connector::{Owner, Phase};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Waits until `found` has a value.
#[track_caller]
pub fn wait_for<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = found() {
            return value;
        }
        assert!(start.elapsed() < Duration::from_secs(120), "waited in vain");
        back_off(start);
    }
}

/// Checks that `result` is an error whose message or advice has `expected`.
#[track_caller]
pub fn refused<T>(result: Result<T>, expected: &str) {
    let said = |error: Error| format!("{error} / {}", error.advice().unwrap_or_default());
    let said = result.err().map(said).unwrap_or_else(|| panic!("no error with: {expected}"));
    assert!(said.contains(expected), "{said}");
}

/// A folder with `text` as pipeline.sql.
pub fn folder_with(text: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("pipeline.sql"), text).unwrap();
    folder
}

/// A process of the program, killed when this is dropped.
pub struct Program {
    child: Child,
    log: PathBuf,
}

impl Program {
    /// Starts `highwater ARGUMENTS` in `folder`. It fails as `fail` says.
    pub fn start(folder: &Path, arguments: &str, fail: Option<&str>) -> Program {
        let log = folder.join(format!("{:x}.log", rand::random::<u64>()));
        let output = File::create(&log).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
        command.args(arguments.split_whitespace()).current_dir(folder);
        command.env_remove("HIGHWATER_FAIL").envs(fail.map(|fail| ("HIGHWATER_FAIL", fail)));
        let input = if arguments.contains("--ask") { Stdio::piped() } else { Stdio::null() };
        let child = command.stdin(input).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Program { child, log }
    }

    /// Runs pipeline.sql, without a supervisor.
    pub fn run(folder: &Path, more: &str, fail: Option<&str>) -> Program {
        Program::start(folder, &format!("run pipeline.sql --no-progress --no-restart --log info {more}"), fail)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends a query of two or more columns to a run with `--ask`, and returns the lines of the result's rows.
    pub fn ask(&mut self, query: &str) -> String {
        let start = self.log().len();
        writeln!(self.child.stdin.as_ref().unwrap(), "{query}").unwrap();
        self.until(|run| [" row, epoch ", " rows, epoch "].iter().any(|end| run.log()[start..].contains(end)));
        self.log()[start..].split_inclusive('\n').filter(|line| line.contains(" |")).skip(1).collect()
    }

    /// The number of rows that the run says it has read, once it has ended.
    pub fn rows_read(&self) -> u32 {
        let log = self.log();
        log.split(" rows read").next().unwrap().rsplit(": ").next().unwrap().replace(',', "").parse().expect(&log)
    }

    /// Waits for a condition while the process runs.
    #[track_caller]
    pub fn until(&mut self, mut holds: impl FnMut(&Program) -> bool) {
        wait_for(|| {
            assert_eq!(self.child.try_wait().unwrap(), None);
            holds(self).then_some(())
        })
    }

    #[allow(dead_code)] // one test program needs it
    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_for(|| self.child.try_wait().unwrap())
    }

    /// Waits until the process has killed itself.
    #[track_caller]
    pub fn dies(mut self) {
        assert_eq!(self.wait().code(), None);
    }

    #[track_caller]
    pub fn stop(mut self) {
        self.signal(Signal::SIGTERM);
        assert!(self.wait().success(), "{}", self.log());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// The source of a table with these columns and options.
pub fn source(columns: &str, options: &str) -> Result<Arc<dyn Source>> {
    let text = format!("CREATE TABLE t ({columns}) WITH ({options}); SELECT * FROM t");
    let plan = sql::plan(Text { name: "test", sql: &text }, &[], &Builtin::default())?;
    Ok(Arc::clone(&plan.sources().next().unwrap().1.source))
}

fn context() -> Context {
    Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 3 }
}

/// A table of a database whose snapshot is read. Records are text: `before | after`, or the columns of a row.
pub struct Changes {
    pub snapshot: Vec<String>,
    pub split: Box<dyn Split>,
    start: SplitStart,
}

impl Changes {
    /// Begins as a pipeline with checkpoints does.
    pub fn begin(source: Result<Arc<dyn Source>>) -> Result<Changes> {
        let (source, owner) = (source?, Owner::new(&rand::random::<u64>().to_string(), "test", "t"));
        let mut starts: Vec<_> = source.reserve(&owner, &context())?.into_iter().map(SplitStart::whole).collect();
        starts.sort_by_key(|start| source.phase(&start.name) != Phase::Snapshot);
        let mut splits = source.open(&starts, &context())?;
        let (split, start) = (splits.pop().unwrap(), starts.pop().unwrap());
        let parts = splits.iter_mut().map(|part| read(part.as_mut(), usize::MAX)).collect::<Result<Vec<_>>>()?;
        Ok(Changes { snapshot: parts.concat(), split, start })
    }

    pub fn next(&mut self, count: usize) -> Result<Vec<String>> {
        read(self.split.as_mut(), count)
    }

    /// Ends as a run does whose last checkpoint is committed.
    pub fn checkpoint(mut self) -> SplitStart {
        self.split.acknowledgement().into_iter().for_each(|acknowledge| acknowledge());
        self.start.position = Some(self.split.position());
        self.start.set_cursor(&self.split.cursor().unwrap());
        self.start
    }

    pub fn resume(source: Result<Arc<dyn Source>>, start: &SplitStart, accept_gap: bool) -> Result<Changes> {
        let source = source?;
        let mut starts = source.resume(vec![start.clone()], accept_gap, &context())?;
        Ok(Changes {
            snapshot: Vec::new(),
            split: source.open(&starts, &context())?.remove(0),
            start: starts.remove(0),
        })
    }
}

/// The next `count` records of `split`, or those up to its end.
fn read(split: &mut dyn Split, count: usize) -> Result<Vec<String>> {
    let (mut lines, options) = (Vec::new(), FormatOptions::default().with_null("NULL"));
    while lines.len() < count {
        let polled =
            wait_for(|| Some(split.poll(count - lines.len())).filter(|polled| !matches!(polled, Ok(Polled::Pending))));
        let Polled::Rows { rows, .. } = polled? else { break };
        let columns: Vec<_> =
            rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
        let line = |row| {
            let omits_nothing = rows.column_by_name("omitted").is_some_and(|names| names.is_null(row));
            let shown = columns.iter().take(columns.len() - usize::from(omits_nothing));
            shown.map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(" | ")
        };
        lines.extend((0..rows.num_rows()).map(line));
    }
    Ok(lines)
}
