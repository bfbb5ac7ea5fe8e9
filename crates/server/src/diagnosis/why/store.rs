//! Diagnoses a checkpoint store that is so slow that checkpoints fall behind their schedule.

use super::{Analyzer, Cause, Detail, Reason, seconds};

/// Seconds for a small write from which a store counts as slow.
const SLOW_SECONDS: f64 = 2.0;

/// About so many requests follow each other for a checkpoint: its objects, its manifest and its record, and reads of the log around them.
const REQUESTS_IN_A_ROW: f64 = 10.0;

impl Analyzer<'_> {
    /// Adds a slow store to `causes`. It replaces the waits for a checkpoint, whose advice is a shorter interval.
    pub(super) fn blame_slow_store(&self, causes: &mut Vec<Cause>) {
        let Some(latency) = self.0.store_latency.filter(|latency| *latency >= SLOW_SECONDS) else { return };
        if self.0.checkpoint_interval.is_some_and(|interval| latency * REQUESTS_IN_A_ROW < interval) {
            return;
        }
        let text =
            format!("the checkpoint store is slow: a small write takes {}, so checkpoints are late", seconds(latency));
        let cause = Cause::new(Reason::StoreUnavailable, text).detail(Detail::SlowStore).help(
            "look at the disk or bucket of the store, and at the network to it; a shorter 'checkpoint_interval' does not help",
        );
        causes.retain(|cause| cause.cause != Reason::WaitsForCheckpoint);
        // the store also holds up the steps and sinks that wait for it, but does not explain an error
        let first = causes.iter().take_while(|cause| cause.detail == Some(Detail::Retrying)).count();
        causes.insert(first, cause);
    }
}
