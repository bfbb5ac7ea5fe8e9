//! Runs the cases of a workload and their limits in turns, and takes ratios between the runs of each round.

use crate::answer::Answer;
use crate::task::{Limit, Part, Run, Task};
use crate::{Case, Input, ResourceUsage, Workload};
use highwater_core::error::{Error, Result};
use serde::Serialize;

/// Results of a case.
#[derive(Debug, Clone, Serialize)]
pub struct Measured {
    /// The case.
    pub case: Case,
    /// Unit in which its rows are counted.
    pub unit: &'static str,
    /// Number of output rows that were checked against the baseline's. None if the case has no baseline.
    pub verified_rows: Option<u64>,
    /// The pipeline's runs.
    pub pipeline: Vec<Run>,
    /// The runs of its limits, in turns with the pipeline's.
    pub limits: Vec<LimitRuns>,
    /// The runs on one worker, in the same rounds. Empty if this case has one, or none was measured.
    pub one_worker: Vec<Run>,
    /// Runs of as many separate pipelines as the case has workers. They exchange nothing, so they are the limit of its speedup.
    pub independent: Vec<Run>,
}

/// The runs of one limit: a baseline, such as a hand-written loop, that the pipeline is compared with.
#[derive(Debug, Clone, Serialize)]
pub struct LimitRuns {
    /// Name of the limit.
    pub name: &'static str,
    /// Runs of the limit, one for each run of the pipeline.
    pub runs: Vec<Run>,
}

impl Measured {
    pub(crate) fn new(case: &Case, verified_rows: Option<u64>) -> Self {
        let limits = case.limits().iter().map(|limit| LimitRuns { name: limit.name(), runs: Vec::new() });
        Measured {
            case: case.clone(),
            unit: case.workload.unit(),
            verified_rows,
            pipeline: Vec::new(),
            limits: limits.collect(),
            one_worker: Vec::new(),
            independent: Vec::new(),
        }
    }

    /// Rows per second of wall-clock time, for `runs` of the pipeline or a limit.
    pub fn rows_per_second(&self, runs: &[Run]) -> Spread {
        Spread::of(runs.iter().map(|run| self.case.rows as f64 / run.usage.wall_seconds.max(1e-9)))
    }

    /// Rows per second of processor time, for `runs` of the pipeline or a limit.
    pub fn rows_per_cpu_second(&self, runs: &[Run]) -> Spread {
        Spread::of(runs.iter().map(|run| self.case.rows as f64 / run.usage.cpu_seconds.max(1e-9)))
    }

    /// Throughput of the pipeline as a multiple of the limit's, in the same processor time.
    pub fn of_limit_by_cpu(&self, limit: &LimitRuns) -> Spread {
        paired_speedup(&self.pipeline, &limit.runs, |usage| usage.cpu_seconds)
    }

    /// Throughput of the pipeline on all its workers as a multiple of the limit's on its one thread, in the same wall-clock time.
    pub fn of_limit_by_clock(&self, limit: &LimitRuns) -> Spread {
        paired_speedup(&self.pipeline, &limit.runs, |usage| usage.wall_seconds)
    }

    /// Wall-clock speedup of `runs` over the one-worker runs, round by round. None if either is missing.
    pub fn speedup(&self, runs: &[Run]) -> Option<Spread> {
        let measured = !runs.is_empty() && !self.one_worker.is_empty();
        measured.then(|| paired_speedup(runs, &self.one_worker, |usage| usage.wall_seconds))
    }
}

/// Speedup of `runs` over the baseline `others`, paired by round.
fn paired_speedup(runs: &[Run], others: &[Run], seconds: fn(&ResourceUsage) -> f64) -> Spread {
    Spread::of(runs.iter().zip(others).map(|(run, other)| seconds(&other.usage) / seconds(&run.usage).max(1e-9)))
}

/// Minimum duration of a measured run whose row count is calibrated. Start-up and shutdown dominate a shorter one.
const SECONDS_MIN: f64 = 1.0;

/// Calibrates the row count of the one-worker `case`, so that a run lasts [`SECONDS_MIN`] on each `(processes, workers)` of `places`.
pub fn with_enough_rows(mut case: Case, places: &[(usize, usize)]) -> Result<Case> {
    if matches!(case.workload, Workload::Latency | Workload::Checkpoints) {
        return Ok(case);
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let most = places.iter().map(|(processes, workers)| processes * workers).max().unwrap_or(1).min(cores);
    let wanted = SECONDS_MIN * most as f64;
    loop {
        let usage = Task { case: case.clone(), part: Part::Pipeline { keep: false } }.spawn()?.usage;
        if usage.wall_seconds >= wanted {
            return Ok(case);
        }
        let times = (1.2 * wanted / usage.wall_seconds.max(1e-3)).min(100.0);
        case.rows = case.workload.whole((case.rows as f64 * times) as u64);
    }
}

/// Measures `cases`, which do the same work on different numbers of workers.
pub fn measure(cases: &[Case], runs: usize) -> Result<Vec<Measured>> {
    let answers = cases.iter().map(verify).collect::<Result<Vec<_>>>()?;
    let mut all: Vec<Measured> = cases
        .iter()
        .zip(&answers)
        .map(|(case, answer)| Measured::new(case, answer.map(|answer| answer.rows)))
        .collect();
    for round in 0..runs {
        for (n, case) in cases.iter().enumerate() {
            let (earlier, rest) = all.split_at_mut(n);
            let measured = &mut rest[0];
            measured.pipeline.push(run(case, case.rows, Part::Pipeline { keep: false })?);
            for (index, &limit) in case.limits().iter().enumerate() {
                let run = match earlier.first().filter(|_| !limit.depends_on_workers()) {
                    Some(first) => first.limits[index].runs[round].clone(),
                    None => run(case, case.rows, Part::Limit(limit))?,
                };
                if limit != Limit::NoCheckpoints && verified_rows(case) == case.rows {
                    compare(case, answers[n], limit, &run)?;
                }
                measured.limits[index].runs.push(run);
            }
            let on = |workers: usize| earlier.iter().find(|other| other.case.parallelism() == workers);
            let Some(alone) = on(1) else { continue };
            measured.one_worker.push(alone.pipeline[round].clone());
            measured.independent.extend(match on(case.parallelism()) {
                Some(other) => other.independent.get(round).cloned(),
                None => run_independently(case)?,
            });
        }
    }
    Ok(all)
}

fn run(case: &Case, rows: u64, part: Part) -> Result<Run> {
    Task { case: Case { rows, ..case.clone() }, part }.spawn()
}

/// Runs a pipeline for each worker of `case` side by side, each over its share of the rows. `None` if the input cannot be divided.
fn run_independently(case: &Case) -> Result<Option<Run>> {
    if matches!(case.input, Input::File(_)) || case.workload == Workload::Latency {
        return Ok(None);
    }
    let rows = case.workload.whole(case.rows / case.parallelism() as u64);
    let task =
        Task { case: Case { rows, processes: 1, workers: 1, ..case.clone() }, part: Part::Pipeline { keep: false } };
    task.spawn_copies(case.parallelism()).map(Some)
}

/// The number of input rows for which output is compared. Output that is as large as a long input would not fit into memory.
fn verified_rows(case: &Case) -> u64 {
    match case.workload {
        Workload::Exchange | Workload::Json | Workload::JsonPaths | Workload::Nexmark => {
            case.rows.min(case.workload.default_rows())
        }
        _ => case.rows,
    }
}

/// The pipeline's output, if it has limits. Compares it with those whose measured runs cannot be compared.
fn verify(case: &Case) -> Result<Option<Answer>> {
    if case.limits().is_empty() {
        return Ok(None);
    }
    let rows = verified_rows(case);
    let answer = run(case, rows, Part::Pipeline { keep: true })?.answer;
    for &limit in case.limits() {
        // the same pipeline without checkpoints is no oracle, so the hand-written loop takes its place
        let oracle = if limit == Limit::NoCheckpoints { Limit::Tuned } else { limit };
        if oracle != limit || rows != case.rows {
            compare(case, answer, oracle, &run(case, rows, Part::Limit(oracle))?)?;
        }
    }
    Ok(answer)
}

fn compare(case: &Case, answer: Option<Answer>, limit: Limit, run: &Run) -> Result<()> {
    if run.answer == answer {
        return Ok(());
    }
    let error = format!("the pipeline answers {answer:?}, '{}' answers {:?}", limit.name(), run.answer);
    Err(Error::internal(error).within(case.to_string()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Spread { min: 1.0, median: 2.0, max: 3.0 });
        assert_eq!(Spread::of([1.0, 2.0]).median, 1.5);
        assert_eq!(Spread::of([]).median, 0.0);
    }
}
