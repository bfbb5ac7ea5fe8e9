//! A queue of row numbers by event time. Rows come and leave in runs, and only a run that leaves in many parts has to be sorted.

use highwater_core::time::Micros;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Number of times that a run is scanned for due rows before it is sorted, which bounds the cost of a row.
const SCANS_MAX: u8 = 3;

/// Shorter runs are sorted at once.
const SCANNED_ROWS_MIN: usize = if cfg!(test) { 4 } else { 64 };

/// A priority queue of row numbers by event time.
#[derive(Default)]
pub struct Timeline {
    /// Each run is keyed by its earliest row.
    runs: BTreeMap<(Micros, u32), Run>,
    rows: usize,
}

struct Run {
    rows: Vec<(Micros, u32)>,
    /// Once this is 0, the rows are sorted by descending time.
    scans_left: u8,
}

impl Timeline {
    /// Adds rows, each with a number that is not in the queue.
    pub fn extend(&mut self, rows: Vec<(Micros, u32)>) {
        self.rows += rows.len();
        let scans_left = if rows.len() < SCANNED_ROWS_MIN { 0 } else { SCANS_MAX };
        self.put_unsorted(Run { rows, scans_left });
    }

    fn put_unsorted(&mut self, mut run: Run) {
        if run.scans_left == 0 {
            run.rows.sort_unstable_by_key(|row| Reverse(*row));
        }
        self.put(run);
    }

    fn put(&mut self, mut run: Run) {
        let earliest =
            if run.scans_left == 0 { run.rows.last() } else { run.rows.iter().min_by_key(|(time, _)| *time) };
        let Some(&earliest) = earliest else { return };
        if run.rows.len() < run.rows.capacity() / 4 {
            run.rows.shrink_to_fit();
        }
        self.runs.insert(earliest, run);
    }

    /// Takes the rows up to a time, in no particular order. `is_due` must hold for all earlier times, too.
    pub fn take_due(&mut self, is_due: impl Fn(Micros) -> bool) -> Vec<u32> {
        let mut due = Vec::new();
        while let Some(entry) = self.runs.first_entry().filter(|entry| is_due(entry.key().0)) {
            let mut run = entry.remove();
            if run.scans_left == 0 {
                let waiting = run.rows.partition_point(|(time, _)| !is_due(*time));
                due.extend(run.rows.drain(waiting..).rev().map(|(_, row)| row));
                self.put(run);
            } else {
                due.reserve(run.rows.len());
                due.extend(run.rows.extract_if(.., |(time, _)| is_due(*time)).map(|(_, row)| row));
                run.scans_left -= 1;
                self.put_unsorted(run);
            }
        }
        self.rows -= due.len();
        due
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.rows * size_of::<(Micros, u32)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::prelude::*;

    #[test]
    fn each_row_is_taken_when_its_time_has_passed() {
        let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
        let mut timeline = Timeline::default();
        let mut model = Vec::new();
        let mut numbers = 0..;
        for now in 0..200 {
            let rows = numbers.by_ref().take(random.random_range(0..20));
            let rows: Vec<_> = rows.map(|row| (now + random.random_range(-2..12), row)).collect();
            model.extend_from_slice(&rows);
            timeline.extend(rows);
            let mut due = timeline.take_due(|time| time < now);
            due.sort_unstable();
            assert_eq!(due, Vec::from_iter(model.extract_if(.., |(time, _)| *time < now).map(|(_, row)| row)));
        }
    }
}
