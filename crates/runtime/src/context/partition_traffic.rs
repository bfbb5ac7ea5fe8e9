//! Gives a busy partition of a sink several writers, and a quiet one a single writer.
//!
//! The rows of a partition are dealt out in *slices* of a few megabytes, each to one worker. So however many workers there are, a commit has
//! about one file for each slice at most. A partition begins on the owner of its key group. After each slice it moves on among as many workers as
//! its share of the sink's bytes calls for, and it returns when a slice takes long.
//!
//! No result depends on the writer of an appended row, so nothing of this is stored, and processes need not agree.

use crate::process::budget::bytes_with_strings;
use highwater_connector::Context;
use highwater_core::batch::Batch;
use highwater_core::batch::keys::{KEY_GROUPS, owner};
use highwater_core::error::poison::lock;
use highwater_core::time::Clock;
use highwater_plan::StepId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The size of a slice in memory, from all processes together. A writer encodes it in some hundredths of a second.
const SLICE_BYTES: u64 = 4 << 20;

/// A partition that does not fill a slice in this time is quiet.
const SLICE_TIME: Duration = Duration::from_secs(10);

/// The bytes that the workers of one process have sent to the partitions of sinks.
pub struct PartitionTraffic {
    clock: Arc<dyn Clock>,
    workers: usize,
    /// This process's part of a slice.
    slice_bytes: u64,
    sinks: Mutex<BTreeMap<StepId, SinkTraffic>>,
}

#[derive(Default)]
struct SinkTraffic {
    bytes: u64,
    /// By key group, which bounds their number. Partitions in the same group count as one.
    slices: BTreeMap<usize, Slice>,
}

/// The open slice of a partition.
struct Slice {
    /// The distance of its writer from the owner of the key group.
    turn: usize,
    bytes: u64,
    /// The time and the sink's bytes when it began.
    began_at: Duration,
    sink_bytes_before: u64,
}

impl PartitionTraffic {
    /// For a process with so many `local_workers`.
    pub fn new(context: &Context, local_workers: usize) -> Self {
        PartitionTraffic {
            clock: Arc::clone(&context.clock),
            workers: context.workers,
            slice_bytes: SLICE_BYTES * local_workers as u64 / context.workers as u64,
            sinks: Mutex::default(),
        }
    }

    /// Counts `rows` for the sink of `step`, whose partitions have the `hashes`. Returns the writer for each key group that has rows.
    pub fn choose_writers(&self, step: StepId, rows: &Batch, hashes: &[u64]) -> Vec<u16> {
        let mut counts = vec![0_u32; KEY_GROUPS];
        hashes.iter().for_each(|hash| counts[*hash as usize % KEY_GROUPS] += 1);
        let row_bytes = bytes_with_strings(rows).div_ceil(hashes.len().max(1)) as u64;
        let mut writers = vec![0; KEY_GROUPS];
        let now = self.clock.monotonic();

        let mut sinks = lock(&self.sinks);
        let sink = sinks.entry(step).or_default();
        let sink_bytes_before = sink.bytes;
        sink.bytes += row_bytes * hashes.len() as u64;
        let begin = |turn| Slice { turn, bytes: 0, began_at: now, sink_bytes_before };
        for (group, count) in counts.into_iter().enumerate().filter(|(_, count)| *count > 0) {
            let slice = sink.slices.entry(group).or_insert_with(|| begin(0));
            if now.saturating_sub(slice.began_at) > SLICE_TIME {
                *slice = begin(0);
            } else if slice.bytes >= self.slice_bytes {
                let share = slice.bytes as f64 / (sink_bytes_before - slice.sink_bytes_before) as f64;
                *slice = begin((slice.turn + 1) % self.writers_for(share));
            }
            slice.bytes += row_bytes * u64::from(count);
            writers[group] = ((owner(group as u64, self.workers) + slice.turn) % self.workers) as u16;
        }
        writers
    }

    /// The number of writers for a partition with this `share` of its sink's bytes.
    fn writers_for(&self, share: f64) -> usize {
        // Twice the workers that it would fill, because those of several busy partitions overlap.
        let filled = share * self.workers as f64;
        if filled < 1.5 { 1 } else { self.workers.min((2.0 * filled).ceil() as usize) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::testing::StillClock;
    use arrow::array::{ArrayRef, Int64Array};
    use std::collections::BTreeSet;

    const WORKERS: usize = 16;

    /// Sends `batches` of 256 KiB, with a `pause` after each, and their rows in the partitions of `pattern`. Returns each partition's writers.
    fn writers_of(pattern: &[u64], batches: usize, pause: Duration) -> BTreeMap<u64, BTreeSet<u16>> {
        let clock: Arc<dyn Clock> = Arc::new(StillClock::default());
        let context = Context { embedded_broker: None, clock: Arc::clone(&clock), workers: WORKERS };
        let traffic = PartitionTraffic::new(&context, WORKERS);
        let column: ArrayRef = Arc::new(Int64Array::from(vec![0; 1024]));
        let rows = Batch::try_from_iter((0..32).map(|n| (n.to_string(), Arc::clone(&column)))).unwrap();
        let hashes = Vec::from_iter(pattern.iter().copied().cycle().take(rows.num_rows()));
        let mut found: BTreeMap<u64, BTreeSet<u16>> = BTreeMap::new();
        for _ in 0..batches {
            let writers = traffic.choose_writers(0, &rows, &hashes);
            pattern.iter().for_each(|hash| _ = found.entry(*hash).or_default().insert(writers[*hash as usize]));
            clock.sleep(pause);
        }
        found
    }

    #[test]
    fn a_busy_partition_gets_a_writer_for_each_slice_and_a_quiet_one_beside_it_keeps_its_own() {
        let pattern = [[7; 31].as_slice(), &[4000]].concat();
        assert_eq!(writers_of(&pattern, 40, Duration::ZERO)[&7].len(), 3);
        let found = writers_of(&pattern, 1200, Duration::ZERO);
        assert_eq!(found[&7].len(), WORKERS);
        assert_eq!(found[&4000], BTreeSet::from([15]));
    }

    #[test]
    fn slow_or_even_partitions_have_one_writer_each() {
        assert_eq!(writers_of(&[7], 100, Duration::from_secs(1))[&7].len(), 1);
        let even = Vec::from_iter((0..16).map(|n| n * 256));
        assert!(writers_of(&even, 1200, Duration::ZERO).values().all(|writers| writers.len() == 1));
    }
}
