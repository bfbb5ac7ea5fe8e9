//! A run in a process of its own: the allocator is fresh, and memory and processor time are the run's alone.
//!
//! The task is passed as JSON on the command line of this same program. Each process of a run answers with one line of JSON on the
//! standard output that they share.

use crate::Case;
use crate::answer::Answer;
use crate::meter::ResourceUsage;
use highwater_core::error::{Error, Result};
use highwater_runtime::metrics::StepCost;
use serde::{Deserialize, Serialize};
use std::process::{Command, Stdio};

/// The argument of `bench` whose value is a task.
pub const TASK_ARGUMENT: &str = "--task";

/// A run to be measured.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Task {
    pub case: Case,
    pub part: Part,
}

/// The measured part of a case: the pipeline, or one of its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// The pipeline. Unless `keep` is set, the sink drops its rows.
    Pipeline { keep: bool },
    /// A limit to compare with.
    Limit(Limit),
}

/// A limit: a loop written by hand, or the same pipeline with weaker guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    /// Counts with hashbrown and foldhash.
    Tuned,
    /// Counts with the standard library's map and hash.
    Std,
    /// Decodes with Arrow's JSON decoder.
    ArrowJson,
    /// Splits batches by key; between processes it also encodes and decodes them.
    Split,
    /// Reads with librdkafka's consumer alone.
    Librdkafka,
    /// Answers the query with a loop.
    ByHand,
    /// Runs the pipeline without checkpoints.
    NoCheckpoints,
    /// Runs the pipeline without checkpoints; rows are written as they come.
    AtLeastOnce,
}

impl Limit {
    /// False for a loop on one thread, whose run serves all cases of a round.
    pub fn depends_on_workers(self) -> bool {
        matches!(self, Limit::Split | Limit::NoCheckpoints | Limit::AtLeastOnce)
    }

    /// Name in results.
    pub fn name(self) -> &'static str {
        match self {
            Limit::Tuned => "tuned",
            Limit::Std => "std",
            Limit::ArrowJson => "arrow-json",
            Limit::Split => "split",
            Limit::Librdkafka => "librdkafka",
            Limit::ByHand => "by hand",
            Limit::NoCheckpoints => "without",
            Limit::AtLeastOnce => "at least once",
        }
    }
}

/// Result of one process of a run.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProcessResult {
    pub usage: ResourceUsage,
    pub answer: Option<Answer>,
    pub epochs: u64,
    pub epoch_micros: Option<(u32, u32)>,
    pub messages: u64,
    pub steps: Vec<StepCost>,
}

impl ProcessResult {
    /// The result of a run without a pipeline.
    pub fn of(usage: ResourceUsage, answer: Option<Answer>) -> Self {
        ProcessResult { usage, answer, epochs: 0, epoch_micros: None, messages: 0, steps: Vec::new() }
    }
}

/// Resources that all processes of a run used, and their common answer.
#[derive(Debug, Clone, Serialize)]
pub struct Run {
    /// Wall-clock time is that of the slowest process. Processor time and memory are sums.
    #[serde(flatten)]
    pub usage: ResourceUsage,
    /// The number of epochs.
    pub epochs: u64,
    /// Latency: the time from a tick until its epoch is complete on all workers, or the workload's own measure. Median and 99th
    /// percentile, in microseconds.
    pub epoch_micros: Option<(u32, u32)>,
    /// Number of messages between processes, with or without rows.
    pub messages: u64,
    /// The work of each step of the pipeline.
    pub steps: Vec<StepCost>,
    /// The output rows, if they were kept.
    #[serde(skip)]
    pub answer: Option<Answer>,
}

impl Task {
    /// Runs the task in a process of its own.
    pub fn spawn(&self) -> Result<Run> {
        self.spawn_copies(1)
    }

    /// Runs the task `copies` times side by side, and counts them as one run.
    pub fn spawn_copies(&self, copies: usize) -> Result<Run> {
        let failed = |reason: String| {
            Error::unavailable(format!("a measured process failed: {reason}")).within(self.case.to_string())
        };
        let program = std::env::current_exe().map_err(|error| failed(error.to_string()))?;
        let task = serde_json::to_string(self).map_err(|error| Error::internal(error.to_string()))?;
        let mut command = Command::new(program);
        command.args(["dev", "bench", TASK_ARGUMENT, &task]).stdin(Stdio::null()).stdout(Stdio::piped());
        let children: Vec<_> = (0..copies).map(|_| command.spawn()).collect();
        let outputs = children.into_iter().map(|child| child?.wait_with_output()).collect::<Result<Vec<_>, _>>();
        let outputs = outputs.map_err(|error| failed(error.to_string()))?;
        if let Some(output) = outputs.iter().find(|output| !output.status.success()) {
            return Err(failed(format!("{}; its own message says why", output.status)));
        }
        let lines = outputs
            .iter()
            .flat_map(|output| output.stdout.split(|byte| *byte == b'\n'))
            .filter(|line| !line.is_empty());
        let result = lines
            .map(serde_json::from_slice)
            .collect::<Result<Vec<ProcessResult>, _>>()
            .map_err(|error| failed(error.to_string()))?;
        result.into_iter().map(Run::from).reduce(Run::and).ok_or_else(|| failed("it said nothing".into()))
    }
}

impl From<ProcessResult> for Run {
    fn from(result: ProcessResult) -> Self {
        Run {
            usage: result.usage,
            epochs: result.epochs,
            epoch_micros: result.epoch_micros,
            messages: result.messages,
            steps: result.steps,
            answer: result.answer,
        }
    }
}

impl Run {
    fn and(self, other: Run) -> Run {
        let (a, b) = (self.usage, other.usage);
        let sum = |(a, b): (StepCost, StepCost)| StepCost {
            name: a.name,
            busy_nanos: a.busy_nanos + b.busy_nanos,
            rows_in: a.rows_in + b.rows_in,
            batches_in: a.batches_in + b.batches_in,
            exchanged_bytes: a.exchanged_bytes + b.exchanged_bytes,
            exchanged_batches: a.exchanged_batches + b.exchanged_batches,
        };
        Run {
            usage: ResourceUsage {
                prepare_seconds: a.prepare_seconds.max(b.prepare_seconds),
                wall_seconds: a.wall_seconds.max(b.wall_seconds),
                cpu_seconds: a.cpu_seconds + b.cpu_seconds,
                memory_before_bytes: a.memory_before_bytes + b.memory_before_bytes,
                memory_peak_bytes: a.memory_peak_bytes + b.memory_peak_bytes,
            },
            epochs: self.epochs.max(other.epochs),
            epoch_micros: self.epoch_micros.or(other.epoch_micros),
            messages: self.messages + other.messages,
            steps: self.steps.into_iter().zip(other.steps).map(sum).collect(),
            answer: self.answer.zip(other.answer).map(|(a, b)| a.and(b)),
        }
    }
}
