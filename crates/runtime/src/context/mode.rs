//! What the operators of one worker know about being a follower.

use super::checkpoints::Checkpoints;
use highwater_start::options::StartOptions;
use highwater_checkpoint::feed::{BatchOrigin, Digests};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::batch::Batch;
use highwater_core::time::Epoch;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Batches that the primary has stored, in the order in which it has read them.
pub(crate) type StoredBatches = VecDeque<(BatchOrigin, Batch)>;

/// All but the first two fields are used on worker 0 only.
#[derive(Default)]
pub struct Following {
    /// The first epoch after the takeover. Every worker knows it before any row of that epoch is read.
    pub(crate) live_from: Cell<Option<Epoch>>,
    /// The primary's last checkpoint, if sinks are corrected from its keys.
    pub(crate) former: OnceCell<Manifest>,
    pub(crate) options: OnceCell<StartOptions>,
    /// The stored input of the epochs that are being replayed, by epoch and table.
    pub(crate) inputs: RefCell<BTreeMap<(Epoch, String), StoredBatches>>,
    /// The primary's digests for each shadow checkpoint in progress.
    pub(crate) expected: RefCell<BTreeMap<Epoch, Digests>>,
    /// The last shadow checkpoint that is stored and verified.
    pub(crate) verified: Cell<Option<Epoch>>,
    /// The positions and reservations with which the sources go live, until the committer takes them.
    pub(crate) resumed: RefCell<Option<Arc<Checkpoints>>>,
}
