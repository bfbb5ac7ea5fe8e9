//! Estimates the part of a call's time that does not depend on its number of rows, such as a model's or a service's latency.

use std::time::Duration;

/// The ratio of two batch sizes from which their times tell the fixed part from the rest.
const DISTINCT_SIZES: f64 = 1.5;

/// The fixed part is only an estimate, so it makes batches grow by at most this factor at a time.
const GROWTH_MAX: f64 = 2.0;

/// The totals of some steps since the run began.
#[derive(Clone, Copy, Default)]
pub(super) struct Calls {
    pub batches: u64,
    pub rows: u64,
    pub time: Duration,
}

/// The mean call between two updates.
#[derive(Clone, Copy)]
struct Sample {
    rows: f64,
    seconds: f64,
}

/// Draws a line through the last two samples of distinct sizes.
#[derive(Default)]
pub(super) struct FixedCost {
    calls: Calls,
    reference: Option<Sample>,
    seconds: f64,
}

impl FixedCost {
    /// Takes the `calls` so far. Returns the factor by which the latest batches would have to change to spend as much time on their rows as
    /// on the fixed part. It is 0 if there is no such part.
    pub fn update(&mut self, calls: Calls) -> f64 {
        let before = std::mem::replace(&mut self.calls, calls);
        if calls.rows == before.rows {
            return 0.0;
        }
        let batches = (calls.batches - before.batches) as f64;
        let seconds = calls.time.saturating_sub(before.time).as_secs_f64() / batches;
        let latest = Sample { rows: (calls.rows - before.rows) as f64 / batches, seconds };

        let reference = *self.reference.get_or_insert(latest);
        if latest.rows.max(reference.rows) >= DISTINCT_SIZES * latest.rows.min(reference.rows) {
            let per_row = (latest.seconds - reference.seconds) / (latest.rows - reference.rows);
            self.seconds = (latest.seconds - per_row * latest.rows).clamp(0.0, reference.seconds);
            self.reference = Some(latest);
        }
        self.seconds = self.seconds.min(latest.seconds);
        if self.seconds == 0.0 { 0.0 } else { (self.seconds / (latest.seconds - self.seconds)).min(GROWTH_MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size at which batches settle if they begin with 1,024 rows, are to last half a second, and take the `seconds` of a round and size.
    fn settled_size(seconds: impl Fn(usize, f64) -> f64) -> u64 {
        let mut fixed_cost = FixedCost::default();
        let mut calls = Calls::default();
        let mut size = 1024;
        for round in 0..40 {
            let taken = seconds(round, size as f64);
            calls.batches += 1;
            calls.rows += size;
            calls.time += Duration::from_secs_f64(taken);
            size = ((size as f64 * fixed_cost.update(calls).max(0.5 / taken)).round() as u64).max(1);
        }
        size
    }

    #[test]
    fn batches_of_a_call_with_a_latency_grow_until_their_rows_take_as_long() {
        assert_eq!(settled_size(|_, rows| 0.8 + rows / 10_000.0), 8000);
    }

    #[test]
    fn batches_shrink_while_that_makes_calls_shorter() {
        assert_eq!(settled_size(|_, rows| rows / 100.0), 50);
        assert_eq!(settled_size(|_, rows| 0.1 + rows / 100.0), 40);
    }

    #[test]
    fn a_service_that_slows_down_is_not_taken_for_one_with_a_latency() {
        assert_eq!(settled_size(|round, rows| rows / 1000.0 * 2_f64.powi(round.min(2) as i32)), 125);
    }
}
