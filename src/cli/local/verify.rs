//! `highwater dev verify`: kills the processes of a pipeline repeatedly, and compares its output with that of an undisturbed replay.
//!
//! ```text
//! highwater run, supervised ── processes killed and frozen at seeded moments ──▶ topics or files of the trial's own
//! the log's bindings ── replayed on one worker, undisturbed ─────────────────▶ what should be in them
//! ```
//! The replay defines the expected output. It reads the same epochs as the run, so even late rows are the same. The pipeline's own sinks
//! are not written.

pub mod redirect;

use super::definition::Definition;
use super::run::POLL_INTERVAL;
use super::tables::table;
use crate::cli::local::verify::redirect::{Redirected, Trial};
use crate::cli::remote::client::Output;
use crate::cli::{print_data, print_line, print_note};
use arrow::array::AsArray;
use arrow::datatypes::SchemaRef;
use clap::Args;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::store::Store;
use highwater_connector::{Changes, Context, Polled, SinkInput, SplitStart, Table};
use highwater_core::batch::Batch;
use highwater_core::batch::coder::Coder;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::private;
use highwater_core::time::{Clock, Epoch, SystemClock};
use highwater_format::{Format, json};
use highwater_operator::transform::insertions;
use highwater_plan::Connectors;
use highwater_plan::{Plan, SinkStep};
use highwater_runtime::process::spawn::descendants;
use highwater_runtime::replay;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

/// Environment variable that passes the trial's configuration to its processes.
const TRIAL_ENV: &str = "HIGHWATER_TRIAL";

/// Time between two faults, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 300..1800;

/// Time for which a process is frozen: the others wait through a short freeze, and give the process up after a long one.
const SHORT_FREEZE_MS: std::ops::Range<u64> = 100..1500;
const LONG_FREEZE: Duration = Duration::from_secs(4);

/// Time without a heartbeat after which a process of a trial counts as lost.
const PEER_TIMEOUT: &str = "2s";

/// Arguments of `dev verify`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Number of times that a process is killed or frozen
    #[arg(long, default_value_t = 10, value_name = "N")]
    kills: u32,
    /// Random seed that decides which process is killed and when [default: a random seed, which is printed]
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// Number of processes
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    processes: u16,
    /// Worker threads in each process
    #[arg(long, short, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    workers: u16,
    /// Redirect sinks other than Kafka sinks to topics on this broker, instead of to directories
    #[arg(long, value_name = "HOST:PORT")]
    kafka: Option<String>,
    /// Rate at which each source is read [default: slow enough for the input to outlast the faults]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rows_per_second: Option<u64>,
    /// Time that the run may take after the last fault
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Directory for checkpoints and output files, which is kept afterwards [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
}

/// The trial that this process is part of, if any.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if the environment variable cannot be parsed.
pub fn trial() -> Result<Option<Trial>> {
    let Ok(text) = std::env::var(TRIAL_ENV) else { return Ok(None) };
    let trial = serde_json::from_str(&text);
    trial.map(Some).map_err(|_| Error::invalid(format!("{TRIAL_ENV} cannot be read")).help("unset it"))
}

/// A fault that is injected into the run.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Freeze(Duration),
    /// Kills the supervisor, and starts the same command again.
    KillAll,
}

/// Runs the trial and reports its result.
pub fn run(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let print_progress = |line: String| {
        if arguments.format == Output::Text {
            return print_line(line);
        }
        print_note(line);
        Ok(())
    };
    let seed = arguments.seed.unwrap_or_else(|| rand::rng().random());
    let mut random = StdRng::seed_from_u64(seed);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let scratch =
        private::temporary_folder().map_err(|error| Error::unavailable(format!("no temporary directory: {error}")))?;
    let directory = arguments.dir.clone().unwrap_or_else(|| scratch.path().to_owned());
    let mut trial = Trial {
        name: format!("{seed:x}-{:x}", clock.wall()),
        directory: directory.clone(),
        kafka: arguments.kafka.clone(),
        rows_per_second: None,
    };
    let set = settings(arguments, &directory);
    let definition = Definition { file: arguments.definition.file.clone(), set: set.clone() };
    let declared = Declared::default();
    let plan = definition
        .plan(&RecordingConnectors { inner: &Redirected::new(connectors, trial.clone()), declared: &declared })?;
    plan.check()?;
    if plan.needs_embedded_broker() {
        return Err(Error::invalid("the broker 'embedded' dies with the pipeline, so nothing could be compared")
            .help("start one with `highwater dev broker` and name it in 'properties.bootstrap.servers'"));
    }
    trial.rows_per_second = Some(match arguments.rows_per_second {
        Some(rows) => rows,
        None => pace(&plan, arguments.kills, &clock)?,
    });
    print_progress(format!(
        "verify {}: {} faults on {} processes, seed {seed}, {} rows a second of each source",
        definition.file.display(),
        arguments.kills,
        arguments.processes,
        trial.rows_per_second.unwrap_or_default(),
    ))?;
    let chaos = Chaos { arguments, set: &set, trial: &trial, clock: &clock };
    let faults = chaos.run(&mut random)?;
    let location = directory.join("checkpoints").display().to_string();
    let store = Store::existing(&location, &plan.settings.name)?;
    let log = Log::read(&store)?;
    let committed = log.checkpoints().count();
    print_progress(format!(
        "{faults} of {} faults, {} generations, {committed} checkpoints, {}",
        arguments.kills,
        log.generation(),
        humantime::format_duration(Duration::from_millis(clock.monotonic().as_millis() as u64)),
    ))?;
    if faults < arguments.kills {
        print_progress(
            "the input ended before the last fault: lower --rows-per-second to inject more faults".to_owned(),
        )?;
    }
    if !log.records().iter().any(|(_, record)| matches!(record, Record::Stop { .. })) {
        return Err(Error::internal("the run ended, but its log does not say so"));
    }
    let context = Context { embedded_broker: None, clock: Arc::clone(&clock), workers: 1 };
    let expected = expected(plan, &store, &clock)?;
    let mut summary = table(["table", "expected", "found", "lost", "doubled", "wrong"]);
    let mut tables = Vec::new();
    let mut bad = 0;
    for (name, lines) in &expected {
        let found = found(name, &trial, &declared.0.borrow(), &context)?;
        let comparison = Comparison::of(&lines.given(&found), &found);
        bad += comparison.lost + comparison.duplicated + comparison.wrong;
        let Comparison { expected, found, lost, duplicated, wrong } = comparison;
        tables.push(json!({
            "table": name, "expected": expected, "found": found, "lost": lost, "doubled": duplicated, "wrong": wrong,
        }));
        summary.add_row([
            name.clone(),
            expected.to_string(),
            found.to_string(),
            lost.to_string(),
            duplicated.to_string(),
            wrong.to_string(),
        ]);
    }
    match arguments.format {
        Output::Text => print_line(summary.trim_fmt())?,
        Output::Json => print_data(format!("{:#}", json!({ "seed": seed, "faults": faults, "tables": tables })))?,
    }
    match bad {
        0 => print_progress("none lost, none doubled, none wrong".to_owned()),
        bad => {
            let kept = scratch.keep();
            Err(Error::internal(format!("{bad} rows are lost, doubled or wrong"))
                .help(format!("--seed {seed} repeats the faults; files of the trial are in {}", kept.display())))
        }
    }
}

/// Settings of the pipeline in a trial, for all of its processes.
fn settings(arguments: &Arguments, directory: &Path) -> Vec<(String, String)> {
    let mut set = arguments.definition.set.clone();
    set.push(("checkpoint_store".into(), directory.join("checkpoints").display().to_string()));
    // the replay needs the input positions of all epochs
    set.push(("checkpoint_retain".into(), "10000".into()));
    set
}

/// The rate in rows a second at which the input lasts as long as the faults.
fn pace(plan: &Plan, kills: u32, clock: &Arc<dyn Clock>) -> Result<u64> {
    let context = Context { embedded_broker: None, clock: Arc::clone(clock), workers: 1 };
    let mut most = 0;
    for (_, source) in plan.sources() {
        let mut rows = 0;
        let within = |error: Error| error.within(format!("table \"{}\"", source.table));
        let starts: Vec<SplitStart> =
            source.source.splits(&context).map_err(within)?.into_iter().map(SplitStart::whole).collect();
        for mut split in source.source.open(&starts, &context).map_err(within)? {
            loop {
                match split.poll(highwater_core::batch::BATCH_ROWS).map_err(within)? {
                    Polled::Rows { rows: batch, .. } => rows += batch.num_rows() as u64,
                    Polled::Pending => std::thread::sleep(Duration::from_millis(1)),
                    Polled::Ended => break,
                }
            }
        }
        most = most.max(rows);
    }
    let seconds = u64::from(kills) * (PAUSE_MS.start + PAUSE_MS.end) / 2 / 1000 + 2;
    Ok((most / seconds).max(1))
}

/// Everything that is needed to start a run of the trial.
struct Chaos<'a> {
    arguments: &'a Arguments,
    set: &'a [(String, String)],
    trial: &'a Trial,
    clock: &'a Arc<dyn Clock>,
}

impl Chaos<'_> {
    /// Runs the pipeline to its end and injects faults. Returns their number.
    fn run(&self, random: &mut StdRng) -> Result<u32> {
        let mut running = Running(self.start()?);
        let mut done = 0;
        while done < self.arguments.kills {
            let (pause, fault, which) = (random.random_range(PAUSE_MS), self.fault(random), random.random::<u32>());
            if running.ends_within(Duration::from_millis(pause), self.clock)? {
                return Ok(done);
            }
            done += 1;
            let victims = descendants(running.0.id());
            match (fault, victims.is_empty()) {
                (Fault::KillAll, _) | (_, true) => {
                    signal(running.0.id(), Signal::SIGKILL);
                    running.0.wait().map_err(broken)?;
                    running = Running(self.start()?);
                }
                (Fault::Kill, false) => signal(victims[which as usize % victims.len()], Signal::SIGKILL),
                (Fault::Freeze(time), false) => {
                    let victim = victims[which as usize % victims.len()];
                    signal(victim, Signal::SIGSTOP);
                    std::thread::sleep(time);
                    // the victim may have ended; its process id is not reused so soon
                    if descendants(running.0.id()).contains(&victim) || alive(victim) {
                        signal(victim, Signal::SIGCONT);
                    }
                }
            }
        }
        match running.ends_within(self.arguments.timeout, self.clock)? {
            true => Ok(done),
            false => Err(Error::unavailable(format!(
                "the run has not ended within {} after the last fault",
                humantime::format_duration(self.arguments.timeout)
            ))
            .help("give it more time with --timeout, or a larger --rows-per-second")),
        }
    }

    fn fault(&self, random: &mut StdRng) -> Fault {
        match random.random_range(0..20) {
            0..14 => Fault::Kill,
            14..17 => Fault::Freeze(Duration::from_millis(random.random_range(SHORT_FREEZE_MS))),
            17 => Fault::Freeze(LONG_FREEZE),
            _ => Fault::KillAll,
        }
    }

    fn start(&self) -> Result<Child> {
        let program = std::env::current_exe().map_err(broken)?;
        let trial = serde_json::to_string(self.trial).map_err(|error| Error::internal(error.to_string()))?;
        let mut arguments: Vec<OsString> = vec!["run".into(), self.arguments.definition.file.clone().into()];
        for (name, value) in self.set {
            arguments.extend(["--set".into(), format!("{name}={value}").into()]);
        }
        let numbers =
            [("--processes", self.arguments.processes.to_string()), ("--workers", self.arguments.workers.to_string())];
        arguments.extend(numbers.into_iter().flat_map(|(name, value)| [name.into(), value.into()]));
        arguments.extend(["--peer-timeout".into(), PEER_TIMEOUT.into(), "--no-progress".into()]);
        if std::env::var_os("HIGHWATER_LOG").is_none() {
            arguments.extend(["--log".into(), "error".into()]);
        }
        Command::new(program).args(arguments).env(TRIAL_ENV, trial).spawn().map_err(broken)
    }
}

fn broken(error: std::io::Error) -> Error {
    Error::unavailable(format!("cannot run the pipeline: {error}"))
}

/// The run that gets the faults. It is killed when this is dropped.
struct Running(Child);

impl Running {
    /// Waits up to `time` for a successful end; false if the run continues.
    fn ends_within(&mut self, time: Duration, clock: &Arc<dyn Clock>) -> Result<bool> {
        let start = clock.monotonic();
        loop {
            if let Some(status) = self.0.try_wait().map_err(broken)? {
                return match status.success() {
                    true => Ok(true),
                    false => Err(Error::new(ErrorKind::Internal, format!("the run ended with {status}"))
                        .help("its own messages say why; HIGHWATER_LOG=info shows more")),
                };
            }
            if clock.monotonic().saturating_sub(start) >= time {
                return Ok(false);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let all = descendants(self.0.id());
        if self.0.try_wait().is_ok_and(|status| status.is_none()) {
            signal(self.0.id(), Signal::SIGKILL);
            let _ = self.0.wait();
            all.into_iter().filter(|id| alive(*id)).for_each(|id| signal(id, Signal::SIGKILL));
        }
    }
}

fn signal(id: u32, signal: Signal) {
    if let Ok(id) = i32::try_from(id) {
        kill(Pid::from_raw(id), signal).unwrap_or_default();
    }
}

fn alive(id: u32) -> bool {
    Path::new(&format!("/proc/{id}")).exists()
}

/// The expected lines of a table, with the number of times each occurs.
struct Expected {
    lines: BTreeMap<String, usize>,
    /// The last line of each key, if earlier ones may be missing because changes are emitted once for each checkpoint.
    newest: Option<BTreeMap<String, usize>>,
}

impl Expected {
    /// The lines without those that may be missing and were not `found`.
    fn given(&self, found: &BTreeMap<String, usize>) -> BTreeMap<String, usize> {
        let mut lines = self.lines.clone();
        if let Some(newest) = &self.newest {
            for (line, times) in &mut lines {
                *times = found.get(line).or(newest.get(line)).map_or(0, |seen| (*seen).min(*times));
            }
        }
        lines
    }
}

/// The expected lines of each table.
fn expected(plan: Plan, store: &Store, clock: &Arc<dyn Clock>) -> Result<BTreeMap<String, Expected>> {
    let sinks: Vec<(SinkStep, bool)> =
        plan.sinks().map(|(id, sink)| (sink.clone(), plan.skips_intermediate_rows(id))).collect();
    let tables = replay::replay_all(plan, store, None, Arc::clone(clock))?;
    let mut expected = BTreeMap::new();
    for (rows, (SinkStep { sink, key, .. }, skips_rows)) in tables.into_iter().zip(sinks) {
        let schema = &rows.table.schema;
        let upsert = matches!(sink.changes(), Changes::Upsert | Changes::Keyed);
        // a table of a lake has only the newest row of each key, where a topic has all
        if upsert && sink.staging().is_some_and(|staging| staging.shared_commits().is_some()) {
            expected
                .insert(rows.table.table, Expected { lines: newest_lines(&rows.rows, schema, &key)?, newest: None });
            continue;
        }
        let newest = skips_rows.then(|| newest_lines(&rows.rows, schema, &key)).transpose()?;
        let mut encoder = Format::Json(json::Settings::default()).encoder(schema)?;
        let mut lines: BTreeMap<String, usize> = BTreeMap::new();
        for (_, batch) in rows.rows {
            let batch: Batch = match rows.table.updating && upsert {
                true => insertions(&batch, schema)?,
                false => batch,
            };
            let records = encoder.encode(&batch)?;
            for record in records.iter().flatten() {
                *lines.entry(String::from_utf8_lossy(record).into_owned()).or_default() += 1;
            }
        }
        expected.insert(rows.table.table, Expected { lines, newest });
    }
    Ok(expected)
}

/// The last line of each `key` that `changes` leave. They have the columns of `schema`, and perhaps weights.
fn newest_lines(changes: &[(Epoch, Batch)], schema: &SchemaRef, key: &[usize]) -> Result<BTreeMap<String, usize>> {
    let mut encoder = Format::Json(json::Settings::default()).encoder(schema)?;
    let keys = Coder::new(schema, key.to_vec())?;
    let mut newest = BTreeMap::new();
    for of_epoch in changes.chunk_by(|(one, _), (next, _)| one == next) {
        let mut added = Vec::new();
        for (_, batch) in of_epoch {
            if batch.num_columns() == schema.fields().len() {
                added.push(batch.clone());
                continue;
            }
            keys.encode_each(batch)?.iter().for_each(|key| drop(newest.remove(key)));
            added.push(insertions(batch, schema)?);
        }
        for rows in added {
            let lines = encoder.encode(&rows)?;
            let lines = lines.iter().flatten().map(|line| String::from_utf8_lossy(line).into_owned());
            newest.extend(keys.encode_each(&rows)?.into_iter().zip(lines));
        }
    }
    Ok(newest.into_values().map(|line| (line, 1)).collect())
}

/// The lines that were written for table `name`, with the number of times each occurs.
fn found(name: &str, trial: &Trial, tables: &[Table], context: &Context) -> Result<BTreeMap<String, usize>> {
    let table = tables.iter().find(|table| table.name == name);
    let table = table.ok_or_else(|| Error::internal(format!("table \"{name}\" was not written")))?;
    let source = trial.written(table)?;
    let mut lines: BTreeMap<String, usize> = BTreeMap::new();
    let splits = match source.splits(context) {
        Ok(splits) => splits,
        // a directory without files: no rows were written
        Err(error) if trial.kafka.is_none() && error.kind() == ErrorKind::Unavailable => Vec::new(),
        Err(error) => return Err(error),
    };
    let starts: Vec<SplitStart> = splits.into_iter().map(SplitStart::whole).collect();
    for mut split in source.open(&starts, context)? {
        loop {
            match split.poll(highwater_core::batch::BATCH_ROWS)? {
                Polled::Rows { rows, .. } => {
                    let texts = arrow::compute::cast(rows.column(0), &arrow::datatypes::DataType::Utf8);
                    let texts = texts.map_err(highwater_core::batch::from_arrow)?;
                    for text in texts.as_string::<i32>().iter().flatten() {
                        *lines.entry(text.to_owned()).or_default() += 1;
                    }
                }
                Polled::Pending => std::thread::sleep(Duration::from_millis(1)),
                Polled::Ended => break,
            }
        }
    }
    Ok(lines)
}

/// The tables that a plan writes, as declared.
#[derive(Default)]
struct Declared(std::cell::RefCell<Vec<Table>>);

/// Records the declarations of the tables that a plan writes.
struct RecordingConnectors<'a> {
    inner: &'a Redirected<'a>,
    declared: &'a Declared,
}

impl Connectors for RecordingConnectors<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.inner)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn highwater_connector::Source>> {
        self.inner.source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn highwater_connector::Sink>> {
        self.declared.0.borrow_mut().push(table.clone());
        self.inner.sink(table, input)
    }
}

/// Row counts of the comparison between expected and written lines.
#[derive(Debug, Default, PartialEq, Eq)]
struct Comparison {
    expected: usize,
    found: usize,
    lost: usize,
    duplicated: usize,
    wrong: usize,
}

impl Comparison {
    fn of(expected: &BTreeMap<String, usize>, found: &BTreeMap<String, usize>) -> Self {
        let mut comparison =
            Comparison { expected: expected.values().sum(), found: found.values().sum(), ..Comparison::default() };
        for (line, wanted) in expected {
            let actual = found.get(line).copied().unwrap_or_default();
            comparison.lost += wanted.saturating_sub(actual);
            comparison.duplicated += actual.saturating_sub(*wanted);
        }
        let unknown = found.iter().filter(|(line, _)| !expected.contains_key(*line));
        comparison.wrong = unknown.map(|(_, times)| times).sum();
        comparison
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_intermediate_row_may_be_missing_but_not_duplicated() {
        let lines = |of: &[(&str, usize)]| of.iter().map(|(line, times)| ((*line).to_owned(), *times)).collect();
        let expected = Expected { lines: lines(&[("1", 1), ("2", 1), ("3", 1)]), newest: Some(lines(&[("3", 1)])) };
        let found = lines(&[("2", 2)]);
        let comparison = Comparison::of(&expected.given(&found), &found);
        assert_eq!(comparison, Comparison { expected: 2, found: 2, lost: 1, duplicated: 1, wrong: 0 });
    }

    #[test]
    fn counts_lost_duplicated_and_wrong_rows() {
        let lines = |of: &[(&str, usize)]| of.iter().map(|(line, times)| ((*line).to_owned(), *times)).collect();
        let comparison =
            Comparison::of(&lines(&[("a", 2), ("b", 1), ("c", 1)]), &lines(&[("a", 1), ("b", 3), ("d", 2)]));
        assert_eq!(comparison, Comparison { expected: 4, found: 6, lost: 2, duplicated: 2, wrong: 2 });
        assert_eq!(
            Comparison::of(&lines(&[("a", 2)]), &lines(&[("a", 2)])),
            Comparison { expected: 2, found: 2, ..Comparison::default() }
        );
    }

    #[test]
    fn descendants_include_child_processes() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        assert!(descendants(std::process::id()).contains(&child.id()));
        signal(child.id(), Signal::SIGKILL);
        child.wait().unwrap();
        assert!(!descendants(std::process::id()).contains(&child.id()));
    }
}
