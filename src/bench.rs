//! Benchmarks of pipelines, each beside the limit of its problem: the loop that a person would write by hand for this input alone.
//!
//! Every run is a process of its own. Input is generated, plans are made and processes are connected before the clock starts; it stops
//! when the last row is out. A pipeline and its limits run in turns, so that a noisy machine disturbs both. Ratios are taken run by run,
//! and the median is shown. Processor time is the measure that noise disturbs least. Before all that the pipeline runs once with its rows
//! kept, and they must be those of the limit.

mod answer;
mod change_stream;
mod connectors;
mod data;
mod earlier;
mod formats;
mod kafka;
mod large_state;
mod limits;
mod meter;
mod nexmark;
mod patterns;
mod perform;
mod pipelines;
mod recovery;
mod server;
mod supervised;
mod task;

pub use change_stream::ChangeStream;
pub use connectors::SinkRates;
pub use earlier::Earlier;
pub use large_state::LargeState;
pub use meter::ResourceUsage;
pub use nexmark::{queries, query};
pub use perform::perform;
use pipelines::{MADE_WORDS, PACE};
pub use server::IdleServer;
pub use task::Run;

use crate::batch::BATCH_ROWS;
use crate::error::{Error, Result, nearest};
use data::{JSON_RECORDS, LINE_WORDS, Lines};
use kafka::Topics;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use task::{Limit, Part, Task};

/// Default seed of generated input.
pub const SEED: u64 = 42;

/// A workload to be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Words are counted, over all of a bounded input.
    WordCount,
    /// Words are counted in windows of event time.
    Windowed,
    /// Rows are exchanged by key, and nothing else.
    Exchange,
    /// JSON is decoded.
    Json,
    /// A field is taken out of JSON text with a path.
    JsonPaths,
    /// Rows are matched with a pattern, by key.
    MatchRecognize,
    /// A topic is read, its rows are counted, the counts go to another topic.
    Kafka,
    /// Words are counted in windows, at a steady pace. Measures the time from a tick until its epoch is complete on all workers.
    Latency,
    /// A query of the Nexmark benchmark runs, over events that are made as they are read.
    Nexmark,
    /// Bytes are cut into records, records are decoded to rows, and rows encoded to records, without a pipeline.
    Formats,
    /// Words are counted in windows that hold every word, with a checkpoint each second.
    Checkpoints,
    /// A supervised run with large state is killed. Measures the time until its next generation has committed a checkpoint.
    Recovery,
    /// A topic is copied exactly once.
    ExactlyOnce,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Workload; 13] = [
        Workload::WordCount,
        Workload::Windowed,
        Workload::Exchange,
        Workload::Json,
        Workload::JsonPaths,
        Workload::MatchRecognize,
        Workload::Kafka,
        Workload::Latency,
        Workload::Nexmark,
        Workload::Formats,
        Workload::Checkpoints,
        Workload::Recovery,
        Workload::ExactlyOnce,
    ];

    /// Name on the command line and in results.
    pub fn name(self) -> &'static str {
        match self {
            Workload::WordCount => "word-count",
            Workload::Windowed => "windowed",
            Workload::Exchange => "exchange",
            Workload::Json => "json",
            Workload::JsonPaths => "json-paths",
            Workload::MatchRecognize => "match-recognize",
            Workload::Kafka => "kafka",
            Workload::Latency => "latency",
            Workload::Nexmark => "nexmark",
            Workload::Formats => "formats",
            Workload::Checkpoints => "checkpoints",
            Workload::Recovery => "recovery",
            Workload::ExactlyOnce => "exactly-once",
        }
    }

    /// Unit in which its rows are counted.
    pub fn unit(self) -> &'static str {
        match self {
            Workload::WordCount | Workload::Windowed | Workload::Latency | Workload::Checkpoints => "words",
            Workload::Exchange | Workload::MatchRecognize => "rows",
            Workload::Json | Workload::JsonPaths | Workload::Kafka | Workload::Formats | Workload::ExactlyOnce => {
                "records"
            }
            Workload::Recovery => "keys",
            Workload::Nexmark => "events",
        }
    }

    fn limits(self) -> &'static [Limit] {
        match self {
            Workload::WordCount => &[Limit::Tuned, Limit::Std],
            Workload::Windowed => &[Limit::Tuned],
            Workload::Exchange => &[Limit::Split],
            Workload::Json | Workload::JsonPaths => &[Limit::ArrowJson],
            Workload::MatchRecognize => &[Limit::ByHand],
            Workload::Kafka => &[Limit::Librdkafka],
            Workload::Nexmark => &[Limit::ByHand],
            Workload::Checkpoints => &[Limit::Unkept],
            Workload::ExactlyOnce => &[Limit::AtLeastOnce],
            Workload::Latency | Workload::Formats | Workload::Recovery => &[],
        }
    }

    fn default_rows(self) -> u64 {
        match self {
            Workload::WordCount | Workload::Windowed | Workload::Exchange => 10_000_000,
            Workload::Json | Workload::JsonPaths | Workload::Formats => 1_000_000,
            Workload::MatchRecognize => 2_000_000,
            Workload::Kafka => 4_000_000,
            Workload::Nexmark => 2_000_000,
            Workload::Latency => 10 * PACE,
            Workload::Checkpoints => 200_000_000,
            Workload::Recovery => 10_000_000,
            Workload::ExactlyOnce => 2_000_000,
        }
    }

    /// Rounds `rows` up, because input is generated in whole lines or batches.
    fn whole(self, rows: u64) -> u64 {
        rows.max(1).next_multiple_of(match self {
            Workload::WordCount | Workload::Windowed if rows <= MADE_WORDS => LINE_WORDS,
            Workload::WordCount | Workload::Windowed | Workload::Latency | Workload::Checkpoints => {
                LINE_WORDS * BATCH_ROWS as u64
            }
            Workload::Formats if rows > JSON_RECORDS => JSON_RECORDS,
            Workload::Exchange
            | Workload::Json
            | Workload::JsonPaths
            | Workload::MatchRecognize
            | Workload::Formats => BATCH_ROWS as u64,
            Workload::Kafka | Workload::Nexmark | Workload::Recovery | Workload::ExactlyOnce => 1,
        })
    }
}

impl FromStr for Workload {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let names = Workload::ALL.map(Workload::name);
        Workload::ALL.into_iter().find(|workload| workload.name() == text).ok_or_else(|| {
            let error = Error::invalid(format!("there is no workload '{text}'"));
            match nearest(text, names) {
                Some(near) => error.help(format!("did you mean '{near}'?")),
                None => error.help(format!("the workloads are {}", names.join(", "))),
            }
        })
    }
}

/// Source of a case's rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// Arrow batches in memory, the same in every process.
    Memory,
    /// A generator, which makes rows as they are read.
    Generator,
    /// A file of lines.
    File(PathBuf),
    /// A topic.
    Topic {
        /// Bootstrap servers of the brokers.
        bootstrap: String,
        /// Name of the input topic.
        topic: String,
        /// Name of the output topic, chosen for each run.
        answers: Option<String>,
    },
}

/// One configuration of a workload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Case {
    /// The workload.
    pub workload: Workload,
    /// Variant of the workload, if it has several: a query, or a format and an operation.
    pub variant: Option<String>,
    /// Source of its rows.
    pub input: Input,
    /// True if records are JSON rather than lines; for topics only.
    pub json: bool,
    /// Number of processes.
    pub processes: usize,
    /// Number of workers in each process.
    pub workers: usize,
    /// Number of words, rows or records, see [`Workload::unit`].
    pub rows: u64,
    /// Number of different words or keys that may occur.
    pub distinct: u64,
    /// The setting `tick`. None: the default.
    pub tick: Option<String>,
    /// Seed of generated input.
    pub seed: u64,
}

impl Case {
    /// Name of the workload and its variant.
    pub fn name(&self) -> String {
        match &self.variant {
            Some(variant) => format!("{} {variant}", self.workload.name()),
            None => self.workload.name().to_owned(),
        }
    }

    fn limits(&self) -> &'static [Limit] {
        match (self.workload, self.variant.as_deref()) {
            (Workload::Nexmark, query) if !query.is_some_and(nexmark::is_by_hand) => &[],
            (Workload::ExactlyOnce, Some(_)) => &[],
            (workload, _) => workload.limits(),
        }
    }

    /// True if `other` does the same work, on any number of workers and with any number of rows.
    pub fn is_same_work(&self, other: &Case) -> bool {
        let work = |case: &Case| (case.workload, case.variant.clone(), case.origin(), case.distinct, case.tick.clone());
        work(self) == work(other)
    }

    /// Short name of the source of its rows.
    pub fn origin(&self) -> &'static str {
        match (&self.input, self.json) {
            (Input::Memory, _) => "memory",
            (Input::Generator, _) => "generator",
            (Input::File(_), _) => "file",
            (Input::Topic { .. }, false) => "topic (raw)",
            (Input::Topic { .. }, true) => "topic (json)",
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Case { processes, workers, distinct, .. } = self;
        write!(f, "{} from {}, {processes}x{workers} workers", self.name(), self.origin())?;
        match self.workload {
            Workload::Nexmark | Workload::Recovery | Workload::ExactlyOnce => Ok(()),
            _ => write!(f, ", {distinct} distinct"),
        }
    }
}

/// A selection of benchmarks.
#[derive(Debug, Clone)]
pub struct Suite {
    /// Workloads to run.
    pub workloads: Vec<Workload>,
    /// Nexmark queries to run.
    pub queries: Vec<&'static str>,
    /// Numbers of workers to try in one process.
    pub workers: Vec<usize>,
    /// Numbers of processes to try, with one worker each. 1 adds nothing to `workers`.
    pub processes: Vec<usize>,
    /// Rows of each run. None: as many as a worker reads in a few seconds.
    pub rows: Option<u64>,
    /// Numbers of different words or keys to try.
    pub distinct: Vec<u64>,
    /// Number of measured runs of each case.
    pub runs: usize,
    /// The setting `tick`. None: the engine's default, but 10 ms for the latency.
    pub tick: Option<String>,
    /// Bootstrap servers of Kafka. None: a development broker in a process of its own.
    pub bootstrap: Option<String>,
}

impl Suite {
    /// Measures all cases in order and shows each when it is done.
    ///
    /// # Errors
    /// If a run fails, or its answer is not that of the limit.
    pub fn run(&self, mut show: impl FnMut(&Measured)) -> Result<()> {
        let folder =
            tempfile::tempdir().map_err(|error| Error::unavailable("no temporary directory").caused_by(error))?;
        for &workload in &self.workloads {
            match workload {
                Workload::Kafka => self.run_kafka(&mut show)?,
                Workload::ExactlyOnce => self.run_exactly_once(&mut show)?,
                Workload::Recovery => self.run_recovery(&mut show)?,
                _ => self.run_in_memory(workload, folder.path(), &mut show)?,
            }
        }
        Ok(())
    }

    fn run_in_memory(&self, workload: Workload, folder: &Path, show: &mut impl FnMut(&Measured)) -> Result<()> {
        let threads = self.workers.iter().map(|&workers| (1, workers));
        let processes = self.processes.iter().filter(|&&processes| processes > 1).map(|&processes| (processes, 1));
        let mut places: Vec<(usize, usize)> = threads.chain(processes).collect();
        match workload {
            Workload::Exchange => places.retain(|(processes, workers)| processes * workers > 1),
            Workload::Json | Workload::JsonPaths | Workload::Formats => places.truncate(1),
            Workload::Checkpoints => places.retain(|(processes, _)| *processes == 1),
            Workload::Latency if places.iter().any(|(processes, _)| *processes > 1) => {
                places.retain(|(processes, _)| *processes > 1)
            }
            _ => {}
        }
        // the number of keys matters little where rows are not grouped
        let distinct = match workload {
            Workload::Exchange
            | Workload::Json
            | Workload::JsonPaths
            | Workload::MatchRecognize
            | Workload::Latency
            | Workload::Nexmark
            | Workload::Formats => &self.distinct[..self.distinct.len().min(1)],
            // state has to be large, or checkpoints would cost nothing
            Workload::Checkpoints => &self.distinct[self.distinct.len().saturating_sub(1)..],
            _ => &self.distinct,
        };
        let variants: Vec<Option<String>> = match workload {
            Workload::Nexmark => self.queries.iter().map(|query| Some((*query).to_owned())).collect(),
            Workload::Formats => formats::variants().map(Some).collect(),
            _ => vec![None],
        };
        for &distinct in distinct {
            for variant in &variants {
                let input = if workload == Workload::Nexmark { Input::Generator } else { Input::Memory };
                let case = Case { variant: variant.clone(), ..self.case(workload, input, 1, 1, distinct) };
                let case = if self.rows.is_none() { lengthened(case, &places)? } else { case };
                let mut inputs = vec![case.input.clone()];
                if workload == Workload::WordCount {
                    let file = folder.join(format!("lines-{distinct}.txt"));
                    write_lines(&file, &case)?;
                    inputs.push(Input::File(file));
                }
                for input in inputs {
                    for &(processes, workers) in &places {
                        let case = Case { processes, workers, input: input.clone(), ..case.clone() };
                        show(&measure(&case, self.runs)?);
                    }
                }
            }
        }
        Ok(())
    }

    fn case(&self, workload: Workload, input: Input, processes: usize, workers: usize, distinct: u64) -> Case {
        let tick = self.tick.clone().or((workload == Workload::Latency).then(|| "10 ms".to_owned()));
        let rows = workload.whole(self.rows.unwrap_or(workload.default_rows()));
        Case { workload, variant: None, input, json: false, processes, workers, rows, distinct, tick, seed: SEED }
    }

    fn run_kafka(&self, show: &mut impl FnMut(&Measured)) -> Result<()> {
        let mut topics = Topics::new(self.bootstrap.as_deref())?;
        for json in [false, true] {
            for &distinct in &self.distinct {
                let mut case = self.case(Workload::Kafka, Input::Memory, 1, 1, distinct);
                case.json = json;
                case.input = topics.fill(&case)?;
                show(&topics.measure(&case, self.runs)?);
            }
        }
        Ok(())
    }

    fn run_exactly_once(&self, show: &mut impl FnMut(&Measured)) -> Result<()> {
        let mut topics = Topics::new(self.bootstrap.as_deref())?;
        let distinct = self.distinct.first().copied().unwrap_or_default();
        let mut case = self.case(Workload::ExactlyOnce, Input::Memory, 1, 1, distinct);
        case.input = topics.fill(&case)?;
        show(&topics.copy(&case, self.runs)?);
        for pace in kafka::Pace::ALL {
            let rows = self.rows.unwrap_or(kafka::Pace::SECONDS * pace.per_second);
            show(&topics.copy(&Case { variant: Some(pace.name.to_owned()), rows, ..case.clone() }, self.runs)?);
        }
        Ok(())
    }

    fn run_recovery(&self, show: &mut impl FnMut(&Measured)) -> Result<()> {
        let most = self.rows.unwrap_or(Workload::Recovery.default_rows());
        for rows in [most / 100, most / 10, most].into_iter().filter(|rows| *rows > 0) {
            let mut topics = Topics::new(self.bootstrap.as_deref())?;
            let workers = self.workers.last().copied().unwrap_or(1);
            let case = Case { rows, ..self.case(Workload::Recovery, Input::Generator, 1, workers, rows) };
            show(&recovery::measure(&case, &mut topics, self.runs)?);
        }
        Ok(())
    }
}

fn write_lines(file: &Path, case: &Case) -> Result<()> {
    let failed =
        |error: std::io::Error| Error::unavailable(format!("file \"{}\" cannot be written: {error}", file.display()));
    let mut out = BufWriter::new(std::fs::File::create(file).map_err(failed)?);
    let mut lines = Lines::new(case.rows, case.distinct, case.seed);
    let mut line = String::new();
    while lines.next(&mut line) {
        line.push('\n');
        out.write_all(line.as_bytes()).map_err(failed)?;
        line.clear();
    }
    out.flush().map_err(failed)
}

/// Results of a case.
#[derive(Debug, Clone, Serialize)]
pub struct Measured {
    /// The case.
    pub case: Case,
    /// Unit in which its rows are counted.
    pub unit: &'static str,
    /// Number of output rows, which are those of the limits. None if there is nothing to compare.
    pub verified_rows: Option<u64>,
    /// The pipeline's runs.
    pub pipeline: Vec<Run>,
    /// The runs of its limits, in turns with the pipeline's.
    pub limits: Vec<LimitRuns>,
}

/// The runs of one limit.
#[derive(Debug, Clone, Serialize)]
pub struct LimitRuns {
    /// Name of the limit.
    pub name: &'static str,
    /// Runs of the limit, one for each run of the pipeline.
    pub runs: Vec<Run>,
}

/// Seconds that each measured run of a workload without a length of its own should last: a shorter one measures starts and ends.
const SECONDS_MIN: f64 = 1.0;

/// `case`, which has one worker, with so many rows that a run lasts [`SECONDS_MIN`] at each of `places`, numbers of processes and workers.
fn lengthened(mut case: Case, places: &[(usize, usize)]) -> Result<Case> {
    if matches!(case.workload, Workload::Latency | Workload::Checkpoints) {
        return Ok(case);
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let most = places.iter().map(|(processes, workers)| processes * workers).max().unwrap_or(1).min(cores);
    let wanted = SECONDS_MIN * most as f64;
    loop {
        let spent = Task { case: case.clone(), part: Part::Pipeline { keep: false } }.spawn()?.spent;
        if spent.wall_seconds >= wanted {
            return Ok(case);
        }
        let times = (1.2 * wanted / spent.wall_seconds.max(1e-3)).min(100.0);
        case.rows = case.workload.whole((case.rows as f64 * times) as u64);
    }
}

fn measure(case: &Case, runs: usize) -> Result<Measured> {
    let limits = case.limits();
    // output that is as large as the input would not fit into memory
    let verified_rows = match case.workload {
        Workload::Exchange | Workload::Json | Workload::JsonPaths | Workload::Nexmark => {
            case.rows.min(case.workload.default_rows())
        }
        _ => case.rows,
    };
    let run = |rows, part| Task { case: Case { rows, ..case.clone() }, part }.spawn();
    let answer = match limits {
        [] => None,
        _ => run(verified_rows, Part::Pipeline { keep: true })?.answer,
    };
    let compare = |limit: Limit, run: &Run| match run.answer == answer {
        true => Ok(()),
        false => {
            let error = format!("the pipeline answers {answer:?}, '{}' answers {:?}", limit.name(), run.answer);
            Err(Error::internal(error).within(case.to_string()))
        }
    };
    for limit in limits {
        // this limit is the same pipeline without checkpoints, so the loop by hand answers for it
        let answers = if *limit == Limit::Unkept { Limit::Tuned } else { *limit };
        if answers != *limit || verified_rows != case.rows {
            compare(answers, &run(verified_rows, Part::Limit(answers))?)?;
        }
    }
    let mut measured = Measured::new(case, answer.map(|answer| answer.rows));
    for _ in 0..runs {
        measured.pipeline.push(run(case.rows, Part::Pipeline { keep: false })?);
        for (limit, done) in limits.iter().zip(&mut measured.limits) {
            let run = run(case.rows, Part::Limit(*limit))?;
            if *limit != Limit::Unkept && verified_rows == case.rows {
                compare(*limit, &run)?;
            }
            done.runs.push(run);
        }
    }
    Ok(measured)
}

/// Minimum, median and maximum of some values.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Spread {
    /// The minimum.
    pub min: f64,
    /// The median; of an even number of values the mean of the two in the middle.
    pub median: f64,
    /// The maximum.
    pub max: f64,
}

impl Spread {
    /// Spread of `values`; all 0 if there are none.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_unstable_by(f64::total_cmp);
        let at = |index: usize| values.get(index).copied().unwrap_or_default();
        let (low, high) = (values.len().saturating_sub(1) / 2, values.len() / 2);
        Spread { min: at(0), median: (at(low) + at(high)) / 2.0, max: at(values.len().saturating_sub(1)) }
    }
}

impl Measured {
    fn new(case: &Case, verified_rows: Option<u64>) -> Self {
        let limits = case.limits().iter().map(|limit| LimitRuns { name: limit.name(), runs: Vec::new() });
        Measured {
            case: case.clone(),
            unit: case.workload.unit(),
            verified_rows,
            pipeline: Vec::new(),
            limits: limits.collect(),
        }
    }

    /// Rows per second of wall-clock time, for `runs` of the pipeline or a limit.
    pub fn rows_per_second(&self, runs: &[Run]) -> Spread {
        Spread::of(runs.iter().map(|run| self.case.rows as f64 / run.spent.wall_seconds.max(1e-9)))
    }

    /// Rows per second of processor time, for `runs` of the pipeline or a limit.
    pub fn rows_per_cpu_second(&self, runs: &[Run]) -> Spread {
        Spread::of(runs.iter().map(|run| self.case.rows as f64 / run.spent.cpu_seconds.max(1e-9)))
    }

    /// Throughput of the pipeline as a multiple of the limit's, in the same processor time.
    pub fn of_limit_by_cpu(&self, limit: &LimitRuns) -> Spread {
        self.of_limit(limit, |spent| spent.cpu_seconds)
    }

    /// Throughput of the pipeline on all its workers as a multiple of the limit's on its one thread, in the same wall-clock time.
    pub fn of_limit_by_clock(&self, limit: &LimitRuns) -> Spread {
        self.of_limit(limit, |spent| spent.wall_seconds)
    }

    fn of_limit(&self, limit: &LimitRuns, seconds: fn(&ResourceUsage) -> f64) -> Spread {
        let pairs = self.pipeline.iter().zip(&limit.runs);
        Spread::of(pairs.map(|(own, other)| seconds(&other.spent) / seconds(&own.spent).max(1e-9)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Spread { min: 1.0, median: 2.0, max: 3.0 });
        assert_eq!(Spread::of([1.0, 2.0]).median, 1.5);
        assert_eq!(Spread::of([]).median, 0.0);
    }

    #[test]
    fn a_workload_is_found_by_its_name_or_a_near_one_is_offered() {
        assert_eq!("word-count".parse::<Workload>().unwrap(), Workload::WordCount);
        assert_eq!("word-cuont".parse::<Workload>().unwrap_err().advice(), Some("did you mean 'word-count'?"));
    }
}
