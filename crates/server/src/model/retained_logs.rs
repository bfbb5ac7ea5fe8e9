//! The logs that databases keep for pipelines that do not run.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The log that a database keeps for a replication slot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RetainedLog {
    /// The slot and its server, in words.
    pub slot: String,
    /// The size of the log.
    pub bytes: u64,
}

/// The last measurement for a pipeline.
pub(crate) struct Measurement {
    /// The pipeline's last attempt at that time.
    pub attempt: u64,
    /// The log of the slot that holds most.
    pub largest: Option<RetainedLog>,
    /// The monotonic time of the next measurement. None if the attempt has ended without reserving anything.
    pub due: Option<Duration>,
}
