//! The checkpoint store of a run, and the checkpoint that it has restored.

use super::sink_threads::SinkThreads;
use crate::process::io_thread::Offload;
use highwater_checkpoint::store::Store;
use highwater_start::beginning::Beginning;
use highwater_start::suspect::Suspect;
use std::time::Duration;

/// Checkpoint store and restored checkpoint, shared by the workers of a process.
pub struct Checkpoints {
    /// The checkpoint store.
    pub store: Store,
    /// The start of the run, with the checkpoint that it restores.
    pub beginning: Beginning,
    /// Runs background work outside the workers.
    pub offload: Offload,
    /// The threads on which the worker's sinks do that work.
    pub(crate) threads: SinkThreads,
    /// The rows after which earlier generations died. If set, sources read row by row.
    pub isolate: Option<Suspect>,
    /// Maintenance of committed checkpoints: folding and sweeping.
    pub maintenance: Maintenance,
}

impl Checkpoints {
    /// For a dataflow that restores `beginning` from `store`, and takes no checkpoints.
    pub(crate) fn for_reading(store: Store, beginning: Beginning) -> Self {
        let (offload, threads, maintenance) = Default::default();
        Checkpoints { store, beginning, offload, threads, isolate: None, maintenance }
    }
}

/// Settings for compaction (folding) and garbage collection (sweeping) of checkpoints. Simulations do both more often than the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Maintenance {
    /// Up to this number, deltas are not folded unless they are large. Above it they are folded into a new base once that is expected to
    /// halve their size.
    pub deltas_min: usize,
    /// Number of small delta objects that are merged into one while no fold is due.
    pub merge_every: usize,
    /// Checkpoints between two sweeps, which delete objects that nothing needs any more; at least 1.
    pub sweep_every: u64,
    /// Objects that were written or needed within this time are not swept: a manifest may be about to name them, or they may have a reader.
    pub sweep_age: Duration,
    /// Limit for a sink's staged records in memory, in bytes. Above it they are written as a part of the next checkpoint,
    /// before that is due.
    pub part_bytes: usize,
    /// Whether committed positions are reported to the sources' external systems, for example to a Kafka consumer group.
    pub follow: bool,
}

impl Default for Maintenance {
    fn default() -> Self {
        // A replay that goes back as far as it can still has time to restore its checkpoint.
        let sweep_age = highwater_checkpoint::old_records::REACH + Duration::from_mins(2);
        Maintenance { deltas_min: 128, merge_every: 32, sweep_every: 16, sweep_age, part_bytes: 32 << 20, follow: true }
    }
}
