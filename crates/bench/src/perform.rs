//! The measured process: runs the pipeline or the limit of a task.

use crate::answer::Answer;
use crate::limits::{self, StdCounts, Tuned, Windowed};
use crate::meter::Preparation;
use crate::task::{Limit, Part, ProcessResult, TASK_ARGUMENT, Task};
use crate::{Case, Input, Workload, data, formats, kafka, nexmark, patterns, pipelines};
use highwater_builtin::blackhole::Blackhole;
use highwater_connector::Sink;
use highwater_connector::memory::MemorySink;
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Plan;
use highwater_runtime::mesh::{self, Deadlines, Identity, Membership, Rendezvous, Secret};
use highwater_runtime::process::spawn::{Assignment, Children, spawn_local};
use highwater_runtime::{self as runtime, Workers};
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// Timeout for the other processes of a run to end after the first.
const PROCESS_EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the task that `text` describes in this process, and prints its result on standard output. A [`Suite`](crate::Suite) starts child
/// processes for this.
///
/// # Errors
/// If the run fails.
pub fn perform(text: &str) -> Result<()> {
    let task: Task = serde_json::from_str(text).map_err(|error| Error::invalid(format!("{TASK_ARGUMENT}: {error}")))?;
    let result = match task.part {
        Part::Pipeline { keep } => run_pipeline(&task.case, keep, true)?,
        Part::Limit(Limit::NoCheckpoints | Limit::AtLeastOnce) => run_pipeline(&task.case, false, false)?,
        Part::Limit(limit) => run_limit(&task.case, limit)?,
    };
    let line = serde_json::to_string(&result).map_err(|error| Error::internal(error.to_string()))? + "\n";
    // All processes of a run share stdout. `println!` writes a long line and its newline separately, so lines could interleave.
    let written = std::io::stdout().write_all(line.as_bytes());
    written.map_err(|error| Error::unavailable("the result cannot be written").caused_by(error))
}

/// Runs the pipeline of `case`. `keep` retains its output rows; `checkpoints` turns on checkpoints, if the workload measures them.
fn run_pipeline(case: &Case, keep: bool, checkpoints: bool) -> Result<ProcessResult> {
    let preparation = Preparation::begin();
    if let Some(pace) = kafka::Pace::of(case) {
        let store = pipelines::store(case)?;
        let plan = pipelines::plan(case, Arc::new(Blackhole::default()), store.as_ref().map(TempDir::path))?;
        return kafka::paced::run(case, pace, plan, preparation);
    }
    if case.workload == Workload::Formats {
        let usage = formats::run(case, preparation)?;
        return Ok(ProcessResult::of(usage, None));
    }
    let kept = MemorySink::new();
    let sink: Arc<dyn Sink> = if keep { Arc::new(kept.clone()) } else { Arc::new(Blackhole::default()) };
    let store = checkpoints.then(|| pipelines::store(case)).transpose()?.flatten();
    let plan = pipelines::plan(case, sink, store.as_ref().map(TempDir::path))?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let (workers, children) = connect(case, &plan, &clock)?;
    let peers = if let Workers::Mesh(mesh) = &workers { Some(mesh.peers()) } else { None };
    let meter = preparation.done()?;
    let running = runtime::start(plan, workers, None, clock)?;
    let metrics = running.metrics();
    let (counted, result) = running.wait();
    result?;
    let usage = meter.stop()?;
    if let Some(children) = children {
        children.wait(PROCESS_EXIT_TIMEOUT)?;
    }
    let answer = if keep { Some(Answer::of(&kept.batches())?) } else { None };
    Ok(ProcessResult {
        usage,
        answer,
        epochs: counted.epochs,
        epoch_micros: counted.epoch_micros,
        messages: peers.map_or(0, |peers| peers.messages_received()),
        steps: metrics.costs(),
    })
}

/// The workers of a case: threads, or processes that connect to each other. The first process starts the others.
fn connect(case: &Case, plan: &Plan, clock: &Arc<dyn Clock>) -> Result<(Workers, Option<Children>)> {
    if case.processes == 1 {
        return Ok((Workers::Threads(case.workers), None));
    }
    let join = |secret, process, rendezvous| {
        let identity =
            Identity { pipeline: plan.settings.name.clone(), generation: 1, fingerprint: plan.fingerprint(), secret };
        let membership = Membership { process, processes: case.processes, threads: case.workers, rendezvous };
        mesh::join(&identity, membership, Deadlines::default(), Arc::clone(clock)).map(Workers::Mesh)
    };
    if let Some(child) = Assignment::from_env()? {
        child.end_with_parent()?;
        let secret = Secret::load(None)?.ok_or_else(|| Error::invalid("the processes share no secret"))?;
        return Ok((join(secret, child.process, Rendezvous::Dial(child.coordinator))?, None));
    }
    let secret = Secret::generate()?;
    let (rendezvous, coordinator) = Rendezvous::coordinate()?;
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let children = spawn_local(case.processes, coordinator, &secret, &arguments, &[])?;
    Ok((join(secret, 0, rendezvous)?, Some(children)))
}

fn run_limit(case: &Case, limit: Limit) -> Result<ProcessResult> {
    let preparation = Preparation::begin();
    let result = |usage, answer| Ok(ProcessResult::of(usage, Some(answer)));
    match (limit, &case.input) {
        (Limit::Librdkafka, Input::Topic { bootstrap, topic, .. }) => {
            let usage = kafka::consume(bootstrap, topic, preparation)?;
            Ok(ProcessResult::of(usage, None))
        }
        (Limit::ByHand, _) if case.workload == Workload::MatchRecognize => {
            let rows = patterns::rows(case);
            let meter = preparation.done()?;
            let matches = patterns::by_hand(&rows);
            result(meter.stop()?, Answer::of([&matches])?)
        }
        (Limit::ByHand, _) => {
            let (usage, answer) = nexmark::by_hand(case, preparation)?;
            result(usage, answer)
        }
        (Limit::Tuned, Input::File(file)) => {
            let meter = preparation.done()?;
            let text = read(file)?;
            let counts = Tuned::of_text(text.as_bytes());
            result(meter.stop()?, counts.answer()?)
        }
        (_, Input::File(file)) => {
            let meter = preparation.done()?;
            let text = read(file)?;
            let counts = StdCounts::of_text(&text);
            result(meter.stop()?, counts.answer()?)
        }
        (Limit::Tuned, _) if matches!(case.workload, Workload::Windowed | Workload::Checkpoints) => {
            let lines = pipelines::timed_lines(case);
            let meter = preparation.done()?;
            let counts = Windowed::of_lines(&lines, i64::from(pipelines::window_seconds(case)) * 1_000_000)?;
            result(meter.stop()?, counts.answer()?)
        }
        (Limit::Tuned, _) => {
            let lines = pipelines::lines(case);
            let meter = preparation.done()?;
            let counts = Tuned::of_lines(&lines);
            result(meter.stop()?, counts.answer()?)
        }
        (Limit::ArrowJson, _) => {
            let records = pipelines::json_records(case);
            let meter = preparation.done()?;
            let batches = limits::json(&records)?;
            let usage = meter.stop()?;
            if case.workload == Workload::JsonPaths {
                let users = batches.iter().map(|batch| batch.project(&[data::JSON_PATH_COLUMN]).map_err(from_arrow));
                return result(usage, Answer::of(&users.collect::<Result<Vec<_>>>()?)?);
            }
            result(usage, Answer::of(&batches)?)
        }
        (Limit::Split, _) => {
            let rows = pipelines::keyed_rows(case);
            let meter = preparation.done()?;
            let seen = limits::exchange(&rows, case.parallelism(), case.processes)?;
            let usage = meter.stop()?;
            match seen == rows.iter().map(|batch| batch.num_rows() as u64).sum::<u64>() {
                true => result(usage, Answer::of(&rows)?),
                false => Err(Error::internal("the hand-written exchange lost rows")),
            }
        }
        (Limit::Std | Limit::Librdkafka | Limit::NoCheckpoints | Limit::AtLeastOnce, _) => {
            let lines = pipelines::lines(case);
            let meter = preparation.done()?;
            let counts = StdCounts::of_lines(&lines);
            result(meter.stop()?, counts.answer()?)
        }
    }
}

fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).map_err(|error| Error::unavailable(format!("file \"{}\": {error}", file.display())))
}
