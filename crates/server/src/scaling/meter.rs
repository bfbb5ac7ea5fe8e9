//! Measures the load of an attempt in periods, from the counters of its workers and from the diagnosis of `why`.

use super::spread::{SplitWork, Spread};
use crate::diagnosis::splits::{lasting_splits, source_beside};
use crate::model::cause::{Cause, Reason};
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::Facts;
use std::collections::BTreeMap;
use std::time::Duration;

/// Periods within which a pipeline should clear its lag.
const PERIODS_TO_CATCH_UP: f64 = 10.0;

/// A period may end this much too early, so that it does not miss its last sample by a moment.
const JITTER: Duration = Duration::from_secs(1);

/// The share of time by which the busiest worker has to exceed the mean to be mentioned.
const NOTABLE_SKEW: f64 = 0.1;

/// The load during one period.
#[derive(Debug)]
pub(super) struct Period {
    /// Rows a second that were read.
    pub read_rate: f64,
    /// Rows a second that have arrived. It equals the rate of reading where sources do not know their lag.
    input_rate: f64,
    lag: u64,
    /// Mean share of the workers' time that was busy.
    pub busy: f64,
    /// The same of the busiest worker.
    pub busiest: f64,
    spread: Spread,
    /// The number of fully busy workers that would keep up and clear the lag.
    demand: f64,
    /// A cause that workers cannot remove, if there was one for at least half of the time.
    pub limit: Option<String>,
}

impl Period {
    /// The share of its time that the busiest of so many `workers` would need to keep up and clear the lag.
    pub fn busiest_of(&self, workers: usize) -> f64 {
        self.demand * self.spread.largest_share(workers)
    }

    /// The number of splits that divide most of the work, if there are such.
    pub fn splits(&self) -> Option<usize> {
        self.spread.splits()
    }

    pub fn describe(&self) -> String {
        let mut text = format!("workers were {:.0} % busy", self.busy * 100.0);
        if self.busiest > self.busy + NOTABLE_SKEW {
            text += &format!(", the busiest {:.0} %,", self.busiest * 100.0);
        }
        text += &format!(" at {:.0} rows/s", self.read_rate);
        match self.lag {
            0 => text,
            lag => format!("{text}, with an input of {:.0} rows/s and a lag of {lag} rows", self.input_rate),
        }
    }
}

/// The period that is being measured.
#[derive(Debug, Default)]
pub(super) struct Meter {
    start: Option<Counters>,
    samples: usize,
    limits: Vec<String>,
}

#[derive(Debug)]
struct Counters {
    at: Duration,
    read: u64,
    lag: u64,
    /// Seconds that each worker has spent in steps.
    busy: Vec<f64>,
    /// For each source, the seconds of all workers in the steps that are divided by its splits.
    beside_sources: BTreeMap<usize, f64>,
    cpu_seconds: Option<f64>,
}

impl Counters {
    fn of(facts: &Facts, at: Duration) -> Counters {
        let sources = || facts.steps.iter().filter(|step| step.role == Role::Source).flat_map(|step| &step.workers);
        let workers = facts.steps.iter().map(|step| step.workers.len()).max().unwrap_or_default();
        let busy = |worker: usize| facts.steps.iter().filter_map(|step| Some(step.workers.get(worker)?.busy)).sum();
        let mut beside_sources = BTreeMap::new();
        for (id, step) in facts.steps.iter().enumerate() {
            if let Some(source) = source_beside(facts, id) {
                *beside_sources.entry(source).or_default() +=
                    step.workers.iter().map(|worker| worker.busy).sum::<f64>();
            }
        }
        Counters {
            at,
            beside_sources,
            read: sources().map(|worker| worker.rows_out).sum(),
            lag: sources().filter_map(|worker| worker.lag).sum(),
            busy: (0..workers).map(busy).collect(),
            cpu_seconds: facts.cpu_seconds,
        }
    }
}

impl Meter {
    /// Adds a sample, and returns the period if it has reached its `length`.
    pub fn add(&mut self, facts: &Facts, causes: &[Cause], length: Duration, now: Duration) -> Option<Period> {
        let end = Counters::of(facts, now);
        let Some(start) = self.start.as_ref().filter(|start| start.at < now && start.busy.len() == end.busy.len())
        else {
            *self = Meter { start: Some(end), ..Meter::default() };
            return None;
        };
        let seconds = (now - start.at).as_secs_f64();
        let shares: Vec<f64> = end.busy.iter().zip(&start.busy).map(|(end, start)| (end - start) / seconds).collect();
        let in_steps: f64 = shares.iter().sum();
        let cores = end.cpu_seconds.zip(start.cpu_seconds).map(|(end, start)| (end - start) / seconds);
        let is_blocked = cores.is_none_or(|cores| cores < in_steps / 2.0);
        let limit = causes.iter().find(|cause| is_limit(cause, facts, is_blocked));
        self.limits.extend(limit.map(|cause| cause.text.clone()));
        self.samples += 1;
        if now + JITTER < start.at + length {
            return None;
        }

        let workers = shares.len().max(1) as f64;
        // The time of steps lacks exchanges and differential's own operators. The processor time has them.
        let work = in_steps.max(cores.unwrap_or_default()).min(workers);
        let busiest = (shares.iter().copied().fold(0.0, f64::max) + (work - in_steps).max(0.0) / workers).min(1.0);
        let by_splits = end.beside_sources.iter().map(|(source, busy)| SplitWork {
            work: (busy - start.beside_sources.get(source).unwrap_or(busy)) / seconds,
            splits: lasting_splits(facts, *source).len(),
        });
        let spread = Spread::new(work, by_splits, busiest, shares.len());

        let read_rate = end.read.saturating_sub(start.read) as f64 / seconds;
        let input_rate = (read_rate + (end.lag as f64 - start.lag as f64) / seconds).max(0.0);
        let needed_rate = input_rate + end.lag as f64 / (PERIODS_TO_CATCH_UP * length.as_secs_f64());
        let period = Period {
            read_rate,
            input_rate,
            lag: end.lag,
            busy: work / workers,
            busiest,
            spread,
            demand: if read_rate > 0.0 { work * needed_rate / read_rate } else { work },
            limit: self.limits.last().filter(|_| self.limits.len() * 2 >= self.samples).cloned(),
        };
        *self = Meter { start: Some(end), ..Meter::default() };
        Some(period)
    }
}

/// True if the number of workers has no effect on `cause`. `is_blocked` tells that their busy time is mostly spent waiting.
fn is_limit(cause: &Cause, facts: &Facts, is_blocked: bool) -> bool {
    match cause.cause {
        Reason::SlowSink | Reason::CannotWrite | Reason::CannotPublish => true,
        Reason::SlowLookup | Reason::SlowWorker | Reason::UnreadableSplit | Reason::CheckpointOverdue => true,
        // A sink that is busy encoding rows does gain from more workers.
        Reason::SlowStep => {
            let step = cause.step.and_then(|id| facts.steps.get(id));
            is_blocked && step.is_some_and(|step| matches!(step.role, Role::Sink | Role::Lookup))
        }
        _ => false,
    }
}
