//! The contract of sinks whose shards publish together, in one commit: tables of a lake.
//!
//! ```text
//! each worker:  records of committed checkpoints ─▶ ShardWriter: files that no reader sees ─▶ Committable
//! worker 0:     the committables of all shards, up to the same checkpoint ─▶ Committer: one commit, with the shards' markers
//! ```
//! All calls are made on threads that may wait. A call that fails as
//! [`Unavailable`](highwater_core::error::ErrorKind::Unavailable) is repeated, unless it says otherwise.

use crate::{Context, ShardName};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Takes the place of the shards' [publishers](crate::Publisher). See [`Staging::shared_commits`](crate::Staging::shared_commits).
pub trait SharedCommits: Send + Sync {
    /// The time between commits. None: only a [full](ShardWriter::is_full) writer and the end of the run cause one.
    fn interval(&self) -> Option<Duration>;
    /// Opens the committer of `shards`, and fences their earlier committers.
    fn committer(&self, shards: &[ShardName], context: &Context) -> Result<Box<dyn Committer>>;
    /// Opens the writer of one shard, after the committer was opened.
    fn writer(&self, context: &Context) -> Result<Box<dyn ShardWriter>>;
}

/// Turns the records of one shard into files that a commit can add.
pub trait ShardWriter: Send {
    /// Encodes `records`, without a request to the external system. Any error ends the generation.
    fn write(&mut self, records: &Batch) -> Result<()>;
    /// Stores the files that are complete.
    fn upload(&mut self) -> Result<()>;
    /// True if the writer has enough for a commit.
    fn is_full(&self) -> bool;
    /// Completes the open files, without a request to the external system. Any error ends the generation.
    fn close_files(&mut self) -> Result<()>;
    /// Stores the files that are complete, and returns the [content](Committable::content) of a committable for all since the last call.
    fn prepare(&mut self) -> Result<Vec<u8>>;
}

/// The share of one shard in a commit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Committable {
    /// The index of the shard among those of the committer.
    pub shard: usize,
    /// The last checkpoint whose records it has. It becomes the shard's marker.
    pub epoch: Epoch,
    /// The description of its files, in a form that the connector chooses.
    pub content: Vec<u8>,
}

/// Commits the files of all shards of a sink.
pub trait Committer: Send {
    /// The last checkpoint whose records of the shard with index `shard` are in the table.
    fn published(&self, shard: usize) -> Option<Epoch>;
    /// Makes `committables`, at least one, visible at once. Repeating a call whose outcome is unknown has no second effect.
    ///
    /// # Errors
    /// [`ErrorKind::Fenced`](highwater_core::error::ErrorKind::Fenced) if they can never be committed, as after a takeover by another
    /// committer. The next generation writes their records again.
    fn commit(&mut self, committables: &[Committable]) -> Result<()>;
    /// See [`Publisher::other_markers`](crate::Publisher::other_markers). Called after opening, after each commit, and after maintenance.
    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        Vec::new()
    }
    /// Does the maintenance that is due: compaction, and deleting what has expired. Called after each commit, and in each
    /// [interval](SharedCommits::interval) without one. Errors are logged.
    fn maintain(&mut self) -> Result<()>;
}

/// The time between two calls of [`Committer::maintain`] while a sink with this [interval](SharedCommits::interval) commits nothing.
pub fn maintenance_interval(commit_interval: Option<Duration>) -> Duration {
    commit_interval.unwrap_or(Duration::MAX).clamp(Duration::from_secs(5), Duration::from_secs(60))
}
