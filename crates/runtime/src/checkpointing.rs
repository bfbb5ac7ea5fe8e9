//! Checkpoints in the dataflow: steps give their deltas, workers write them, worker 0 commits them, and a new generation restores them.

mod chain;
pub(crate) mod projected_rows;
pub(crate) mod savepoint_copier;
pub(crate) mod sweeper;
pub(crate) mod writer;

use highwater_checkpoint::object::ObjectRef;
use highwater_core::time::Epoch;
pub use highwater_start::comparison as upgrade;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

/// Committed checkpoints, each with the number of the worker that it is sent to.
pub type Commits = Vec<(u64, Epoch)>;

/// On worker 0, the objects with staged records that the last committed checkpoint names.
pub type CommittedOutputs = Rc<RefCell<Arc<Vec<ObjectRef>>>>;
