//! Sizes and divides batches whose IDs a target uses to recognize a repetition.
//!
//! A staged batch is always offered whole, whatever has been learned about the target, and a part only after the target has refused the part
//! that contains it. A run that repeats the batch therefore arrives at the same parts, as long as the target's limit is the same. The
//! learned limit applies only to batches that are staged later.

use crate::request_size::RequestSize;
use highwater_core::error::poison::lock;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Mutex;

/// Staged batches shrink by at most this factor. Their size is final, and a whole backlog may be staged after one stray timeout.
const SHRINKAGE_MAX: usize = 64;

/// The series of a batch, and its number in that.
pub type BatchId = (u64, u64);

/// The size of a sink's batches, and the progress of those that are written in parts. It belongs to the sink, so that it outlasts a connection.
pub struct Parts {
    size: RequestSize,
    rows_min: usize,
    divided: Mutex<HashMap<BatchId, Division>>,
}

#[derive(Default)]
struct Division {
    /// The rows of the parts that are not written yet. The next part is last.
    pending: Vec<Range<usize>>,
    /// The number of rows in the largest part that is written.
    largest: usize,
}

impl Parts {
    /// For a sink whose batches have at most `rows_max` rows.
    pub fn new(rows_max: usize) -> Self {
        Parts { size: RequestSize::new(rows_max), rows_min: rows_max / SHRINKAGE_MAX, divided: Mutex::default() }
    }

    /// The limit for a batch that is staged now.
    pub fn staged_rows(&self) -> usize {
        self.size.rows().max(self.rows_min)
    }

    /// The part of `batch`, which has so many `rows`, that is to be written next.
    pub fn next(&self, batch: BatchId, rows: usize) -> Range<usize> {
        lock(&self.divided).get(&batch).and_then(|division| division.pending.last().cloned()).unwrap_or(0..rows)
    }

    /// Replaces the next `part`, which the target has not applied and which has several rows, by its halves.
    pub fn divide(&self, batch: BatchId, part: &Range<usize>) {
        // The place must not change between versions, or a successor would repeat rows under other IDs.
        let middle = part.start + part.len() / 2;
        let mut divided = lock(&self.divided);
        let pending = &mut divided.entry(batch).or_default().pending;
        pending.pop();
        pending.extend([middle..part.end, part.start..middle]);
    }

    /// Learns that the next `part` is written. Returns true if it was the last of `batch`.
    pub fn on_success(&self, batch: BatchId, part: &Range<usize>) -> bool {
        let mut divided = lock(&self.divided);
        let Some(division) = divided.get_mut(&batch) else {
            self.size.on_success(part.len());
            return true;
        };
        division.pending.pop();
        division.largest = division.largest.max(part.len());
        if !division.pending.is_empty() {
            return false;
        }

        // The smaller refusals may all be due to one row, so the largest part that was taken is the new limit.
        self.size.halve(2 * division.largest);
        divided.remove(&batch);
        true
    }

    /// Learns that `part` had no answer in time. It may have been applied, so it has to be repeated unchanged.
    pub fn on_timeout(&self, part: &Range<usize>) {
        self.size.halve(part.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a batch of so many `rows`, and returns the parts that the target takes.
    fn write(parts: &Parts, rows: usize, takes: impl Fn(&Range<usize>) -> bool) -> Vec<Range<usize>> {
        let mut taken = Vec::new();
        loop {
            let part = parts.next((1, 1), rows);
            if !takes(&part) {
                parts.divide((1, 1), &part);
                continue;
            }
            taken.push(part.clone());
            if parts.on_success((1, 1), &part) {
                return taken;
            }
        }
    }

    #[test]
    fn the_learned_limit_changes_only_batches_that_are_staged_later() {
        let parts = Parts::new(10);
        assert_eq!(write(&parts, 10, |part| part.len() <= 3), [0..2, 2..5, 5..7, 7..10]);
        assert_eq!(parts.staged_rows(), 3);
        assert_eq!(write(&parts, 10, |_| true).len(), 1);
    }

    #[test]
    fn one_large_row_halves_the_limit_once() {
        let parts = Parts::new(1000);
        write(&parts, 1000, |part| part.len() == 1 || !part.contains(&7));
        assert_eq!(parts.staged_rows(), 500);
    }

    #[test]
    fn the_timeout_of_a_small_batch_does_not_stage_single_rows() {
        let parts = Parts::new(6400);
        parts.on_timeout(&(0..2));
        assert_eq!(parts.staged_rows(), 100);
    }
}
