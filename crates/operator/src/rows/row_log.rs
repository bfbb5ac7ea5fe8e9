//! A log of changes to a multiset of encoded rows. Appending costs no cache miss, which a hash table of millions of rows does.
//!
//! Equal rows are summed when about half of the log is expected to cancel, so its size follows the number of rows that are present.

use foldhash::fast::FixedState;
use std::hash::BuildHasher;
use std::ops::Range;

/// An entry is the weight, the length of the row, and the row.
const WEIGHT_BYTES: usize = size_of::<i64>();
const HEAD_BYTES: usize = WEIGHT_BYTES + size_of::<u32>();

/// A sort key of the consolidation has an entry's offset in its low bits, and a hash of the row above them.
const OFFSET_BITS: u32 = 40;

/// Rows with weights, in one buffer.
#[derive(Default)]
pub struct RowLog {
    bytes: Vec<u8>,
    entries: usize,
    /// The number of entries after the last consolidation, and of the retractions that were added since.
    consolidated: usize,
    retractions: usize,
}

impl RowLog {
    /// Appends a change.
    pub fn push(&mut self, row: &[u8], weight: i64) {
        self.bytes.extend(weight.to_ne_bytes());
        self.bytes.extend((row.len() as u32).to_ne_bytes());
        self.bytes.extend_from_slice(row);
        self.entries += 1;
        self.retractions += usize::from(weight < 0);
        // insertions may repeat rows, too
        if self.entries < 4 * self.retractions || self.entries > 8 * (self.consolidated + 2) {
            self.consolidate();
        }
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries
    }

    /// True if there is no entry.
    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// The size of the entries.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The entries, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.offsets().map(|at| (self.row(at), self.weight(at)))
    }

    /// Leaves one entry for each row, with the sum of its weights, and none where that is 0.
    pub fn consolidate(&mut self) {
        if self.consolidated == self.entries {
            return;
        }
        let hash = |at: usize| FixedState::default().hash_one(self.row(at));
        let mut keys = Vec::with_capacity(self.entries);
        keys.extend(self.offsets().map(|at| hash(at) << OFFSET_BITS | at as u64));
        keys.sort_unstable();
        let mut distinct: Vec<usize> = Vec::new();
        for run in keys.chunk_by(|a, b| a >> OFFSET_BITS == b >> OFFSET_BITS).filter(|run| run.len() > 1) {
            distinct.clear();
            for at in run.iter().map(|key| (key & ((1 << OFFSET_BITS) - 1)) as usize) {
                match distinct.iter().find(|first| self.row(**first) == self.row(at)) {
                    Some(&first) => {
                        self.set_weight(first, self.weight(first) + self.weight(at));
                        self.set_weight(at, 0);
                    }
                    None => distinct.push(at),
                }
            }
        }
        self.retain(|_| true);
    }

    /// Removes the rows that `keeps` rejects, and entries without weight. Equal rows must have been summed.
    pub fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        let mut at = 0;
        let mut length = 0;
        self.entries = 0;
        while at < self.bytes.len() {
            let end = self.span(at).end;
            if self.weight(at) != 0 && keeps(self.row(at)) {
                self.bytes.copy_within(at..end, length);
                length += end - at;
                self.entries += 1;
            }
            at = end;
        }
        self.bytes.truncate(length);
        self.bytes.shrink_to(4 * length);
        self.consolidated = self.entries;
        self.retractions = 0;
    }

    fn offsets(&self) -> impl Iterator<Item = usize> {
        let within = |at: usize| (at < self.bytes.len()).then_some(at);
        std::iter::successors(within(0), move |at| within(self.span(*at).end))
    }

    /// The place of the row of the entry at offset `at`.
    fn span(&self, at: usize) -> Range<usize> {
        let length = self.bytes[at + WEIGHT_BYTES..].first_chunk().expect("an entry has a length");
        at + HEAD_BYTES..at + HEAD_BYTES + u32::from_ne_bytes(*length) as usize
    }

    fn row(&self, at: usize) -> &[u8] {
        &self.bytes[self.span(at)]
    }

    fn weight(&self, at: usize) -> i64 {
        i64::from_ne_bytes(*self.bytes[at..].first_chunk().expect("an entry begins with its weight"))
    }

    fn set_weight(&mut self, at: usize, weight: i64) {
        self.bytes[at..at + WEIGHT_BYTES].copy_from_slice(&weight.to_ne_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_follows_the_rows_that_are_present() {
        let mut updated = RowLog::default();
        let mut repeated = RowLog::default();
        for n in 0..10_000_u32 {
            updated.push(&(n + 100).to_le_bytes(), 1);
            if n >= 100 {
                updated.push(&n.to_le_bytes(), -1);
            }
            repeated.push(&(n % 10).to_le_bytes(), 1);
            assert!(updated.entries <= 202 && repeated.entries <= 96, "after {n}");
        }
        repeated.consolidate();
        assert_eq!(repeated.iter().map(|(_, weight)| weight).collect::<Vec<_>>(), [1000; 10]);
    }
}
