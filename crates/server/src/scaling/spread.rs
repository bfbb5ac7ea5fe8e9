//! Predicts how the work of a pipeline divides among another number of workers.
//!
//! The work beside a source divides by its splits, and the rest evenly. Whatever the busiest worker does beyond that is taken for a hot key,
//! which stays on one worker.

/// The work that is divided by the splits of one source.
#[derive(Debug)]
pub(super) struct SplitWork {
    pub work: f64,
    pub splits: usize,
}

/// The parts of a pipeline's work, which is 1 in all.
#[derive(Debug)]
pub(super) struct Spread {
    by_splits: Vec<SplitWork>,
    on_one_worker: f64,
}

impl Spread {
    /// For `workers` that have done `work`, of which `by_splits` is a part, and of which one has done `busiest`.
    pub fn new(work: f64, by_splits: impl Iterator<Item = SplitWork>, busiest: f64, workers: usize) -> Self {
        let by_splits = by_splits.filter(|source| source.splits > 0 && source.work > 0.0 && work > 0.0);
        let by_splits = by_splits.map(|source| SplitWork { work: source.work / work, ..source }).collect();
        let mut spread = Spread { by_splits, on_one_worker: 0.0 };
        let explained = spread.largest_share(workers.max(1));
        if work > 0.0 && workers > 1 && explained < 1.0 {
            spread.on_one_worker = ((busiest / work - explained) / (1.0 - explained)).clamp(0.0, 1.0);
        }
        spread
    }

    /// The share of the busiest among so many `workers`. Splits are dealt to them in turn.
    pub fn largest_share(&self, workers: usize) -> f64 {
        let mut shares = vec![0.0; workers];
        let splits = self.by_splits.iter().flat_map(|of| std::iter::repeat_n(of.work / of.splits as f64, of.splits));
        for (number, work) in splits.enumerate() {
            shares[number % workers] += work;
        }
        let rest = (1.0 - shares.iter().sum::<f64>()).max(0.0) / workers as f64;
        let divided = shares.into_iter().fold(0.0, f64::max) + rest;
        self.on_one_worker + (1.0 - self.on_one_worker) * divided
    }

    /// The number of splits of the source with the most work, unless a hot key has more than one of them.
    pub fn splits(&self) -> Option<usize> {
        let largest = self.by_splits.iter().max_by(|a, b| a.work.total_cmp(&b.work))?;
        (largest.work / largest.splits as f64 > self.on_one_worker).then_some(largest.splits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn percents(spread: &Spread, workers: [usize; 4]) -> [f64; 4] {
        workers.map(|workers| (spread.largest_share(workers) * 100.0).round())
    }

    #[test]
    fn work_beside_a_source_divides_by_its_splits_and_the_rest_evenly() {
        let spread = |work| Spread::new(2.0, [SplitWork { work, splits: 4 }].into_iter(), 1.0, 2);
        assert_eq!(percents(&spread(2.0), [2, 3, 4, 10]), [50.0, 50.0, 25.0, 25.0]);
        assert_eq!(percents(&spread(1.0), [2, 3, 4, 20]), [50.0, 42.0, 25.0, 15.0]);
    }

    #[test]
    fn only_skew_that_the_splits_do_not_explain_stays_on_one_worker() {
        let uneven = Spread::new(2.0, [SplitWork { work: 2.0, splits: 4 }].into_iter(), 1.0, 3);
        assert_eq!(percents(&uneven, [1, 2, 3, 4]), [100.0, 50.0, 50.0, 25.0]);
        let hot_key = Spread::new(1.25, std::iter::empty(), 1.0, 2);
        assert_eq!(percents(&hot_key, [1, 2, 4, 8]), [100.0, 80.0, 70.0, 65.0]);
    }
}
