//! What the workers of a [replay](crate::replay) read, and where their results go.

use super::replayed_inputs::Inputs;
use crossbeam_channel::Sender;
use highwater_checkpoint::history::RecordedEpochs;
use highwater_checkpoint::manifest::SplitState;
use highwater_checkpoint::store::Store;
use highwater_core::batch::Batch;
use highwater_core::time::Epoch;
use highwater_start::beginning::Beginning;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The recorded epochs of a replay, for its workers.
pub struct Replay {
    /// The recorded epochs.
    pub(crate) recorded: RecordedEpochs,
    /// For each table, the positions of its splits before the first of these epochs.
    pub(crate) splits: BTreeMap<String, Vec<SplitState>>,
    /// Sends the results to the caller.
    pub(crate) results: Sender<EpochResults>,
    pub(crate) extras: Extras,
    /// The checkpoint before the recorded epochs.
    pub(crate) beginning: Beginning,
    pub(crate) store: Store,
}

/// What a replay gives beside the rows of sinks.
#[derive(Clone, Default)]
pub(crate) struct Extras {
    /// True if views count as tables.
    pub views: bool,
    /// True if all input counts as ended with the last epoch, so that open windows show their rows.
    pub drains: bool,
    /// True if the definition may make other watermarks of the same rows.
    pub has_own_watermarks: bool,
    /// Collects what the sources read, on one worker.
    pub inputs: Option<Arc<Mutex<Inputs>>>,
}

/// The results of one epoch: what the sinks would have got.
#[derive(Debug, Clone)]
pub struct EpochResults {
    /// The epoch, which is complete.
    pub epoch: Epoch,
    /// Batches, each with the index of its table in [`RunningReplay::tables`](crate::replay::RunningReplay::tables).
    pub rows: Vec<(usize, Batch)>,
}
