//! Backpressure from the targets of exactly-once sinks (ADR 74).
//!
//! Their rows wait in checkpoints, so a slow target holds no epoch back. Instead a source pauses while a target would need longer than the
//! setting `sink_backlog` for the rows that wait, or has taken nothing for that long. The lag then grows in the source's system. The rows
//! are counted as they are read, which holds whatever filters, aggregates and exchanges lie between.

use crate::context::deliveries::DeliveryQueue;
use crate::context::local::Local;
use highwater_core::time::Epoch;
use highwater_plan::StepId;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The share of the limit for which a target has to be at work without a break before its throughput is known. Before that, the time
/// that it takes says more about its latency.
const MEASURED_SHARE: f64 = 1.0 / 30.0;

/// The share of the limit after which older measurements lose half of their weight.
const HALF_LIFE_SHARE: f64 = 1.0 / 5.0;

/// The share of the limit that has to be free before a source resumes. A target whose cost is by checkpoint could never catch up with
/// a trickle of small ones.
const RESUME_SHARE: f64 = 1.0 / 16.0;

/// The backlogs of the publishers behind one source, in the rows that it has read on one worker.
pub(super) struct SinkBacklogs(Vec<Backlog>);

impl SinkBacklogs {
    /// The publishers must have been built.
    pub fn new(source: StepId, local: &Local) -> Self {
        let Some(limit) = local.plan.settings.sink_backlog else { return SinkBacklogs(Vec::new()) };
        let reads_source = |sink: &StepId| local.plan.steps.properties(*sink).sources.all.contains(&source);
        let queues = local.deliveries.queues().into_iter().filter(|queue| queue.sinks.iter().any(reads_source));
        SinkBacklogs(queues.map(|queue| Backlog::new(queue, limit)).collect())
    }

    pub fn record(&mut self, epoch: Epoch, rows: usize) {
        self.0.iter_mut().for_each(|backlog| backlog.record(epoch, rows));
    }

    /// The number of rows that the source may read at the time `now`, and the sink that allows no more.
    pub fn room(&mut self, now: Duration) -> Option<(usize, StepId)> {
        self.0.iter_mut().map(|backlog| (backlog.room(now), backlog.queue.sinks[0])).min()
    }
}

struct Backlog {
    queue: Rc<DeliveryQueue>,
    limit: Duration,
    /// The rows of each epoch that the target has not taken, and their sum.
    epochs: VecDeque<(Epoch, usize)>,
    rows: usize,
    frontier: Epoch,
    /// `None` while the target has nothing to do.
    work: Option<Work>,
}

/// The target's throughput during one busy period.
struct Work {
    since: Duration,
    /// When the target last took a checkpoint.
    advanced_at: Duration,
    /// The rows that it has taken, and the time that these took. Both decay.
    rows: f64,
    seconds: f64,
    is_paused: bool,
}

impl Backlog {
    fn new(queue: Rc<DeliveryQueue>, limit: Duration) -> Self {
        Backlog { queue, limit, epochs: VecDeque::new(), rows: 0, frontier: 0, work: None }
    }

    fn record(&mut self, epoch: Epoch, rows: usize) {
        self.rows += rows;
        match self.epochs.back_mut() {
            Some((last, sum)) if *last == epoch => *sum += rows,
            _ => self.epochs.push_back((epoch, rows)),
        }
    }

    fn room(&mut self, now: Duration) -> usize {
        self.measure(now);
        let Some(work) = &mut self.work else { return usize::MAX };
        if now >= work.advanced_at + self.limit {
            return 0;
        }
        let limit = self.limit.as_secs_f64();
        if work.rows == 0.0 || work.seconds < limit * MEASURED_SHARE {
            return usize::MAX;
        }

        let allowed = work.rows / work.seconds * limit;
        let room = allowed - self.rows as f64;
        work.is_paused = room < if work.is_paused { allowed * RESUME_SHARE } else { 1.0 };
        if work.is_paused { 0 } else { room as usize }
    }

    fn measure(&mut self, now: Duration) {
        let frontier = self.queue.frontier();
        let has_advanced = std::mem::replace(&mut self.frontier, frontier) < frontier;
        let taken = std::iter::from_fn(|| self.epochs.pop_front_if(|(epoch, _)| *epoch < frontier));
        let taken: usize = taken.map(|(_, rows)| rows).sum();
        self.rows -= taken;

        let busy_since = self.queue.busy_since();
        let Some(work) = self.work.as_mut().filter(|work| Some(work.since) == busy_since) else {
            let begin = |since| Work { since, advanced_at: since, rows: 0.0, seconds: 0.0, is_paused: false };
            self.work = busy_since.map(begin);
            return;
        };
        if !has_advanced {
            return;
        }
        let seconds = now.saturating_sub(std::mem::replace(&mut work.advanced_at, now)).as_secs_f64();
        // The time for inherited checkpoints says nothing about the rows of this run.
        if taken > 0 || work.rows > 0.0 {
            let weight = 0.5_f64.powf(seconds / (self.limit.as_secs_f64() * HALF_LIFE_SHARE));
            work.rows = work.rows * weight + taken as f64;
            work.seconds = work.seconds * weight + seconds;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(300);

    /// Runs a source with `input` rows a second for an hour, with a checkpoint every second. The target needs the `cost` in seconds for a
    /// checkpoint with so many rows. Returns the rows that were read, and the most that have waited.
    fn simulate(input: usize, cost: impl Fn(usize) -> f64) -> (usize, usize) {
        let queue = Rc::new(DeliveryQueue::default());
        let mut backlog = Backlog::new(Rc::clone(&queue), LIMIT);
        let mut checkpoints = VecDeque::new();
        let mut free_at = 0.0;
        let (mut read, mut most) = (0, 0);
        for second in 0..3600 {
            let now = Duration::from_secs(second);
            while checkpoints.pop_front_if(|(_, done_at)| *done_at <= second as f64).is_some() {}
            queue.on_frontier(checkpoints.front().map_or(second, |(epoch, _)| *epoch));

            let rows = backlog.room(now).min((second as usize + 1) * input - read);
            if rows > 0 {
                backlog.record(second, rows);
                free_at = f64::max(free_at, second as f64) + cost(rows);
                checkpoints.push_back((second, free_at));
                queue.on_commit(second, now);
            }
            read += rows;
            most = most.max(backlog.rows);
        }
        (read, most)
    }

    #[test]
    fn a_target_that_keeps_up_never_slows_its_source() {
        assert_eq!(simulate(1000, |rows| rows as f64 / 1100.0).0, 3_600_000);
    }

    #[test]
    fn a_slow_target_stays_busy_with_a_backlog_of_about_the_limit() {
        let (read, most) = simulate(100, |rows| rows as f64 / 10.0);
        assert!(read >= 36_000 && (2700..3300).contains(&most), "{read} rows were read, and {most} have waited");
    }

    #[test]
    fn a_target_that_takes_nothing_pauses_its_source_after_the_limit() {
        assert_eq!(simulate(100, |_| f64::INFINITY), (30_000, 30_000));
    }

    #[test]
    fn a_target_that_is_slow_for_each_checkpoint_catches_up_with_larger_ones() {
        let (read, _) = simulate(100, |_| 1.5);
        assert!(read > 350_000, "{read} rows were read");
    }
}
