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
mod measurement;
mod meter;
mod nexmark;
mod patterns;
pub mod perform;
mod pipelines;
mod recovery;
mod scaling;
mod server;
mod supervised;
mod task;

pub use change_stream::ChangeStream;
pub use connectors::SinkRates;
pub use earlier::Earlier;
pub use large_state::LargeState;
pub use measurement::{LimitRuns, Measured, Spread};
pub use meter::ResourceUsage;
pub use nexmark::{queries, query};
pub use perform::perform;
use pipelines::{MADE_WORDS, PACE};
pub use scaling::{EpochTraffic, Scaling};
pub use server::IdleServer;
pub use task::Run;

use data::{JSON_RECORDS, LINE_WORDS, Lines};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, Result, nearest};
use kafka::Topics;
use measurement::{measure, with_enough_rows};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use task::Limit;

/// Default seed of generated input.
pub const SEED: u64 = 42;

/// Names of the workloads with a report of their own. All others are a [`Workload`].
pub const STANDALONE: [&str; 5] =
    [Scaling::NAME, LargeState::NAME, IdleServer::NAME, ChangeStream::NAME, SinkRates::NAME];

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
            Workload::Checkpoints => &[Limit::NoCheckpoints],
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

    /// Number of workers in all processes.
    pub fn parallelism(&self) -> usize {
        self.processes * self.workers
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
        // the others are compared with one worker
        places.sort_by_key(|place| *place != (1, 1));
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
                let case = if self.rows.is_none() { with_enough_rows(case, &places)? } else { case };
                let mut inputs = vec![case.input.clone()];
                if workload == Workload::WordCount {
                    let file = folder.join(format!("lines-{distinct}.txt"));
                    write_lines(&file, &case)?;
                    inputs.push(Input::File(file));
                }
                for input in inputs {
                    let at = |&(processes, workers): &(usize, usize)| Case {
                        processes,
                        workers,
                        input: input.clone(),
                        ..case.clone()
                    };
                    measure(&places.iter().map(at).collect::<Vec<_>>(), self.runs)?.iter().for_each(&mut *show);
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
        for json in [false, true] {
            for &distinct in &self.distinct {
                let mut topics = Topics::new(self.bootstrap.as_deref())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_is_found_by_its_name_or_a_near_one_is_offered() {
        assert_eq!("word-count".parse::<Workload>().unwrap(), Workload::WordCount);
        assert_eq!("word-cuont".parse::<Workload>().unwrap_err().advice(), Some("did you mean 'word-count'?"));
    }
}
