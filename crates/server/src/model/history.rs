//! The last hour of each pipeline: rates, lag, state, checkpoints, memory and CPU. The server that leads keeps it in memory.

use super::accounts::Delivery;
use super::{time, watermark};
use crate::cluster::record::Name;
use highwater_core::time::Micros;
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{Facts, WorkerFacts};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use utoipa::ToSchema;

/// Time between two points.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// Age at which a point is dropped.
const RETENTION: Duration = Duration::from_secs(3600);

/// Age of an attempt up to which its first point has rates. A server that has begun to lead knows no more than the sum of an older one.
const FIRST_POINT_AGE_MAX: Micros = 60_000_000;

/// The last hour of a pipeline
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// Seconds between two points
    pub interval: u64,
    /// The oldest first. There are none for a time in which the pipeline did not run or did not answer
    pub points: Vec<Point>,
    /// The reason why a pipeline that scales by load gets no more workers, although it is overloaded
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling_held: Option<String>,
}

/// A pipeline at one time. Rates are rows a second since the point before, or since the start of the attempt; null if that is long ago
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Point {
    /// Time of the point, in RFC 3339
    pub at: String,
    /// Number of the attempt that ran
    pub attempt: u64,
    /// Rate of the rows that sources have read
    pub read: Option<f64>,
    /// Rate of the rows that sinks and materialized views were given
    pub written: Option<f64>,
    /// Rate of the rows that have become visible in targets and materialized views
    pub delivered: Option<f64>,
    /// Rate of the rows that targets have rejected and --skip-refused has dropped
    pub skipped: Option<f64>,
    /// Rate of late rows
    pub late: Option<f64>,
    /// Rate of bad records
    pub refused: Option<f64>,
    /// Rows that wait to be read, if a source knows it
    pub lag: Option<u64>,
    /// Rows that have reached a sink, and are not visible in its target yet
    pub waiting_rows: Option<u64>,
    /// Seconds since the oldest of them reached its sink
    pub waiting_seconds: Option<f64>,
    /// Seconds by which the watermark is behind the wall clock
    pub watermark_delay: Option<f64>,
    /// Size of all state, in memory and on local disks
    pub state_bytes: u64,
    /// Seconds that the slowest checkpoint since the point before has taken
    pub checkpoint_duration: Option<f64>,
    /// Bytes that were written for the largest one
    pub checkpoint_bytes: Option<u64>,
    /// Memory of all its processes, those of Python included
    pub memory_bytes: Option<u64>,
    /// Mean number of cores that they have used since the point before
    pub cpu_cores: Option<f64>,
}

/// The counters of an attempt at one time.
#[derive(Clone, Copy, Default)]
struct Counts {
    at: Micros,
    attempt: u64,
    read: u64,
    written: u64,
    delivered: u64,
    skipped: u64,
    late: u64,
    refused: u64,
    cpu_micros: u64,
}

impl Counts {
    fn of(attempt: u64, facts: &Facts) -> Counts {
        let sum = |has_role: fn(Role) -> bool, count: fn(&WorkerFacts) -> u64| {
            facts.steps.iter().filter(|step| has_role(step.role)).flat_map(|step| &step.workers).map(count).sum()
        };
        let delivery = Delivery::of_run(facts);
        Counts {
            at: facts.at,
            attempt,
            read: sum(|role| role == Role::Source, |worker| worker.rows_out),
            written: sum(|role| matches!(role, Role::Sink | Role::View), |worker| worker.rows_in),
            delivered: delivery.delivered_rows,
            skipped: delivery.skipped_rows,
            late: sum(|_| true, |worker| worker.late_rows),
            refused: sum(|_| true, |worker| worker.refused_rows),
            cpu_micros: (facts.cpu_seconds.unwrap_or_default() * 1e6) as u64,
        }
    }
}

/// The points of each pipeline, with the counters that they were made of.
#[derive(Default)]
pub(crate) struct Histories(BTreeMap<Name, VecDeque<(Counts, Point)>>);

impl Histories {
    /// Adds a point of `attempt`, which has `started` at that time.
    pub(crate) fn add(&mut self, name: &Name, attempt: u64, started: Micros, facts: &Facts) {
        let points = self.0.entry(name.clone()).or_default();
        let counts = Counts::of(attempt, facts);
        let before = points.back().map(|(before, _)| *before).filter(|before| before.attempt == attempt);
        let start = Counts { at: started, attempt, ..Counts::default() };
        let before = before.or((facts.at - started <= FIRST_POINT_AGE_MAX).then_some(start));
        let rate = |count: fn(&Counts) -> u64| {
            let before = before.filter(|before| before.at < counts.at)?;
            Some(count(&counts).checked_sub(count(&before))? as f64 / seconds(counts.at - before.at))
        };
        let workers = || facts.steps.iter().flat_map(|step| &step.workers);
        let since = before.map_or(Micros::MIN, |before| before.at);
        let checkpoints = || facts.checkpoints.iter().filter(|checkpoint| checkpoint.at > since);
        let delivery = Delivery::of_run(facts);
        let point = Point {
            at: time(facts.at),
            attempt,
            read: rate(|counts| counts.read),
            written: rate(|counts| counts.written),
            delivered: rate(|counts| counts.delivered),
            skipped: rate(|counts| counts.skipped),
            late: rate(|counts| counts.late),
            refused: rate(|counts| counts.refused),
            lag: workers().filter_map(|worker| worker.lag).reduce(|sum, lag| sum + lag),
            waiting_rows: Some(delivery.waiting_rows),
            waiting_seconds: Some(delivery.waiting_seconds),
            watermark_delay: watermark(facts).map(|mark| seconds(facts.at.saturating_sub(mark))),
            state_bytes: workers().map(|worker| worker.state_bytes).sum(),
            checkpoint_duration: checkpoints().map(|checkpoint| checkpoint.duration).reduce(f64::max),
            checkpoint_bytes: checkpoints().map(|checkpoint| checkpoint.bytes).max(),
            memory_bytes: facts.memory_bytes,
            cpu_cores: facts.cpu_seconds.and(rate(|counts| counts.cpu_micros)).map(|micros| micros / 1e6),
        };
        points.push_back((counts, point));
    }

    /// Drops the points that are too old at `now`, and those of removed pipelines. `created` tells since when a name is in use.
    pub(crate) fn expire(&mut self, now: Micros, created: impl Fn(&Name) -> Option<Micros>) {
        let oldest = now.saturating_sub(RETENTION.as_micros() as Micros);
        self.0.retain(|name, points| {
            let oldest = created(name).map_or(Micros::MAX, |created| created.max(oldest));
            points.retain(|(counts, _)| counts.at >= oldest);
            !points.is_empty()
        });
    }

    pub(crate) fn of(&self, name: &Name) -> History {
        let points = self.0.get(name).into_iter().flatten().map(|(_, point)| point.clone()).collect();
        History { interval: INTERVAL.as_secs(), points, scaling_held: None }
    }
}

fn seconds(micros: Micros) -> f64 {
    micros as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_runtime::metrics::facts::{CheckpointFacts, Release, StepFacts};

    fn facts(second: i64, read: u64) -> Facts {
        let source = StepFacts {
            name: "source".into(),
            clause: String::new(),
            relations: Vec::new(),
            role: Role::Source,
            inputs: Vec::new(),
            release: Release::AtOnce,
            waits_for_watermark: false,
            functions: Vec::new(),
            workers: vec![WorkerFacts { rows_out: read, ..WorkerFacts::default() }; 2],
        };
        let checkpoint = CheckpointFacts { epoch: 1, at: 7_000_000, duration: 0.5, bytes: 9, confirmed: 0 };
        let checkpoints = (second >= 7).then_some(checkpoint).into_iter().collect();
        Facts {
            at: second * 1_000_000,
            steps: vec![source],
            checkpoints,
            cpu_seconds: Some(read as f64 / 10.0),
            ..Facts::default()
        }
    }

    #[test]
    fn rates_are_of_one_attempt_and_a_checkpoint_counts_once() {
        let (mut histories, name) = (Histories::default(), Name::new("shop").unwrap());
        for (attempt, second, read) in [(1, 5, 100), (1, 10, 150), (1, 20, 150), (2, 25, 400), (3, 200, 9)] {
            histories.add(&name, attempt, if attempt == 1 { 0 } else { 21_000_000 }, &facts(second, read));
        }
        let points = histories.of(&name).points;
        assert_eq!(
            points.iter().map(|point| point.read).collect::<Vec<_>>(),
            [Some(40.0), Some(20.0), Some(0.0), Some(200.0), None]
        );
        assert_eq!([points[0].cpu_cores, points[1].cpu_cores, points[4].cpu_cores], [Some(2.0), Some(1.0), None]);
        let bytes: Vec<_> = points[..3].iter().map(|point| point.checkpoint_bytes).collect();
        assert_eq!(bytes, [None, Some(9), None]);
    }

    #[test]
    fn an_hour_is_kept_of_pipelines_that_are_listed() {
        let (mut histories, name) = (Histories::default(), Name::new("shop").unwrap());
        for second in (0..=7200).step_by(60) {
            histories.add(&name, 1, 0, &facts(second, 0));
            histories.expire(second * 1_000_000, |_| Some(0));
        }
        assert_eq!(histories.of(&name).points.len(), 61);
        histories.expire(7_200_000_000, |_| Some(7_100_000_000));
        assert_eq!(histories.of(&name).points.len(), 2);
        histories.expire(7_200_000_000, |_| None);
        assert!(histories.0.is_empty());
    }
}
